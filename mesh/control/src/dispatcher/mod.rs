//! The dispatcher: keeps the nodes' sessions and states, and takes in task reports.
//!
//! * A node is `READY` once it has opened a session. After three missed heartbeats it is `UNKNOWN`,
//!   or `DOWN` if its host cannot be reached either ([`silence`]). Then its session ends.
//! * Sessions are not stored. Under a new leader every node opens a new one, and counts as up until
//!   it misses its heartbeats.
//! * A task's state is accepted only from the task's own node, and only if it is a later state.
//! * What is sent on a session comes from [`crate::assignments`].
//!
//! Source: `SwarmKit`, manager/dispatcher, with shorter heartbeat periods.

mod reports;
mod silence;

use std::collections::{BTreeMap, BTreeSet};

use shoal_api::time::Timestamp;
use shoal_api::{
    Assignments, NodeProgress, NodeState, Obstacle, SessionRequest, TaskStatusUpdate, validate,
};

use crate::assignments::AssignmentSets;
use crate::draft::{Draft, Touched};
use crate::encryption;
use crate::features;
use crate::id::Id;
use crate::log::LogLine;
use crate::nodes::certificate_policy::CertificatePolicy;
use crate::nodes::data_path;
use crate::nodes::instances::Instances;
use crate::nodes::membership::check_addr;
use crate::nodes::node_failure::FailureClassifier;
use crate::nodes::node_input;
use crate::nodes::node_liveness::{Liveness, NodeLiveness, ORPHANED_AFTER};
use crate::nodes::node_registration;
use crate::nodes::sessions::Sessions;
use crate::reconcilers::orphans::{self, Orphans};
use crate::refusal::Refusal;
use crate::role::{Role, StepContext};
use crate::store::Store;
use crate::traffic::Steering;

use reports::{Report, Reports};

pub(crate) use reports::TicketAnswer;

/// The dispatcher's sessions, and what it remembers of the nodes.
#[derive(Debug)]
pub(crate) struct Dispatcher {
    sessions: Sessions,
    /// Nodes with a new session, whose description is not stored yet.
    unregistered: BTreeSet<Id>,
    /// Nodes that were refused a session for their release or for encryption, with the reason.
    refused: BTreeMap<Id, String>,
    liveness: NodeLiveness,
    classifier: FailureClassifier,
    /// Whether the log says that the managers are cut off.
    told_cut_off: bool,
    /// Raft id of the manager that this runs on.
    leader: Option<u64>,
    instances: Instances,
    orphans: Orphans,
    reports: Reports,
    assignment_sets: AssignmentSets,
    due_policies: DuePolicies,
    /// When this manager became the leader.
    began: Timestamp,
    now: Timestamp,
}

/// Nodes that may have to be told another certificate policy.
#[derive(Debug, Default)]
struct DuePolicies {
    nodes: BTreeSet<Id>,
    /// The cluster's object was written.
    cluster: bool,
    /// Issuer and roots at the last look. `None` makes all nodes due.
    roots: Option<(String, Vec<String>)>,
}

/// What a heartbeat says.
pub(crate) struct Heartbeat {
    /// Raft index that the node's kernel holds.
    pub(crate) held_index: u64,
    /// Digest of the root that issued the node's certificate; empty when unknown.
    pub(crate) issuer_digest: String,
    /// When it came.
    pub(crate) now: Timestamp,
}

impl Role for Dispatcher {
    fn reset(&mut self, store: &Store) {
        self.unregistered = self.sessions.nodes().collect();
        self.due_policies.roots = None;
        self.orphans.reset(store);
        self.reports.reset();
        self.assignment_sets.reset();
        let now = self.now;
        self.liveness.retain(|id| store.node(id).is_some());
        self.sessions.none_ready();
        for node in store.nodes() {
            let id = Id::of(&node.id);
            self.sessions.set_ready(id, node.state() == NodeState::Ready);
            let liveness = match self.liveness.get(&id) {
                // The session may have been opened in a batch that was lost, so the store does not
                // know of it.
                Some(known @ Liveness::Alive { .. }) if self.sessions.of(&id).is_some() => known,
                Some(Liveness::Alive { seen, .. }) => Liveness::of(store, node, seen, now),
                Some(Liveness::Silent { seen, .. }) => Liveness::of(store, node, seen, now),
                // The batch that should have marked the node down was lost, so it must be marked
                // again.
                Some(Liveness::Down(_)) => Liveness::of(store, node, Timestamp(0), now),
                None => Liveness::of(store, node, now, now),
            };
            self.liveness.set(id, liveness);
        }
    }

