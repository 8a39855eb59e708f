//! The scheduler: chooses a node for every pending task.
//!
//! A task is placed once. After `ASSIGNED` the choice is final, and if the node is lost, a new task
//! replaces the old one.
//!
//! 1. Tasks of one service, one spec version and the same host ports form a group. The group's
//!    needs are read once, and its [`Plan`] keeps the nodes that fit, the best one first.
//! 2. [`Filter`]s exclude nodes that cannot run the task, and give the reason for the user.
//! 3. The best node is chosen by few failures, then by spread preferences, then by fewest tasks of
//!    the service, then by fewest tasks in all, and at last by node id, so the choice never depends
//!    on chance.
//! 4. A task of a global service has its node already. The scheduler only checks whether it fits.
//!    The same holds for a task that takes over the room of the one that it replaces
//!    ([`CapacityCache`]).
//! 5. A task with a local volume goes to its data, or waits for it ([`volumes`]).
//!
//! A task that fits nowhere stays `PENDING` with a [`Reason`]. It is tried again when a node or its
//! tasks change, and only on those nodes. If the batch has not enough room, the groups take turns.
//!
//! Source: `SwarmKit`, design/scheduler.md, "Scheduling algorithm".

mod benchmark;
mod failures;
mod filters;
mod group;
mod hash;
mod node_set;
mod pace;
mod plan;
mod succession;
mod surplus;
mod unschedulable;
mod volumes;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use shoal_api::time::Timestamp;
use shoal_api::{SchedulerFilter as Filter, Task, TaskState};

pub use self::benchmark::schedule_alone;
use self::filters::Needs;
use self::group::{Group, GroupKey, group_of, status, tell};
use self::hash::Map;
use self::node_set::{NodeInfo, NodeSet};
use self::pace::Pace;
use self::plan::Plan;
use self::succession::FreedCapacity;
pub(crate) use self::succession::{CapacityCache, Succession, why_not_on};
pub(crate) use self::surplus::surplus;
use self::unschedulable::Reason;
pub(crate) use self::unschedulable::waits_for_its_service;
use crate::draft::{Draft, Touched};
use crate::id::Id;
use crate::role::{Role, StepContext};
use crate::store::Store;

/// The scheduler's nodes, and the tasks that wait for one.
#[derive(Debug, Default)]
pub(crate) struct Scheduler {
    nodes: NodeSet,
    groups: BTreeMap<GroupKey, Group>,
    /// The group, slot and, if it has one already, node of every waiting task.
    waiting: Map<Id, (GroupKey, u64, Id)>,
    /// Waiting tasks that have a node already, by node.
    bound: BTreeMap<Id, BTreeMap<Id, GroupKey>>,
    /// Nodes whose waiting tasks must be checked.
    bound_due: BTreeSet<Id>,
    /// Position in the node set's log up to which these tasks were checked.
    bound_read: u64,
    /// The group that is served first in the next step.
    turn: Option<GroupKey>,
    /// The batch was full before all was done.
    cut: bool,
    /// When waiting tasks may be told of a new reason.
    tell_at: Option<Timestamp>,
    /// When a task that waits for the node with its volume must be checked again.
    reschedule_at: Option<Timestamp>,
    /// These as in [`StepContext`].
    is_in_doubt: bool,
    #[cfg(feature = "planted-faults")]
    ignores_volumes: bool,
    pace: Pace,
}

impl Role for Scheduler {
    fn reset(&mut self, store: &Store) {
        *self = Self { nodes: NodeSet::of(store), ..Self::default() };
        for task in store.tasks() {
            // Failures were read with the node set already, so this call notes none.
            self.see_task(store, Id::of(&task.id), Some(task), Timestamp(0));
        }
        for group in self.groups.values_mut() {
            group.fresh.clear();
        }
    }

