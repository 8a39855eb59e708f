//! The orchestrator of global services, and of global jobs: one task on every node that fits.
//!
//! 1. A node is checked when it joins, goes, or changes in something that placement depends on. All
//!    nodes are checked when a service is new, its tasks or its placement change, or its job runs
//!    anew.
//! 2. An active node that meets the constraints and platforms gets a task, which is bound to the
//!    node from the beginning. The scheduler only checks whether the task fits, and says why not.
//! 3. A node that is paused, silent or cannot run new tasks keeps its task but gets no new one, and
//!    updates pass it over until that is over. A node that is drained or does not fit any more
//!    loses its task, and so does one that is down when the task is
//!    [evicted](crate::reconcilers::evictor).
//! 4. A global job runs on the nodes that were members when the run began.
//!
//! Source: `SwarmKit`, manager/orchestrator/{global,jobs/global}. There are two differences. A node
//! that was paused during an update is updated at the usual pace when it is active again. And a
//! node that joins after a job's run began never gets a task of that run.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_api::time::Timestamp;
use shoal_api::{Node, Placement, Service, ServiceMode, Task, TaskState};

use super::reconciler::Reconciler;
use super::service_pass::ServicePass;
use super::slot_key::{JobSlot, SlotKey};
use super::task::{Fit, is_wanted};
use crate::draft::{Draft, Touched};
use crate::id::Id;
use crate::role::{Role, StepContext};
use crate::store::Store;

/// The key of a slot that belongs to a node.
pub(crate) trait NodeSlotKey: SlotKey {
    /// The slot of this node, in this run of a job.
    fn at(node: Id, run: u64) -> Self;
}

impl NodeSlotKey for Id {
    fn at(node: Id, _no_job: u64) -> Self {
        node
    }
}

impl NodeSlotKey for JobSlot<Id> {
    fn at(slot: Id, iteration: u64) -> Self {
        Self { iteration, slot }
    }
}

/// Keeps one task of each service on every node that fits, for the services of one mode.
#[derive(Debug)]
pub(crate) struct PerNode<K> {
    mode: ServiceMode,
    reconciler: Reconciler<K>,
    /// The nodes, as of the last look.
    nodes: BTreeMap<Id, Arc<Node>>,
    desired_services: BTreeMap<Id, DesiredService>,
}

/// The parts of a service that matter to all its nodes.
#[derive(Debug, PartialEq)]
struct DesiredService {
    placement: Option<Placement>,
    /// With a new version, the tasks on paused nodes must be passed over again.
    spec_version: u64,
    run: u64,
}

/// The orchestrator of global services.
pub(crate) type Global = PerNode<Id>;

impl<K: NodeSlotKey> Role for PerNode<K> {
    fn reset(&mut self, store: &Store) {
        self.reconciler.reset(store);
        self.nodes = store.nodes().map(|node| (Id::of(&node.id), node.clone())).collect();
        self.desired_services.clear();
        for service in store.services() {
            self.hear_of_service(service);
        }
    }

    fn step(
        &mut self,
        draft: &mut Draft<'_>,
        news: &BTreeSet<Touched>,
        context: &mut StepContext<'_>,
    ) {
        for touched in news {
            match touched {
                Touched::Node(id) => self.hear_of_node(draft, *id),
                Touched::Service(id) => match draft.service(id) {
                    Some(service) => self.hear_of_service(service),
                    None => drop(self.desired_services.remove(id)),
                },
                Touched::Task { .. }
                | Touched::Network(_)
                | Touched::Cluster
                | Touched::Ingress
                | Touched::Volume(_) => {}
            }
        }
        self.reconciler.step(draft, news, context.ids, fill);
    }

    fn has_more(&self) -> bool {
        self.reconciler.has_more()
    }

    fn deadline(&self) -> Option<Timestamp> {
        self.reconciler.deadline()
    }
}

impl<K: NodeSlotKey> PerNode<K> {
    pub(crate) fn new(mode: ServiceMode) -> Self {
        let (nodes, desired_services) = (BTreeMap::new(), BTreeMap::new());
        Self { mode, reconciler: Reconciler::new(mode), nodes, desired_services }
    }