    fn step(
        &mut self,
        draft: &mut Draft<'_>,
        news: &BTreeSet<Touched>,
        context: &mut StepContext<'_>,
    ) {
        self.now = draft.now();
        let ended = &mut context.closed;
        while draft.has_room()
            && let Some(node) = self.unregistered.pop_first()
        {
            let Some(session) = self.sessions.get(&node) else { continue };
            let addr = &session.request.data_path_addr;
            // In the same step another node may have come with the same address.
            if !addr.is_empty()
                && let Err(refusal) = data_path::check(draft, &node, addr)
            {
                ended.extend(self.end(&node).map(|session_id| (session_id, refusal)));
                continue;
            }
            node_registration::register(draft, &session.request);
            context.log.extend(features::skew_warning(draft, &node));
            self.sessions.set_ready(node, draft.node(&node).is_some());
        }
        for touched in news {
            match touched {
                Touched::Node(id) => {
                    self.due_policies.nodes.insert(*id);
                    ended.extend(self.look_at(draft, id));
                }
                Touched::Cluster => self.due_policies.cluster = true,
                Touched::Service(_)
                | Touched::Task { .. }
                | Touched::Network(_)
                | Touched::Ingress
                | Touched::Volume(_) => {}
            }
        }
        self.judge_silent_nodes(draft, context);
        self.orphans.step(draft);
        self.liveness.put_right();
        context.held_by_all = self.sessions.held_by_all(draft.index());
    }

    fn has_more(&self) -> bool {
        self.orphans.has_more() || self.reports.has_more() || !self.unregistered.is_empty()
    }

    fn deadline(&self) -> Option<Timestamp> {
        self.liveness.deadline().into_iter().chain(self.assignment_sets.deadline()).min()
    }
}

impl Dispatcher {
    pub(crate) fn new(
        store: &Store,
        now: Timestamp,
        last_seen: &BTreeMap<String, Timestamp>,
    ) -> Self {
        let mut liveness = NodeLiveness::default();
        for node in store.nodes() {
            let seen = last_seen.get(&node.id).copied().unwrap_or(now);
            liveness.set(Id::of(&node.id), Liveness::of(store, node, seen, now));
        }
        Self {
            sessions: Sessions::default(),
            unregistered: BTreeSet::new(),
            refused: BTreeMap::new(),
            liveness,
            classifier: FailureClassifier::new(now, store.node_count() > 0),
            told_cut_off: false,
            leader: None,
            instances: Instances::default(),
            orphans: Orphans::default(),
            reports: Reports::default(),
            assignment_sets: AssignmentSets::default(),
            due_policies: DuePolicies::default(),
            began: now,
            now,
        }
    }

    pub(crate) fn runs_on(&mut self, raft_id: u64) {
        self.leader = Some(raft_id);
    }

    /// Begins a step: reports that waited for room come before the step's inputs.
    pub(crate) fn begin(&mut self, draft: &mut Draft<'_>) -> Vec<TicketAnswer> {
        self.now = draft.now();
        self.reports.begin(draft, &self.sessions)
    }

    /// Gives waiting reports the room that the roles have left in the batch.
    pub(crate) fn fill(&mut self, draft: &mut Draft<'_>) -> Vec<TicketAnswer> {
        self.reports.fill(draft, &self.sessions)
    }

