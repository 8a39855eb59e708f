//! The state of this node's tasks.

pub(crate) mod conditions;
pub(crate) mod desired_state;
pub(crate) mod lookup;
pub(crate) mod secrets;
pub(crate) mod task_access;
pub(crate) mod volumes;
