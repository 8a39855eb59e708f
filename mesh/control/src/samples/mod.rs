//! The nodes' latest samples and a short history, in the leader's memory.
//!
//! Nothing here reaches Raft, and a new leader starts empty. A node's sample counts only for its
//! own tasks, and only while the node is ready.

mod calls;
mod locality;
mod overview;
mod page;
mod summary;

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::time::Duration;

use shoal_api::time::Timestamp;
use shoal_api::{
    DropSample, HistoryPoint, HostSample, NodeSample, NodeState, Service, TaskSample, Usage,
};

use self::calls::Calls;
pub use self::summary::{scrape_targets, summarize};
use crate::id::{Hasher, Id};
use crate::reconcilers::autoscaler::{self, SAMPLE_LIFETIME};
use crate::reconcilers::canary;
use crate::store::Store;

/// Between a node's samples: while somebody watches, while decisions depend on them, and otherwise.
const PERIOD_WATCHED: Duration = Duration::from_secs(2);
const PERIOD_DECIDING: Duration = Duration::from_secs(5);
const PERIOD_IDLE: Duration = Duration::from_secs(10);
/// The leader asks for no more than 400 samples a second, however many nodes there are.
const PERIOD_PER_NODE: Duration = Duration::from_micros(2_500);
/// For how long local budgets stand.
const BUDGET_LIFETIME: Duration = Duration::from_secs(1);
/// For how long after a request somebody counts as watching.
const WATCH_TIME: Duration = Duration::from_secs(15);

/// The least time between two points of a history, and the age of its oldest.
const HISTORY_STEP: Duration = Duration::from_secs(5);
const HISTORY_SPAN: Duration = Duration::from_secs(15 * 60);
/// Services that have a history at a time. Each takes up to 10 KiB.
const HISTORIES_MAX: usize = 1_000;
/// Reasons for drops in one sample, and the bytes of each one's name.
const REASONS_MAX: usize = 128;
const REASON_BYTES: usize = 40;

/// What the nodes have reported.
#[derive(Debug, Default)]
pub struct Samples {
    nodes: BTreeMap<Id, Report>,
    cluster: VecDeque<HistoryPoint>,
    services: BTreeMap<Id, VecDeque<HistoryPoint>>,
    calls: Calls,
    watched_at: Option<Timestamp>,
    /// By service and node.
    budgets: BTreeMap<String, BTreeMap<Id, u32>>,
    budgeted_at: Option<Timestamp>,
}

/// What follows from a node's sample.
#[derive(Debug, PartialEq)]
pub struct Heard {
    /// When the node should send the next one.
    pub period: Duration,
    /// Its tasks of services that are autoscaled or judge a canary, for
    /// [`Input::Usage`](crate::Input::Usage).
    pub deciding: Vec<TaskSample>,
    /// See [`ReportUsageResponse`](shoal_api::ReportUsageResponse).
    pub local_budgets: BTreeMap<String, u32>,
    /// The node's next sample must have all of its records of calls.
    pub lacks_calls: bool,
}

/// One node's latest sample, without what it may not state.
#[derive(Debug)]
struct Report {
    at: Timestamp,
    /// By task, with its service.
    tasks: HashMap<Id, (Id, Usage), Hasher>,
    /// Packets and bytes, by service.
    ingress: BTreeMap<Id, [f64; 2]>,
    /// The same of the sample before.
    earlier_ingress: BTreeMap<Id, [f64; 2]>,
    drops: Vec<DropSample>,
    host: HostSample,
}

impl Samples {
    /// Takes a node's sample.
    pub fn heard(
        &mut self,
        store: &Store,
        node_id: &str,
        mut sample: NodeSample,
        now: Timestamp,
    ) -> Heard {
        let lacks_calls =
            sample.calls.take().is_some_and(|calls| !self.calls.heard(store, node_id, calls, now));
        let report = Report::of(store, node_id, sample, now);
        let decides = |id: &Id| {
            store.service(id).is_some_and(|it| {
                autoscaler::policy(it).is_some() || canary::failure_limit(it).is_some()
            })
        };
        let deciding = report.tasks.iter().filter(|(_, (service, _))| decides(service));
        let deciding: Vec<TaskSample> = deciding
            .map(|(id, (_, usage))| TaskSample {
                task_id: id.as_str().to_owned(),
                usage: Some(*usage),
            })
            .collect();
        let earlier = self.nodes.remove(&Id::of(node_id)).map(|earlier| earlier.ingress);
        let earlier_ingress = earlier.unwrap_or_default();
        self.nodes.insert(Id::of(node_id), Report { earlier_ingress, ..report });
        // In both directions: the clock may have been set back.
        if self.cluster.back().is_none_or(|last| distance(last, now) >= HISTORY_STEP) {
            self.extend_history(store, now);
        }
        let local_budgets = self.local_budgets(store, node_id, now);
        let is_deciding = !deciding.is_empty() || !self.budgets.is_empty();
        let unwatched = paced(store, if is_deciding { PERIOD_DECIDING } else { PERIOD_IDLE });
        let period = self.watched_period(store, now).unwrap_or(unwatched);
        Heard { period, deciding, local_budgets, lacks_calls }
    }

