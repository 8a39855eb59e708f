//! Takes the accounts of ended flows from the kernel, for access logs and for `shoal flows`.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use shoal_api::Task;
use shoal_routing::meter::{Account, Meter, TaskKey};
use shoal_shim::logs::Receiver;

use super::access_log::Sink;
use super::readers::Readers;
use super::tasks::MeasuredTasks;

/// The accounts that are taken in a second. The kernel counts those that it has no room for.
const RATE_MAX: u128 = 10_000;
/// The least time between two searches for flows that have ended without a last packet, and the
/// fraction of all time that they may take.
const SEARCH_INTERVAL: Duration = Duration::from_secs(2);
const SEARCH_SHARE: u32 = 50;

/// When accounts were last taken.
pub(super) struct EndedFlows {
    taken_at: Instant,
    search_at: Instant,
}

impl EndedFlows {
    pub(super) fn new() -> Self {
        Self { taken_at: Instant::now(), search_at: Instant::now() + SEARCH_INTERVAL }
    }

    /// Writes the access logs, and returns the accounts for the subscribers.
    ///
    /// * `is_known` - whether the agent has a forwarder. Another one's accounts wait for it.
    pub(super) fn take(
        &mut self,
        meter: &dyn Meter,
        readers: &Readers,
        is_known: impl Fn(TaskKey) -> bool,
    ) -> Vec<Account> {
        let now = Instant::now();
        let max = |time: Duration| {
            usize::try_from(time.min(SEARCH_INTERVAL).as_millis() * RATE_MAX / 1_000).unwrap_or(0)
        };
        let is_wanted = |task| {
            readers.sinks.contains_key(&task) || !readers.subscribers.is_empty() && is_known(task)
        };
        let elapsed = now - std::mem::replace(&mut self.taken_at, now);
        let mut accounts = meter.take_ended(max(elapsed), &is_wanted);
        if now >= self.search_at {
            accounts.extend(meter.take_abandoned(max(SEARCH_INTERVAL), &is_wanted));
            self.search_at = now + SEARCH_INTERVAL.max(now.elapsed() * SEARCH_SHARE);
        }
        for account in &accounts {
            let sink = readers.sinks.get(&TaskKey::of(&account.key)).and_then(Weak::upgrade);
            sink.inspect(|sink| sink.write(account));
        }
        accounts
    }
}

/// A forwarder's access log. It is written until this is dropped.
pub(crate) struct AccessLog {
    pub(super) tasks: MeasuredTasks,
    pub(super) task_id: String,
    pub(super) sink: Option<Arc<Sink>>,
}

impl AccessLog {
    /// Writes the flows that the forwarder still has, before it ends.
    pub(crate) async fn close(self) {
        let accounts =
            self.tasks.with_meter(&self.task_id, |it, key| it.take_all_accounts(key)).await;
        if let Some(sink) = &self.sink {
            accounts.iter().flatten().for_each(|account| sink.write(account));
        }
    }
}

impl Readers {
    /// Registers a forwarder with its service's sink, which is started if need be.
    pub(super) fn add_sink(
        &mut self,
        tasks: &MeasuredTasks,
        task: &Task,
        to: Receiver,
    ) -> Arc<Sink> {
        let mut running = self.sinks.values().filter_map(Weak::upgrade);
        let sink = running.find(|it| it.service == task.service_name && it.receiver == to);
        let sink = sink.unwrap_or_else(|| Sink::start(task, to, Arc::clone(&tasks.unlogged)));
        let source = tasks.source(&task.id);
        let keys = source.iter().flat_map(|source| &source.keys);
        self.sinks.extend(keys.map(|key| (*key, Arc::downgrade(&sink))));
        sink
    }
}
