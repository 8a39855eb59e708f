//! Stamps of this host's volumes: the check before a task mounts one, and the managers' orders.

use std::path::Path;
use std::sync::LazyLock;

use shoal_api::{ExpectedCopy, StampOrder, Task, Volume, VolumeRef, VolumeStamp};
use tokio::sync::watch;

use super::runtimes::Runtimes;
use crate::mixed::{Runtime, runtime_of_task};
use crate::native::volumes::{VolumeError, blocking, check_name, failed};
use crate::stamp_file;

/// Like the locks of volumes, it is shared by all handles of this process.
static CHANGES: LazyLock<watch::Sender<()>> = LazyLock::new(watch::Sender::default);

/// Tells those who wait that this process has stamped, imported or removed a volume.
pub(super) fn announce_change() {
    CHANGES.send_replace(());
}

impl Runtimes {
    /// Changes when this process stamps, imports or removes a volume.
    #[must_use]
    pub fn changes() -> watch::Receiver<()> {
        CHANGES.subscribe()
    }

    /// Checks that a task's runtime has the copy that the managers expect.
    ///
    /// * `stamps` - the runtime has prepared the task, so a copy that it may create is there now,
    ///   and gets its stamp.
    ///
    /// # Errors
    /// The copy is missing, has another stamp, or cannot be examined.
    pub async fn check_copy(
        &self,
        task: &Task,
        expected: &ExpectedCopy,
        stamps: bool,
    ) -> Result<(), VolumeError> {
        let name = &expected.name;
        check_name(name)?;
        let _alone = self.store.lock(name).await?;
        let default = if self.engine.is_some() { Runtime::Docker } else { Runtime::Native };
        let volume = match (runtime_of_task(task, &self.state_dir, default), &self.engine) {
            (Runtime::Native, _) => self.store.describe(name),
            (Runtime::Docker, Some(engine)) => engine.volume(name).await?,
            (Runtime::Docker, None) => None,
        };
        expected.check(volume.as_ref()).map_err(|why| VolumeError::Conflict(why.to_string()))?;
        match (volume, &expected.stamp) {
            (Some(volume), Some(stamp)) if stamps && expected.may_create => {
                write(volume, stamp.clone()).await
            }
            (None, _) if stamps => Err(VolumeError::NotFound(name.clone())),
            _ => Ok(()),
        }
    }

    /// Carries out an order, unless the volume is gone or has a later stamp.
    ///
    /// # Errors
    /// The volume cannot be examined, or its stamp cannot be written.
    pub async fn stamp(&self, order: StampOrder) -> Result<(), VolumeError> {
        let StampOrder { name, stamp, native } = order;
        let place = self.place(VolumeRef { name: name.clone(), native }, true).await?;
        let _alone = self.store.lock(&name).await?;
        match place.find().await?.zip(stamp) {
            Some((volume, stamp)) => write(volume, stamp).await,
            None => Ok(()),
        }
    }
}

async fn write(volume: Volume, stamp: VolumeStamp) -> Result<(), VolumeError> {
    if !volume.is_local() || !stamp.replaces(volume.stamp.as_ref()) {
        return Ok(());
    }
    let VolumeStamp { generation, outdated, .. } = stamp;
    tracing::info!(volume = volume.name, generation, outdated, "stamping a volume");
    blocking(move || {
        let written = stamp_file::write(&volume, stamp.with_nonce(rand::random()));
        written.map_err(|error| failed("stamp", Path::new(&volume.mountpoint), &error))
    })
    .await?;
    announce_change();
    Ok(())
}
