//! Reports of agents on their tasks, which wait for company.
//!
//! A commit takes as long for one report as for many, and commands wait for it. A node that starts
//! fifty tasks reports each several times, so reports alone make a batch once in a while; with a
//! command they cost nothing.

use std::time::Duration;

use shoal_api::time::Timestamp;
use shoal_control::Input;

/// Between two batches that reports alone ask for.
const BATCH_INTERVAL: Duration = Duration::from_millis(10);

/// Those that wait.
#[derive(Default)]
pub(super) struct Reports {
    inputs: Vec<Input>,
    /// How much they add to a batch at most.
    weight: usize,
    /// When the last ones were taken.
    taken: Timestamp,
}

impl Reports {
    pub(super) fn add(&mut self, report: Input, weight: usize) {
        self.inputs.push(report);
        self.weight += weight;
    }

    pub(super) fn weight(&self) -> usize {
        self.weight
    }

    /// When they want to be taken, if some wait.
    pub(super) fn deadline(&self) -> Option<Timestamp> {
        (!self.inputs.is_empty()).then(|| self.taken + BATCH_INTERVAL)
    }

    pub(super) fn take(&mut self, now: Timestamp) -> Vec<Input> {
        (self.weight, self.taken) = (0, now);
        std::mem::take(&mut self.inputs)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_report_is_due_at_once_and_the_next_ones_after_a_pause() {
        let report = || Input::MemberRemoved { raft_id: 1 };
        let (mut reports, now) = (Reports::default(), Timestamp(1_000_000_000));
        assert_eq!(reports.deadline(), None);
        reports.add(report(), 2);
        assert!(reports.deadline().unwrap() <= now);
        assert_eq!((reports.weight(), reports.take(now).len()), (2, 1));
        reports.add(report(), 2);
        reports.add(report(), 3);
        assert_eq!((reports.deadline(), reports.weight()), (Some(now + BATCH_INTERVAL), 5));
        assert_eq!((reports.take(now + BATCH_INTERVAL).len(), reports.weight()), (2, 0));
        assert_eq!(reports.deadline(), None);
    }
}
