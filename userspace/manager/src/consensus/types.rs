//! The types that Raft is run with, and how they are written to disk and wire.
//!
//! A log entry carries one batch of changes. Raft's own part of a message is postcard, the batch
//! inside stays protobuf, so a newer release can add fields to objects. Everything that is stored
//! or sent starts with an encoding version; one that is not known is refused, not guessed.

use std::fmt;
use std::io;
use std::sync::Arc;

use openraft::impls::{
    BoxedErrorSource, InlineBatch, ProgressResponder, TokioRuntime, leader_id_std,
};
use openraft::vote::RaftLeaderId;
use openraft::{AsyncRuntime, RaftTypeConfig};
use prost::Message;
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use shoal_api::features::{LEVEL, ManagerLevel as _};
use shoal_api::{Batch, RaftMessage};

use crate::storage::format;

/// Version of records and Raft messages without log entries.
pub const ENCODING: u32 = format::BASE;

/// Raft as the managers run it, on the runtime that `P` names: one leader per term, else its
/// defaults.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Types<P>(P);

/// Names a runtime. Raft asks these traits of its types, and runtimes do not have them.
pub trait Runs: Copy + fmt::Debug + Default + Ord + Send + Sync + 'static {
    /// What Raft runs on.
    type Runtime: AsyncRuntime;
}

/// This process, on tokio.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Real;

impl Runs for Real {
    type Runtime = TokioRuntime;
}

/// Raft on tokio.
pub type TypeConfig = Types<Real>;

impl<P: Runs> RaftTypeConfig for Types<P> {
    type D = Proposal;
    type R = Outcome;
    type NodeId = u64;
    type Node = Peer;
    type Term = u64;
    type LeaderId = leader_id_std::LeaderId<u64, u64>;
    type Vote = openraft::impls::Vote<Self::LeaderId>;
    type Payload = openraft::EntryPayload<Proposal, u64, Peer>;
    type Entry = openraft::Entry<<Self::LeaderId as RaftLeaderId>::Committed, Self::Payload>;
    type Responder<T: Send + 'static> = ProgressResponder<Self, T>;
    type Batch<T: Send + 'static> = InlineBatch<T>;
    type AsyncRuntime = P::Runtime;
    type ErrorSource = BoxedErrorSource;
}

/// Term and index of an entry.
pub type LogId = openraft::alias::LogIdOf<TypeConfig>;
/// What a member has voted for.
pub type Vote = openraft::alias::VoteOf<TypeConfig>;
/// One entry of the log.
pub type Entry = openraft::alias::EntryOf<TypeConfig>;
/// The members at some index.
pub type StoredMembership = openraft::alias::StoredMembershipOf<TypeConfig>;
/// Who is a member.
pub type Membership = openraft::Membership<u64, Peer>;
/// What a snapshot covers.
pub type SnapshotMeta = openraft::alias::SnapshotMetaOf<TypeConfig>;
/// A snapshot: what it covers, and the bytes of its file.
pub type Snapshot = openraft::alias::SnapshotOf<TypeConfig, Arc<Vec<u8>>>;

/// Whose Raft state a directory holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The node.
    pub node_id: String,
    /// Its id in Raft.
    pub raft_id: u64,
}

/// One member of the Raft group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    /// `host:port` of its gRPC server.
    pub addr: String,
}

/// What one log entry proposes.
#[derive(Clone, Debug, PartialEq)]
pub struct Proposal(pub Batch);

impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "batch of {} changes", self.0.changes.len())
    }
}

impl Serialize for Proposal {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0.encode_to_vec())
    }
}

impl<'de> Deserialize<'de> for Proposal {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes = <&[u8]>::deserialize(deserializer)?;
        let batch = Batch::decode(bytes).map_err(D::Error::custom)?;
        // Decoding has dropped the unknown object, so the entry must be neither stored nor applied.
        if batch.manager_level() > LEVEL {
            return Err(D::Error::custom("an entry has an object of a newer release"));
        }
        Ok(Self(batch))
    }
}

/// What applying an entry gave; only the proposer's own process sees it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Outcome {
    /// The entry's index.
    pub index: u64,
    /// What changed.
    #[serde(skip)]
    pub events: Arc<Vec<shoal_control::Written>>,
    /// Why the batch was refused; then nothing changed.
    #[serde(skip)]
    pub conflict: Option<String>,
}

/// Encodes a value with the version in front, for the disk.
///
/// # Errors
/// The value cannot be encoded.
pub fn encode<T: Serialize>(value: &T) -> io::Result<Vec<u8>> {
    encode_as(ENCODING, value)
}

/// As [`encode`], with the version that the entry's content needs.
///
/// # Errors
/// The entry cannot be encoded.
pub fn encode_entry(entry: &Entry) -> io::Result<Vec<u8>> {
    encode_as(version_of(entry), entry)
}

/// The format version that an entry's content needs.
pub fn version_of(entry: &Entry) -> u32 {
    match &entry.payload {
        openraft::EntryPayload::Normal(proposal) => format::of_level(proposal.0.manager_level()),
        _ => ENCODING,
    }
}

fn encode_as<T: Serialize>(version: u32, value: &T) -> io::Result<Vec<u8>> {
    let version = u8::try_from(version).map_err(io::Error::other)?;
    let mut bytes = vec![version];
    postcard::to_extend(value, &mut bytes).map_err(io::Error::other)?;
    Ok(bytes)
}

