//! A task's output as a stream, from the engine that keeps it.
//!
//! An engine tells when each line was written, and gives several lines, or the pieces of one, the
//! same time. Here no two have: a reader that comes back goes on behind the last one that it saw.
//! Followed output survives an engine that is exchanged under its containers.

use std::path::PathBuf;
use std::time::Duration;

use bollard::container::LogOutput;
use bollard::query_parameters::LogsOptions;
use futures::stream::{BoxStream, StreamExt as _};
use shoal_api::{LogOptions, LogStream, rfc3339};
use shoal_shim::logs::record::Record;
use tokio::time::sleep;

use super::engine::{Engine, EngineError};
use super::responses::Status;
use crate::{ExecutorError, Logs};

/// Between looks for a container that is not there yet, or an engine that is away.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// An engine cuts a long line into pieces of so many bytes.
const PIECE: usize = 16 << 10;
/// Records that are given at once, where there are so many. An engine's have 16 KiB at most, and a
/// manager reads 4 MiB.
const BATCH: usize = 128;
const _: () = assert!(BATCH * (16 << 10) <= 2 << 20);
/// Nanoseconds in a second.
const SECOND: u64 = 1_000_000_000;
/// What an engine says of a driver that keeps no copy of the output.
const UNREADABLE: &str = "does not support reading";

/// The output of a task.
///
/// * `dir` - the task's directory: while it is there, a container may still come.
pub(super) fn stream(engine: Engine, task_id: &str, dir: PathBuf, options: &LogOptions) -> Logs {
    let following = Following {
        engine,
        task_id: task_id.to_owned(),
        dir,
        options: options.clone(),
        driver: String::new(),
        output: None,
        failed: None,
        last_ns: 0,
    };
    Box::pin(futures::stream::unfold(Some(following), |following| async {
        let mut following = following?;
        match following.next().await {
            Ok(records) if records.is_empty() => None,
            Ok(records) => Some((Ok(records), Some(following))),
            Err(error) => Some((Err(following.explain(&error)), None)),
        }
    }))
}

struct Following {
    engine: Engine,
    task_id: String,
    dir: PathBuf,
    options: LogOptions,
    /// The container's log driver, once that was looked at.
    driver: String,
    output: Option<BoxStream<'static, Vec<Result<LogOutput, EngineError>>>>,
    /// Why the output ended, where it did not by itself.
    failed: Option<EngineError>,
    /// Time of the last record that was read.
    last_ns: u64,
}

impl Following {
    /// Waits for the next records; none when there will be none.
    async fn next(&mut self) -> Result<Vec<Record>, EngineError> {
        loop {
            if let Some(error) = self.failed.take() {
                self.output = None;
                if !(self.options.follow && error.is_away()) {
                    return Err(error);
                }
                sleep(POLL_INTERVAL).await;
            }
            let Some(output) = &mut self.output else {
                match self.open().await {
                    Ok(true) => {}
                    Ok(false) => return Ok(Vec::new()),
                    Err(error) => self.failed = Some(error),
                }
                continue;
            };
            let Some(items) = output.next().await else {
                if !self.options.follow {
                    return Ok(Vec::new());
                }
                // The container has ended, or its engine: a look at it tells.
                self.output = None;
                continue;
            };
            let mut records = Vec::with_capacity(items.len());
            for item in items {
                match item {
                    Ok(output) => records.extend(self.record(output)),
                    Err(error) => self.failed = Some(error),
                }
            }
            if !records.is_empty() {
                return Ok(records);
            }
        }
    }

    /// Begins to read where the last reading ended. `false` when there is nothing to read, and will
    /// not be.
    async fn open(&mut self) -> Result<bool, EngineError> {
        let found = match self.engine.container_of(&self.task_id).await? {
            Some(id) => self.engine.inspect(&id).await?,
            None => None,
        };
        let state = found.as_ref().map(|container| container.state.clone());
        let state = state.unwrap_or_default();
        let log = found.as_ref().and_then(|it| it.host_config.log_config.as_ref());
        self.driver = log.and_then(|log| log.typ.clone()).unwrap_or_default();
        let id = found.map(|container| container.id);
        // One that is being removed may be replaced, as a daemon's first is for its log settings.
        let has_output = !matches!(state.status, Status::Created | Status::Removing | Status::Dead);
        let Some(id) = id.filter(|_| has_output) else {
            let may_come = self.options.follow && self.dir.exists();
            if may_come {
                sleep(POLL_INTERVAL).await;
            }
            return Ok(may_come);
        };
        // What is read after the end is all.
        self.options.follow &= state.pid().is_some();
        if self.last_ns > 0 {
            self.options.since_ns = self.options.since_ns.max(self.last_ns + 1);
            self.options.tail = None;
        }
        // Its whole second is read again, so that the same records get the same times.
        self.last_ns = 0;
        let LogOptions { follow, tail, since_ns, .. } = self.options;
        let wants = |stream: LogStream| {
            self.options.streams.is_empty() || self.options.streams.contains(&stream.into())
        };
        let options = LogsOptions {
            follow,
            stdout: wants(LogStream::Stdout),
            stderr: wants(LogStream::Stderr),
            since: i32::try_from(since_ns / SECOND).unwrap_or(i32::MAX),
            until: 0,
            timestamps: true,
            tail: tail.map_or_else(|| "all".to_owned(), |lines| lines.to_string()),
        };
        self.output = Some(Box::pin(self.engine.logs(&id, options).await?.ready_chunks(BATCH)));
        Ok(true)
    }

