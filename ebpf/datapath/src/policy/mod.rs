//! Network policies: who may call a task, what a task may call, and the counts of both.
//!
//! A task with a policy has the flag [`HAS_POLICY`](crate::abi::HAS_POLICY), which sends every
//! packet for it through the stage [`guard`](crate::stages::guard). The verdict depends on the
//! present rules, and never on what passed earlier, so a change also ends open connections.

pub mod calls;
pub mod clearance;
pub mod exchanges;
pub(crate) mod flow;
pub mod rules;
mod tables;

pub use self::tables::PolicyTables;
use crate::abi::{Endpoint, HAS_EGRESS_RULES, Stage};

/// The first stage for a task's egress packet that its hook cannot translate. Each flow has such a
/// packet at least once a second.
#[inline(always)]
pub(crate) const fn egress_stage(task: &Endpoint) -> Stage {
    if task.flags & HAS_EGRESS_RULES == 0 { Stage::Egress } else { Stage::Permit }
}
