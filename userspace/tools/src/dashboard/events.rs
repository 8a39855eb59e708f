//! The cluster's latest events, kept for the dashboard.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use futures::TryStreamExt as _;
use serde_json::{Value, json};
use shoal_api::events::Message;
use shoal_client::Client;
use shoal_client::events::{self, KINDS, Start, Update};
use shoal_docker_model::human::now_ns;
use tokio::sync::watch;

const KEPT: usize = 200;
const RECONNECT_TIMEOUT: Duration = Duration::from_hours(24);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The newest first, each as `shoal events --format json` has it, with its `Node` and `Count`.
pub type Events = VecDeque<Value>;

/// Follows them from the oldest that the manager has, through restarts of the daemon.
pub fn follow(client: Client) -> watch::Receiver<Events> {
    let (to, events) = watch::channel(Events::new());
    tokio::spawn(async move {
        loop {
            // The page shows the daemon's errors, so they need no report here.
            watch(&client, &to).await.ok();
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    });
    events
}

/// Replaces the events with those that the manager retains, and adds new ones until some are lost.
async fn watch(client: &Client, to: &watch::Sender<Events>) -> anyhow::Result<()> {
    let mut updates = events::follow(client, &KINDS, Start::Oldest, RECONNECT_TIMEOUT).await?;
    let nodes = client.nodes().await?;
    let mut names =
        BTreeMap::from_iter(nodes.iter().map(|it| (it.id.clone(), it.hostname().to_owned())));
    to.send_replace(Events::new());
    while let Some(update) = updates.try_next().await? {
        let batch = match update {
            Update::Batch(batch) => batch,
            Update::Interrupted | Update::Resumed => continue,
            Update::Missed(_) => break,
        };
        let messages = batch.events.iter().filter_map(|event| Message::of(event, now_ns()));
        // An update that names no change is the managers' own bookkeeping.
        let messages = messages.filter(|it| it.action != "update" || it.attributes.len() > 1);
        to.send_modify(|events| {
            for message in messages {
                if let ("node", Some(name)) = (message.kind, message.attributes.get("name")) {
                    names.insert(message.id.clone(), name.clone());
                }
                let mut event = message.json();
                event["Node"] =
                    json!(message.attributes.get("node.id").and_then(|id| names.get(id)));
                add(events, event);
            }
        });
    }
    Ok(())
}

/// An event of a task replaces the same event of its predecessor, so that a crash loop buries no
/// other events.
fn add(events: &mut Events, mut event: Value) {
    let is_repeated = |old: &Value| {
        let same = |path| old.pointer(path) == event.pointer(path);
        event["Type"] == "task"
            && ["/Type", "/Action", "/Actor/Attributes/name"].into_iter().all(same)
    };
    let replaced = events.iter().position(is_repeated).and_then(|at| events.remove(at));
    event["Count"] = json!(replaced.and_then(|it| it["Count"].as_u64()).unwrap_or(0) + 1);
    events.push_front(event);
    events.truncate(KEPT);
}
