//! Slow starts: how far each new task is, and when its route changes next.
//!
//! The step follows from the time at which the task began to run. Nothing is written to the store,
//! and a new leader goes on where the last one was.

use std::collections::BTreeSet;
use std::time::Duration;

use shoal_api::balancing::SLOW_START_STEPS;
use shoal_api::time::Timestamp;
use shoal_api::{Service, Task};

use crate::id::Id;

/// The tasks that do not have their whole share yet, by the time of their next step.
#[derive(Debug, Default)]
pub(super) struct SlowStarts(BTreeSet<(Timestamp, Id)>);

impl SlowStarts {
    /// How many steps a running task still has to take. Notes when the next is due.
    pub(super) fn cold(&mut self, service: &Service, task: &Task, now: Timestamp) -> u32 {
        // It has the first step from the beginning.
        let steps = SLOW_START_STEPS - 1;
        let step = Duration::from_nanos(service.balancing().slow_start_ns) / steps;
        let due = |taken: u32| Timestamp(task.running_at_ns) + step * (taken + 1);
        let Some(taken) = (0..steps).find(|taken| !step.is_zero() && due(*taken) > now) else {
            return 0;
        };
        self.0.insert((due(taken), Id::of(&task.id)));
        steps - taken
    }

    pub(super) fn deadline(&self) -> Option<Timestamp> {
        self.0.first().map(|(at, _)| *at)
    }

    /// A task whose next step is due.
    pub(super) fn pop_due(&mut self, now: Timestamp) -> Option<Id> {
        self.deadline().filter(|at| *at <= now)?;
        self.0.pop_first().map(|(_, task)| task)
    }
}
