//! Sends a task's output on to a journal or a syslog server.
//!
//! A thread follows the task's files as `service logs` does, so the files are the queue: the task
//! never waits for a receiver, a burst or an outage costs no memory, and a receiver that comes back
//! gets all that has not been rotated away meanwhile.

use std::io;
use std::path::Path;
use std::sync::mpsc::{self, SyncSender, TryRecvError};
use std::thread;
use std::time::{Duration, Instant};

use super::config::{Address, Receiver};
use super::connection::Connection;
use super::direct::RESOLVE_INTERVAL;
use super::message::Encoder;
use super::reader::Reader;
use crate::complaints::complain;

/// Between two tries to reach a receiver.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long a receiver may take for the rest once the task has ended.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// The thread that forwards.
#[derive(Debug)]
pub(crate) struct Forwarder {
    /// Says that the files have grown; closed when they will grow no more.
    grown: SyncSender<()>,
    /// Closed when the thread has ended.
    ended: mpsc::Receiver<()>,
}

impl Forwarder {
    /// Begins with the oldest line in a task's directory; connects when there is one.
    pub(crate) fn start(dir: &Path, receiver: Receiver) -> io::Result<Self> {
        let reader = Reader::open(dir, None, 0)?;
        let ((grown, news), (running, ended)) = (mpsc::sync_channel(1), mpsc::channel());
        let Receiver { addresses, protocol } = receiver;
        let sender = Sender {
            addresses,
            connection: None,
            resolved_at: Instant::now(),
            news,
            has_complained: false,
        };
        thread::Builder::new().name("forward".into()).spawn(move || {
            sender.run(reader, Encoder::new(protocol));
            drop(running);
        })?;
        Ok(Self { grown, ended })
    }

    /// Says that there are new lines. Never waits.
    pub(crate) fn wake(&self) {
        // A full channel says so already.
        let _ = self.grown.try_send(());
    }

    /// Waits until the last line is sent, but not for a receiver that is away or stands still.
    pub(crate) fn finish(self) {
        drop(self.grown);
        let _ = self.ended.recv_timeout(DRAIN_TIMEOUT);
    }
}

/// The thread's side.
struct Sender {
    addresses: Vec<Address>,
    connection: Option<Connection>,
    resolved_at: Instant,
    news: mpsc::Receiver<()>,
    /// Only the first failure is noted: nothing bounds the file of complaints.
    has_complained: bool,
}

impl Sender {
    fn run(mut self, mut reader: Reader, mut encoder: Encoder) {
        loop {
            // Looked at before the files are read: what is read after the task's end is all.
            let is_last = self.task_has_ended();
            let records = reader.read().unwrap_or_else(|error| {
                self.note(&error);
                Vec::new()
            });
            for message in records.iter().filter_map(|record| encoder.encode(record)) {
                if !self.deliver(&message) {
                    return;
                }
            }
            if records.is_empty() {
                if is_last {
                    break;
                }
                let _ = self.news.recv();
            }
        }
        if let Some(connection) = self.connection {
            // All is sent, and nobody is left to tell.
            let _ = connection.close();
        }
    }

    fn task_has_ended(&self) -> bool {
        self.news.try_recv() == Err(TryRecvError::Disconnected)
    }

    /// Tries for as long as the task lives. `false` if that was not enough.
    fn deliver(&mut self, message: &[u8]) -> bool {
        loop {
            let (is_last, is_new) = (self.task_has_ended(), self.connection.is_none());
            let Err(error) = self.send(message) else { return true };
            self.note(&error);
            if error.raw_os_error() == Some(libc::EMSGSIZE) {
                // No later try would be different.
                return true;
            }
            if !is_last {
                thread::sleep(RETRY_INTERVAL);
            } else if is_new {
                return false;
            }
        }
    }

    fn send(&mut self, message: &[u8]) -> io::Result<()> {
        let open = || Connection::open(&self.addresses);
        let mut connection = self.connection.take().map_or_else(open, Ok)?;
        if matches!(connection, Connection::Udp(_))
            && self.resolved_at.elapsed() >= RESOLVE_INTERVAL
        {
            // While DNS fails, the old address is the best one.
            connection = open().unwrap_or(connection);
            self.resolved_at = Instant::now();
        }
        connection.send(message)?;
        self.connection = Some(connection);
        Ok(())
    }

    fn note(&mut self, error: &io::Error) {
        if !std::mem::replace(&mut self.has_complained, true) {
            complain(&format!("output is not forwarded to {:?}: {error}", self.addresses));
        }
    }
}
