//! Brings users' log subscriptions to the nodes, and the nodes' output to the users.
//!
//! Every node with a session listens at the leader. A subscription is resolved to tasks by the
//! store and each node is asked for its own; what it publishes goes on to the user as it comes, in
//! order for each task. Nothing is kept: a user who reads slowly holds up the streams of his own
//! subscription, by HTTP/2's flow control, and nothing else.
//!
//! One that follows is resolved again with every change of the store, and a node that comes back is
//! asked from the last line that it gave. Source of the shape: `SwarmKit`, manager/logbroker.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::{Stream, StreamExt as _};
use parking_lot::Mutex;
use shoal_api::escape::{terminal, truncated};
use shoal_api::id::from_bits;
use shoal_api::{
    LogContext, LogMessage, LogOptions, LogSelector, SubscribeLogsResponse, Subscription, Task,
    TaskState,
};
use shoal_control::Store;
use tokio::sync::{Notify, mpsc};
use tonic::Status;

use crate::brokers::listeners::{Listeners, Wanted};

/// Pieces on their way to one user. Each is up to 64 KiB, and each node's next one waits in
/// HTTP/2's windows.
const READER_QUEUE: usize = 4;
/// Open streams of one subscription for each task: one, and those that dead connections have left.
const STREAMS_PER_TASK: usize = 4;
/// Longest warning of a node, in bytes.
const WARNING_BYTES: usize = 1 << 10;

/// What a user hears.
pub type Lines = mpsc::Receiver<Result<SubscribeLogsResponse, Status>>;

/// The leader's broker.
#[derive(Default)]
pub struct LogBroker(Mutex<Inner>);

#[derive(Default)]
struct Inner {
    listeners: Listeners<Subscription>,
    /// By subscription.
    readers: BTreeMap<String, Arc<Reader>>,
}

/// One user's subscription.
pub struct Reader {
    lines: mpsc::Sender<Result<SubscribeLogsResponse, Status>>,
    /// By node. A map and no queue: it stays small however often a node comes and goes while the
    /// user does not read.
    news: Mutex<BTreeMap<String, News>>,
    /// There are news, or a node listens.
    wake: Notify,
    /// By node.
    asked: Mutex<BTreeMap<String, Asked>>,
    /// Timestamp of the newest line of each task, nanoseconds.
    seen: Mutex<BTreeMap<String, u64>>,
}

/// What a node was asked for.
#[derive(Default)]
struct Asked {
    task_ids: BTreeSet<String>,
    /// Its open streams.
    streams: usize,
}

/// What a reader's loop must know of a node.
#[derive(Default)]
struct News {
    /// Its streams that have ended.
    ended: usize,
    /// One of them broke off.
    broken: bool,
    /// It stopped listening.
    gone: bool,
}

/// A node's stream of subscriptions, until it is dropped.
pub struct Listening {
    broker: Arc<LogBroker>,
    node_id: String,
    serial: u64,
}

impl Drop for Listening {
    fn drop(&mut self) {
        let mut inner = self.broker.0.lock();
        let node_id = &self.node_id;
        if inner.listeners.remove(node_id, self.serial) {
            inner.tell_gone(node_id);
        }
    }
}

/// A node's stream of output, until it is dropped.
pub struct Publishing {
    reader: Arc<Reader>,
    node_id: String,
    done: bool,
}

impl LogBroker {
    /// A node listens from now on; what it had before ends.
    pub fn listen(self: &Arc<Self>, node_id: &str) -> (Listening, Wanted<Subscription>) {
        let mut inner = self.0.lock();
        if inner.listeners.has(node_id) {
            inner.tell_gone(node_id);
        }
        let (serial, wanted) = inner.listeners.add(node_id);
        inner.readers.values().for_each(|reader| reader.wake.notify_one());
        (Listening { broker: self.clone(), node_id: node_id.to_owned(), serial }, wanted)
    }

    /// A node begins to publish for a subscription; `None` when nobody reads it any more, or
    /// the node was not asked for that many streams.
    pub fn publish(&self, subscription_id: &str, node_id: &str) -> Option<Publishing> {
        let reader = self.0.lock().readers.get(subscription_id)?.clone();
        match reader.asked.lock().get_mut(node_id)? {
            asked if asked.streams < STREAMS_PER_TASK * asked.task_ids.len() => asked.streams += 1,
            _ => return None,
        }
        Some(Publishing { reader, node_id: node_id.to_owned(), done: false })
    }

