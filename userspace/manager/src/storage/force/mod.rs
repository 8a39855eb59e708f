//! Makes one manager's state a cluster of its own, offline: the way back when the others are lost.
//!
//! All that this manager has stored is applied, also what was not known to be committed: it may
//! have been, and then it was acknowledged. The result is one snapshot with a membership of this
//! manager alone, under a Raft id that nobody had, and an empty log. Who is a manager in the store
//! follows when it leads (`shoal_control::Input::ForceNew`). The snapshot already has the
//! [`Recovery`], so every manager that ever joins this one knows which epoch its state belongs to.
//!
//! New files are written beside the old ones, then a marker says that they count; a crash before it
//! leaves all as it was, one after it is made good by [`finish`] at the next start.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use openraft::EntryPayload;
use shoal_api::{Batch, Cluster, JoinRequest};
use shoal_control::Store;
use shoal_identity::Recovery;
use tracing::{info, warn};

use crate::consensus::types::Identity;
use crate::consensus::types::{LogId, Membership, Peer, SnapshotMeta, StoredMembership, Vote};
use crate::error::ManagerError;
use crate::storage::files::{self, Disk, Os};
use crate::storage::identity::{self, LOG, explain};
use crate::storage::log_store::{Beginning, Contents, LogStore};
use crate::storage::snapshot;
use crate::storage::vault::Vault;

/// Says that the new files count.
const MARKER: &str = "force";
/// What is replaced, each by a file of the same name and this ending.
const FILES: [&str; 4] = [LOG, snapshot::FILE, identity::FILE, identity::FORCED];
const ENDING: &str = ".forced";