    /// The time between a node's samples, if somebody watches the cluster.
    #[must_use]
    pub fn watched_period(&self, store: &Store, now: Timestamp) -> Option<Duration> {
        let watched_at = self.watched_at.filter(|at| *at <= now && now.since(*at) < WATCH_TIME);
        watched_at.map(|_| paced(store, PERIOD_WATCHED))
    }

    fn local_budgets(
        &mut self,
        store: &Store,
        node_id: &str,
        now: Timestamp,
    ) -> BTreeMap<String, u32> {
        if self.budgeted_at.is_none_or(|at| at > now || now.since(at) >= BUDGET_LIFETIME) {
            let of_service = |service: &Service| {
                let packets = |node: &str| {
                    let Some(report) = self.nodes.get(&Id::of(node)) else { return [0.0; 2] };
                    [&report.ingress, &report.earlier_ingress].map(|ingress| {
                        ingress.get(&Id::of(&service.id)).map_or(0.0, |[packets, _]| *packets)
                    })
                };
                (service.id.clone(), locality::budgets(store, service, packets))
            };
            let services = store.services().filter(|it| !it.balancing().prefer.is_empty());
            self.budgets = services.map(|service| of_service(service)).collect();
            self.budgeted_at = Some(now);
        }
        let node = Id::of(node_id);
        let own =
            |(id, by_node): (&String, &BTreeMap<Id, u32>)| Some((id.clone(), *by_node.get(&node)?));
        self.budgets.iter().filter_map(own).collect()
    }

    fn extend_history(&mut self, store: &Store, now: Timestamp) {
        self.nodes.retain(|id, report| report.stands(store, id, now));
        self.calls.follow_nodes(store);
        let (mut total, mut by_service) = (Usage::default(), BTreeMap::<Id, Usage>::new());
        for (service, usage) in self.nodes.values().flat_map(|report| report.tasks.values()) {
            total += *usage;
            *by_service.entry(*service).or_default() += *usage;
        }
        let extend = |history: &mut VecDeque<HistoryPoint>, usage: Usage| {
            history
                .retain(|point| point.time_ns < now.nanos() && distance(point, now) < HISTORY_SPAN);
            history.push_back(usage.point(now.nanos()));
        };
        extend(&mut self.cluster, total);
        self.services.retain(|id, history| {
            extend(history, by_service.remove(id).unwrap_or_default());
            store.service(id).is_some() && history.iter().any(is_active)
        });
        let points = by_service.into_iter().map(|(id, usage)| (id, usage.point(now.nanos())));
        let room = HISTORIES_MAX.saturating_sub(self.services.len());
        let new = points.filter(|(_, point)| is_active(point)).take(room);
        self.services.extend(new.map(|(id, point)| (id, VecDeque::from([point]))));
    }
}

fn paced(store: &Store, wanted: Duration) -> Duration {
    wanted.max(PERIOD_PER_NODE * u32::try_from(store.node_count()).unwrap_or(u32::MAX))
}

fn distance(point: &HistoryPoint, now: Timestamp) -> Duration {
    Duration::from_nanos(point.time_ns.abs_diff(now.nanos()))
}

fn is_active(point: &HistoryPoint) -> bool {
    point.accepted + point.failures + point.open + point.bytes > 0.0 || point.cpu >= 0.001
}

impl Report {
    fn of(store: &Store, node_id: &str, sample: NodeSample, at: Timestamp) -> Self {
        let NodeSample { tasks, ingress, drops, host, calls: _ } = sample;
        let tasks = tasks.into_iter().filter_map(|sample| {
            let task = store.task(&sample.task_id).filter(|task| task.node_id == node_id)?;
            let usage = sample.usage.unwrap_or_default().sanitized();
            Some((Id::of(&task.id), (Id::of(&task.service_id), usage)))
        });
        let ingress = ingress.into_iter().filter(|it| store.service(&it.service_id).is_some());
        let is_name = |name: &str| {
            let is_plain =
                |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_';
            name.len() <= REASON_BYTES && name.bytes().all(is_plain)
        };
        let drops = drops.into_iter().filter(|it| is_name(&it.reason)).take(REASONS_MAX);
        let HostSample { cpu, memory_bytes, flow_table_fill } = host.unwrap_or_default();
        let [cpu, memory_bytes, flow_table_fill] =
            [cpu, memory_bytes, flow_table_fill].map(Usage::sane);
        Self {
            at,
            tasks: tasks.collect(),
            ingress: ingress
                .map(|it| (Id::of(&it.service_id), [it.packets, it.bytes].map(Usage::sane)))
                .collect(),
            earlier_ingress: BTreeMap::new(),
            drops: drops.map(|it| DropSample { packets: Usage::sane(it.packets), ..it }).collect(),
            host: HostSample { cpu, memory_bytes, flow_table_fill },
        }
    }

    fn stands(&self, store: &Store, node_id: &str, now: Timestamp) -> bool {
        now.since(self.at) <= SAMPLE_LIFETIME
            && store.node(node_id).is_some_and(|node| node.state() == NodeState::Ready)
    }
}
