//! The users of an engine's volumes, and imports into them.
//!
//! An import is staged in a volume of its own: only that is sure to be on the right file system.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use bollard::models::VolumeCreateRequest;
use bollard::query_parameters::ListVolumesOptions;
use shoal_images::volume::Labels;
use tokio::time::{Instant, sleep};

use super::EngineHost;
use super::staging::STAGING;
use super::staging::is_staging;
use crate::docker::engine::{EngineError, TASK, patiently};
use crate::docker::responses::{Listed, Status};
use crate::native::volumes::{Users, VolumeError, is_leftover};

/// For the engine to release the volumes of a container that it no longer lists.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl EngineHost {
    /// By volume; an unused one has no entry.
    pub(crate) async fn users(&self) -> Result<BTreeMap<String, Users>, VolumeError> {
        let mut all = BTreeMap::<_, Users>::new();
        for container in self.containers().await? {
            for name in volumes_of(&container) {
                let users = all.entry(name.to_owned()).or_default();
                users.ids.extend([container.id.clone()]);
                users.is_mounted |= has_mounts(&container);
            }
        }
        Ok(all)
    }

    /// Removes the containers that have a volume, if all of them are those of ended tasks.
    pub(super) async fn remove_ended_tasks(&self, volume: &str) -> Result<(), VolumeError> {
        let mut users = self.containers().await?;
        users.retain(|container| volumes_of(container).any(|name| name == volume));
        let is_task = |it: &Listed| it.labels.iter().any(|it| it.contains_key(TASK));
        if !users.iter().all(|container| has_ended(container) && is_task(container)) {
            return Err(VolumeError::InUse(volume.to_owned()));
        }
        for container in users {
            // Only the one volume is to go. The container's anonymous ones are left to a prune.
            self.0.remove_with(&container.id, false).await?;
        }
        Ok(())
    }

    /// Deletes a volume. Waits only if it is in use by no container that the engine lists.
    pub(super) async fn delete_once_released(&self, name: &str) -> Result<(), VolumeError> {
        let deadline = Instant::now() + RELEASE_TIMEOUT;
        loop {
            let deleted = self.delete(name).await;
            if !matches!(deleted, Err(VolumeError::InUse(_)))
                || Instant::now() >= deadline
                || self.users().await?.contains_key(name)
            {
                return deleted;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Creates a local volume unless it exists, and returns the directory of its files.
    pub(crate) async fn ensure(&self, name: &str, labels: Labels) -> Result<PathBuf, VolumeError> {
        let request = VolumeCreateRequest {
            name: Some(name.to_owned()),
            labels: Some(labels.into_iter().collect()),
            ..VolumeCreateRequest::default()
        };
        let created = self.0.client().await?.create_volume(request).await;
        Ok(created.map_err(|error| self.0.error(error))?.mountpoint.into())
    }

    /// Creates a staging volume, and returns the directory of its files.
    pub(crate) async fn stage(&self, scratch: &str) -> Result<PathBuf, VolumeError> {
        self.ensure(&format!("{STAGING}-{scratch}"), [(STAGING.into(), String::new())].into()).await
    }

    /// Removes a staging volume.
    pub(crate) async fn discard(&self, scratch: &str) -> Result<(), VolumeError> {
        self.delete(&format!("{STAGING}-{scratch}")).await
    }

    /// Removes the staging volumes that a crash has left, as soon as the engine responds.
    pub(crate) async fn discard_leftovers(&self) -> Result<(), VolumeError> {
        for volume in patiently(None, || self.list(ListVolumesOptions::default())).await? {
            if is_staging(&volume) && is_leftover(&volume.name) {
                self.delete(&volume.name).await?;
            }
        }
        Ok(())
    }

    async fn containers(&self) -> Result<Vec<Listed>, EngineError> {
        self.0.labelled(Vec::new()).await
    }
}

fn volumes_of(container: &Listed) -> impl Iterator<Item = &str> {
    container.mounts.iter().flatten().filter_map(|mount| mount.name.as_deref())
}

/// A container is `removing` only once it has stopped, as when the task history is pruned.
fn has_ended(container: &Listed) -> bool {
    matches!(container.state, Some(Status::Exited | Status::Dead | Status::Removing))
}

fn has_mounts(container: &Listed) -> bool {
    !has_ended(container) && container.state != Some(Status::Created)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_container_that_may_run_has_its_volumes_mounted() {
        let mounts = |state| has_mounts(&Listed { state, ..Listed::default() });
        for state in [Status::Created, Status::Exited, Status::Dead, Status::Removing] {
            assert!(!mounts(Some(state)), "{state:?}");
        }
        for state in [Some(Status::Running), None] {
            assert!(mounts(state), "{state:?}");
        }
    }
}
