//! Full NAT to external backends: servers outside the cluster.
//!
//! A *forwarder* is a task without a process. Its requests are selected, tracked and translated as
//! any task's, and then go to the stage [`to_server`](crate::stages::to_server) instead of a veth.
//! That gives them the server's address, and an address and a SNAT port of this node. Responses are
//! translated back by [`from_server`](crate::stages::from_server), and return as the task's own.

pub mod account;
pub(crate) mod binding;
pub(crate) mod mss;
mod nat64;
pub(crate) mod port;
mod tables;
pub(crate) mod translate;

pub use binding::is_of;
pub use port::{better_binding_port, binding_ports, find_binding_port};
pub use tables::ExternalTables;
