//! The host beneath the tasks: its disk, DNS settings, namespaces and shutdown.

pub(crate) mod eviction;
pub(crate) mod host_dns;
pub(crate) mod host_shutdown;
pub(crate) mod layout;
pub(crate) mod netns;
pub(crate) mod obstacle;
pub(crate) mod sock_diag;
