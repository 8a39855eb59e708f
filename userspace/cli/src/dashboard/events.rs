//! The cluster's latest events, kept for the dashboard.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use shoal_api::events::Message;
use shoal_api::{Kind, WatchRequest};
use tokio::sync::watch;

use crate::client::Client;
use crate::human::now_ns;

const KEPT: usize = 200;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const KINDS: [Kind; 7] = [
    Kind::Service,
    Kind::Node,
    Kind::Network,
    Kind::Secret,
    Kind::Config,
    Kind::Task,
    Kind::VolumeLocation,
];

/// The newest first, each as `shoal events --format json` has it.
pub type Events = VecDeque<Value>;

/// Follows them from the oldest that the manager has, through restarts of the daemon.
pub fn follow(client: Arc<Client>) -> watch::Receiver<Events> {
    let (to, events) = watch::channel(Events::new());
    tokio::spawn(async move {
        let mut after = None;
        loop {
            let broken = watch(&client, &mut after, &to).await.err();
            let status = broken.as_ref().and_then(anyhow::Error::downcast_ref::<tonic::Status>);
            if status.is_some_and(|status| status.code() == tonic::Code::OutOfRange) {
                after = None;
                to.send_replace(Events::new());
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    });
    events
}

/// * `after` - the index of the last batch that was seen.
async fn watch(
    client: &Client,
    after: &mut Option<u64>,
    to: &watch::Sender<Events>,
) -> anyhow::Result<()> {
    let request = WatchRequest {
        after_index: after.unwrap_or_default(),
        kinds: KINDS.map(i32::from).to_vec(),
        include_old: true,
        oldest: after.is_none(),
    };
    let mut batches = client.control().await?.watch(request).await?.into_inner();
    while let Some(batch) = batches.message().await? {
        *after = Some(batch.index);
        let messages = batch.events.iter().filter_map(|event| Message::of(event, now_ns()));
        // An update that names no change is the managers' own bookkeeping.
        let messages = messages.filter(|it| it.action != "update" || it.attributes.len() > 1);
        to.send_modify(|events| {
            messages.for_each(|message| events.push_front(message.json()));
            events.truncate(KEPT);
        });
    }
    Ok(())
}
