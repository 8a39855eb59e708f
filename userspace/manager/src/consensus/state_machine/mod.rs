//! Applies committed entries to the store, and makes and takes snapshots of it.
//!
//! The store lives in memory; a restarted manager reads its snapshot and replays the log. Every
//! manager runs this alike, so nothing here depends on a clock or on who leads.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, RaftSnapshotBuilder};
use parking_lot::RwLock;
use prost::Message;
use shoal_api::RaftSpec;
use shoal_api::escape::terminal;
use shoal_control::{Claim, Store};
use tracing::{debug, error};

use crate::consensus::types::{
    LogId, Outcome, Real, Snapshot, SnapshotMeta, StoredMembership, Types,
};
use crate::events::{Events, Origin};
use crate::observation::Observation;
use crate::platform::{Env, Platform};
use crate::storage::size::Size;
use crate::storage::snapshot::{self, older};
use crate::storage::snapshot_store::{Directory, SnapshotStore as _};
use crate::storage::vault::Vault;

/// Between two tries to write a snapshot to a disk that refuses: the log only grows meanwhile.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// What readers share with the state machine.
#[derive(Default)]
pub struct View {
    store: RwLock<Store>,
    /// What changed, in order.
    pub events: Events,
    /// Bytes of the store.
    pub size: Size,
    /// What this manager has committed as the leader.
    pub commits: Commits,
}

/// Batches, and the time from their proposal until they were applied.
#[derive(Default)]
pub struct Commits {
    /// How many.
    pub count: AtomicU64,
    /// How long, in all.
    pub nanos: AtomicU64,
}

impl Commits {
    /// Counts one.
    pub fn add(&self, took: Duration) {
        self.count.fetch_add(1, Relaxed);
        self.nanos.fetch_add(u64::try_from(took.as_nanos()).unwrap_or_default(), Relaxed);
    }
}

impl View {
    /// The store as of the last applied entry; cheap.
    #[must_use]
    pub fn store(&self) -> Store {
        self.store.read().clone()
    }

    /// Raft ids of all managers, as far as this one knows.
    #[must_use]
    pub fn raft_ids(&self) -> BTreeSet<u64> {
        let store = self.store.read();
        let managers = store.managers().filter_map(|node| node.manager.as_ref());
        managers.map(|manager| manager.raft_id).collect()
    }

    /// Host name of the manager with this Raft id, fit for a log.
    #[must_use]
    pub fn host_name(&self, raft_id: u64) -> Option<String> {
        let store = self.store.read();
        let node = store.node(store.holder(&Claim::RaftId(raft_id))?)?;
        Some(terminal(node.hostname()).into_owned())
    }

    /// What the cluster's spec says about Raft.
    #[must_use]
    pub fn raft_spec(&self) -> RaftSpec {
        let store = self.store.read();
        store.cluster().and_then(|cluster| cluster.spec.as_ref()?.raft).unwrap_or_default()
    }

    /// Id of the cluster, once this manager knows it.
    #[must_use]
    pub fn cluster_id(&self) -> Option<String> {
        self.store.read().cluster().map(|cluster| cluster.id.clone())
    }
}

/// The Raft node with our state machine.
pub type Raft<P = Real> = openraft::Raft<Types<P>, StateMachine<P>>;

/// Raft's state machine around the store.
#[derive(Clone)]
pub struct StateMachine<P: Platform = Real> {
    view: Arc<View>,
    snapshot_store: P::SnapshotStore,
    env: Env,
    applied: Option<LogId>,
    membership: StoredMembership,
    current: Arc<RwLock<Option<Current>>>,
    saving: Arc<tokio::sync::Mutex<()>>,
}

/// The snapshot on the disk. Its bytes are in memory only while somebody sends them.
struct Current {
    meta: SnapshotMeta,
    bytes: Weak<Vec<u8>>,
}

impl StateMachine {
    /// Starts from the snapshot in `directory`, or empty.
    ///
    /// # Errors
    /// The snapshot cannot be read or is damaged.
    pub fn open(directory: PathBuf, vault: Vault, view: Arc<View>) -> io::Result<Self> {
        let stored = snapshot::load(&directory, &vault)?;
        Self::new(Directory { path: directory, vault }, stored.as_deref(), view, Env::default())
    }

    /// Seals the snapshot on the disk under the vault's newest key, and takes away the older ones,
    /// which are sealed under others.
    ///
    /// # Errors
    /// The disk refused.
    pub async fn reseal(&self) -> io::Result<()> {
        let _only_one = self.saving.lock().await;
        self.snapshot_store.reseal().await
    }

    /// Takes away all but the newest `count` of the snapshots beside the newest.
    ///
    /// # Errors
    /// The disk refused.
    pub async fn prune_older(&self, count: usize) -> io::Result<()> {
        let _only_one = self.saving.lock().await;
        self.snapshot_store.prune_older(count).await
    }
}

impl<P: Platform> StateMachine<P> {
    /// Starts from the snapshot that is `stored` in the snapshot store, or empty.
    ///
    /// # Errors
    /// The snapshot is damaged.
    pub fn new(
        snapshot_store: P::SnapshotStore,
        stored: Option<&[u8]>,
        view: Arc<View>,
        env: Env,
    ) -> io::Result<Self> {
        let mut machine = Self {
            view,
            snapshot_store,
            env,
            applied: None,
            membership: StoredMembership::default(),
            current: Arc::default(),
            saving: Arc::default(),
        };
        if let Some(bytes) = stored {
            let (meta, store) = snapshot::decode(bytes)?;
            machine.env.witness(&Observation::Restores { meta: &meta, store: &store, sent: false });
            machine.take(&meta, store, bytes.len());
            *machine.current.write() = Some(Current { meta, bytes: Weak::new() });
        }
        Ok(machine)
    }