    /// Takes a new session. Returns the session to end: the new one if it is refused, else the
    /// node's older one.
    pub(crate) fn opened(
        &mut self,
        store: &Store,
        session_id: String,
        caller: &str,
        request: SessionRequest,
        now: Timestamp,
    ) -> Vec<(String, Refusal)> {
        let request = match self.check_session(store, caller, request) {
            Ok(request) => request,
            Err(refusal) => return vec![(session_id, refusal)],
        };
        let node_id = request.node_id.clone();
        let id = Id::of(&node_id);
        self.liveness.set(id, Liveness::alive(store, now));
        self.classifier.set_restarting(id, false);
        self.unregistered.insert(id);
        self.due_policies.nodes.insert(id);
        let older = self.sessions.open(session_id.clone(), request);
        let older = older.filter(|older| older.id != session_id).map(|older| {
            if self.instances.is_copy(&node_id, &older.request.instance) {
                (older.id, Refusal::Copy { id: node_id })
            } else {
                (older.id.clone(), Refusal::Replaced { session_id: older.id })
            }
        });
        older.into_iter().collect()
    }

    fn check_session(
        &mut self,
        store: &Store,
        caller: &str,
        request: SessionRequest,
    ) -> Result<SessionRequest, Refusal> {
        let request = node_input::session(request)?;
        let id = &request.node_id;
        if caller != id {
            return Err(Refusal::OtherNode { caller: caller.to_owned(), id: id.clone() });
        }
        if store.cluster().is_some_and(|cluster| cluster.has_removed(id)) {
            return Err(Refusal::Removed { id: id.clone() });
        }
        if store.node(id).is_none() {
            return Err(Refusal::NotFound { what: "node", id: id.clone() });
        }
        // Escaping makes it longer.
        if let Some(description) = &request.description {
            validate::node_description(description)?;
        }
        let stored = store.node(id).and_then(|node| node.description.as_ref());
        let description = request.description.as_ref().or(stored);
        if let Err(refusal) = features::check_release(description)
            .and_then(|()| encryption::check_node(store, description))
        {
            self.refused.insert(Id::of(id), refusal.to_string());
            return Err(refusal);
        }
        self.refused.remove(&Id::of(id));
        if !request.data_path_addr.is_empty() {
            data_path::check(store, id, &request.data_path_addr)?;
        }
        if !request.addr.is_empty() {
            check_addr(&request.addr)?;
        }
        let live = self.sessions.of(&Id::of(id)).is_some();
        if self.instances.admits(id, &request.instance, live) {
            Ok(request)
        } else {
            Err(Refusal::Copy { id: id.clone() })
        }
    }

    pub(crate) fn closed(&mut self, session_id: &str) {
        if let Some(node) = self.sessions.node(session_id) {
            self.end(&node);
        }
    }

    pub(crate) fn heartbeat(
        &mut self,
        draft: &mut Draft<'_>,
        session_id: String,
        caller: &str,
        heartbeat: Heartbeat,
    ) -> Option<(String, Refusal)> {
        let Some(node) = self.sessions.node(&session_id) else {
            return Some((session_id.clone(), Refusal::NoSession { session_id }));
        };
        if &*node != caller {
            return None;
        }
        if draft.node(&node).is_some_and(|node| node.silent_since().is_some()) {
            // The daemon was only held up, and its session has lasted.
            self.unregistered.insert(node);
        }
        self.sessions.holds(&node, heartbeat.held_index);
        self.liveness.set(node, Liveness::alive(draft.committed(), heartbeat.now));
        node_registration::holds(draft, &node, &heartbeat.issuer_digest);
        None
    }

    /// A node says what keeps it from running new tasks. Counts only from the node's own session.
    pub(crate) fn obstacle(
        &self,
        draft: &mut Draft<'_>,
        session_id: &str,
        caller: &str,
        obstacle: Obstacle,
    ) {
        if self.sessions.node(session_id).is_some_and(|node| &*node == caller) {
            node_registration::meets(draft, caller, obstacle);
        }
    }

    /// A node has reported which of its members still run. Counts only from its own session.
    pub(crate) fn members_checked(&self, draft: &mut Draft<'_>, session_id: &str, caller: &str) {
        if self.sessions.node(session_id).is_some_and(|node| &*node == caller) {
            node_registration::has_checked_members(draft, caller);
        }
    }