    /// A user reads from now on; the subscription ends when its lines are dropped.
    ///
    /// * `stores` - the newest committed state, at once and after each change, for as long as this
    ///   manager leads.
    pub fn subscribe(
        self: &Arc<Self>,
        selector: LogSelector,
        options: LogOptions,
        stores: impl Stream<Item = Store> + Send + Unpin + 'static,
    ) -> Lines {
        let id = from_bits(rand::random());
        let (lines, answer) = mpsc::channel(READER_QUEUE);
        let (news, asked, seen) = Default::default();
        let reader = Arc::new(Reader { lines, news, wake: Notify::new(), asked, seen });
        self.0.lock().readers.insert(id.clone(), reader.clone());
        let turn = Turn {
            broker: self.clone(),
            reader,
            id,
            selector,
            options,
            asked: BTreeMap::new(),
            pieces: BTreeMap::new(),
            warned: BTreeSet::new(),
            gone: BTreeSet::new(),
            begun: false,
        };
        tokio::spawn(turn.run(stores));
        answer
    }

    fn ask(&self, node_id: &str, subscription: Subscription) -> bool {
        self.0.lock().listeners.tell(node_id, subscription)
    }
}

impl Inner {
    fn tell_gone(&self, node_id: &str) {
        for reader in self.readers.values() {
            reader.tell(node_id, |news| news.gone = true);
        }
    }
}

impl Reader {
    fn tell(&self, node_id: &str, add: impl FnOnce(&mut News)) {
        add(self.news.lock().entry(node_id.to_owned()).or_default());
        self.wake.notify_one();
    }
}

impl Publishing {
    /// Passes lines on; waits while the user does not read.
    ///
    /// # Errors
    /// Nobody reads any more, or a line is of a task that this node was not asked for.
    pub async fn pass(&self, messages: Vec<LogMessage>, warning: String) -> Result<(), Status> {
        let own = messages.into_iter().map(|message| self.own(message));
        let messages = own.collect::<Result<Vec<_>, _>>()?;
        let warning = terminal(truncated(&warning, WARNING_BYTES)).into_owned();
        // What waits here may be broken off: only what is sure to arrive counts as seen.
        let place = self.reader.lines.reserve().await.map_err(|_| nobody_reads())?;
        {
            let mut seen = self.reader.seen.lock();
            for message in &messages {
                let task_id = message.context.as_ref().map(|it| it.task_id.clone());
                let newest = seen.entry(task_id.unwrap_or_default()).or_default();
                *newest = message.timestamp_ns.max(*newest);
            }
        }
        place.send(Ok(SubscribeLogsResponse { messages, warning }));
        Ok(())
    }

    /// The line as the user gets it. A node speaks for its own tasks only.
    fn own(&self, message: LogMessage) -> Result<LogMessage, Status> {
        let stream = message.stream().into();
        let LogContext { node_id, task_id, service_id: _ } = message.context.unwrap_or_default();
        let asked = self.reader.asked.lock();
        let was_asked = asked.get(&self.node_id).is_some_and(|it| it.task_ids.contains(&task_id));
        if node_id != self.node_id || !was_asked {
            return Err(not_its_own(&self.node_id));
        }
        let context = Some(LogContext { node_id, task_id, ..LogContext::default() });
        Ok(LogMessage { context, stream, timestamp_ns: message.timestamp_ns, data: message.data })
    }

    /// Waits until nobody reads any more.
    pub async fn unread(&self) {
        self.reader.lines.closed().await;
    }

    /// The node sent all.
    pub fn finish(mut self) {
        self.done = true;
    }
}

impl Drop for Publishing {
    fn drop(&mut self) {
        if let Some(asked) = self.reader.asked.lock().get_mut(&self.node_id) {
            asked.streams -= 1;
        }
        self.reader.tell(&self.node_id, |news| {
            news.ended += 1;
            news.broken |= !self.done;
        });
    }
}

/// What a node hears when it publishes for nobody.
pub fn nobody_reads() -> Status {
    Status::cancelled("the log subscription is closed")
}

fn not_its_own(node_id: &str) -> Status {
    Status::permission_denied(format!(
        "node {node_id} published logs of a task outside the subscription"
    ))
}

/// One subscription's loop.
struct Turn {
    broker: Arc<LogBroker>,
    reader: Arc<Reader>,
    id: String,
    selector: LogSelector,
    options: LogOptions,
    /// Tasks that were asked for, by node.
    asked: BTreeMap<String, BTreeSet<String>>,
    /// Pieces that nodes still have to end.
    pieces: BTreeMap<String, usize>,
    /// Nodes that the user was warned of.
    warned: BTreeSet<String>,
    /// Nodes that went away before they had sent all, where they are not asked again.
    gone: BTreeSet<String>,
    /// All that were there when it began were asked.
    begun: bool,
}

impl Turn {
    async fn run(mut self, mut stores: impl Stream<Item = Store> + Send + Unpin) {
        let (reader, lines) = (self.reader.clone(), self.reader.lines.clone());
        let mut latest = stores.next().await;
        while let Some(store) = &latest {
            if !self.ask(store).await || (!self.options.follow && self.pieces.is_empty()) {
                break;
            }
            tokio::select! {
                () = lines.closed() => break,
                () = reader.wake.notified() => {
                    let news = std::mem::take(&mut *reader.news.lock());
                    for (node_id, news) in news {
                        self.hear(store, node_id, news).await;
                    }
                }
                newer = stores.next() => latest = newer,
            }
        }
        if latest.is_none() {
            // Nobody may read any more.
            let _ = lines.send(Err(Status::unavailable("the leader has changed"))).await;
        }
        self.broker.0.lock().readers.remove(&self.id);
        for node_id in self.asked.keys() {
            let close = Subscription { id: self.id.clone(), close: true, ..Default::default() };
            self.broker.ask(node_id, close);
        }
    }

