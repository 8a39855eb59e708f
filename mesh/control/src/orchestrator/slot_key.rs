//! Slot keys and slot states.

use std::fmt::Debug;
use std::hash::Hash;

use shoal_api::{Task, TaskState};

use crate::id::Id;

/// Identifies a slot of a service: what a task and its replacement share. This is the slot's number
/// in replicated services, and the node in global ones.
pub(crate) trait SlotKey: Copy + Debug + Ord + Hash + Send + Sync {
    /// Whether a task that lost its node is replaced on another node.
    const MOVES: bool;
    /// The lowest and the highest key.
    fn ends() -> (Self, Self);
    /// The slot of a task.
    fn of_task(task: &Task) -> Self;
    /// The number that its tasks carry; 0 in global services.
    fn number(&self) -> u64;
    /// The node that its tasks must run on; empty if the scheduler chooses.
    fn node_id(&self) -> &str;
    /// The run of a job that it belongs to; 0 if the service is no job.
    fn job_iteration(&self) -> u64 {
        0
    }
}

/// A slot in one run of a job. The next run has its own slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct JobSlot<K> {
    pub(crate) iteration: u64,
    pub(crate) slot: K,
}

impl<K: SlotKey> SlotKey for JobSlot<K> {
    const MOVES: bool = K::MOVES;

    fn ends() -> (Self, Self) {
        let (first, last) = K::ends();
        (Self { iteration: 0, slot: first }, Self { iteration: u64::MAX, slot: last })
    }

    fn of_task(task: &Task) -> Self {
        Self { iteration: task.job_iteration, slot: K::of_task(task) }
    }

    fn number(&self) -> u64 {
        self.slot.number()
    }

    fn node_id(&self) -> &str {
        self.slot.node_id()
    }

    fn job_iteration(&self) -> u64 {
        self.iteration
    }
}

/// The number of a slot of a replicated service or job.
impl SlotKey for u64 {
    const MOVES: bool = true;

    fn ends() -> (Self, Self) {
        (0, Self::MAX)
    }

    fn of_task(task: &Task) -> Self {
        task.slot
    }

    fn number(&self) -> u64 {
        *self
    }

    fn node_id(&self) -> &'static str {
        ""
    }
}

/// The node of a global service's or job's slot.
impl SlotKey for Id {
    const MOVES: bool = false;

    fn ends() -> (Self, Self) {
        (Self::default(), Self::NONE)
    }

    fn of_task(task: &Task) -> Self {
        Self::of(&task.node_id)
    }

    fn number(&self) -> u64 {
        0
    }

    fn node_id(&self) -> &str {
        self.as_str()
    }
}

/// How far a slot has come. The order is that in which slots go when a service is scaled down: the
/// later ones cost the service more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SlotState {
    /// The last task has ended and may not be restarted.
    Finished,
    /// The task has no node yet.
    Unassigned,
    /// The task has a node.
    Assigned,
    /// The task runs.
    Running,
}

impl SlotState {
    /// Number of states.
    pub(crate) const ALL: usize = 4;
    /// The order in which an update replaces tasks: first those that the service does not miss.
    /// Tasks without a node come last, since a new one might not find a node either, and would hold
    /// up the update.
    pub(crate) const UPDATE_ORDER: [Self; 4] =
        [Self::Finished, Self::Assigned, Self::Running, Self::Unassigned];

    pub(crate) fn of(task: &Task) -> Self {
        match task.state() {
            TaskState::Running => Self::Running,
            state if state >= TaskState::Assigned => Self::Assigned,
            _ => Self::Unassigned,
        }
    }
}
