//! Nodes: joining, sessions, liveness and certificates.

pub(crate) mod certificate_policy;
pub(crate) mod data_path;
pub(crate) mod instances;
pub(crate) mod membership;
pub(crate) mod node_failure;
pub(crate) mod node_input;
pub(crate) mod node_liveness;
pub(crate) mod node_registration;
pub(crate) mod sessions;