    /// Why the output ends here, for the user who wants it.
    fn explain(&self, error: &EngineError) -> ExecutorError {
        ExecutorError(match self.driver.as_str() {
            _ if !error.to_string().contains(UNREADABLE) => {
                format!("reading the task's output failed: {error}")
            }
            "none" => format!("{error}: the log driver \"none\" keeps no output"),
            driver => format!(
                "{error}: the Docker Engine keeps no copy of what the log driver {driver:?} \
                 sends; read it at its destination, or set the log option cache-disabled=false"
            ),
        })
    }

    /// One line or piece of a line, unless it is older than wanted.
    fn record(&mut self, output: LogOutput) -> Option<Record> {
        let (stream, line) = match output {
            LogOutput::StdErr { message } => (LogStream::Stderr, message),
            LogOutput::StdOut { message }
            | LogOutput::StdIn { message }
            | LogOutput::Console { message } => (LogStream::Stdout, message),
        };
        let (time, text) = split(&line).unwrap_or((0, &line));
        self.last_ns = time.max(self.last_ns + 1);
        if self.last_ns < self.options.since_ns {
            return None;
        }
        let full = text.strip_suffix(b"\n");
        Some(Record {
            timestamp_ns: self.last_ns,
            stream,
            // A shorter piece without a line feed is the last of its stream.
            partial: full.is_none() && text.len() >= PIECE,
            text: full.unwrap_or(text).to_vec(),
        })
    }
}

/// When a line was written, and the line.
fn split(line: &[u8]) -> Option<(u64, &[u8])> {
    let space = line.iter().position(|byte| *byte == b' ')?;
    Some((rfc3339::parse(std::str::from_utf8(&line[..space]).ok()?)?, &line[space + 1..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reader(since_ns: u64) -> Following {
        Following {
            engine: Engine::new(PathBuf::new()),
            task_id: String::new(),
            dir: PathBuf::new(),
            options: LogOptions { since_ns, ..LogOptions::default() },
            driver: String::new(),
            output: None,
            failed: None,
            last_ns: 0,
        }
    }

    fn line(text: &str) -> LogOutput {
        LogOutput::StdOut { message: text.as_bytes().to_vec().into() }
    }

    #[test]
    fn lines_of_one_instant_have_times_of_their_own_also_when_they_are_read_again() {
        let piece = format!("1970-01-01T00:00:01.000000005Z {}", "a".repeat(PIECE));
        let lines =
            [&piece, "1970-01-01T00:00:01.000000005Z b\n", "1970-01-01T00:00:01.000000006Z c d"];
        let read = |since| {
            let mut reader = reader(since);
            let records = lines.iter().filter_map(|text| reader.record(line(text)));
            let fields = |it: Record| (it.timestamp_ns - SECOND, it.partial, it.text);
            records.map(fields).collect::<Vec<_>>()
        };
        let all =
            [(5, true, vec![b'a'; PIECE]), (6, false, b"b".to_vec()), (7, false, b"c d".to_vec())];
        assert_eq!(read(0), all);
        assert_eq!(read(SECOND + 6), all[1..]);
    }

    #[test]
    fn a_driver_that_cannot_be_read_is_named_with_a_remedy() {
        let check = |driver: &str, message: &str, expected: &str| {
            let error = EngineError::Refused { status: 501, message: message.into() };
            let text = Following { driver: driver.into(), ..reader(0) }.explain(&error).0;
            assert!(text.contains(message) && text.contains(expected), "{text}");
        };
        let refusal = "configured logging driver does not support reading";
        check("gelf", refusal, "log driver \"gelf\" sends; read it at its destination, or set");
        check("none", refusal, "the log driver \"none\" keeps no output");
        check("gelf", "disk failure", "reading the task's output failed");
    }

    #[test]
    fn a_line_without_a_time_is_shown_as_it_is() {
        let record = reader(0).record(line("no time\n")).unwrap();
        assert_eq!((record.timestamp_ns, record.text.as_slice()), (1, b"no time".as_slice()));
    }
}
