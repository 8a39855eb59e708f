//! Output of services and tasks, as the stream that Docker's clients take apart.
//!
//! Each line is a frame: one byte for the stream, three of nothing, four for the length. A
//! terminal's output comes without frames.

use std::convert::Infallible;
use std::time::Duration;

use axum::body::Body;
use axum::extract::State;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use shoal_api::{
    LogMessage, LogOptions, LogSelector, LogStream, Service, SubscribeLogsResponse, Task, TaskSpec,
    escape,
};
use shoal_client::logs::{Lines, Logs};
use shoal_docker_model::time;

use crate::daemon::Daemon;
use crate::error::Error;
use crate::request::{Query, Word};
use crate::stall::IsStream;
use crate::version::Version;

/// The stream by which an engine says what went wrong after the answer has begun.
const TROUBLE: u8 = 3;
/// First version whose clients know a stream with frames by its name.
const NAMED: Version = Version(42);
/// How long a line may take from its task to here.
const LATE: Duration = Duration::from_millis(500);
/// Bytes of warnings that are held until the stream ends. Workers write some of them.
const WARNINGS_MAX: usize = 64 << 10;

/// Who is asked for a task's output.
pub enum Source {
    /// This node, which runs it.
    Node,
    /// The managers, who ask its node.
    Managers,
}

pub async fn of_service(
    State(daemon): State<Daemon>,
    version: Version,
    Word(id): Word,
    query: Query,
) -> Result<Response, Error> {
    let service: Service = daemon.find(&id).await?;
    let task = service.spec.and_then(|spec| spec.task).unwrap_or_default();
    let selector = LogSelector { service_ids: vec![service.id.clone()], ..LogSelector::default() };
    let style = Style::new(&query, &task, service.id);
    let logs = Logs::subscribe(&daemon, selector, options(&query)?).await?;
    Ok(Reading::new(logs, query.is_true("follow"), style).respond(version))
}

pub async fn of_task(
    State(daemon): State<Daemon>,
    version: Version,
    Word(id): Word,
    query: Query,
) -> Result<Response, Error> {
    let task: Task = daemon.find(&id).await?;
    Ok(Reading::of(&daemon, &query, options(&query)?, task, Source::Managers)
        .await?
        .respond(version))
}

/// A task's output as that of a container, which may end at a time.
pub async fn of_container(
    daemon: &Daemon,
    version: Version,
    query: &Query,
    task: Task,
    source: Source,
) -> Result<Response, Error> {
    let until_ns = time::parse(query.get("until"))?.filter(|ns| *ns != 0);
    // For a container, what is no number of lines means all: clients send -1.
    let mut options = options_with(query, query.get("tail").parse().ok())?;
    options.follow &= until_ns.is_none_or(|until_ns| until_ns > time::now());
    let reading = Reading::of(daemon, query, options, task, source).await?;
    Ok(Reading { until_ns, ..reading }.respond(version))
}

fn options(query: &Query) -> Result<LogOptions, Error> {
    let wrong = |_| Error::bad("tail value must be a positive integer or \"all\"");
    match query.get("tail") {
        "" | "all" => options_with(query, None),
        number => options_with(query, Some(number.parse().map_err(wrong)?)),
    }
}

fn options_with(query: &Query, tail: Option<u64>) -> Result<LogOptions, Error> {
    let wished = [("stdout", LogStream::Stdout), ("stderr", LogStream::Stderr)];
    let streams = wished.into_iter().filter(|(name, _)| query.is_true(name));
    let streams: Vec<i32> = streams.map(|(_, stream)| stream.into()).collect();
    if streams.is_empty() {
        return Err(Error::bad("Bad parameters: you must choose at least one stream"));
    }
    let since_ns = time::parse(query.get("since"))?.unwrap_or_default();
    Ok(LogOptions { streams, follow: query.is_true("follow"), tail, since_ns })
}