    fn step(
        &mut self,
        draft: &mut Draft<'_>,
        news: &BTreeSet<Touched>,
        context: &mut StepContext<'_>,
    ) {
        let now = draft.now();
        (self.cut, self.tell_at) = (false, None);
        self.pace.begin_step();
        self.nodes.expire_failures(now);
        let mut services = BTreeSet::new();
        for touched in news {
            match touched {
                Touched::Task { id, service_id } => {
                    self.see_task(draft, *id, draft.task(id), now);
                    services.insert(service_id);
                }
                Touched::Node(id) => self.nodes.see_node(*id, draft.node(id)),
                Touched::Service(id) => self.see_service(draft, id),
                Touched::Network(_) | Touched::Cluster | Touched::Ingress | Touched::Volume(_) => {}
            }
        }
        services.retain(|id| draft.service(id).is_some_and(|it| filters::limits_tracks(it)));
        services.into_iter().for_each(|id| self.see_service(draft, id));
        self.is_in_doubt = context.is_in_doubt;
        #[cfg(feature = "planted-faults")]
        {
            self.ignores_volumes = context.ignores_volumes;
        }
        self.wake_for_volumes(news, now);
        let has_volumes = self.groups.values().any(|group| group.needs.has_local_volume);
        let before = has_volumes.then(|| draft.touches());
        self.confirm_bound(draft);
        self.serve_groups(draft);
        for touched in before.map(|at| draft.touched_since(at).to_vec()).unwrap_or_default() {
            if let Touched::Task { id, .. } = touched {
                crate::volumes::name_copies(draft, context.ids, &id);
            }
        }
        let plans = self.groups.values().filter_map(|group| group.plan.as_ref());
        let read = plans.map(Plan::read).min();
        self.nodes.trim_log(read);
    }

    fn has_more(&self) -> bool {
        self.cut
    }

    fn deadline(&self) -> Option<Timestamp> {
        self.tell_at.into_iter().chain(self.reschedule_at).min()
    }
}

impl Scheduler {
    /// A task was created, changed or removed.
    fn see_task(&mut self, store: &Store, id: Id, task: Option<&Arc<Task>>, now: Timestamp) {
        self.nodes.see_task(id, task, now);
        let pending =
            task.filter(|task| task.state() == TaskState::Pending && node_set::is_active(task));
        match (pending, self.waiting.get(&id)) {
            (Some(task), None) => self.enqueue(store, id, task),
            // It was given a node meanwhile: that of the task that it replaces.
            (Some(task), Some((_, _, node))) if **node != *task.node_id => {
                self.dequeue(id);
                self.enqueue(store, id, task);
            }
            (None, Some(_)) => self.dequeue(id),
            _ => {}
        }
    }

    fn enqueue(&mut self, store: &Store, id: Id, task: &Task) {
        let key = group_of(task);
        let service = store.service(&task.service_id);
        let needs = || Needs::of(store, task, service.map(|it| &**it));
        let group = self.groups.entry(key).or_insert_with(|| Group::new(needs()));
        let node = Id::of(&task.node_id);
        if node.is_empty() {
            group.add((task.slot, id));
        } else {
            group.bound += 1;
            self.bound.entry(node).or_default().insert(id, key);
            self.bound_due.insert(node);
        }
        self.waiting.insert(id, (key, task.slot, node));
    }

    fn dequeue(&mut self, id: Id) {
        let Some((key, slot, node)) = self.waiting.get(&id).copied() else { return };
        if !node.is_empty() {
            return self.forget_bound(node, id, key);
        }
        self.waiting.remove(&id);
        let Some(group) = self.groups.get_mut(&key) else { return };
        group.take((slot, id));
        if group.is_empty() {
            self.groups.remove(&key);
        }
    }

    /// A service was created, changed or removed: its placement may be different, and its ports may
    /// be free.
    fn see_service(&mut self, store: &Store, id: &Id) {
        let service = store.service(id);
        let of_service = ((*id, 0), 0)..=((*id, u64::MAX), u64::MAX);
        for (key, group) in self.groups.range_mut(of_service) {
            let of_key = |tasks: &BTreeMap<Id, GroupKey>| {
                tasks.iter().find(|(_, of)| *of == key).map(|(id, _)| *id)
            };
            let first = group.waiting.first().map(|(_, id)| *id);
            let any = first.or_else(|| self.bound.values().find_map(of_key));
            let Some(task) = any.and_then(|id| store.task(&id)) else { continue };
            let needs = Needs::of(store, task, service.map(|it| &**it));
            if needs != group.needs {
                (group.needs, group.plan, group.idle) = (needs, None, false);
                group.described = None;
                if group.bound > 0 {
                    let nodes = self.bound.iter().filter(|(_, tasks)| of_key(tasks).is_some());
                    self.bound_due.extend(nodes.map(|(node, _)| *node));
                }
            }
        }
        for group in self.groups.values_mut().filter(|group| group.needs.chooses_ports) {
            (group.plan, group.idle) = (None, false);
        }
    }

