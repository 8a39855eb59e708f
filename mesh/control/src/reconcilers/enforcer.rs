//! The constraint enforcer: finds running tasks that could not be placed on their node any more.
//!
//! This happens when a node's labels, role, address or resources change, or the placement of a
//! service does. The enforcer marks such a task as misplaced and gives the reason as the task's
//! error. The orchestrators then replace it like a task on a drained node. `SwarmKit` sets the
//! task's state to `REJECTED` instead. Here that would take the task out of load balancing before
//! its node was told to stop it, and break its connections. So the task's state remains what its
//! node reports.
//!
//! 1. Constraints and platforms are read from the service's present spec, not from the task's copy.
//! 2. If a node has less than its tasks reserve, the newest tasks must go.
//! 3. Only active nodes are checked. A drained node is emptied anyway, and a paused one is left
//!    alone.
//! 4. While a service is being updated, the update replaces the tasks that do not fit, at its own
//!    pace. While the update is paused, tasks are marked only if their node itself changed.
//! 5. A task that is bound to a volume stays: it could not run anywhere else.
//!
//! A task stays marked even if its node fits again.
//!
//! Source: `SwarmKit`, manager/orchestrator/constraintenforcer.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_api::{
    GenericResource, Node, NodeAvailability, Platform, Service, Task, TaskState, UpdateState,
    constraint, generic_resource,
};

use crate::draft::{Draft, Touched};
use crate::id::Id;
use crate::role::{Role, StepContext};
use crate::store::Store;

/// The error of a task whose node no longer meets a constraint; Docker's words.
pub(crate) const CONSTRAINTS: &str = "assigned node no longer meets constraints";
/// The error of a task whose node has less than its tasks reserve.
pub(crate) const RESOURCES: &str = "assigned node does not satisfy resource requirements";

/// Marks tasks that may not stay on their node.
#[derive(Debug, Default)]
pub(crate) struct Enforcer {
    /// The nodes, as of the last look.
    nodes: BTreeMap<Id, Arc<Node>>,
    /// Services that restrict their nodes, as of the last look.
    placements: BTreeMap<Id, DesiredPlacement>,
    due: BTreeMap<Id, Due>,
    /// Marked tasks whose end was not reported yet.
    marked: BTreeSet<Id>,
    ended: BTreeSet<Id>,
    /// Tasks that stay only for their volumes, each with its node.
    spared: BTreeMap<Id, Id>,
}

/// Which nodes a service accepts, and whether it is being updated.
#[derive(Clone, Debug, PartialEq)]
struct DesiredPlacement {
    constraints: Vec<String>,
    platforms: Vec<Platform>,
    update: UpdatePhase,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum UpdatePhase {
    NoUpdate,
    Updating,
    Paused,
}

/// Why a node must be checked.
#[derive(Debug, Default)]
struct Due {
    /// The node changed.
    changed: bool,
    /// The leader is new and checks everything.
    all: bool,
    /// These services changed.
    services: BTreeSet<Id>,
}

impl Role for Enforcer {
    fn reset(&mut self, store: &Store) {
        *self = Self::default();
        for node in store.nodes() {
            let id = Id::of(&node.id);
            self.nodes.insert(id, node.clone());
            self.due.insert(id, Due { all: true, ..Due::default() });
        }
        for service in store.services() {
            self.placements.extend(
                DesiredPlacement::of(service).map(|desired| (Id::of(&service.id), desired)),
            );
        }
        let marked = store.tasks().filter(|task| !task.misplaced.is_empty());
        self.marked = marked.map(|task| Id::of(&task.id)).collect();
        self.ended = self.marked.clone();
    }

    fn step(&mut self, draft: &mut Draft<'_>, news: &BTreeSet<Touched>, _: &mut StepContext<'_>) {
        for touched in news {
            match touched {
                Touched::Node(id) => self.see_node(*id, draft.node(id)),
                Touched::Service(id) => self.see_service(draft, *id),
                Touched::Task { id, .. } if self.marked.contains(id) => {
                    self.ended.insert(*id);
                }
                Touched::Task { id, .. } => {
                    if let Some(node) = self.spared.remove(id) {
                        self.due.entry(node).or_default().all = true;
                    }
                }
                Touched::Network(_) | Touched::Cluster | Touched::Ingress | Touched::Volume(_) => {}
            }
        }
        for id in std::mem::take(&mut self.ended) {
            self.tell_end(draft, id);
        }
        for (id, due) in std::mem::take(&mut self.due) {
            if !self.look_at(draft, &id, &due) {
                self.due.insert(id, due);
            }
        }
    }

