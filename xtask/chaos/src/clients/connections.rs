//! Long TCP connections. Half are busy; the others are idle until their step is over.
//!
//! Their responses are large and name their client, so that they test the tunnel bypass.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};

use super::wire::{self, Source, TIMEOUT};
use super::{Client, Flow, Kind, Log, PACE};
use crate::cluster::{Cluster, Entry};
use crate::server::bulk;

/// Connections are opened before each step, and stay for this many.
const LIFETIME: usize = 6;
/// For a response in a settled cluster, besides TCP's backoff.
const PATIENCE: Duration = Duration::from_secs(10);

pub struct Connections {
    /// What is opened before each step: where, and whether it is busy.
    batch: Vec<(Entry, bool)>,
    open: Vec<Connection>,
}

struct Connection {
    entry: Entry,
    stream: TcpStream,
    flow: Flow,
    /// The steps that it has lived through.
    age: usize,
    is_busy: bool,
    /// When the request was sent that has no response yet.
    asked: Option<Instant>,
    /// What is missing of that response.
    expected: Vec<u8>,
}

impl Connections {
    pub fn new(entries: &[Entry], per_step: usize) -> Self {
        let both = entries.iter().flat_map(|entry| [(*entry, true), (*entry, false)]);
        Self { batch: both.cycle().take(per_step).collect(), open: Vec::new() }
    }

    /// None of them is busy.
    pub fn idle(entries: &[Entry], per_step: usize) -> Self {
        let batch = entries.iter().map(|entry| (*entry, false)).cycle().take(per_step).collect();
        Self { batch, open: Vec::new() }
    }

    /// Keeps a connection that another client has opened during a step.
    pub fn adopt(&mut self, entry: Entry, stream: TcpStream) -> Result<()> {
        self.open.push(Connection::new(entry, stream, false)?);
        Ok(())
    }

    /// Drops the connections for which `work` fails, as broken.
    fn each(&mut self, log: &mut Log, work: impl Fn(&mut Connection, &mut Log) -> Result<()>) {
        self.open.retain_mut(|it| {
            work(it, log)
                .map_err(|error| log.add(it.entry, Kind::Broken(it.flow.clone()), error))
                .is_ok()
        });
    }
}

impl Connection {
    fn new(entry: Entry, stream: TcpStream, is_busy: bool) -> Result<Self> {
        let flow = Flow { task: wire::identity(&wire::exchange(&stream, "")?)?.task };
        stream.set_nonblocking(true)?;
        Ok(Self { entry, stream, flow, age: 0, is_busy, asked: None, expected: Vec::new() })
    }

    fn ask(&mut self) -> Result<()> {
        if self.asked.is_none() {
            let word = self.stream.local_addr()?.to_string();
            self.stream.write_all(format!("{word}\n").as_bytes())?;
            self.expected = bulk(&word).into_bytes();
            self.asked = Some(Instant::now());
        }
        Ok(())
    }

    fn receive(&mut self, log: &mut Log) -> Result<()> {
        let mut buffer = [0; 8_192];
        match self.stream.read(&mut buffer) {
            Ok(0) => bail!("the connection was closed"),
            Ok(bytes) if self.expected.starts_with(&buffer[..bytes]) => {
                drop(self.expected.drain(..bytes));
            }
            Ok(_) => bail!("other bytes arrived than the task has sent"),
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
            Err(error) => bail!(error),
        }
        if !self.expected.is_empty() {
            return Ok(());
        }
        log.responses += 1;
        if let Some(pause) = self.asked.take().map(|it| it.elapsed()).filter(|it| *it > TIMEOUT) {
            log.add(
                self.entry,
                Kind::Stalled(self.flow.clone()),
                format!("stalled for {pause:.1?}"),
            );
        }
        Ok(())
    }
}

impl Client for Connections {
    fn prepare(&mut self, log: &mut Log) {
        self.open.iter_mut().for_each(|it| it.age += 1);
        self.open.retain(|it| it.age < LIFETIME);
        for &(entry, is_busy) in &self.batch {
            self.open.extend(log.request(entry, || {
                Connection::new(entry, Source::fresh().connect(entry.address, TIMEOUT)?, is_busy)
            }));
        }
    }

    fn round(&mut self, log: &mut Log) {
        self.each(log, |it, log| {
            it.receive(log)?;
            if it.is_busy { it.ask() } else { Ok(()) }
        });
    }

    fn verify(&mut self, cluster: &Cluster, log: &mut Log) {
        self.each(log, |it, _| it.ask());
        let settled = Instant::now();
        while self.open.iter().any(|it| it.asked.is_some()) {
            std::thread::sleep(PACE);
            let tasks = cluster.tasks();
            self.open
                .retain(|it| tasks.contains_key(&it.flow.task) || it.flow.forwarder().is_some());
            self.each(log, |it, log| {
                it.receive(log)?;
                // The next retransmission comes after at most as long as the request has waited.
                match it.asked.filter(|asked| settled.elapsed() > PATIENCE + (settled - *asked)) {
                    Some(asked) => bail!("no response for {:.0?}", asked.elapsed()),
                    None => Ok(()),
                }
            });
        }
    }
}
