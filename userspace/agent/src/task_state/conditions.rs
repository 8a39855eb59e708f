//! Conditions of this node's tasks: which cannot take new connections, as their own loops know.
//!
//! The node's rings follow this at once, and [other nodes](crate::peers) ask for it. Neither needs
//! a manager.

use std::collections::BTreeMap;

use shoal_routing::Condition;
use tokio::sync::watch;

/// By task id. A task that serves has no entry.
pub(crate) type ByTask = BTreeMap<String, Condition>;

/// Clones share the content.
#[derive(Clone, Debug, Default)]
pub(crate) struct Conditions(watch::Sender<ByTask>);

impl Conditions {
    pub(crate) fn set(&self, task_id: &str, condition: Option<Condition>) {
        self.0.send_if_modified(|tasks| {
            let before = match condition {
                Some(condition) => tasks.insert(task_id.to_owned(), condition),
                None => tasks.remove(task_id),
            };
            before != condition
        });
    }

    /// Sets what a task's monitors have found, unless the task is about to stop.
    pub(crate) fn observe(&self, task_id: &str, condition: Option<Condition>) {
        let known = self.0.borrow().get(task_id).copied();
        self.set(task_id, condition.max(known.filter(|it| *it == Condition::Draining)));
    }

    /// Marks a task as draining, unless it has a worse condition.
    pub(crate) fn drain(&self, task_id: &str) {
        self.0.send_modify(|tasks| {
            let known = tasks.entry(task_id.to_owned()).or_insert(Condition::Draining);
            *known = Condition::Draining.max(*known);
        });
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<ByTask> {
        self.0.subscribe()
    }
}
