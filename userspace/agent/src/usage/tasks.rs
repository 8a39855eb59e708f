//! The tasks that are measured, each with its latest reading. Their loops add and remove them.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use shoal_api::Task;
use shoal_routing::meter::{Meter, PortUse, Reason, TaskKey};
use tokio::sync::watch;

use super::drift::Drift;
use super::readers::Readers;
use super::source::{Reading, Source};
use super::totals::{Total, Totals};

/// All of them; clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct MeasuredTasks {
    state: Arc<Mutex<State>>,
    pub(super) meter: Option<Arc<dyn Meter>>,
    /// Whether the flow table has almost no room for new connections to them.
    pub(crate) is_table_full: watch::Sender<bool>,
    /// Those of the flow log; `None` while no thread polls it.
    pub(super) readers: Arc<Mutex<Option<Readers>>>,
    /// By task id, where it is not the default.
    pub(super) floods: watch::Sender<BTreeMap<String, Flood>>,
    /// The lines that access logs had no room for.
    pub(super) unlogged: Arc<AtomicU64>,
}

/// A task's part in a SYN flood, as [`TaskLoad`](shoal_api::TaskLoad) has it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Flood {
    pub(crate) forged_rate: u64,
    pub(crate) cookie_key: u64,
}

#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) running: BTreeMap<String, Measured>,
    /// Tasks that have ended since the ledger last looked. `None` while there is no ledger.
    pub(super) ended: Option<Vec<Ended>>,
    /// Grows whenever a task begins or ends.
    pub(super) generation: u64,
}

/// A task that runs.
#[derive(Debug)]
pub(super) struct Measured {
    pub(super) name: String,
    pub(super) service: String,
    pub(super) service_id: String,
    /// Its accounts in the ledger.
    pub(super) accounts: Vec<String>,
    /// `None` until a task of an earlier daemon is known to be still there.
    pub(super) source: Option<Arc<Source>>,
    pub(super) totals: Totals,
    pub(super) open: u64,
    pub(super) memory_bytes: u64,
    /// The totals that the leader was last told of. `None` for an adopted task until it was read.
    pub(super) reported: Option<(Instant, Totals)>,
    /// An earlier daemon started it, and its totals have not been read since.
    pub(super) is_unread: bool,
    drift: Drift,
}

/// The last word of a task.
#[derive(Debug)]
pub(super) struct Ended {
    pub(super) id: String,
    pub(super) accounts: Vec<String>,
    pub(super) totals: Totals,
}

impl MeasuredTasks {
    pub(crate) fn new(meter: Option<Arc<dyn Meter>>) -> Self {
        Self { meter, ..Self::default() }
    }

    /// An earlier daemon has started the task. Its service has no figures until it is known whether
    /// it still runs.
    pub(crate) fn expect(&self, task: &Task) {
        self.put(task, None, None);
    }

    /// The task's command runs.
    ///
    /// * `adopted` - since before this daemon.
    pub(crate) fn begin(&self, task: &Task, pid: u32, adopted: bool) {
        let reported = (!adopted).then(|| (Instant::now(), Totals::default()));
        self.put(task, Some(Arc::new(Source::new(task, pid))), reported);
    }

    fn put(&self, task: &Task, source: Option<Arc<Source>>, reported: Option<(Instant, Totals)>) {
        // A user's container is no part of a service.
        if task.service_id.is_empty() {
            return;
        }
        let (name, service) = (task.name(), task.service_name.clone());
        let (totals, open, memory_bytes, drift) = Default::default();
        let is_unread = reported.is_none();
        // No service's name has a space.
        let of_backend = task.external_backend().map(|backend| format!("{service} {backend}"));
        let measured = Measured {
            name,
            accounts: [service.clone()].into_iter().chain(of_backend).collect(),
            service,
            service_id: task.service_id.clone(),
            source,
            totals,
            open,
            memory_bytes,
            reported,
            is_unread,
            drift,
        };
        let mut state = self.state.lock();
        state.running.insert(task.id.clone(), measured);
        state.generation += 1;
    }

    /// Notes that programs inside a task translate its flows, or have done so.
    pub(crate) fn note_steered(&self, task_id: &str) {
        if let Some(source) = self.source(task_id) {
            source.is_steered.store(true, Ordering::Relaxed);
        }
    }

    /// Changes what the leader is told of a task's part in a SYN flood.
    pub(crate) fn note_flood(&self, task_id: &str, edit: impl FnOnce(&mut Flood)) {
        self.floods.send_if_modified(|floods| {
            let old = floods.remove(task_id).unwrap_or_default();
            let mut new = old;
            edit(&mut new);
            floods.extend((new != Flood::default()).then(|| (task_id.to_owned(), new)));
            new != old
        });
    }

    /// A task's network namespace.
    pub(crate) fn netns(&self, task_id: &str) -> io::Result<OwnedFd> {
        self.source(task_id).ok_or(io::ErrorKind::NotFound)?.netns()
    }

