//! The host beneath the tasks: its disk, firewall, sockets and shutdown.

pub(crate) mod docker_user;
pub(crate) mod eviction;
pub(crate) mod host_shutdown;
pub(crate) mod layout;
pub(crate) mod obstacle;
pub(crate) mod sock_diag;
