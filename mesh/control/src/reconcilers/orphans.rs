//! Orphaned tasks: those of nodes that were removed, or have been down for a day.

use std::collections::BTreeMap;

use shoal_api::{Task, TaskState, TaskStatus};

use crate::draft::Draft;
use crate::orchestrator::is_wanted;
use crate::store::Store;

/// The node was down for so long that it is not expected back.
pub(crate) const LONG_DOWN: &str = "the node has been down for 24 hours";
/// The node was removed.
pub(crate) const REMOVED: &str = "the node was removed";

/// Nodes whose tasks are to be marked `ORPHANED`, each with the reason.
#[derive(Debug, Default)]
pub(crate) struct Orphans {
    nodes: BTreeMap<String, &'static str>,
}

impl Orphans {
    /// Finds the tasks of removed nodes anew: an earlier leader may not have finished with them.
    pub(crate) fn reset(&mut self, store: &Store) {
        let running = store.tasks().filter(|task| !task.state().is_terminal());
        let placed = running.filter(|task| !task.node_id.is_empty());
        let lost = placed.filter(|task| store.node(&task.node_id).is_none());
        self.nodes = lost.map(|task| (task.node_id.clone(), REMOVED)).collect();
    }

    pub(crate) fn give_up(&mut self, node_id: &str, why: &'static str) {
        self.nodes.insert(node_id.to_owned(), why);
    }

    /// Whether tasks are left that did not fit in the batch.
    pub(crate) fn has_more(&self) -> bool {
        !self.nodes.is_empty()
    }

    pub(crate) fn step(&mut self, draft: &mut Draft<'_>) {
        while let Some((node_id, why)) = self.nodes.pop_first() {
            let running = draft.tasks_of_node(&node_id).filter(|task| !task.state().is_terminal());
            // A service may have asked to wait for longer.
            let waits = |task: &Task| {
                why == LONG_DOWN
                    && is_wanted(task)
                    && task.evicted.is_empty()
                    && !task.service_id.is_empty()
            };
            let running: Vec<_> =
                running.filter(|task| !waits(task)).map(|task| task.id.clone()).collect();
            let status = TaskStatus {
                state: TaskState::Orphaned.into(),
                timestamp_ns: draft.now().nanos(),
                message: "orphaned".into(),
                err: why.into(),
                ..TaskStatus::default()
            };
            for id in running {
                if !draft.has_room_for(&id) {
                    self.nodes.insert(node_id, why);
                    return;
                }
                draft.edit_task(&id, |task| task.status = Some(status.clone()));
            }
        }
    }
}
