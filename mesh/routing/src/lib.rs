//! Computes the tables that one node's kernel must hold, from the node's assignments.
//!
//! [`State`] takes the assignments and makes a [`Plan`]. [`diff`](diff::diff) returns the writes
//! that make the kernel equal to the plan, in an order in which no packet meets a frontend without
//! backends. [`DataplaneDriver`] stands for the kernel; `userspace/dataplane` implements it.
//! Nothing here does I/O.

pub mod bypass;
pub mod classic_bpf;
pub mod datagram;
pub mod diff;
pub mod directory;
pub mod driver;
pub mod encryption;
pub mod floating;
pub mod ipsec;
pub mod keys;
pub mod local_view;
pub mod meter;
pub mod names;
pub mod outlier;
pub mod plan;
pub mod policy;
pub mod proc_net;
pub mod ring;
pub mod segment;
pub mod suspicion;

pub use diff::Step;
pub use directory::Directory;
pub use driver::{
    DataplaneDriver, DataplaneHandles, Detachment, DriverError, NAME_SERVER,
    NAME_SERVER_BEHIND_ENGINE, NAME_SERVER_PORT, Pending, TaskLink, TaskPort, Teller, Told,
};
pub use local_view::{Condition, LocalView, Reach, Unhealthy};
pub use names::Names;
pub use plan::{Gap, Plan, Problem, State};
