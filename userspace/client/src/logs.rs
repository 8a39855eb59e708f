//! Reads the output of tasks, and resumes a followed stream after a change of leader.
//!
//! The time of each task's newest line is remembered, and the new stream continues after it.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;
use shoal_api::{
    LogMessage, LogOptions, LogSelector, ReadOwnLogsRequest, SubscribeLogsRequest,
    SubscribeLogsResponse,
};
use tokio::time::{Instant, sleep};
use tonic::Streaming;

use crate::client::Client;
use crate::error::is_interruption;

/// How long a cluster may be without a leader while its logs are followed.
const LEADER_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The most bytes of one line that are held back until the line is whole.
const LINE_MAX: usize = 1 << 20;
/// The most unfinished lines that are held back. The pieces of further ones pass as they are.
const PENDING_MAX: usize = 64;

/// Joins the pieces in which a long line is stored, so that the line gets only one prefix.
#[derive(Default)]
pub struct Lines {
    /// The unfinished line of each task and stream.
    pending: BTreeMap<(String, i32), LogMessage>,
}

impl Lines {
    /// Returns the line that this piece completes, with the time of its first piece.
    pub fn push(&mut self, piece: LogMessage) -> Option<LogMessage> {
        let task_id = piece.context.as_ref().map(|it| it.task_id.clone()).unwrap_or_default();
        // The key has a known stream, or a worker could have a line held back for every number.
        let key = (task_id, piece.stream().into());
        let line = match self.pending.remove(&key) {
            Some(mut begun) => {
                begun.data.extend_from_slice(&piece.data);
                begun
            }
            None => piece,
        };
        if line.data.ends_with(b"\n")
            || line.data.len() >= LINE_MAX
            || self.pending.len() >= PENDING_MAX
        {
            return Some(line);
        }
        self.pending.insert(key, line);
        None
    }

    /// Takes the lines that never got their line feed.
    pub fn finish(&mut self) -> impl Iterator<Item = LogMessage> + use<> {
        std::mem::take(&mut self.pending).into_values()
    }
}

/// An open stream of log lines.
pub struct Logs {
    client: Client,
    /// `None` if the stream is not resumed.
    resume: Option<(LogSelector, LogOptions)>,
    stream: Streaming<SubscribeLogsResponse>,
    /// The time of each task's newest line.
    newest: BTreeMap<String, u64>,
    /// `newest` at the last resumption. Lines up to these times are duplicates.
    delivered: BTreeMap<String, u64>,
}

impl Logs {
    /// Reads the selected tasks' output through the managers.
    pub async fn subscribe(
        client: &Client,
        selector: LogSelector,
        options: LogOptions,
    ) -> Result<Self> {
        let stream = open(client, &selector, &options).await?;
        Ok(Self {
            resume: options.follow.then_some((selector, options)),
            ..Self::new(client, stream)
        })
    }

    /// Reads the output of a task on the daemon's own node, which needs no manager.
    pub async fn local(client: &Client, task_id: String, options: LogOptions) -> Result<Self> {
        let request = ReadOwnLogsRequest { task_id, options: Some(options) };
        Ok(Self::new(client, client.local().await?.read_own_logs(request).await?.into_inner()))
    }

    fn new(client: &Client, stream: Streaming<SubscribeLogsResponse>) -> Self {
        let (newest, delivered) = <_>::default();
        Self { client: client.clone(), resume: None, stream, newest, delivered }
    }

    /// Returns the next lines, or `None` at the end.
    pub async fn next(&mut self) -> Result<Option<SubscribeLogsResponse>> {
        let mut batch = loop {
            match self.stream.message().await {
                Ok(Some(batch)) => break batch,
                Ok(None) => return Ok(None),
                Err(status) => self.reopen(status.into()).await?,
            }
        };
        batch.messages.retain(|line| {
            let task_id = line.context.as_ref().map_or("", |context| &context.task_id);
            let newest = self.newest.entry(task_id.to_owned()).or_default();
            *newest = line.timestamp_ns.max(*newest);
            self.delivered.get(task_id).is_none_or(|time| line.timestamp_ns > *time)
        });
        Ok(Some(batch))
    }

    /// Subscribes again, from the oldest line that may be missing.
    async fn reopen(&mut self, mut error: anyhow::Error) -> Result<()> {
        let Some((selector, options)) = &mut self.resume else { return Err(error) };
        if let Some(oldest) = self.newest.values().min() {
            (options.since_ns, options.tail) = (options.since_ns.max(*oldest), None);
        }
        self.delivered.clone_from(&self.newest);
        let deadline = Instant::now() + LEADER_TIMEOUT;
        while is_interruption(&error) && Instant::now() < deadline {
            sleep(RETRY_INTERVAL).await;
            match open(&self.client, selector, options).await {
                Ok(stream) => {
                    self.stream = stream;
                    return Ok(());
                }
                Err(again) => error = again,
            }
        }
        Err(error)
    }
}

async fn open(
    client: &Client,
    selector: &LogSelector,
    options: &LogOptions,
) -> Result<Streaming<SubscribeLogsResponse>> {
    let request =
        SubscribeLogsRequest { selector: Some(selector.clone()), options: Some(options.clone()) };
    Ok(client.logs().await?.subscribe(request).await?.into_inner())
}

#[cfg(test)]
mod tests {
    use shoal_api::LogContext;

    use super::*;

    #[test]
    fn pieces_are_joined_for_each_task_up_to_a_limit() {
        let mut lines = Lines::default();
        let mut push = |task: &str, timestamp_ns, data: &[u8]| {
            let context = Some(LogContext { task_id: task.into(), ..LogContext::default() });
            let piece = LogMessage { context, timestamp_ns, data: data.into(), stream: 0 };
            lines.push(piece).map(|line| (line.timestamp_ns, line.data))
        };
        assert_eq!((push("a", 1, b"one "), push("b", 2, b"open")), (None, None));
        assert_eq!(push("a", 3, b"line\n"), Some((1, b"one line\n".into())));
        assert_eq!(push("a", 4, &vec![b'x'; LINE_MAX - 1]), None);
        assert_eq!(push("a", 5, b"x"), Some((4, vec![b'x'; LINE_MAX])));
        assert_eq!(Vec::from_iter(lines.finish().map(|line| line.data)), [b"open"]);
        let unfinished = (0..=PENDING_MAX).map(|task| LogMessage {
            context: Some(LogContext { task_id: task.to_string(), ..LogContext::default() }),
            ..LogMessage::default()
        });
        assert_eq!(unfinished.filter_map(|piece| lines.push(piece)).count(), 1);
    }
}
