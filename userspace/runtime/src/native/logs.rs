//! A task's output as a stream: what its shim has written, and with `follow` what it writes until
//! the task has ended.

use std::io;
use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use shoal_api::{LogOptions, LogStream};
use shoal_shim::logs::files;
use shoal_shim::logs::reader::Reader;
use shoal_shim::logs::record::Record;
use shoal_shim::protocol::EXIT;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use super::changes::next_change;
use crate::disk_usage::is_vacant;
use crate::{ExecutorError, Logs};

/// How often a directory is looked at that cannot be watched.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The shortest time between two wake-ups, so that the lines of a busy task come in batches.
const WAKE_INTERVAL: Duration = Duration::from_millis(20);

/// The output in a task's directory. Each turn of the stream reads one block, so its consumer sets
/// the pace.
pub(super) fn stream(dir: PathBuf, options: &LogOptions) -> Logs {
    let (options, reader) = (options.clone(), None);
    let following =
        Following { dir, options, until_ns: u64::MAX, reader, seen: false, woken: None };
    Box::pin(futures::stream::unfold(Some(following), |following| async {
        match following?.next().await {
            Ok(None) => None,
            Ok(Some((following, records))) => Some((Ok(records), Some(following))),
            Err(error) => {
                let error = ExecutorError(format!("reading the task's output failed: {error}"));
                Some((Err(error), None))
            }
        }
    }))
}

struct Following {
    dir: PathBuf,
    options: LogOptions,
    /// What is written later is not shown: without an end, the output of a task that writes faster
    /// than it is read would never come to one.
    until_ns: u64,
    reader: Option<Reader>,
    /// The directory was there: when it is not any more, the task is removed.
    seen: bool,
    /// When a change has last ended a wait.
    woken: Option<Instant>,
}

impl Following {
    /// Waits for the next records; `None` when there will be none.
    async fn next(mut self) -> io::Result<Option<(Self, Vec<Record>)>> {
        loop {
            // Watched before anything is read, so that no change falls between the two.
            let changes = if self.options.follow { self.watch() } else { None };
            // Looked at before the output is read: what is read after the task's end is all.
            let ended = !self.options.follow || self.has_ended();
            let read = spawn_blocking(move || self.read().map(|records| (self, records)));
            let mut records;
            (self, records) = read.await.map_err(io::Error::other)??;
            if records.is_empty() && ended {
                return Ok(None);
            }
            if records.is_empty() {
                self.wait(changes).await;
                continue;
            }
            let all = records.len();
            records.retain(|record| record.timestamp_ns <= self.until_ns);
            if all > 0 && records.is_empty() {
                return Ok(None);
            }
            let wanted = &self.options.streams;
            let is_wanted = |stream: LogStream| wanted.contains(&stream.into());
            records.retain(|record| wanted.is_empty() || is_wanted(record.stream));
            if !records.is_empty() {
                return Ok(Some((self, records)));
            }
        }
    }

    /// Watches the task's directory, and the one that its output is redirected to.
    fn watch(&self) -> Option<[CancellationToken; 2]> {
        let own = next_change(&self.dir)?;
        Some([own, next_change(files::path(&self.dir, 0).parent()?)?])
    }

    async fn wait(&mut self, changes: Option<[CancellationToken; 2]>) {
        let Some([own, output]) = changes else { return sleep(POLL_INTERVAL).await };
        own.run_until_cancelled(output.cancelled()).await;
        if let Some(woken) = self.woken {
            sleep_until(woken + WAKE_INTERVAL).await;
        }
        self.woken = Some(Instant::now());
    }

    fn has_ended(&mut self) -> bool {
        // The removal of the directory itself makes no event while a file of it is open.
        let there = !is_vacant(&self.dir).unwrap_or(false);
        self.seen |= there;
        self.dir.join(EXIT).exists() || (self.seen && !there)
    }

    fn read(&mut self) -> io::Result<Vec<Record>> {
        let reader = match &mut self.reader {
            Some(reader) => reader,
            None => {
                let LogOptions { tail, since_ns, follow, .. } = self.options;
                let reader = Reader::open(&self.dir, tail, since_ns)?;
                if !follow {
                    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
                    let now = u64::try_from(now.as_nanos()).unwrap_or(u64::MAX);
                    // What came while the last lines were counted would be more than asked for.
                    self.until_ns = reader.tail_until_ns().unwrap_or(now);
                }
                self.reader.insert(reader)
            }
        };
        reader.read()
    }
}