    /// Asks nodes for tasks that they were not asked for. `false` when nobody reads any more.
    async fn ask(&mut self, store: &Store) -> bool {
        let mut wanted: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
        for task in matching(store, &self.selector) {
            let asked = self.asked.get(&task.node_id);
            if !asked.is_some_and(|asked| asked.contains(&task.id)) {
                wanted.entry(&task.node_id).or_default().insert(task.id.clone());
            }
        }
        for (node_id, task_ids) in wanted {
            for (options, task_ids) in self.options_for(&task_ids) {
                let subscription = Subscription {
                    id: self.id.clone(),
                    close: false,
                    task_ids: task_ids.iter().cloned().collect(),
                    options: Some(options),
                };
                let asked = task_ids.iter().cloned();
                self.reader.asked.lock().entry(node_id.into()).or_default().task_ids.extend(asked);
                if self.broker.ask(node_id, subscription) {
                    self.warned.remove(node_id);
                    self.asked.entry(node_id.to_owned()).or_default().extend(task_ids);
                    *self.pieces.entry(node_id.to_owned()).or_default() += 1;
                } else if !self.warn(store, node_id, "is not available").await {
                    return false;
                }
            }
        }
        self.begun = true;
        true
    }

    /// What is asked of tasks: those that gave lines before go on behind them, and those that come
    /// later are shown from their beginning, whatever the user wants of those that were there.
    fn options_for(&self, task_ids: &BTreeSet<String>) -> Vec<(LogOptions, BTreeSet<String>)> {
        let seen = self.reader.seen.lock();
        let mut parts: BTreeMap<Option<u64>, BTreeSet<String>> = BTreeMap::new();
        for task_id in task_ids {
            parts.entry(seen.get(task_id).copied()).or_default().insert(task_id.clone());
        }
        let options = |newest: Option<u64>| match newest {
            Some(newest) => LogOptions {
                since_ns: newest.saturating_add(1),
                tail: None,
                ..self.options.clone()
            },
            None if self.begun => LogOptions { tail: None, ..self.options.clone() },
            None => self.options.clone(),
        };
        parts.into_iter().map(|(newest, task_ids)| (options(newest), task_ids)).collect()
    }

    async fn hear(&mut self, store: &Store, node_id: String, news: News) {
        let mut is_incomplete = news.broken && !self.gone.contains(&node_id);
        self.end_pieces(&node_id, news.ended);
        if news.gone {
            let cut = self.pieces.remove(&node_id).is_some();
            if self.options.follow {
                // It is asked again when it is back.
                self.asked.remove(&node_id);
            } else if cut {
                is_incomplete = true;
                self.gone.insert(node_id.clone());
            }
        }
        if is_incomplete {
            self.say(about(store, &node_id, "could not send all of its output")).await;
        }
    }

    fn end_pieces(&mut self, node_id: &str, count: usize) {
        let Some(left) = self.pieces.get_mut(node_id) else { return };
        *left = left.saturating_sub(count);
        if *left == 0 {
            self.pieces.remove(node_id);
        }
    }

    /// Tells the user once what is wrong with a node. `false` when nobody reads any more.
    async fn warn(&mut self, store: &Store, node_id: &str, what: &str) -> bool {
        if !self.warned.insert(node_id.to_owned()) {
            return true;
        }
        self.say(about(store, node_id, what)).await
    }

    async fn say(&self, warning: String) -> bool {
        let messages = Vec::new();
        self.reader.lines.send(Ok(SubscribeLogsResponse { messages, warning })).await.is_ok()
    }
}

/// A warning about a node, by its host name.
fn about(store: &Store, node_id: &str, what: &str) -> String {
    format!("node {} {what}", store.node(node_id).map_or(node_id, |node| node.hostname()))
}

/// The tasks that a subscription is about and that a node has.
fn matching<'s>(store: &'s Store, selector: &LogSelector) -> Vec<&'s Task> {
    let services = selector.service_ids.iter().flat_map(|id| store.tasks_of_service(id));
    let nodes = selector.node_ids.iter().flat_map(|id| store.tasks_of_node(id));
    let tasks = selector.task_ids.iter().filter_map(|id| store.task(id));
    let all = services.chain(nodes).chain(tasks).map(|task| &**task);
    all.filter(|task| task.state() >= TaskState::Assigned && !task.node_id.is_empty()).collect()
}

#[cfg(test)]
mod tests;