    /// Whether a service waits for a pass.
    pub(crate) fn is_behind(&self, service: Id) -> bool {
        self.reconciler.is_behind(service)
    }

    fn hear_of_node(&mut self, store: &Store, id: Id) {
        let before = match store.node(&id) {
            Some(node) => {
                let before = self.nodes.insert(id, node.clone());
                if before.as_ref().is_some_and(|before| is_alike(before, node)) {
                    return;
                }
                before
            }
            None => self.nodes.remove(&id),
        };
        if before.is_none() && store.node(&id).is_none() {
            return;
        }
        for (service, desired) in &self.desired_services {
            self.reconciler.check(*service, [K::at(id, desired.run)]);
        }
    }

    fn hear_of_service(&mut self, service: &Service) {
        if service.mode() != self.mode || service.pending_delete {
            return;
        }
        let id = Id::of(&service.id);
        let placement = service.spec.as_ref().and_then(|spec| spec.placement().cloned());
        let spec_version = service.spec_version;
        let desired = DesiredService { placement, spec_version, run: service.job_iteration() };
        if self.desired_services.get(&id) != Some(&desired) {
            self.reconciler.meet(service);
            self.reconciler.check(id, self.nodes.keys().map(|node| K::at(*node, desired.run)));
            self.desired_services.insert(id, desired);
        }
    }
}

/// Whether nothing changed that placement depends on.
pub(super) fn is_alike(old: &Node, new: &Node) -> bool {
    let addr = |node: &Node| node.status.as_ref().map(|status| status.addr.clone());
    old.spec == new.spec
        && old.description == new.description
        && old.is_manager() == new.is_manager()
        && old.state() == new.state()
        && old.silent_since() == new.silent_since()
        && old.obstacle() == new.obstacle()
        && addr(old) == addr(new)
}

/// Checks all nodes that are due.
fn fill<K: NodeSlotKey>(pass: &mut ServicePass<'_, '_, K>) {
    let service = pass.service.clone();
    while let Some(slot) = pass.slots.unchecked.first().copied() {
        if pass.is_full() {
            return;
        }
        pass.slots.unchecked.remove(&slot);
        let is_on = slot.job_iteration() == service.job_iteration() && !service.is_idle();
        if is_on && !check(pass, &service, slot) {
            pass.slots.unchecked.insert(slot);
            return;
        }
    }
}

/// Creates or ends a node's task, whichever is needed. Returns whether all was done.
fn check<K: NodeSlotKey>(pass: &mut ServicePass<'_, '_, K>, service: &Service, slot: K) -> bool {
    let Some(node) = pass.draft.node(slot.node_id()) else { return pass.empty(slot) };
    match Fit::of(service, node) {
        Fit::Takes if pass.slots.holder(slot).is_none() => {
            if is_in_time(service, node, pass.draft.now()) {
                pass.fill(slot);
            }
        }
        // A canary may hold the slot alone.
        Fit::Takes if service.stable_version().is_some() => pass.look(slot),
        // The node may have been paused or be active again: the update passes it over, or updates
        // it.
        Fit::Takes | Fit::Keeps => pass.settle(slot),
        Fit::Refuses => {
            let tasks = pass.tasks_of(slot);
            // A completed task of a job need not be ended.
            let done = |task: &Task| service.mode().is_job() && task.state() == TaskState::Complete;
            for task in tasks.iter().filter(|task| is_wanted(task) && !done(task)) {
                if pass.is_full() {
                    return false;
                }
                pass.want(slot, task, TaskState::Shutdown);
            }
            pass.settle(slot);
        }
    }
    true
}

/// Whether the node was a member when the job's run began. For a service every node counts.
fn is_in_time(service: &Service, node: &Node, now: Timestamp) -> bool {
    // A node without a time is created in this very step.
    let joined = node.meta.as_ref().map_or_else(|| now.nanos(), |meta| meta.created_at_ns);
    service.job_status.is_none_or(|job| joined <= job.started_at_ns)
}
