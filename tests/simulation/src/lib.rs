//! Clusters without hosts. All of them run the real control plane against one model of the agent.
//!
//! * [`in_memory`] commits a batch at once or loses it, and is fast enough for every kind of
//!   service and request.
//! * [`raft`] runs whole managers with Raft, on simulated disks and a simulated network.
//! * [`scale`] measures a cluster of any size.
//!
//! The first two repeat under a seed, and are checked by the same invariants. This is a crate of
//! its own, because it is optimised in debug builds too and the lab need not be.

mod agent;
mod bootstrap;
pub mod in_memory;
mod invariants;
mod oracle;
pub mod raft;
mod rng;
pub mod scale;