    /// Index of the last entry that the snapshot holds, right after [`StateMachine::open`].
    #[must_use]
    pub fn applied(&self) -> Option<u64> {
        self.applied.map(|last| last.index)
    }

    /// * `bytes` - of the snapshot.
    fn take(&mut self, meta: &SnapshotMeta, store: Store, bytes: usize) {
        self.view.size.snapshot(bytes, self.view.size.written());
        self.applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        *self.view.store.write() = store;
        self.view.events.restart(meta.last_log_id.map_or(0, |last| last.index));
    }

    /// Writes the snapshot however long the disk refuses: without it the log must grow on, and a
    /// failure reported to Raft would end this manager.
    ///
    /// One that is being built may be older than one that came from the leader meanwhile; it must
    /// not take that one's place, for the log between them is gone.
    async fn save(&self, meta: &SnapshotMeta, bytes: Arc<Vec<u8>>) {
        while let Err(refused) = self.try_save(meta, &bytes).await {
            error!(error = %refused, "cannot write a snapshot, trying again");
            self.env.sleep(RETRY_INTERVAL).await;
        }
    }

    async fn try_save(&self, meta: &SnapshotMeta, bytes: &Arc<Vec<u8>>) -> io::Result<()> {
        let _only_one = self.saving.lock().await;
        let covers = |current: &Current| current.meta.last_log_id >= meta.last_log_id;
        if self.current.read().as_ref().is_some_and(covers) {
            return Ok(());
        }
        let last = self.current.read().as_ref().and_then(|current| current.meta.last_log_id);
        let keep = older::wanted(&self.view.store()).unwrap_or(0);
        self.snapshot_store.save(bytes.clone(), last.map(|last| last.index), keep).await?;
        *self.current.write() = Some(Current { meta: meta.clone(), bytes: Arc::downgrade(bytes) });
        Ok(())
    }

    /// What a snapshot of now would hold; cheap.
    #[must_use]
    pub fn now(&self) -> (SnapshotMeta, Store) {
        let meta =
            SnapshotMeta { last_log_id: self.applied, last_membership: self.membership.clone() };
        (meta, self.view.store())
    }
}

impl<P: Platform> RaftStateMachine<Types<P>> for StateMachine<P> {
    type SnapshotData = Arc<Vec<u8>>;
    type SnapshotBuilder = Builder<P>;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types<P>>>> + Unpin + Send,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            self.env.witness(&Observation::Applies { before: self.applied, entry: &entry });
            let index = entry.log_id.index;
            let mut outcome = Outcome { index, ..Outcome::default() };
            let (mut origin, mut bytes) = (Origin::default(), 0);
            match entry.payload {
                EntryPayload::Blank => {}
                EntryPayload::Membership(membership) => {
                    self.membership = StoredMembership::new(Some(entry.log_id), membership);
                }
                EntryPayload::Normal(proposal) => {
                    origin = Origin { at_ns: proposal.0.now_ns, users: proposal.0.users.clone() };
                    bytes = proposal.0.encoded_len();
                    match self.view.store.write().take_in(index, proposal.0) {
                        Ok(events) => outcome.events = Arc::new(events),
                        Err(conflict) => {
                            debug!(index, %conflict, "a batch was refused");
                            let conflict = outcome.conflict.insert(conflict.to_string());
                            self.env.witness(&Observation::Refuses(index, conflict));
                        }
                    }
                }
            }
            self.applied = Some(entry.log_id);
            self.view.size.wrote(bytes);
            self.view.events.publish(index, origin, bytes, outcome.events.clone());
            if let Some(responder) = responder {
                responder.send(outcome);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Builder<P> {
        let (meta, store) = self.now();
        Builder { store, meta, covered: self.view.size.written(), machine: self.clone() }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        bytes: Arc<Vec<u8>>,
    ) -> io::Result<()> {
        let (_, store) = snapshot::decode(&bytes)?;
        let length = bytes.len();
        self.save(meta, bytes).await;
        self.env.witness(&Observation::Restores { meta, store: &store, sent: true });
        self.take(meta, store, length);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        // While it is read no other takes its place.
        let _only_one = self.saving.lock().await;
        let Some((meta, known)) = self
            .current
            .read()
            .as_ref()
            .map(|current| (current.meta.clone(), current.bytes.upgrade()))
        else {
            return Ok(None);
        };
        if let Some(snapshot) = known {
            return Ok(Some(Snapshot { meta, snapshot }));
        }
        let bytes = self.snapshot_store.load().await?;
        let bytes = Arc::new(bytes.ok_or_else(|| io::Error::from(io::ErrorKind::NotFound))?);
        *self.current.write() = Some(Current { meta: meta.clone(), bytes: Arc::downgrade(&bytes) });
        Ok(Some(Snapshot { meta, snapshot: bytes }))
    }
}

/// Writes a snapshot of the store as it was when the builder was made.
pub struct Builder<P: Platform> {
    store: Store,
    meta: SnapshotMeta,
    /// Bytes that were written until then.
    covered: u64,
    machine: StateMachine<P>,
}

impl<P: Platform> RaftSnapshotBuilder<Types<P>> for Builder<P> {
    type SnapshotData = Arc<Vec<u8>>;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let bytes = Arc::new(snapshot::encode(&self.meta, &self.store)?);
        self.machine.save(&self.meta, bytes.clone()).await;
        self.machine.view.size.snapshot(bytes.len(), self.covered);
        Ok(Snapshot { meta: self.meta.clone(), snapshot: bytes })
    }
}

#[cfg(test)]
mod tests;
