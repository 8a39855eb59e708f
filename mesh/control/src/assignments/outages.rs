//! Outages: the nodes that are down, and whose tasks still have routes.
//!
//! A task that the [evictor](crate::reconcilers::evictor) keeps may outlive its node's outage, and
//! so may its connections. It stays in the routes as a draining backend with `keeps_place`, which
//! tells the nodes that it is no last resort for new connections. The routes end with its eviction,
//! or after [`ROUTE_TIMEOUT`]. Nothing is written to the store.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_api::duration::RESCHEDULE_AFTER;
use shoal_api::time::Timestamp;
use shoal_api::{Node, NodeState, Task, TaskState};

use crate::id::Id;
use crate::orchestrator::is_wanted;

/// Some tasks are never evicted, and their clients must learn at last that the host is gone.
const ROUTE_TIMEOUT: Duration = RESCHEDULE_AFTER;

#[derive(Debug, Default)]
pub(super) struct Outages {
    /// The nodes that are down, each with the time at which its tasks lose their routes.
    down: BTreeMap<Id, Timestamp>,
    /// The nodes whose tasks keep their routes, as of the last [`Self::settle`].
    routed: BTreeSet<Id>,
}

impl Outages {
    /// A node was created, changed or removed.
    pub(super) fn follow(&mut self, id: &Id, node: Option<&Node>) {
        self.down.remove(id);
        let Some(node) = node else { return };
        if node.state() == NodeState::Down {
            // One that has left is not silent, and does not return.
            self.down.extend(node.silent_since().map(|since| (*id, since + ROUTE_TIMEOUT)));
        }
    }

    /// Returns the nodes whose tasks gain or lose such routes now.
    pub(super) fn settle(&mut self, now: Timestamp) -> Vec<Id> {
        self.down.retain(|_, until| *until > now);
        let routed = self.down.keys().copied().collect();
        let before = std::mem::replace(&mut self.routed, routed);
        before.symmetric_difference(&self.routed).copied().collect()
    }

    pub(super) fn deadline(&self) -> Option<Timestamp> {
        self.routed.iter().filter_map(|id| self.down.get(id)).min().copied()
    }

    /// Whether a task has routes although its node is down.
    pub(super) fn keeps(&self, task: &Task) -> bool {
        task.state() == TaskState::Running
            && is_wanted(task)
            && task.evicted.is_empty()
            && self.routed.contains(&Id::of(&task.node_id))
    }
}