    fn has_more(&self) -> bool {
        !self.due.is_empty() || !self.ended.is_empty()
    }
}

impl Enforcer {
    fn see_node(&mut self, id: Id, node: Option<&Arc<Node>>) {
        let Some(node) = node else {
            self.nodes.remove(&id);
            self.due.remove(&id);
            return;
        };
        let old = self.nodes.insert(id, node.clone());
        if old.is_none_or(|old| !is_alike(&old, node)) {
            self.due.entry(id).or_default().changed = true;
        }
    }

    fn see_service(&mut self, store: &Store, id: Id) {
        let service = store.service(&id);
        let Some((service, desired)) = service.and_then(|it| Some((it, DesiredPlacement::of(it)?)))
        else {
            self.placements.remove(&id);
            return;
        };
        let update = desired.update;
        if self.placements.insert(id, desired.clone()) == Some(desired)
            || update != UpdatePhase::NoUpdate
        {
            return;
        }
        for (node_id, node) in &self.nodes {
            if !placement_fits(service, node) {
                self.due.entry(*node_id).or_default().services.insert(id);
            }
        }
    }

    /// Marks the tasks that may not stay on the node. Returns whether the batch had room for all.
    fn look_at(&mut self, draft: &mut Draft<'_>, node_id: &Id, due: &Due) -> bool {
        let Some(node) = draft.node(node_id).cloned() else { return true };
        if node.availability() != NodeAvailability::Active {
            return true;
        }
        let concerned = |task: &&Arc<Task>| {
            let placed = task.state() >= TaskState::Assigned && !task.state().is_terminal();
            let wanted = task.desired_state() <= TaskState::Complete && task.misplaced.is_empty();
            let asks = reservations(task).is_some()
                || !task.generic.is_empty()
                || self.placements.contains_key(&Id::of(&task.service_id));
            placed && wanted && asks && !task.is_forwarder()
        };
        let mut tasks: Vec<_> = draft.tasks_of_node(node_id).filter(concerned).cloned().collect();
        let created = |task: &Task| task.meta.map_or(u64::MAX, |meta| meta.created_at_ns);
        let rank = |task: &Task| (task.bound_volumes.is_empty(), created(task));
        tasks.sort_by(|a, b| (rank(a), &a.id).cmp(&(rank(b), &b.id)));
        let mut left = FreeResources::of(&node);
        let mut refused: BTreeMap<&str, bool> = BTreeMap::new();
        for task in &tasks {
            let refuses = *refused
                .entry(&task.service_id)
                .or_insert_with(|| self.refuses(draft, &task.service_id, &node, due));
            let reason = if refuses {
                CONSTRAINTS
            } else if left.take(task) {
                continue;
            } else {
                RESOURCES
            };
            if !task.bound_volumes.is_empty() {
                self.spared.insert(Id::of(&task.id), *node_id);
                continue;
            }
            if !draft.has_room_for(&task.id) {
                return false;
            }
            draft.edit_task(&task.id, |task| {
                reason.clone_into(&mut task.misplaced);
                reason.clone_into(&mut task.status.get_or_insert_default().err);
            });
            self.marked.insert(Id::of(&task.id));
        }
        true
    }

    /// Whether a service's tasks may not stay on the node, and no update takes care of that.
    fn refuses(&self, store: &Store, service_id: &str, node: &Node, due: &Due) -> bool {
        let id = Id::of(service_id);
        let Some(service) = store.service(service_id) else { return false };
        let concerned = match self.placements.get(&id).map(|desired| desired.update) {
            Some(UpdatePhase::NoUpdate) => due.changed || due.all || due.services.contains(&id),
            Some(UpdatePhase::Paused) => due.changed,
            Some(UpdatePhase::Updating) | None => false,
        };
        concerned && !placement_fits(service, node)
    }