/// The content type of a stream of output.
pub fn stream_kind(is_framed: bool, version: Version) -> &'static str {
    match is_framed && version >= NAMED {
        true => "application/vnd.docker.multiplexed-stream",
        false => "application/vnd.docker.raw-stream",
    }
}

struct Reading {
    logs: Logs,
    follows: bool,
    /// The stream ends before the first line that is younger.
    until_ns: Option<u64>,
    style: Style,
    /// Set if each frame has a prefix, which must not stand inside a long line.
    lines: Option<Lines>,
    /// Told at the end, since a client stops reading at the first.
    warnings: String,
}

impl Reading {
    fn new(logs: Logs, follows: bool, style: Style) -> Self {
        let lines = (style.framed && (style.timestamps || style.details)).then(Lines::default);
        Self { logs, follows, until_ns: None, style, lines, warnings: String::new() }
    }

    async fn of(
        daemon: &Daemon,
        query: &Query,
        options: LogOptions,
        task: Task,
        source: Source,
    ) -> Result<Self, Error> {
        let style = Style::new(query, &task.spec.unwrap_or_default(), task.service_id);
        let follows = options.follow;
        let logs = match source {
            Source::Node => Logs::local(daemon, task.id, options).await?,
            Source::Managers => {
                let selector = LogSelector { task_ids: vec![task.id], ..LogSelector::default() };
                Logs::subscribe(daemon, selector, options).await?
            }
        };
        Ok(Self::new(logs, follows, style))
    }

    fn respond(self, version: Version) -> Response {
        let kind = stream_kind(self.style.framed, version);
        let pieces = futures::stream::unfold(Some(self), |reading| async move {
            let mut reading = reading?;
            let (piece, goes_on) = reading.next().await;
            Some((Ok::<_, Infallible>(piece), goes_on.then_some(reading)))
        });
        let mut response = ([(CONTENT_TYPE, kind)], Body::from_stream(pieces)).into_response();
        response.extensions_mut().insert(IsStream);
        response
    }

    /// The next message; none when a task that is followed has been silent beyond the end.
    async fn message(&mut self) -> anyhow::Result<Option<SubscribeLogsResponse>> {
        let Some(until_ns) = self.until_ns.filter(|_| self.follows) else {
            return self.logs.next().await;
        };
        let left = Duration::from_nanos(until_ns.saturating_sub(time::now()));
        tokio::time::timeout(left + LATE, self.logs.next()).await.unwrap_or(Ok(None))
    }

    /// The next piece, and whether there may be more.
    async fn next(&mut self) -> (Bytes, bool) {
        let mut piece = Vec::new();
        let goes_on = match self.message().await {
            Ok(Some(answer)) => {
                let until_ns = self.until_ns.unwrap_or(u64::MAX);
                let is_due = |line: &LogMessage| line.timestamp_ns <= until_ns;
                let goes_on = answer.messages.last().is_none_or(is_due);
                for message in answer.messages.into_iter().filter(is_due) {
                    let line = match &mut self.lines {
                        Some(lines) => lines.push(message),
                        None => Some(message),
                    };
                    if let Some(line) = line {
                        self.style.write(&line, &mut piece);
                    }
                }
                if !answer.warning.is_empty() {
                    self.warn(&answer.warning);
                }
                goes_on
            }
            Ok(None) => false,
            Err(error) => {
                self.warn(&Error::from(error).message);
                false
            }
        };
        if !goes_on && let Some(lines) = &mut self.lines {
            lines.finish().for_each(|line| self.style.write(&line, &mut piece));
        }
        if !goes_on && !self.warnings.is_empty() && self.style.framed {
            frame(TROUBLE, &[self.warnings.trim_end().as_bytes()], &mut piece);
        }
        (piece.into(), goes_on)
    }

    fn warn(&mut self, warning: &str) {
        let room = WARNINGS_MAX.saturating_sub(self.warnings.len());
        if room > 0 {
            self.warnings.extend([escape::truncated(&escape::terminal(warning), room), "\n"]);
        }
    }
}

