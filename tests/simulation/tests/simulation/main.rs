//! Whole clusters under many seeds, with consensus in memory and with Raft.

mod in_memory;
mod raft;
