//! Failure history: the nodes on which a service's tasks fail repeatedly.
//!
//! If five tasks of one spec version failed on a node within five minutes, or it rejected one, the
//! scheduler takes that node last for this spec, until the first of the five failures is five
//! minutes old. Only the last five failures are remembered, so memory stays small however fast
//! tasks fail.
//!
//! Source: `SwarmKit`, manager/scheduler/nodeinfo.go, `taskFailed`. The difference: a node that
//! rejects a task lacks something, such as its image, and would reject the next one.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use shoal_api::time::Timestamp;

use super::hash::Map;
use crate::id::Id;

/// Failures that make a node the last choice.
const MANY: usize = 5;
/// How a task ended on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Failure {
    /// It ran.
    Failed,
    /// The node could not prepare it.
    Rejected,
}

/// How long a failure counts.
const FAILURE_WINDOW: Duration = Duration::from_secs(5 * 60);

/// A service and the version of its task spec.
pub(super) type SpecKey = (Id, u64);

/// The failures of the last five minutes.
#[derive(Debug, Default)]
pub(super) struct Failures {
    specs: Map<SpecKey, Failing>,
    /// When a node's entry changes next.
    due: BTreeSet<(Timestamp, SpecKey, Id)>,
}

/// The nodes on which tasks of one spec version failed.
#[derive(Debug, Default)]
pub(super) struct Failing {
    nodes: Map<Id, Recent>,
}

/// The last failures on one node, oldest first.
#[derive(Debug, Default)]
struct Recent {
    times: VecDeque<Timestamp>,
    due: Option<Timestamp>,
}

impl Failures {
    /// A task of the spec failed on the node. Must be called in the order of the failures.
    pub(super) fn add(&mut self, spec: SpecKey, node: Id, at: Timestamp, failure: Failure) {
        let recent = self.specs.entry(spec).or_default().nodes.entry(node).or_default();
        recent.times.retain(|earlier| *earlier + FAILURE_WINDOW > at);
        let counts = if failure == Failure::Rejected { MANY } else { 1 };
        recent.times.extend(std::iter::repeat_n(at, counts));
        recent.times.drain(..recent.times.len().saturating_sub(MANY));
        Self::plan(&mut self.due, recent, spec, node);
    }

    /// Forgets old failures. Returns the nodes for which that may change something.
    pub(super) fn expire(&mut self, now: Timestamp) -> Vec<Id> {
        let mut nodes = Vec::new();
        while let Some((at, spec, node)) = self.due.first().copied().filter(|(at, ..)| *at <= now) {
            self.due.remove(&(at, spec, node));
            nodes.push(node);
            let Some(failing) = self.specs.get_mut(&spec) else { continue };
            let Some(recent) = failing.nodes.get_mut(&node) else { continue };
            recent.due = None;
            recent.times.retain(|at| *at + FAILURE_WINDOW > now);
            if recent.times.is_empty() {
                failing.nodes.remove(&node);
                if failing.nodes.is_empty() {
                    self.specs.remove(&spec);
                }
            } else {
                Self::plan(&mut self.due, recent, spec, node);
            }
        }
        nodes
    }

    /// Failures of the spec's tasks, if there are any.
    pub(super) fn of(&self, spec: &SpecKey) -> Option<&Failing> {
        self.specs.get(spec)
    }

    /// Notes when the entry changes next: the node is no longer the last choice, or the last
    /// failure is forgotten.
    fn plan(
        due: &mut BTreeSet<(Timestamp, SpecKey, Id)>,
        recent: &mut Recent,
        spec: SpecKey,
        node: Id,
    ) {
        let next =
            if recent.times.len() == MANY { recent.times.front() } else { recent.times.back() };
        let next = next.map(|at| *at + FAILURE_WINDOW);
        if recent.due != next {
            if let Some(old) = recent.due {
                due.remove(&(old, spec, node));
            }
            due.extend(next.map(|at| (at, spec, node)));
            recent.due = next;
        }
    }
}

impl Failing {
    /// Whether the node must be taken last.
    pub(super) fn is_failing(&self, node: &Id) -> bool {
        self.nodes.get(node).is_some_and(|recent| recent.times.len() == MANY)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Timestamp {
        Timestamp(0) + Duration::from_secs(seconds)
    }

    #[test]
    fn failures_of_long_ago_do_not_add_up() {
        let (spec, node) = ((Id::of("web"), 1), Id::of("n1"));
        let mut failures = Failures::default();
        for seconds in [0, 1, 2, 290, 301] {
            failures.add(spec, node, at(seconds), Failure::Failed);
        }
        assert!(!failures.of(&spec).unwrap().is_failing(&node));
    }

    #[test]
    fn five_failures_in_five_minutes_count_until_the_first_is_five_minutes_ago() {
        let (spec, node) = ((Id::of("web"), 1), Id::of("n1"));
        let mut failures = Failures::default();
        let failing =
            |failures: &Failures| failures.of(&spec).is_some_and(|it| it.is_failing(&node));
        for seconds in [0, 10, 20, 30] {
            failures.add(spec, node, at(seconds), Failure::Failed);
            assert!(!failing(&failures));
        }
        failures.add(spec, node, at(40), Failure::Failed);
        assert!(failing(&failures));
        assert_eq!(failures.expire(at(299)), []);
        assert!(failing(&failures));
        assert_eq!(failures.expire(at(300)), [node]);
        assert!(!failing(&failures));
        // Four are left, so the next one makes it five again.
        failures.add(spec, node, at(301), Failure::Failed);
        assert!(failing(&failures));
        assert!(!failures.expire(at(601)).is_empty());
        assert!(failures.specs.is_empty() && failures.due.is_empty(), "{failures:?}");
    }

    #[test]
    fn a_node_that_rejected_a_task_is_taken_last_at_once() {
        let (spec, node) = ((Id::of("web"), 1), Id::of("n1"));
        let mut failures = Failures::default();
        failures.add(spec, node, at(0), Failure::Rejected);
        assert!(failures.of(&spec).unwrap().is_failing(&node));
        assert_eq!(failures.expire(at(300)), [node]);
        assert!(failures.of(&spec).is_none());
    }
}