    /// Confirms tasks that have a node already, if they fit there.
    fn confirm_bound(&mut self, draft: &mut Draft<'_>) {
        let end = self.nodes.position();
        if !self.bound.is_empty() {
            match self.nodes.changed_since(self.bound_read) {
                Some(rows) => {
                    let ids = rows.iter().map(|row| self.nodes.info(*row).id);
                    self.bound_due.extend(ids.filter(|id| self.bound.contains_key(id)));
                }
                None => self.bound_due.extend(self.bound.keys().copied()),
            }
        }
        self.bound_read = end;
        for node in std::mem::take(&mut self.bound_due) {
            let tasks = self.bound.get(&node).cloned().unwrap_or_default();
            for (id, key) in tasks {
                if !draft.has_room_for(&id) {
                    self.cut = true;
                    self.bound_due.insert(node);
                } else if self.confirm(draft, node, id, key) {
                    self.forget_bound(node, id, key);
                }
            }
        }
    }

    fn forget_bound(&mut self, node: Id, id: Id, key: GroupKey) {
        self.waiting.remove(&id);
        if let Some(tasks) = self.bound.get_mut(&node) {
            tasks.remove(&id);
            if tasks.is_empty() {
                self.bound.remove(&node);
            }
        }
        if let Some(group) = self.groups.get_mut(&key) {
            group.bound -= 1;
            if group.is_empty() {
                self.groups.remove(&key);
            }
        }
    }

    /// Confirms one task on its node. Returns whether it fits.
    fn confirm(&mut self, draft: &mut Draft<'_>, node: Id, id: Id, key: GroupKey) -> bool {
        if self.waits_for_volume(draft, node, id) {
            return false;
        }
        let message = "scheduler confirmed task can run on preassigned node";
        let Err(fails) = self.assign_to(draft, node, id, key, message) else { return true };
        if let (Some(filter), Some(row), Some(group)) =
            (fails, self.nodes.row_of(&node), self.groups.get(&key))
        {
            tell(draft, &id, &Reason::on_node(filter, &group.needs, self.nodes.info(row)));
        }
        false
    }

    /// Assigns a task to one node, where it may take over the room of its slot's older tasks.
    ///
    /// # Errors
    /// The filter that excludes the node, if there is such a node.
    fn assign_to(
        &mut self,
        draft: &mut Draft<'_>,
        node: Id,
        id: Id,
        key: GroupKey,
        message: &str,
    ) -> Result<(), Option<Filter>> {
        let (row, group) = self.nodes.row_of(&node).zip(self.groups.get(&key)).ok_or(None)?;
        let tasks = self.nodes.tasks_of(&key.0.0).and_then(|tasks| tasks.get(&row));
        let of_service = tasks.copied().unwrap_or(0);
        let mut left = None;
        if let Some(filter) = group.needs.fails(self.nodes.info(row), of_service) {
            let fits = |task: &Arc<Task>| {
                FreedCapacity::to_waiting(draft, task, node)
                    .filter(|it| it.fits(&group.needs, task))
            };
            left = Some(draft.task(&id).and_then(fits).ok_or(filter)?);
        }
        let left = left.as_ref().map(FreedCapacity::info);
        let is_assigned = assign(&mut self.nodes, draft, &group.needs, id, row, left, message);
        is_assigned.then_some(()).ok_or(Some(Filter::HostPort))
    }

