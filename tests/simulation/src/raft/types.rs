//! The manager's types of Raft, on the simulated runtime.

use openraft_rt_sim::SimRuntime;
pub(super) use shoal_manager::parts::{
    Entry, LogId, Peer, Snapshot, SnapshotMeta, Vote, decode, encode, invalid,
};
use shoal_manager::parts::{Platform, Runs, Types};

use super::snapshot_store::SnapshotFile;

/// Virtual time and a simulated disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Simulated;

pub(super) type TypeConfig = Types<Simulated>;
pub(super) type Raft = shoal_manager::parts::Raft<Simulated>;

impl Runs for Simulated {
    type Runtime = SimRuntime;
}

impl Platform for Simulated {
    type SnapshotStore = SnapshotFile;
}

pub(super) fn peer_on(host: u32) -> Peer {
    Peer { addr: format!("h{host}:2377") }
}

/// Number of the host; 0 for an address that is none here.
pub(super) fn host_of(peer: &Peer) -> u32 {
    let number = peer.addr.strip_prefix('h').and_then(|rest| rest.split_once(':'));
    number.and_then(|(number, _)| number.parse().ok()).unwrap_or(0)
}

pub(super) fn term_of(log_id: &LogId) -> u64 {
    **log_id.committed_leader_id()
}
