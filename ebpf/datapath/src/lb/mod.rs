//! Load balancing at the ingress node: filters, and the selection of a client's backend.

pub mod affinity;
pub mod deny_bitmap;
pub(crate) mod floating;
pub(crate) mod host_network;
pub mod rate_limit;
pub mod screening;
pub mod select;
mod tables;

pub use tables::{LbTables, Steered};