/// What a crash can come between.
pub type Steps<'a> = &'a mut dyn FnMut(&'static str) -> io::Result<()>;

/// Rewrites the state in `directory` and gives its new owner.
///
/// * `node` - this manager's own.
/// * `addr` - `host:port` that it is reached by.
/// * `known_epoch` - of the newest recovery that its node has heard of.
///
/// # Errors
/// The state is damaged, or never held the cluster; the disk refused.
pub fn rewrite(
    directory: &Path,
    vault: &Vault,
    old: &Identity,
    node: &JoinRequest,
    addr: &str,
    known_epoch: u64,
    steps: Steps<'_>,
) -> Result<Identity, ManagerError> {
    let failed = |e: io::Error| ManagerError::io("write", directory, e);
    let mut state = read(directory, vault, old)?;
    declare(&mut state, &old.node_id, addr, known_epoch)?;
    let members = state.store.nodes().filter_map(|node| node.manager.as_ref());
    let given = members.map(|manager| manager.raft_id).chain(state.members).chain([old.raft_id]);
    let cursor = state.store.cluster().and_then(|cluster| cluster.last.as_ref());
    let given = given.chain(cursor.map(|last| last.raft_id)).max().unwrap_or_default();
    let new = Identity { node_id: old.node_id.clone(), raft_id: given + 1 };
    let peer = Peer { addr: addr.into() };
    let nodes = BTreeMap::from([(new.raft_id, peer)]);
    let membership = Membership::new(vec![[new.raft_id].into()], nodes)
        .expect("the one voter is among the nodes");
    let meta = SnapshotMeta {
        last_log_id: Some(state.last),
        last_membership: StoredMembership::new(Some(state.last), membership),
    };
    let term = state.vote.map_or(0, |vote| vote.leader_id.term).max(state.last.leader_id.term);
    let beginning = Beginning {
        owner: new.clone(),
        purged: Some(state.last),
        vote: Some(Vote::new(term, new.raft_id)),
    };

    steps("node").map_err(failed)?;
    identity::force(&staged(directory, identity::FORCED), vault, node)?;
    steps("snapshot").map_err(failed)?;
    let bytes = snapshot::encode(&meta, &state.store).map_err(failed)?;
    snapshot::save_as(&Os, &staged(directory, snapshot::FILE), vault, &bytes).map_err(failed)?;
    steps("log").map_err(failed)?;
    let log = staged(directory, LOG);
    LogStore::create(&log, vault, &beginning).map_err(|e| explain(e, &log))?;
    steps("identity").map_err(failed)?;
    let text = identity::text(&new);
    files::replace(&Os, &staged(directory, identity::FILE), text.as_bytes()).map_err(failed)?;
    steps("marker").map_err(failed)?;
    files::replace(&Os, &directory.join(MARKER), b"version=1\n").map_err(failed)?;
    warn!(
        raft.id = new.raft_id,
        index = state.last.index,
        "forcing a new cluster with this node as its only manager"
    );
    finish_with(directory, steps)?;
    Ok(new)
}

/// Stores a recovery that supersedes all that this manager knows of.
fn declare(
    state: &mut State,
    node_id: &str,
    addr: &str,
    known_epoch: u64,
) -> Result<(), ManagerError> {
    let cluster = Cluster::clone(state.store.cluster().expect("a state without one is refused"));
    let (now, seed) = (crate::platform::wall(), rand::random());
    let recovery_pem = Recovery::declare(&cluster, node_id, addr, known_epoch, now, &seed).pem();
    // Only a leader moves the cluster's time.
    let now_ns = cluster.meta.map_or(0, |meta| meta.updated_at_ns);
    let changes = vec![Cluster { recovery_pem, ..cluster }.put()];
    let batch = Batch { changes, now_ns, ..Batch::default() };
    state.store.take_in(state.last.index, batch).map(drop).map_err(ManagerError::raft)
}

/// Ends what a crash broke off: the new files take their places if they count, and go if not.
///
/// # Errors
/// The disk refused; the next start tries again.
pub fn finish(directory: &Path) -> Result<(), ManagerError> {
    finish_with(directory, &mut |_| Ok(()))
}

fn finish_with(directory: &Path, steps: Steps<'_>) -> Result<(), ManagerError> {
    let marker = directory.join(MARKER);
    let mut finish = || -> io::Result<()> {
        let counts = files::read(&marker)?.is_some();
        for name in FILES {
            let new = staged(directory, name);
            if !counts {
                Os.remove(&new)?;
            } else if new.try_exists()? {
                steps("rename")?;
                Os.rename(&new, &directory.join(name))?;
            }
        }
        if counts {
            Os.sync_directory(directory)?;
            steps("unmark")?;
            Os.remove(&marker)?;
            Os.sync_directory(directory)?;
            info!("installed the single-manager Raft state");
        }
        Ok(())
    };
    if !directory.exists() {
        return Ok(());
    }
    finish().map_err(|e| ManagerError::io("write", directory, e))
}

fn staged(directory: &Path, name: &str) -> PathBuf {
    directory.join(format!("{name}{ENDING}"))
}

/// All that the manager has stored.
struct State {
    store: Store,
    last: LogId,
    vote: Option<Vote>,
    /// Raft ids of whoever was a member at any time that the directory remembers.
    members: Vec<u64>,
}

fn read(directory: &Path, vault: &Vault, owner: &Identity) -> Result<State, ManagerError> {
    let path = directory.join(snapshot::FILE);
    let bytes = snapshot::load(directory, vault).map_err(|e| snapshot::explain(e, &path))?;
    let (meta, mut store) = match bytes {
        Some(bytes) => snapshot::decode(&bytes).map_err(|e| snapshot::explain(e, &path))?,
        None => (SnapshotMeta::default(), Store::default()),
    };
    let log = directory.join(LOG);
    let contents = LogStore::read(&log, vault, owner).map_err(|e| explain(e, &log))?;
    let Contents { entries, vote, purged } = contents;
    let mut last = meta.last_log_id;
    if purged > last {
        return Err(ManagerError::Lost { path });
    }
    let mut members: Vec<u64> = meta.last_membership.nodes().map(|(id, _)| *id).collect();
    for entry in entries {
        if Some(entry.log_id) <= last {
            continue;
        }
        match &entry.payload {
            EntryPayload::Blank => {}
            EntryPayload::Membership(membership) => {
                members.extend(membership.nodes().map(|(id, _)| *id));
            }
            // One that the store refuses was refused on every manager.
            EntryPayload::Normal(proposal) => {
                drop(store.apply(entry.log_id.index, &proposal.0));
            }
        }
        last = Some(entry.log_id);
    }
    match last {
        Some(last) if store.cluster().is_some() => Ok(State { store, last, vote, members }),
        _ => Err(ManagerError::Refused {
            reason: "this manager has not received the cluster's state, so it cannot form a new \
                 cluster"
                .into(),
        }),
    }
}

#[cfg(test)]
mod tests;
