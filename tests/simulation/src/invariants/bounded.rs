//! The store stays small: old tasks and removed services are removed from it.

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_api::TaskState;
use shoal_api::time::Timestamp;
use shoal_control::Store;

use crate::oracle::{self, SlotTuple};

/// The most restart attempts that a simulated spec asks for.
pub const ATTEMPTS_MAX: u64 = 3;

/// Ended tasks that a slot may keep as history, and those that the restart policy needs beyond
/// that.
const HISTORY: u64 = 5;
const COUNTED: u64 = ATTEMPTS_MAX + 1;

/// How long an ended task may wait for the nodes to forget it.
pub const REAP_TIMEOUT: Duration = Duration::from_secs(20);

/// * `since` - tasks that ended later may still wait for a node.
pub fn check(store: &Store, since: Timestamp) {
    let mut ended: BTreeMap<SlotTuple, u64> = BTreeMap::new();
    for task in store.tasks() {
        let over = !oracle::is_wanted(task);
        let updated = task.meta.as_ref().map_or(0, |meta| meta.updated_at_ns);
        if over && task.state().is_terminal() && Timestamp(updated) <= since {
            *ended.entry(SlotTuple::of(store, task)).or_default() += 1;
        }
        assert!(!over || task.state() >= TaskState::Assigned, "{} never ran", task.name());
        assert!(store.service(&task.service_id).is_some(), "{} has no service", task.name());
    }
    for (slot, count) in ended {
        assert!(count <= HISTORY + COUNTED, "{slot:?} has {count}");
    }
}
