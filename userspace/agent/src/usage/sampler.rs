//! Takes samples: totals for a scrape, and rates for the leader.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use parking_lot::Mutex;
use shoal_api::{
    DropSample, FlowsResponse, HostSample, IngressSample, NodeSample, TaskSample, Usage,
};
use shoal_routing::meter::{Counter, Meter, Occupancy, Reason};
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;

use super::flow_log::FlowLog;
use super::host;
use super::ledger::{Ledger, ServiceFigures};
use super::readers::FlowFilter;
use super::tasks::MeasuredTasks;
use crate::dataplane::{DataplaneClient, DataplaneError, RingOwners};

/// Services with ingress figures of their own; in a scrape, the rest are summed up.
const INGRESS_MAX: usize = 1_000;
/// How long a service without traffic keeps its ingress series.
const INGRESS_LINGER: Duration = Duration::from_secs(15 * 60);
/// Stands for the services beyond [`INGRESS_MAX`]. No service can have this name.
const OTHER_SERVICES: &str = "_other";
/// The maps are walked for this fraction of the time at most, but once a minute if anybody asks.
const WALK_SHARE: u32 = 1_000;
const WALK_INTERVAL_MAX: Duration = Duration::from_secs(60);

/// A handle to this node's figures; clones share it.
#[derive(Clone, Debug)]
pub struct Sampler {
    tasks: MeasuredTasks,
    pub(super) dataplane: DataplaneClient,
    state: Arc<Mutex<State>>,
    flow_log: FlowLog,
}

/// This node's counters, for a scrape.
#[derive(Clone, Debug, Default)]
pub struct Figures {
    /// Services with a task here.
    pub services: Vec<ServiceFigures>,
    /// What clients have sent through this node, by the service's name.
    pub ingress: Vec<(String, Counter)>,
    /// All reasons.
    pub reasons: Vec<(Reason, Counter)>,
    /// At most a minute old.
    pub occupancy: Option<Occupancy>,
    /// The flows that are missing from access logs.
    pub unlogged: u64,
}

#[derive(Debug)]
struct State {
    ledger: Ledger,
    /// By the service's id.
    ingress: BTreeMap<String, Ingress>,
    /// Of services beyond [`INGRESS_MAX`].
    other_ingress: Counter,
    /// With the time until which it stands.
    occupancy: Option<(Instant, Occupancy)>,
    /// What the leader was last told of.
    reported: Option<Reported>,
    /// The CPU time of the last reading of all counters.
    read_cost: Duration,
}

#[derive(Debug, Default)]
struct Ingress {
    name: String,
    /// The latest reading of each of its rings.
    rings: BTreeMap<u16, Counter>,
    /// What its rings counted since they were first read.
    total: Counter,
    reported: Counter,
    /// When it last had traffic, while it has series of its own.
    active_at: Option<Instant>,
}

#[derive(Debug)]
struct Reported {
    at: Instant,
    reasons: Vec<(Reason, Counter)>,
    busy_seconds: f64,
}

impl Sampler {
    /// * `ledger` - the file for the counters of ended tasks.
    /// * `node_name` - this node's.
    pub(crate) fn new(
        tasks: MeasuredTasks,
        dataplane: DataplaneClient,
        ledger: PathBuf,
        node_name: &str,
    ) -> Self {
        let (ingress, other_ingress, occupancy, reported, read_cost) = Default::default();
        let ledger = Ledger::new(ledger);
        let state = State { ledger, ingress, other_ingress, occupancy, reported, read_cost };
        let flow_log = FlowLog::new(tasks.clone(), dataplane.routes.clone(), node_name);
        Self { tasks, dataplane, state: Arc::new(Mutex::new(state)), flow_log }
    }

    /// Reads all counters.
    ///
    /// # Errors
    /// The agent was shut down.
    pub fn figures(&self) -> BoxFuture<'_, Result<Figures, DataplaneError>> {
        Box::pin(async move {
            self.sampled(|state, tasks, now| {
                let services = state.ledger.figures(&mut tasks.lock(), now);
                state.ledger.save();
                let active = state.ingress.values().filter(|it| it.active_at.is_some());
                let mut ingress: BTreeMap<_, _> =
                    active.map(|it| (it.name.clone(), it.total)).collect();
                if state.other_ingress != Counter::default() {
                    ingress.insert(OTHER_SERVICES.to_owned(), state.other_ingress);
                }
                let meter = tasks.meter.as_deref();
                let (reasons, occupancy) = (reasons(meter), state.occupancy(meter, now));
                let in_kernel = meter.and_then(|it| it.reason(Reason::ExternalUnlogged));
                let unlogged = tasks.unlogged.load(Relaxed) + in_kernel.unwrap_or_default().packets;
                let ingress = ingress.into_iter().collect();
                Figures { services, ingress, reasons, occupancy, unlogged }
            })
            .await
        })
    }

    /// Logs the connections that the filter takes, until what is returned is dropped.
    ///
    /// # Errors
    /// Too many do so already.
    pub fn flows(
        &self,
        filter: FlowFilter,
    ) -> Result<mpsc::Receiver<Result<FlowsResponse, String>>, String> {
        self.flow_log.subscribe(filter)
    }

    /// The rates since the last call, of which the first has none, and the CPU time that it took to
    /// read the counters. The walk of the maps has a budget of its own.
    pub(super) async fn sample(&self) -> Result<(Option<NodeSample>, Duration), DataplaneError> {
        self.sampled(|state, tasks, now| (state.sample(tasks, now), state.read_cost)).await
    }

    async fn sampled<T: Send + 'static>(
        &self,
        then: fn(&mut State, &MeasuredTasks, Instant) -> T,
    ) -> Result<T, DataplaneError> {
        let (owners, Self { tasks, state, .. }) =
            (self.dataplane.ring_owners().await?, self.clone());
        let work = move || {
            let mut state = state.lock();
            let now = Instant::now();
            state.read_cost = host::cpu_time_of(|| {
                tasks.read_where(|_| true);
                tasks.meter.iter().for_each(|meter| state.read_ingress(&**meter, &owners, now));
            });
            then(&mut state, &tasks, now)
        };
        spawn_blocking(work).await.map_err(|_| DataplaneError::Stopped)
    }
}

