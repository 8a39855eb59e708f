//! Snapshot store of the state machine: encrypted files in the manager's directory, accessed off
//! Raft's threads.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use tracing::warn;

use crate::storage::snapshot::{self, older};
use crate::storage::vault::Vault;

/// The place of a manager's snapshot.
pub trait SnapshotStore: Clone + Send + Sync + 'static {
    /// The snapshot, if there is one.
    fn load(&self) -> impl Future<Output = io::Result<Option<Vec<u8>>>> + Send;

    /// Replaces the snapshot, whole or not at all, and returns when that is durable.
    ///
    /// * `replaced` - index of the last entry in the snapshot that is there.
    /// * `keep` - how many replaced snapshots are wanted beside the newest.
    fn save(
        &self,
        bytes: Arc<Vec<u8>>,
        replaced: Option<u64>,
        keep: usize,
    ) -> impl Future<Output = io::Result<()>> + Send;
}

/// A manager's directory.
#[derive(Clone)]
pub struct Directory {
    /// Where it is.
    pub path: PathBuf,
    /// Seals what lies in it.
    pub vault: Vault,
}

impl Directory {
    /// Seals the snapshot under the vault's newest key, and takes away the older ones, which are
    /// sealed under others.
    pub(crate) async fn reseal(&self) -> io::Result<()> {
        self.blocking(|Self { path, vault }| {
            older::prune(&path, 0)?;
            match snapshot::load(&path, &vault)? {
                Some(bytes) => snapshot::save(&path, &vault, &bytes),
                None => Ok(()),
            }
        })
        .await
    }

    /// Takes away all but the newest `count` of the snapshots beside the newest.
    pub(crate) async fn prune_older(&self, count: usize) -> io::Result<()> {
        self.blocking(move |directory| older::prune(&directory.path, count)).await
    }

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(Self) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let directory = self.clone();
        tokio::task::spawn_blocking(move || work(directory)).await.map_err(io::Error::other)?
    }
}

impl SnapshotStore for Directory {
    async fn load(&self) -> io::Result<Option<Vec<u8>>> {
        self.blocking(|directory| snapshot::load(&directory.path, &directory.vault)).await
    }

    async fn save(
        &self,
        bytes: Arc<Vec<u8>>,
        replaced: Option<u64>,
        keep: usize,
    ) -> io::Result<()> {
        self.blocking(move |Self { path, vault }| {
            // The newest counts, the older ones are for whoever looks back.
            let refused = |what: &str, done: io::Result<()>| {
                done.unwrap_or_else(|error| warn!(%error, "cannot {what} an older snapshot"));
            };
            if let Some(index) = replaced.filter(|_| keep > 0) {
                refused("keep", older::keep(&path, index));
            }
            snapshot::save(&path, &vault, &bytes)?;
            refused("remove", older::prune(&path, keep));
            Ok(())
        })
        .await
    }
}
