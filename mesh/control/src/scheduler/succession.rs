//! Succession: the resources that a task may take over from older tasks of its slot, if no node has
//! capacity for all of them.
//!
//! * Host ports are passed on while both run: a node leads new connections to the newer task.
//! * Resources are free when the older task has stopped. A task that waits for that, with the
//!   desired state `READY`, is placed at once, so that no other task takes the room meanwhile.
//!
//! This reads all tasks of a node. It is done only for tasks that fit nowhere else, and a pass over
//! many of them reads each node once ([`CapacityCache`]).

use std::sync::Arc;

use shoal_api::time::Timestamp;
use shoal_api::{Exclusion, Node, Service, Task, TaskState};

use super::filters::Needs;
use super::hash::Map;
use super::node_set::{NodeInfo, NodeSet, is_active};
use crate::id::Id;
use crate::store::Store;
use crate::volumes::Home;

/// How a new task fits on the node of the one that it replaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Succession {
    /// While the older one runs.
    Beside,
    /// When the older one has stopped.
    After,
}

/// Nodes with what their tasks use, as far as they were read.
#[derive(Debug, Default)]
pub(crate) struct CapacityCache(Map<Id, NodeSet>);

impl CapacityCache {
    /// How a new task fits on the node of `old`, if it does. The node is read anew after that,
    /// since the caller gives the room away.
    pub(crate) fn succession(
        &mut self,
        store: &Store,
        service: &Service,
        new: &Task,
        old: &Task,
    ) -> Option<Succession> {
        let needs = Needs::of(store, new, Some(service));
        let node = Id::of(&old.node_id);
        if store.node(&node).is_none_or(|node| needs.exceed(node)) {
            return None;
        }
        if !Home::of(store, new, |_| false).allows(&node) {
            return None;
        }
        let older = older(store, new, node);
        if older.is_empty() {
            return None;
        }
        let nodes = self.0.entry(node).or_insert_with(|| read(store, node));
        let row = nodes.row_of(&node)?;
        let mut fits = |stops: bool| {
            leave(nodes, &older, |task| stops && task.id == old.id);
            let fits = fits(nodes, row, &needs, new);
            for task in &older {
                nodes.see_task(Id::of(&task.id), None, Timestamp(0));
                nodes.see_task(Id::of(&task.id), Some(task), Timestamp(0));
            }
            fits
        };
        let found = match fits(false) {
            true => Some(Succession::Beside),
            false => fits(true).then_some(Succession::After),
        };
        if found.is_some() {
            self.0.remove(&node);
        }
        found
    }
}

/// A node as it is without what older tasks leave to a new one.
pub(super) struct FreedCapacity {
    nodes: NodeSet,
    row: u32,
}

impl FreedCapacity {
    /// The node of a waiting task, if older tasks of its slot are there.
    pub(super) fn to_waiting(store: &Store, new: &Task, node: Id) -> Option<Self> {
        let older = older(store, new, node);
        if older.is_empty() {
            return None;
        }
        let mut nodes = read(store, node);
        let waits = new.desired_state() == TaskState::Ready;
        leave(&mut nodes, &older, |old| waits && !is_active(old));
        let row = nodes.row_of(&node)?;
        Some(Self { nodes, row })
    }

    pub(super) fn info(&self) -> &NodeInfo {
        self.nodes.info(self.row)
    }

    pub(super) fn fits(&self, needs: &Needs, new: &Task) -> bool {
        fits(&self.nodes, self.row, needs, new)
    }
}

/// Why a task like this one could not be assigned to another node, if it could not.
pub(crate) fn why_not_on(
    store: &Store,
    service: &Service,
    task: &Task,
    node: &Node,
) -> Option<String> {
    let (needs, id) = (Needs::of(store, task, Some(service)), Id::of(&node.id));
    let nodes = read(store, id);
    let info = nodes.info(nodes.row_of(&id)?);
    let others = store.tasks_of_service_on(&id, &service.id).filter(|task| is_active(task)).count();
    let filter = needs.fails(info, u32::try_from(others).unwrap_or(u32::MAX))?;
    Some(Exclusion { filter: filter.into(), nodes: 1 }.text())
}

/// One node with all its tasks.
fn read(store: &Store, node: Id) -> NodeSet {
    let mut nodes = NodeSet::default();
    nodes.see_node(node, store.node(&node));
    for task in store.tasks_of_node(&node) {
        nodes.see_task(Id::of(&task.id), Some(task), Timestamp(0));
    }
    nodes
}

/// What else of a task's slot uses something of a node.
fn older(store: &Store, new: &Task, node: Id) -> Vec<Arc<Task>> {
    let service = Id::of(&new.service_id);
    let is_older = |task: &&Arc<Task>| {
        task.id != new.id
            && !task.state().is_terminal()
            && *task.node_id == *node
            && (task.slot, task.job_iteration) == (new.slot, new.job_iteration)
    };
    match new.slot {
        // Of a global service, whose slots are its nodes.
        0 => store.tasks_of_service_on(&node, &service).filter(is_older).cloned().collect(),
        slot => store.tasks_of_slot(&service, slot).filter(is_older).cloned().collect(),
    }
}

/// Takes from a node what older tasks leave to a new one: their host ports, or all that they have.
fn leave(nodes: &mut NodeSet, older: &[Arc<Task>], leaves: impl Fn(&Task) -> bool) {
    for task in older {
        let id = Id::of(&task.id);
        nodes.see_task(id, None, Timestamp(0));
        if !leaves(task) {
            let task = Task { ports: Vec::new(), ..Task::clone(task) };
            nodes.see_task(id, Some(&Arc::new(task)), Timestamp(0));
        }
    }
}

fn fits(nodes: &NodeSet, row: u32, needs: &Needs, new: &Task) -> bool {
    let tasks = nodes.tasks_of(&Id::of(&new.service_id));
    let of_service = tasks.and_then(|tasks| tasks.get(&row)).copied().unwrap_or(0);
    needs.fails(nodes.info(row), of_service).is_none()
}
