//! Surplus tasks: the fewest tasks of a service whose move spreads it evenly.
//!
//! It asks the scheduler's own plan, so constraints, reservations and limits count: a task is
//! surplus if its replacement would go to a node that then has no more tasks than the one it left.

use std::collections::{BTreeMap, BinaryHeap};
use std::sync::Arc;

use shoal_api::time::Timestamp;
use shoal_api::{Service, Task, TaskState};

use super::filters::Needs;
use super::node_set::NodeSet;
use super::plan::Plan;
use crate::id::Id;
use crate::orchestrator::{age_key, is_wanted};
use crate::store::Store;

/// The tasks to move, at most `most`: from the fullest nodes, the newest first.
pub(crate) fn surplus(store: &Store, service: &Service, most: usize) -> Vec<Id> {
    let mut nodes = NodeSet::of(store);
    let mut movable: BTreeMap<u32, Vec<&Arc<Task>>> = BTreeMap::new();
    for task in store.tasks_of_service(&service.id) {
        let row = nodes.row_of(&Id::of(&task.node_id));
        // A paused node keeps its tasks, and a silent one could not stop them.
        let row = row.filter(|row| nodes.info(*row).is_available());
        if let Some(row) = row.filter(|_| is_wanted(task) && task.state() == TaskState::Running) {
            movable.entry(row).or_default().push(task);
        }
    }
    movable.values_mut().for_each(|tasks| tasks.sort_by_cached_key(|task| age_key(task)));
    let Some(any) = movable.values().flatten().next() else { return Vec::new() };
    let (needs, spec) =
        (Needs::of(store, any, Some(service)), (Id::of(&service.id), service.spec_version));
    let count = |nodes: &NodeSet, row: u32| {
        nodes.tasks_of(&spec.0).and_then(|tasks| tasks.get(&row)).copied().unwrap_or(0)
    };
    let mut plan = Plan::of(&nodes, &spec, &needs);
    let mut fullest: BinaryHeap<_> =
        movable.keys().map(|row| (count(&nodes, *row), *row)).collect();
    let mut moves = Vec::new();
    while moves.len() < most
        && let Some((_, source)) = fullest.pop()
    {
        let Some(task) = movable.get_mut(&source).and_then(Vec::pop) else { continue };
        let id = Id::of(&task.id);
        nodes.see_task(id, None, Timestamp(0));
        if !plan.keep_up(&nodes, &spec, &needs) {
            plan = Plan::of(&nodes, &spec, &needs);
        }
        let left = count(&nodes, source);
        match plan.best().filter(|target| count(&nodes, *target) < left) {
            Some(target) => {
                let moved =
                    Task { node_id: nodes.info(target).id.to_string(), ..Task::clone(task) };
                nodes.see_task(id, Some(&Arc::new(moved)), Timestamp(0));
                moves.push(id);
                fullest.push((left, source));
            }
            None => nodes.see_task(id, Some(task), Timestamp(0)),
        }
    }
    moves
}
