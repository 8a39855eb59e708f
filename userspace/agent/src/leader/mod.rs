//! What the agent exchanges with the leader: its session, statuses, logs and proxied calls.

pub(crate) mod dial;
pub(crate) mod managers;
pub(crate) mod notifications;
pub(crate) mod publisher;
pub(crate) mod reporter;
pub(crate) mod reverse_tunnel;
pub(crate) mod session;
