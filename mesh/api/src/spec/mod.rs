//! A service's spec: its options, labels and defaults.

pub mod access_log;
pub mod api_access;
pub mod autoscale;
pub mod balancing;
pub mod constraint;
pub mod defaults;
pub(crate) mod devices;
pub mod dirty;
pub mod external;
pub(crate) mod forwarder;
pub mod labels;
pub mod linux;
pub(crate) mod members;
pub(crate) mod options;
pub(crate) mod ports;
pub(crate) mod privileges;
pub mod probe;
pub mod readiness;
pub mod schedule;
pub mod template;
