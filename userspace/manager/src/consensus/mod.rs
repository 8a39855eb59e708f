//! Raft: its types, transport, timing, membership and state machine.

pub(crate) mod address_book;
pub(crate) mod announce;
pub(crate) mod leadership_log;
pub(crate) mod links;
pub(crate) mod members;
pub(crate) mod network;
pub(crate) mod raft_tick;
pub(crate) mod state_machine;
pub(crate) mod timing;
pub(crate) mod types;
