//! The state of this node's tasks, in memory and on disk.

pub(crate) mod conditions;
pub(crate) mod desired_state;
pub(crate) mod disk;
pub(crate) mod lookup;
pub(crate) mod observations;
pub(crate) mod secrets;
pub(crate) mod task_access;
pub(crate) mod volumes;