    /// When a marked task ends, adds the reason for it to the task's status.
    fn tell_end(&mut self, draft: &mut Draft<'_>, id: Id) {
        let Some(task) = draft.task(&id) else {
            self.marked.remove(&id);
            return;
        };
        if !task.state().is_terminal() {
            return;
        }
        if task.status.as_ref().is_some_and(|status| status.err.is_empty()) {
            if !draft.has_room_for(&id) {
                self.ended.insert(id);
                return;
            }
            draft.edit_task(&id, |task| {
                let reason = task.misplaced.clone();
                task.status.get_or_insert_default().err = reason;
            });
        }
        self.marked.remove(&id);
    }
}

/// Whether the node meets the placement constraints of the service's present spec and has one of
/// its platforms. As in the scheduler, no node meets constraints that cannot be read.
pub(crate) fn placement_fits(service: &Service, node: &Node) -> bool {
    let task = service.spec.as_ref().and_then(|spec| spec.task.as_ref());
    task.and_then(|task| task.placement.as_ref()).is_none_or(|placement| {
        constraint::parse(&placement.constraints).is_ok_and(|it| constraint::matches(&it, node))
            && constraint::platform_fits(&placement.platforms, node)
    })
}

impl DesiredPlacement {
    /// `None` if the service accepts any node, or is being removed.
    fn of(service: &Service) -> Option<Self> {
        let task = service.spec.as_ref().and_then(|spec| spec.task.as_ref());
        let placement = task.and_then(|task| task.placement.as_ref())?;
        let any = placement.constraints.is_empty() && placement.platforms.is_empty();
        let update = service.update_status.as_ref().map(shoal_api::UpdateStatus::state);
        let update = match update {
            // It replaces no task, and has the stable version's constraints.
            _ if service.stable_version().is_some() => UpdatePhase::NoUpdate,
            Some(UpdateState::Updating | UpdateState::RollbackStarted) => UpdatePhase::Updating,
            Some(UpdateState::Paused | UpdateState::RollbackPaused) => UpdatePhase::Paused,
            _ => UpdatePhase::NoUpdate,
        };
        (!any && !service.pending_delete).then(|| Self {
            constraints: placement.constraints.clone(),
            platforms: placement.platforms.clone(),
            update,
        })
    }
}

/// The node's resources that are left for the next tasks.
struct FreeResources {
    nano_cpus: u64,
    memory_bytes: u64,
    generic: Vec<GenericResource>,
}

impl FreeResources {
    fn of(node: &Node) -> Self {
        let description = node.description.clone().unwrap_or_default();
        Self {
            nano_cpus: description.nano_cpus,
            memory_bytes: description.memory_bytes,
            generic: description.generic,
        }
    }

    /// Takes what the task reserves. Returns `false`, and takes nothing, if the node has not enough
    /// left.
    fn take(&mut self, task: &Task) -> bool {
        let (nano_cpus, memory_bytes) = reservations(task).unwrap_or_default();
        if nano_cpus > self.nano_cpus || memory_bytes > self.memory_bytes {
            return false;
        }
        let mut generic = self.generic.clone();
        if !task.generic.iter().all(|wanted| take_generic(&mut generic, wanted)) {
            return false;
        }
        self.nano_cpus -= nano_cpus;
        self.memory_bytes -= memory_bytes;
        self.generic = generic;
        true
    }
}

fn take_generic(left: &mut Vec<GenericResource>, wanted: &GenericResource) -> bool {
    use generic_resource::Value::{Discrete, Named};
    let of_kind = |it: &GenericResource| it.kind == wanted.kind;
    match &wanted.value {
        Some(Named(_)) => {
            let at = left.iter().position(|it| it == wanted);
            at.map(|at| left.remove(at)).is_some()
        }
        Some(Discrete(count)) => left.iter_mut().filter(|it| of_kind(it)).any(|it| {
            let enough = matches!(&it.value, Some(Discrete(has)) if has >= count);
            if let (true, Some(Discrete(has))) = (enough, &mut it.value) {
                *has -= count;
            }
            enough
        }),
        None => true,
    }
}

/// Reserved CPUs in billionths and bytes of memory; `None` if the task reserves neither.
fn reservations(task: &Task) -> Option<(u64, u64)> {
    let reserved = task.spec.as_ref().and_then(|spec| spec.reservations())?;
    let both = (reserved.nano_cpus, reserved.memory_bytes);
    (both != (0, 0)).then_some(both)
}

/// Whether nothing changed that could make a task misplaced.
fn is_alike(old: &Node, new: &Node) -> bool {
    let addr = |node: &Node| node.status.as_ref().map(|status| status.addr.clone());
    old.spec == new.spec
        && old.description == new.description
        && addr(old) == addr(new)
        && old.is_manager() == new.is_manager()
}