    /// The task has ended, and its interfaces are still there.
    pub(crate) fn end(&self, task_id: &str) {
        let mut state = self.state.lock();
        let Some(task) = state.running.remove(task_id) else { return };
        state.generation += 1;
        if let Some((ended, source)) = state.ended.as_mut().zip(task.source) {
            let totals = task.totals.updated(source.lasting(self.meter.as_deref()));
            ended.push(Ended { id: task_id.to_owned(), accounts: task.accounts, totals });
            // Nobody scrapes any more. The ledger starts these services anew if somebody does.
            if ended.len() > ENDED_MAX {
                state.ended = None;
            }
        }
    }

    /// A task's connection events, as the data plane has counted them until now.
    pub(crate) fn connections(&self, task_id: &str) -> Totals {
        let source = self.source(task_id);
        source.map(|source| source.connections(self.meter.as_deref())).unwrap_or_default()
    }

    /// The TCP segments that a task has sent until now, or a higher number.
    ///
    /// The packets that network policies have refused on this node count as answered, or forbidden
    /// callers could get a healthy task ejected.
    pub(crate) fn segments(&self, task_id: &str) -> Option<u64> {
        let meter = self.meter.as_deref();
        let refused = [Reason::PolicyDenied, Reason::PolicyDropped].map(|it| meter?.reason(it));
        let sent = self.source(task_id)?.segments(meter)?;
        Some(refused.iter().flatten().fold(sent, |sum, it| sum.wrapping_add(it.packets)))
    }

    pub(super) fn source(&self, task_id: &str) -> Option<Arc<Source>> {
        self.state.lock().running.get(task_id)?.source.clone()
    }

    /// A forwarder's bytes in both directions until now.
    pub(crate) fn forwarded_bytes(&self, task_id: &str) -> u64 {
        let totals = self.connections(task_id);
        totals[Total::ReceivedBytes] + totals[Total::SentBytes]
    }

    /// Whether a forwarder had a connection at most `max_age` ago; true if unknown.
    ///
    /// The counters cannot tell: they have the end of a connection whose handshake they missed.
    pub(crate) async fn has_connections(&self, task_id: &str, max_age: Duration) -> bool {
        let source = self.source(task_id);
        let Some((source, meter)) = source.zip(self.meter.clone()) else { return false };
        let walk = move || {
            source.keys.iter().any(|key| meter.has_connections(*key, max_age) != Some(false))
        };
        tokio::task::spawn_blocking(walk).await.unwrap_or(true)
    }

    /// The SNAT ports towards a forwarder's server.
    pub(crate) async fn ports(&self, task_id: &str) -> Option<PortUse> {
        let (key, meter) = (*self.source(task_id)?.keys.first()?, self.meter.clone()?);
        tokio::task::spawn_blocking(move || meter.ports(key)).await.ok()?
    }

    /// The bytes that a forwarder's server has sent until now.
    pub(crate) fn response_bytes(&self, task_id: &str) -> u64 {
        let Some((source, meter)) = self.source(task_id).zip(self.meter.as_ref()) else { return 0 };
        source.keys.iter().filter_map(|key| meter.forwarded(*key)).map(|it| it.bytes[1]).sum()
    }

    /// See [`Meter::take_unreachable`].
    pub(crate) fn take_unreachable(&self, task_id: &str) -> Vec<u16> {
        let Some((source, meter)) = self.source(task_id).zip(self.meter.as_ref()) else {
            return Vec::new();
        };
        source.keys.iter().filter_map(|key| meter.take_unreachable(*key)).collect()
    }

    /// Calls the meter for each network of a forwarder, on a thread that may block.
    pub(crate) async fn with_meter<T: Send + 'static>(
        &self,
        task_id: &str,
        call: fn(&dyn Meter, TaskKey) -> T,
    ) -> Vec<T> {
        let Some((source, meter)) = self.source(task_id).zip(self.meter.clone()) else {
            return Vec::new();
        };
        let calls = move || source.keys.iter().map(|key| call(&*meter, *key)).collect();
        tokio::task::spawn_blocking(calls).await.unwrap_or_default()
    }

    /// Reads the tasks with the wanted ids. Their loops can go on meanwhile.
    pub(super) fn read_where(&self, is_wanted: impl Fn(&str) -> bool) {
        let source = |(id, task): (&String, &Measured)| {
            task.source.clone().filter(|_| is_wanted(id)).map(|source| (id.clone(), source))
        };
        let sources: Vec<_> = self.state.lock().running.iter().filter_map(source).collect();
        let read = |(id, source): (String, Arc<Source>)| (id, source.read(self.meter.as_deref()));
        let readings: Vec<_> = sources.into_iter().map(read).collect();
        let (mut state, now) = (self.state.lock(), Instant::now());
        for (id, reading) in readings {
            state.running.get_mut(&id).into_iter().for_each(|task| task.take(&reading, now));
        }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

/// Ended tasks that wait for the next scrape.
const ENDED_MAX: usize = 10_000;

impl Measured {
    fn take(&mut self, reading: &Reading, now: Instant) {
        self.totals = self.totals.updated(reading.totals);
        self.memory_bytes = reading.memory_bytes;
        self.open = self.drift.open(self.totals.unended(), reading.established, now);
        self.is_unread = false;
    }
}
