//! The leader's smaller control loops, beside the orchestrator and the scheduler.

pub(crate) mod autoscaler;
pub(crate) mod canary;
pub(crate) mod enforcer;
pub(crate) mod evictor;
pub(crate) mod orphans;
pub(crate) mod reaper;
pub(crate) mod root_rotation;
