//! The results of the checks of one node, before they become findings.

use crate::finding::State;

/// A state and its explanation.
pub(super) type Check = (State, String);

/// Adds a fault, which replaces the node's result of `Ok`.
pub(super) fn add_fault(findings: &mut Vec<Check>, finding: String) {
    findings.retain(|(state, _)| *state != State::Ok);
    findings.push((State::Wrong, finding));
}