/// How a client wants its lines.
struct Style {
    timestamps: bool,
    details: bool,
    framed: bool,
    /// Whose output it is: lines name their task and node only.
    service_id: String,
}

impl Style {
    fn new(query: &Query, task: &TaskSpec, service_id: String) -> Self {
        Self {
            timestamps: query.is_true("timestamps"),
            details: query.is_true("details"),
            framed: !task.container.as_ref().is_some_and(|container| container.tty),
            service_id,
        }
    }

    fn write(&self, line: &LogMessage, out: &mut Vec<u8>) {
        let mut head = String::new();
        if self.timestamps {
            head = format!("{} ", shoal_api::rfc3339::fixed(line.timestamp_ns));
        }
        if self.details {
            let of = line.context.clone().unwrap_or_default();
            head.push_str(&format!(
                "com.docker.swarm.node.id={},com.docker.swarm.service.id={},\
                 com.docker.swarm.task.id={} ",
                of.node_id, self.service_id, of.task_id
            ));
        }
        if !self.framed {
            out.extend_from_slice(head.as_bytes());
            out.extend_from_slice(&line.data);
            return;
        }
        let stream = match line.stream() {
            LogStream::Stdout => 1,
            LogStream::Stderr => 2,
        };
        frame(stream, &[head.as_bytes(), &line.data], out);
    }
}

/// Adds a piece of a stream, as clients take them apart.
pub fn frame(stream: u8, parts: &[&[u8]], out: &mut Vec<u8>) {
    let length: usize = parts.iter().map(|part| part.len()).sum();
    let length = u32::try_from(length).expect("a line is shorter than a message of gRPC");
    out.extend_from_slice(&[stream, 0, 0, 0]);
    out.extend_from_slice(&length.to_be_bytes());
    parts.iter().for_each(|part| out.extend_from_slice(part));
}

#[cfg(test)]
mod tests {
    use shoal_api::LogContext;

    use super::*;

    fn written(timestamps: bool, details: bool, framed: bool) -> Vec<u8> {
        let context =
            LogContext { node_id: "n".into(), task_id: "t".into(), ..LogContext::default() };
        let line = LogMessage {
            context: Some(context),
            stream: LogStream::Stderr.into(),
            timestamp_ns: 1_000_000_000,
            data: b"hello\n".to_vec(),
        };
        let mut out = Vec::new();
        Style { timestamps, details, framed, service_id: "s".into() }.write(&line, &mut out);
        out
    }

    #[test]
    fn a_line_is_a_frame_unless_it_comes_from_a_terminal() {
        assert_eq!(written(false, false, true), b"\x02\0\0\0\0\0\0\x06hello\n");
        assert_eq!(written(false, false, false), b"hello\n");
    }

    #[test]
    fn a_line_says_when_and_whose_it_is_when_asked() {
        let text = "1970-01-01T00:00:01.000000000Z com.docker.swarm.node.id=n,\
                    com.docker.swarm.service.id=s,com.docker.swarm.task.id=t hello\n";
        assert_eq!(String::from_utf8(written(true, true, false)).unwrap(), text);
    }

    #[test]
    fn what_is_asked_of_the_stream_is_checked() {
        let check = |query: &str, expected: &str| {
            assert_eq!(options(&Query::from(query)).unwrap_err().message, expected);
        };
        check("follow=1", "Bad parameters: you must choose at least one stream");
        check("stdout=1&tail=-3", "tail value must be a positive integer or \"all\"");
        let all = options(&Query::from("stdout=1&stderr=true&tail=all&since=2")).unwrap();
        assert_eq!((all.streams.len(), all.tail, all.since_ns), (2, None, 2_000_000_000));
        assert_eq!(options(&Query::from("stdout=1&tail=0")).unwrap().tail, Some(0));
    }
}
