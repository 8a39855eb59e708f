//! A manager's snapshot on the simulated disk: written beside the old one, synced, renamed.

use std::io;
use std::sync::Arc;

use openraft::AsyncRuntime;
use openraft_rt_sim::SimRuntime;
use shoal_manager::parts::SnapshotStore;

use super::disk::Mount;

const FILE: &str = "snapshot";
const NEW: &str = "snapshot.new";

/// Of one start of a manager.
#[derive(Clone)]
pub(super) struct SnapshotFile(pub(super) Mount);

impl SnapshotStore for SnapshotFile {
    async fn load(&self) -> io::Result<Option<Vec<u8>>> {
        self.0.read(FILE)
    }

    async fn save(&self, bytes: Arc<Vec<u8>>, _: Option<u64>, _: usize) -> io::Result<()> {
        let Self(mount) = self;
        mount.cut(NEW, 0)?;
        mount.append(NEW, &bytes)?;
        SimRuntime::sleep(mount.sync_time()).await;
        mount.sync(NEW)?;
        mount.rename(NEW, FILE)?;
        mount.sync_directory()
    }
}
