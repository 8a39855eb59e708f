//! Follows the changes of the cluster's objects, through restarts and changes of leader.
//!
//! A watch that breaks off continues after the last batch that it delivered.

use std::time::Duration;

use anyhow::Result;
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use shoal_api::{Kind, WatchRequest, WatchResponse};
use tokio::time::{Instant, sleep};
use tonic::{Code, Status, Streaming};

use crate::client::Client;
use crate::error::is_interruption;

const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The kinds of objects that have events.
pub const KINDS: [Kind; 7] = [
    Kind::Service,
    Kind::Node,
    Kind::Network,
    Kind::Secret,
    Kind::Config,
    Kind::Task,
    Kind::VolumeLocation,
];

/// Where a watch starts.
#[derive(Clone, Copy)]
pub enum Start {
    /// With the oldest batch that the manager retains.
    Oldest,
    /// With the next change.
    Now,
    /// After the batch with this index.
    After(u64),
}

/// What a watch reports.
pub enum Update {
    /// The events of one write.
    Batch(WatchResponse),
    /// The watch has broken off, and is being reopened.
    Interrupted,
    /// The watch is open again.
    Resumed,
    /// The manager no longer has the next batch, for this reason. The watch continues from now.
    Missed(String),
}

/// The updates of a watch. The stream ends only after an error.
pub type Updates = BoxStream<'static, Result<Update>>;

/// Opens a watch.
///
/// * `timeout` - how long an interruption may last.
pub async fn follow(
    client: &Client,
    kinds: &[Kind],
    start: Start,
    timeout: Duration,
) -> Result<Updates> {
    let request = WatchRequest {
        after_index: if let Start::After(index) = start { index } else { 0 },
        kinds: kinds.iter().map(|&kind| kind.into()).collect(),
        include_old: true,
        oldest: matches!(start, Start::Oldest),
    };
    let mut watch = Watch { client: client.clone(), request, timeout, stream: None };
    watch.open().await?;
    let updates =
        stream::try_unfold(watch, |mut watch| async { Ok(Some((watch.next().await?, watch))) });
    Ok(updates.boxed())
}

struct Watch {
    client: Client,
    /// The request that continues after the last batch.
    request: WatchRequest,
    timeout: Duration,
    /// `None` during an interruption.
    stream: Option<Streaming<WatchResponse>>,
}

impl Watch {
    async fn open(&mut self) -> Result<()> {
        let mut control = self.client.control().await?;
        self.stream = Some(control.watch(self.request.clone()).await?.into_inner());
        Ok(())
    }

    async fn next(&mut self) -> Result<Update> {
        let Some(stream) = &mut self.stream else { return self.reopen().await };
        let error = match stream.message().await {
            Ok(Some(batch)) => {
                (self.request.after_index, self.request.oldest) = (batch.index, false);
                return Ok(Update::Batch(batch));
            }
            Ok(None) => Status::unavailable("the watch ended").into(),
            Err(status) => status.into(),
        };
        self.stream = None;
        if is_interruption(&error) { Ok(Update::Interrupted) } else { self.skip_gap(error).await }
    }

    async fn reopen(&mut self) -> Result<Update> {
        let deadline = Instant::now() + self.timeout;
        loop {
            sleep(RETRY_INTERVAL).await;
            match self.open().await {
                Ok(()) => return Ok(Update::Resumed),
                Err(error) if is_interruption(&error) && Instant::now() < deadline => {}
                Err(error) => return self.skip_gap(error).await,
            }
        }
    }

    /// Continues from now if the error says that batches are lost, and returns any other error.
    async fn skip_gap(&mut self, error: anyhow::Error) -> Result<Update> {
        let gap = error.downcast_ref::<Status>().filter(|it| it.code() == Code::OutOfRange);
        let Some(reason) = gap.map(|status| status.message().to_owned()) else { return Err(error) };
        let now = self.client.status().await.map_or(0, |status| status.applied_index);
        (self.request.after_index, self.request.oldest) = (now, false);
        Ok(Update::Missed(reason))
    }
}
