//! Rate limits on the reasons of unschedulable tasks, for all groups together.
//!
//! A reason is made by reading every node, and stored by writing every waiting task through Raft.

use std::time::Duration;

use shoal_api::time::Timestamp;

/// What a refresh of details is charged for each task that it may write, and each node it reads.
const PER_TASK: Duration = Duration::from_millis(50);
const PER_NODE: Duration = Duration::from_micros(100);
/// Nodes read for reasons after which the other groups wait for the next step.
const READS_PER_STEP: u32 = 20_000;

#[derive(Debug, Default)]
pub(super) struct Pace {
    /// The end of the last turn that was booked.
    booked_until: Option<Timestamp>,
    /// Nodes read in this step.
    read: u32,
}

impl Pace {
    pub(super) fn begin_step(&mut self) {
        self.read = 0;
    }

    /// Books a turn to refresh details, after those that were booked before, and returns its start.
    pub(super) fn book(&mut self, tasks: u32, nodes: u32, now: Timestamp) -> Timestamp {
        let turn = self.booked_until.map_or(now, |until| until.max(now));
        self.booked_until = Some(turn + PER_TASK * tasks + PER_NODE * nodes);
        turn
    }

    /// Whether this step may still read nodes; counts these.
    pub(super) fn may_read(&mut self, nodes: u32) -> bool {
        let may = self.read < READS_PER_STEP;
        self.read = self.read.saturating_add(nodes);
        may
    }
}
