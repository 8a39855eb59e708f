//! Observations that a manager's core reports to the simulation, which checks its invariants on
//! them. On a real machine nobody receives them, and nothing that the manager does may depend on
//! them.

use shoal_api::Batch;
use shoal_control::Store;

use crate::consensus::types::{Entry, LogId, SnapshotMeta};

/// Something that a manager does, told at that moment.
pub enum Observation<'a> {
    /// The leader's loop starts in this term.
    Leads(u64),
    /// It has ended.
    StopsLeading,
    /// The loop of this term proposes a batch.
    Proposes(u64, &'a Batch),
    /// Raft has not taken the proposal yet.
    Waits,
    /// The loop tells callers what a batch did.
    Answers {
        /// Of the loop.
        term: u64,
        /// Of the batch's entry.
        index: u64,
    },
    /// Raft's members were changed, as the log line says.
    ChangedMembers(&'a str),
    /// An entry is applied.
    Applies {
        /// The one that was applied last.
        before: Option<LogId>,
        /// The entry.
        entry: &'a Entry,
    },
    /// The store refuses the batch at this index, for this reason.
    Refuses(u64, &'a str),
    /// The store comes from a snapshot.
    Restores {
        /// What the snapshot covers.
        meta: &'a SnapshotMeta,
        /// What it holds.
        store: &'a Store,
        /// The leader sent it; else it was on the disk.
        sent: bool,
    },
}
