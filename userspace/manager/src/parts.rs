//! The core of a manager in parts, for `tests/simulation`, which puts them on a simulated machine.
//! Everybody else takes [`Manager`](crate::Manager).

pub use crate::compaction::{Limits, run as compaction};
pub use crate::leader::{Clocks, Command, LastHeard, Leadership, Mailbox};
pub use crate::observation::Observation;
pub use crate::platform::{Env, Platform, Surroundings};
pub use crate::raft_tick::run as raft_tick;
pub use crate::snapshot_store::SnapshotStore;
pub use crate::state_machine::{Raft, StateMachine, View};
pub use crate::timing::{AdaptiveTiming, Timing};
pub use crate::types::{Entry, LogId, Peer, Proposal, Runs, Snapshot, SnapshotMeta, Types, Vote};
pub use crate::types::{decode, encode, invalid};
