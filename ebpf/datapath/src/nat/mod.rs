//! Address translation: DNAT for clients' flows, and SNAT for tasks' egress.

pub(crate) mod dnat;
pub(crate) mod headers;
pub mod host_link;
pub(crate) mod icmp_echo;
mod request;
pub(crate) mod rewrite;
pub(crate) mod snat;
pub(crate) mod snat_port;
mod snat_source;
mod tables;

pub use tables::{NatTables, SnatEvent};
