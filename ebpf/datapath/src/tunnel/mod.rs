//! The VXLAN tunnel between nodes, and a response's last hop to its client.

pub(crate) mod decap;
pub(crate) mod encap;
pub(crate) mod exit;
pub mod ip_id;
pub mod next_hop;
pub mod other_macs;
pub mod outer;
pub mod path_test;
pub(crate) mod slow_path;
pub(crate) mod source_check;
mod tables;

pub use tables::{Macs, TunnelTables};