    /// Places what fits of every group. If the batch is full, another group begins in the next
    /// step.
    fn serve_groups(&mut self, draft: &mut Draft<'_>) {
        let first = self.turn.take().map_or(Bound::Unbounded, Bound::Included);
        let before = match first {
            Bound::Included(key) => Bound::Excluded(key),
            _ => Bound::Excluded(GroupKey::default()),
        };
        let after = self.groups.range((first, Bound::Unbounded));
        let groups = after.chain(self.groups.range((Bound::Unbounded, before)));
        let waiting = groups.filter(|(_, it)| !it.waiting.is_empty());
        let keys: Vec<_> = waiting.map(|(key, _)| *key).collect();
        for (at, key) in keys.iter().enumerate() {
            // Asked when it is the group's turn, since the groups before it may have changed the
            // nodes.
            let position = self.nodes.position();
            if !self.groups.get(key).is_some_and(|group| group.is_due(position)) {
                continue;
            }
            let before = draft.touches();
            if self.serve(draft, key) && self.turn.is_none() {
                // If a group used up the room that was left, the next one begins. Otherwise this
                // one does.
                let served = draft.touches() > before;
                self.turn = Some(keys[(at + usize::from(served)) % keys.len()]);
            }
        }
    }

    /// Places what fits of one group. Returns whether the batch was full before that was done.
    fn serve(&mut self, draft: &mut Draft<'_>, key: &GroupKey) -> bool {
        let (held, is_full) = self.follow_volumes(draft, *key);
        let Some(group) = self.groups.get_mut(key) else { return false };
        // The plan must not place them.
        held.iter().for_each(|task| group.take(*task));
        let nodes = &mut self.nodes;
        let mut plan = group.plan.take().unwrap_or_else(|| Plan::of(nodes, &key.0, &group.needs));
        group.idle = false;
        let mut cut = is_full;
        loop {
            if !plan.keep_up(nodes, &key.0, &group.needs) {
                plan = Plan::of(nodes, &key.0, &group.needs);
            }
            let Some(row) = plan.best() else { break };
            let Some(task) = group.next(draft) else {
                cut |= !group.waiting.is_empty();
                break;
            };
            let message = "scheduler assigned task to node";
            if assign(nodes, draft, &group.needs, task.1, row, None, message) {
                group.take(task);
                self.waiting.remove(&task.1);
            } else {
                plan.refuse(row, Filter::HostPort);
            }
        }
        if !group.waiting.is_empty() && plan.best().is_none() {
            let later = group.update_reason(nodes, plan.exclusions(), &mut self.pace, draft.now());
            self.tell_at = self.tell_at.into_iter().chain(later).min();
            cut |= group.tell(draft);
            group.idle = later.is_none() && group.untold.is_empty();
        }
        if !held.is_empty() {
            group.idle = !is_full && (group.idle || group.waiting.is_empty());
            group.waiting.extend(&held);
            group.untold.extend(held);
        }
        group.fresh.clear();
        group.plan = Some(plan);
        if group.is_empty() {
            self.groups.remove(key);
        } else if group.waiting.is_empty() {
            (group.plan, group.described) = (None, None);
        }
        self.cut |= cut;
        cut
    }
}

/// Assigns a task to a node that fits. Returns `false` if the node has no free host port for it.
///
/// * `left` - the node without what older tasks leave to this one.
fn assign(
    nodes: &mut NodeSet,
    draft: &mut Draft<'_>,
    needs: &Needs,
    id: Id,
    row: u32,
    left: Option<&NodeInfo>,
    message: &str,
) -> bool {
    let it = left.unwrap_or_else(|| nodes.info(row));
    let mut ports = None;
    if needs.chooses_ports {
        let requested = draft.task(&id).map_or(&[][..], |task| &task.ports);
        ports = filters::choose_ports(draft, it, requested);
        if ports.is_none() {
            return false;
        }
    }
    let (node_id, generic) = (it.id.to_string(), needs.claim(it));
    let status = status(draft.now(), TaskState::Assigned, message, String::new());
    draft.edit_task(&id, |task| {
        task.node_id = node_id;
        task.status = Some(status);
        task.unschedulable = None;
        task.generic = generic;
        if let Some(ports) = ports {
            task.ports = ports;
        }
    });
    if needs.has_local_volume {
        crate::volumes::task_assigned(draft, &id);
    }
    nodes.see_task(id, draft.task(&id), draft.now());
    true
}