    /// Takes a report. Returns `None` if the report must wait for room. Its answer comes from a
    /// later [`begin`](Self::begin) or [`fill`](Self::fill) then.
    pub(crate) fn statuses(
        &mut self,
        draft: &mut Draft<'_>,
        ticket: u64,
        session_id: String,
        caller: &str,
        updates: Vec<TaskStatusUpdate>,
    ) -> Option<TicketAnswer> {
        let Some(node) = self.sessions.node(&session_id) else {
            return Some((ticket, Err(Refusal::NoSession { session_id })));
        };
        if &*node != caller {
            return Some((ticket, Err(Refusal::OthersSession { session_id })));
        }
        self.liveness.seen(&node, draft.now());
        let node_id = caller.to_owned();
        let report = Report { ticket, session_id, node_id, updates, done: 0 };
        self.reports.take(draft, report)
    }

    /// A node was created, changed or removed. Returns its session if that must end.
    fn look_at(&mut self, draft: &Draft<'_>, id: &Id) -> Option<(String, Refusal)> {
        let before = self.liveness.get(id);
        let node = draft.node(id);
        self.sessions.set_ready(*id, node.is_some_and(|node| node.state() == NodeState::Ready));
        let refusal = match node {
            None => {
                self.sessions.set_gone(*id);
                self.liveness.remove(id);
                self.refused.remove(id);
                self.instances.forget(id);
                self.classifier.set_restarting(*id, false);
                self.orphans.give_up(id, orphans::REMOVED);
                Refusal::Removed { id: id.to_string() }
            }
            // The node left the cluster by itself. A node that was silent is known to be down
            // already.
            Some(node)
                if node.state() == NodeState::Down
                    && matches!(before, Some(Liveness::Alive { .. } | Liveness::Silent { .. })) =>
            {
                self.liveness.set(*id, Liveness::Down(Some(self.now + ORPHANED_AFTER)));
                Refusal::Left { id: id.to_string() }
            }
            Some(node) => {
                if before.is_none() {
                    self.liveness.set(*id, Liveness::of(draft, node, self.now, self.now));
                }
                return None;
            }
        };
        Some((self.end(id)?, refusal))
    }

    /// The batch that touched these objects is committed.
    pub(crate) fn committed(&mut self, index: u64, journal: &[Touched]) {
        self.assignment_sets.committed(index, journal);
    }

    pub(crate) fn drain_timeouts(&self, store: &Store) -> Option<LogLine> {
        self.assignment_sets.drain_timeouts(store, &self.sessions, self.now)
    }

    /// * `steering` - of the tasks for which it has changed.
    pub(crate) fn assignments(
        &mut self,
        store: &Store,
        steering: Vec<(Id, Steering)>,
    ) -> Vec<(String, Assignments)> {
        self.assignment_sets.steer(steering);
        self.assignment_sets.assignments(store, &mut self.sessions, self.now)
    }

    /// The certificate policies that the open sessions were not told yet.
    pub(crate) fn certificate_policies(&mut self, store: &Store) -> Vec<CertificatePolicy> {
        if std::mem::take(&mut self.due_policies.cluster) || self.due_policies.roots.is_none() {
            let root = store.cluster().and_then(|cluster| cluster.root_ca.as_ref());
            let roots = root.map(|root| (root.issuer_digest().to_owned(), root.trusted_digests()));
            if self.due_policies.roots != roots {
                self.due_policies.nodes = self.sessions.nodes().collect();
                self.due_policies.roots = roots;
            }
        }
        let mut policies = Vec::new();
        for node in std::mem::take(&mut self.due_policies.nodes) {
            let Some(session) = self.sessions.get(&node) else { continue };
            let policy = CertificatePolicy::of(store, &session.id, &node);
            if let Some(policy) = policy.filter(|it| session.told_policy.as_ref() != Some(it)) {
                self.sessions.told_policy(&node, policy.clone());
                policies.push(policy);
            }
        }
        policies
    }

    pub(crate) fn progress(&self, store: &Store) -> Vec<NodeProgress> {
        let progress = store.nodes().map(|node| {
            let (held_index, wanted_index) =
                self.sessions.progress(&Id::of(&node.id), store.index());
            NodeProgress { node_id: node.id.clone(), held_index, wanted_index, ..<_>::default() }
        });
        progress.collect()
    }

    fn end(&mut self, node: &Id) -> Option<String> {
        self.unregistered.remove(node);
        self.sessions.end(node)
    }
}