impl State {
    /// A ring's counter stays when its number goes to another service, so only its growth counts.
    fn read_ingress(&mut self, meter: &dyn Meter, owners: &RingOwners, now: Instant) {
        self.ingress.retain(|id, _| owners.contains_key(id));
        let mut active = self.ingress.values().filter(|it| it.active_at.is_some()).count();
        for (id, (name, rings)) in owners {
            let service = match self.ingress.get_mut(id) {
                Some(service) => service,
                None => self
                    .ingress
                    .entry(id.clone())
                    .or_insert_with(|| Ingress { name: name.clone(), ..Ingress::default() }),
            };
            service.rings.retain(|ring, _| rings.contains(ring));
            let mut growth = Counter::default();
            for (ring, counter) in rings.iter().filter_map(|it| Some((*it, meter.ingress(*it)?))) {
                let before = service.rings.insert(ring, counter).unwrap_or(counter);
                growth = plus(growth, minus(counter, before));
            }
            service.total = plus(service.total, growth);
            match (growth.packets != 0, service.active_at) {
                (true, None) if active >= INGRESS_MAX => {
                    self.other_ingress = plus(self.other_ingress, growth);
                }
                (true, since) => {
                    active += usize::from(since.is_none());
                    service.active_at = Some(now);
                }
                (false, since) => service.active_at = since.filter(|at| now - *at < INGRESS_LINGER),
            }
        }
    }

    fn occupancy(&mut self, meter: Option<&dyn Meter>, now: Instant) -> Option<Occupancy> {
        if self.occupancy.is_none_or(|(until, _)| until <= now) {
            let began = Instant::now();
            let walked = meter?.occupancy()?;
            let rest = (began.elapsed() * WALK_SHARE).min(WALK_INTERVAL_MAX);
            self.occupancy = Some((now + rest, walked));
        }
        self.occupancy.map(|(_, occupancy)| occupancy)
    }

    fn sample(&mut self, tasks: &MeasuredTasks, now: Instant) -> Option<NodeSample> {
        let of_tasks = task_samples(tasks, now);
        let meter = tasks.meter.as_deref();
        let busy_seconds = host::busy_seconds().unwrap_or_default();
        let reasons = reasons(meter);
        let before =
            self.reported.replace(Reported { at: now, reasons: reasons.clone(), busy_seconds });
        let growth = self.ingress.iter_mut().filter_map(|(id, service)| {
            let growth =
                minus(service.total, std::mem::replace(&mut service.reported, service.total));
            (growth.packets != 0 && service.active_at.is_some()).then_some((id, growth))
        });
        let growth: Vec<_> = growth.collect();
        let before = before?;
        let seconds = (now - before.at).as_secs_f64();
        let ingress = growth.into_iter().map(|(id, Counter { packets, bytes })| IngressSample {
            service_id: id.clone(),
            packets: packets as f64 / seconds,
            bytes: bytes as f64 / seconds,
        });
        let ingress = ingress.collect();
        let drops = reasons
            .iter()
            .zip(&before.reasons)
            .filter(|((it, now), _)| it.is_drop() && now.packets != 0);
        let drops = drops.map(|((reason, now), (_, before))| DropSample {
            reason: reason.name().to_owned(),
            packets: minus(*now, *before).packets as f64 / seconds,
            total: now.packets,
        });
        let flows = self.occupancy(meter, now).unwrap_or_default().flows;
        let host = HostSample {
            cpu: (busy_seconds - before.busy_seconds) / seconds,
            memory_bytes: host::used_memory().unwrap_or_default() as f64,
            flow_table_fill: flows.used as f64 / flows.capacity.max(1) as f64,
        };
        Some(NodeSample {
            tasks: of_tasks,
            ingress,
            drops: drops.collect(),
            host: Some(host),
            calls: None,
        })
    }
}

fn task_samples(tasks: &MeasuredTasks, now: Instant) -> Vec<TaskSample> {
    /// Over a shorter time, a rate is mostly noise.
    const AGE_MIN: Duration = Duration::from_millis(500);
    let mut state = tasks.lock();
    let running = state.running.iter_mut().filter(|(_, task)| !task.is_unread);
    let running = running.filter(|(_, it)| it.reported.is_none_or(|(at, _)| at + AGE_MIN <= now));
    let samples = running.filter_map(|(id, task)| {
        let (at, before) = task.reported.replace((now, task.totals))?;
        let (open, memory_bytes) = (task.open as f64, task.memory_bytes as f64);
        let usage = Usage { open, memory_bytes, ..task.totals.minus(before).rates(now - at) };
        Some(TaskSample { task_id: id.clone(), usage: Some(usage) })
    });
    samples.collect()
}

fn reasons(meter: Option<&dyn Meter>) -> Vec<(Reason, Counter)> {
    let counted = |reason: &Reason| Some((*reason, meter?.reason(*reason).unwrap_or_default()));
    Reason::ALL.iter().filter_map(counted).collect()
}

fn plus(a: Counter, b: Counter) -> Counter {
    Counter { packets: a.packets + b.packets, bytes: a.bytes + b.bytes }
}

fn minus(a: Counter, b: Counter) -> Counter {
    Counter { packets: a.packets.saturating_sub(b.packets), bytes: a.bytes.saturating_sub(b.bytes) }
}
