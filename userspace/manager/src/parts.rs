//! The core of a manager in parts, for `tests/simulation`, which puts them on a simulated machine.
//! Everybody else takes [`Manager`](crate::Manager).

pub use crate::consensus::raft_tick::run as raft_tick;
pub use crate::consensus::state_machine::{Raft, StateMachine, View};
pub use crate::consensus::timing::{AdaptiveTiming, Timing};
pub use crate::consensus::types::{
    Entry, LogId, Peer, Proposal, Runs, Snapshot, SnapshotMeta, Types, Vote,
};
pub use crate::consensus::types::{decode, encode, invalid};
pub use crate::leader::{Clocks, Command, LastHeard, Leadership, Mailbox};
pub use crate::observation::Observation;
pub use crate::platform::{Env, Platform, Surroundings};
pub use crate::storage::compaction::{Limits, run as compaction};
pub use crate::storage::snapshot_store::SnapshotStore;
