//! A task's state and desired state never go back, and a task never moves to another node.
//!
//! Source: ARCHITECTURE.md, invariant 4; `SwarmKit`, api/types.proto, "TaskState" (states are a
//! Lamport clock).

use std::collections::BTreeMap;

use shoal_api::TaskState;
use shoal_control::Store;

/// The last state of each task that there ever was.
#[derive(Debug, Default)]
pub struct Memory {
    tasks: BTreeMap<String, (TaskState, TaskState, String)>,
}

pub fn check(memory: &mut Memory, store: &Store) {
    for task in store.tasks() {
        let is = (task.state(), task.desired_state(), task.node_id.clone());
        if let Some(was) = memory.tasks.get(&task.id) {
            assert!(is.0 >= was.0 && is.1 >= was.1, "{} went from {was:?} to {is:?}", task.name());
            assert!(was.2.is_empty() || was.2 == is.2, "{} moved: {was:?} {is:?}", task.name());
        }
        memory.tasks.insert(task.id.clone(), is);
    }
}
