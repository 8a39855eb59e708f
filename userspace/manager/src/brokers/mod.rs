//! Passes logs and proxied connections between users and nodes.

pub(crate) mod listeners;
pub(crate) mod log_broker;
pub(crate) mod proxy_broker;
