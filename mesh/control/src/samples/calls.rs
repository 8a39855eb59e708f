//! The nodes' records of who has called whom, and their sums.
//!
//! A node keeps its own records, and sends all of them to a new leader. Only those of services that
//! have or had a task on that node count.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use shoal_api::escape::{terminal, truncated};
use shoal_api::policy::{RECORDS_MAX, RecordKey};
use shoal_api::time::Timestamp;
use shoal_api::{CallRecord, CallReport, CallsRequest, CallsResponse, Node, NodeState, PeerKind};

use crate::id::Id;
use crate::reconcilers::autoscaler::SAMPLE_LIFETIME;
use crate::store::Store;

/// The records of all nodes together, and the least share that one node has of them.
const CLUSTER_RECORDS_MAX: usize = 1 << 18;
const NODE_RECORDS_MIN: usize = 256;
/// The records in one response.
const RESPONSE_MAX: usize = 16_384;
/// The late nodes that a response names.
const LATE_MAX: usize = 10;
/// No name of a service or container, and no address, is longer.
const PEER_BYTES: usize = 128;

#[derive(Debug, Default)]
pub(super) struct Calls(BTreeMap<Id, NodeCalls>);

#[derive(Debug, Default)]
struct NodeCalls {
    heard_at: Timestamp,
    /// By the name of each service that the node may report on.
    since_ns: BTreeMap<String, u64>,
    records: BTreeMap<RecordKey, CallRecord>,
    /// It has reported more records than its share.
    is_truncated: bool,
}

impl Calls {
    /// Takes a node's report. Returns false if it builds on an earlier one that is missing.
    pub(super) fn heard(
        &mut self,
        store: &Store,
        node_id: &str,
        report: CallReport,
        now: Timestamp,
    ) -> bool {
        let known = self.0.remove(&Id::of(node_id));
        if known.is_none() && !report.is_complete {
            return false;
        }
        let mut node = known.unwrap_or_default();
        let mut before = BTreeMap::new();
        if report.is_complete {
            (before, node.is_truncated) = (std::mem::take(&mut node.records), false);
            // Forwarders count too.
            let hosted = BTreeSet::from_iter(store.tasks_of_node(node_id).map(|it| &it.service_id));
            let may_report = |name: &String| {
                store.service_by_name(name).is_some_and(|service| {
                    node.since_ns.contains_key(name) || hosted.contains(&service.id)
                })
            };
            let since = report.since_ns.into_iter().filter(|(name, _)| may_report(name));
            node.since_ns = since.map(|(name, ns)| (name, ns.min(now.nanos()))).collect();
        }
        node.records.values_mut().for_each(|it| (it.rate, it.denial_rate) = (0.0, 0.0));
        let elapsed = now.since(node.heard_at);
        let per_second = match elapsed {
            _ if elapsed.is_zero() || elapsed > SAMPLE_LIFETIME => 0.0,
            _ => elapsed.as_secs_f64().recip(),
        };
        let share = CLUSTER_RECORDS_MAX / store.node_count().max(1);
        let room = share.clamp(NODE_RECORDS_MIN, RECORDS_MAX);
        for stated in report.records {
            let is_of_containers = stated.service.is_empty() && stated.kind() == PeerKind::External;
            if !is_of_containers && !node.since_ns.contains_key(&stated.service) {
                continue;
            }
            let mut record = sanitized(stated, now);
            let key = record.key();
            let old = node.records.remove(&key).or_else(|| before.remove(&key)).unwrap_or_default();
            let growth = |new: u64, old| new.saturating_sub(old) as f64 * per_second;
            record.rate = growth(record.accepted, old.accepted);
            record.denial_rate = growth(record.violations(), old.violations());
            if node.records.len() < room {
                node.records.insert(key, record);
            } else {
                node.is_truncated = true;
            }
        }
        node.heard_at = now;
        self.0.insert(Id::of(node_id), node);
        true
    }

    /// Forgets the nodes that have been removed.
    pub(super) fn follow_nodes(&mut self, store: &Store) {
        self.0.retain(|id, _| store.node(id).is_some());
    }

    /// Adds the nodes' records up.
    pub(super) fn sums(
        &self,
        store: &Store,
        request: &CallsRequest,
        now: Timestamp,
    ) -> CallsResponse {
        let names = BTreeSet::from_iter(request.services.iter().map(String::as_str));
        let is_wanted = |name: &str| names.is_empty() || names.contains(name);
        let exists = |name: &str| name.is_empty() || store.service_by_name(name).is_some();
        let (mut sums, mut since_ns) = (BTreeMap::<&RecordKey, CallRecord>::new(), BTreeMap::new());
        for node in self.0.values() {
            let is_fresh = now.since(node.heard_at) <= SAMPLE_LIFETIME;
            for (key, record) in &node.records {
                let is_caller = record.kind() == PeerKind::Service && is_wanted(&record.peer);
                if is_wanted(&record.service) || is_caller {
                    let sum = sums.entry(key).or_insert_with(|| CallRecord::of_key(key.clone()));
                    let rates = (sum.rate, sum.denial_rate);
                    sum.add(record);
                    if !is_fresh {
                        (sum.rate, sum.denial_rate) = rates;
                    }
                }
            }
            for (name, ns) in node.since_ns.iter().filter(|(it, _)| is_wanted(it) && exists(it)) {
                let earliest = since_ns.entry(name.clone()).or_insert(*ns);
                *earliest = (*ns).min(*earliest);
            }
        }
        let mut records = Vec::from_iter(sums.into_values().filter(|it| exists(&it.service)));
        let matching = u32::try_from(records.len()).unwrap_or(u32::MAX);
        records.sort_by_key(|it| Reverse(it.accepted.saturating_add(it.violations())));
        records.truncate(match request.limit as usize {
            0 => RESPONSE_MAX,
            limit => limit.min(RESPONSE_MAX),
        });
        let has_task = |node: &Node| {
            let mut tasks = store.tasks_of_node(&node.id);
            tasks.any(|it| !it.state().is_terminal() && is_wanted(&it.service_name))
        };
        let of = |node: &Node| self.0.get(&Id::of(&node.id));
        let is_late =
            |node: &Node| of(node).is_none_or(|it| it.heard_at.nanos() < request.reported_after_ns);
        let missing =
            store.nodes().filter(|it| is_late(it) || of(it).is_some_and(|it| it.is_truncated));
        let missing = Vec::from_iter(missing.filter(|it| has_task(it)));
        CallsResponse {
            records,
            matching,
            since_ns,
            late_nodes: missing.iter().take(LATE_MAX).map(|it| it.hostname().to_owned()).collect(),
            is_pending: missing.iter().any(|it| it.state() == NodeState::Ready && is_late(it)),
        }
    }
}

fn sanitized(stated: CallRecord, now: Timestamp) -> CallRecord {
    CallRecord {
        kind: stated.kind().into(),
        peer: truncated(&terminal(&stated.peer), PEER_BYTES).to_owned(),
        protocol: stated.protocol.min(u8::MAX.into()),
        port: stated.port.min(u16::MAX.into()),
        last_ns: stated.last_ns.min(now.nanos()),
        ..stated
    }
}
