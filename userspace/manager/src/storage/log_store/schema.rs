//! The log's keys, and the types that the store and its writer thread exchange.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;

use openraft::EntryPayload;
use openraft::storage::IOFlushed;
use prost::Message as _;
use tokio::sync::oneshot;

use crate::consensus::types::Identity;
use crate::consensus::types::{Entry, LogId, TypeConfig, Vote};
use crate::storage::format::Unsupported;

/// The writer's thread.
pub(super) const LOOP: &str = "raft-log";
pub(super) const VOTE: &str = "vote";
pub(super) const PURGED: &str = "purged";
pub(super) const COMMITTED: &str = "committed";
/// Whose log it is.
pub(super) const OWNER: &str = "owner";
/// The highest version of any record so far; the one that is not sealed.
pub(super) const FORMAT: &str = "format";

/// Why a log cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Another process has it.
    #[error("in use by another process")]
    Locked,
    /// There is none. One that comes back without its log may have forgotten a vote.
    #[error("missing")]
    Missing,
    /// Of another release.
    #[error(transparent)]
    Version(#[from] Unsupported),
    /// The file is not a log, another manager's, or broken.
    #[error("{0}")]
    Damaged(String),
    /// The disk refused.
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl From<redb::Error> for OpenError {
    fn from(failure: redb::Error) -> Self {
        match failure {
            redb::Error::DatabaseAlreadyOpen => Self::Locked,
            redb::Error::Io(failure) if failure.kind() == io::ErrorKind::NotFound => Self::Missing,
            redb::Error::Io(failure) if failure.kind() != io::ErrorKind::InvalidData => {
                Self::Io(failure)
            }
            other => Self::Damaged(other.to_string()),
        }
    }
}

/// What readers see.
#[derive(Default)]
pub(super) struct Memory {
    pub(super) entries: BTreeMap<u64, Entry>,
    pub(super) vote: Option<Vote>,
    pub(super) purged: Option<LogId>,
    pub(super) committed: Option<LogId>,
}

/// One thing to make durable.
pub(super) enum Write {
    Entries(Vec<(u64, Vec<u8>)>),
    Meta(&'static str, Vec<u8>),
    /// Entries from this index on.
    Truncate(u64),
    /// Entries up to this index.
    Purge(u64),
    /// Everything again, under the vault's newest key.
    Reseal,
    /// Everything gone, but for this.
    Restart(Box<Beginning>),
}

/// All that a log holds.
pub struct Contents {
    /// In order.
    pub entries: Vec<Entry>,
    /// What its owner has voted for.
    pub vote: Option<Vote>,
    /// The last entry that it does not hold any more.
    pub purged: Option<LogId>,
}

/// What a log starts from that has no entries yet.
#[derive(Clone, Debug)]
pub struct Beginning {
    /// Whose log it is.
    pub owner: Identity,
    /// The last entry that a snapshot holds.
    pub purged: Option<LogId>,
    /// What its owner has voted for.
    pub vote: Option<Vote>,
}

/// Who waits for it.
pub(super) enum Waiter {
    Append(IOFlushed<TypeConfig>),
    Call(oneshot::Sender<io::Result<()>>),
}

pub(super) type Command = (Vec<Write>, Waiter);

/// Bytes of an entry's batch; the rest is small.
pub(super) fn size(entry: &Entry) -> usize {
    match &entry.payload {
        EntryPayload::Normal(proposal) => proposal.0.encoded_len(),
        EntryPayload::Blank | EntryPayload::Membership(_) => 0,
    }
}

pub(super) fn stopped() -> io::Error {
    io::Error::other("the Raft log writer has stopped")
}