/// Decodes what [`encode`] wrote.
///
/// # Errors
/// An unknown version, or damaged bytes.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    let (version, payload) = bytes.split_first().ok_or_else(|| invalid("an empty record"))?;
    format::check(u32::from(*version)).map_err(invalid)?;
    postcard::from_bytes(payload).map_err(invalid)
}

/// Encodes a value for another manager.
///
/// # Errors
/// The value cannot be encoded.
pub fn to_message<T: Serialize>(value: &T) -> io::Result<RaftMessage> {
    let payload = postcard::to_vec(value).map_err(io::Error::other)?;
    Ok(RaftMessage { version: ENCODING, payload, ..RaftMessage::default() })
}

/// Decodes what [`to_message`] wrote.
///
/// # Errors
/// An unknown version, or damaged bytes.
pub fn from_message<T: DeserializeOwned>(message: &RaftMessage) -> io::Result<T> {
    format::check(message.version).map_err(invalid)?;
    postcard::from_bytes(&message.payload).map_err(invalid)
}

/// Bytes that are not what they should be.
pub fn invalid(what: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

#[cfg(test)]
mod tests {
    use shoal_api::Service;

    use super::*;

    fn entry() -> Entry {
        let service = Service { id: "s".into(), ..Service::default() };
        let batch = Batch { changes: vec![service.put()], now_ns: 7, ..Batch::default() };
        let log_id = LogId { leader_id: 3u64.into(), index: 9 };
        Entry { log_id, payload: openraft::EntryPayload::Normal(Proposal(batch)) }
    }

    #[test]
    fn an_entry_survives_disk_and_wire() {
        let entry = entry();
        assert_eq!(decode::<Entry>(&encode(&entry).unwrap()).unwrap(), entry);
        assert_eq!(from_message::<Entry>(&to_message(&entry).unwrap()).unwrap(), entry);
    }

    #[test]
    fn an_unknown_encoding_is_refused() {
        let mut bytes = encode(&entry()).unwrap();
        bytes[0] = 9;
        assert_eq!(decode::<Entry>(&bytes).unwrap_err().kind(), io::ErrorKind::InvalidData);
        let mut message = to_message(&entry()).unwrap();
        message.version = 9;
        assert!(from_message::<Entry>(&message).is_err());
    }

    #[test]
    fn an_entry_with_an_unknown_object_is_refused_whatever_its_version_says() {
        use shoal_api::{Change, Removal, change};

        let removal = change::Change::Remove(Removal { kind: 99, id: "x".into(), version: 1 });
        for change in [None, Some(change::Change::Put(<_>::default())), Some(removal)] {
            let batch = Batch { changes: vec![Change { change }], now_ns: 7, ..Batch::default() };
            let entry =
                Entry { payload: openraft::EntryPayload::Normal(Proposal(batch)), ..entry() };
            assert!(decode::<Entry>(&encode(&entry).unwrap()).is_err());
            assert!(from_message::<Entry>(&to_message(&entry).unwrap()).is_err());
        }
    }

    /// Raft's messages as each release sent them. A rolling upgrade has managers of two releases:
    /// what one says the other must understand.
    #[test]
    fn bytes_of_every_release_are_the_messages_of_this_one() {
        use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, VoteRequest};

        let log_id = |index| Some(LogId { leader_id: 3u64.into(), index });
        let nodes: std::collections::BTreeMap<_, _> =
            (1..=3).map(|id| (id, Peer { addr: format!("host{id}:2377") })).collect();
        let membership = Membership::new(vec![[1, 2, 3].into()], nodes).unwrap();
        let change = Entry {
            log_id: log_id(10).unwrap(),
            payload: openraft::EntryPayload::Membership(membership.clone()),
        };
        let append = AppendEntriesRequest::<TypeConfig> {
            vote: Vote::new_committed(3, 1),
            prev_log_id: log_id(8),
            entries: vec![entry(), change],
            leader_commit: log_id(8),
        };
        let appended = AppendEntriesResponse::<TypeConfig>::PartialSuccess(log_id(9));
        let vote = VoteRequest::<TypeConfig> {
            vote: Vote::new(4, 2),
            last_log_id: log_id(9),
            leadership_transfer: true,
        };
        let head = SnapshotMeta {
            last_log_id: log_id(9),
            last_membership: StoredMembership::new(log_id(7), membership),
        };
        check("append", &append);
        check("appended", &appended);
        check("vote", &vote);
        check("snapshot-head", &(Vote::new(3, 1), head));
    }

    fn check<T: Serialize + DeserializeOwned>(name: &str, value: &T) {
        let fixtures = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures");
        let file = format!("raft-message-{name}.bin");
        let ours = to_message(value).unwrap().encode_to_vec();
        if std::env::var_os("SHOAL_BLESS").is_some() {
            let (major, minor) = (env!("CARGO_PKG_VERSION_MAJOR"), env!("CARGO_PKG_VERSION_MINOR"));
            let release = fixtures.join(format!("{major}.{minor}"));
            std::fs::create_dir_all(&release).unwrap();
            return std::fs::write(release.join(file), ours).unwrap();
        }
        for release in std::fs::read_dir(fixtures).unwrap() {
            let path = release.unwrap().path().join(&file);
            let kept = std::fs::read(&path).unwrap();
            let read: T = from_message(&RaftMessage::decode(kept.as_slice()).unwrap()).unwrap();
            assert_eq!(to_message(&read).unwrap().encode_to_vec(), ours, "{path:?} is read");
            assert_eq!(kept, ours, "{path:?} is written as it was");
        }
    }
}
