//! The Docker Engine apart from any task: its volumes, and what it would reject.

mod staging;
mod volumes;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use bollard::query_parameters::{ListVolumesOptions, RemoveVolumeOptions};
use shoal_api::{Mount, MountType, Subject, TaskSpec, Volume};
use tokio::sync::RwLock;

use super::engine::{Engine, EngineError};
use super::{devices, spec};
use crate::api_socket::Socket;
use crate::findings::{Findings, literal_mounts};
use crate::native::volumes::{VolumeError, is_local};
use crate::{ExecutorError, stamp_file};

/// Label that engines put on volumes without a name of their user's, since release 23.
const ANONYMOUS: &str = "com.docker.volume.anonymous";

/// Shared while the engine mounts a task's volumes; exclusive while an import replaces one.
pub(crate) static MOUNTING: RwLock<()> = RwLock::const_new(());

/// The engine behind a socket.
#[derive(Clone, Debug)]
pub(crate) struct EngineHost(Engine);

/// What an engine has; nothing is known of one that does not respond.
#[derive(Debug, Default)]
pub(crate) struct Abilities {
    api: Option<(u32, u32)>,
    log_drivers: Option<Vec<String>>,
    volume_drivers: Option<Vec<String>>,
}

impl EngineHost {
    pub(crate) fn new(socket: PathBuf) -> Self {
        Self(Engine::new(socket))
    }

    pub(crate) async fn volumes(&self) -> Result<Vec<Volume>, VolumeError> {
        let dangling = [("dangling".to_owned(), vec!["true".to_owned()])];
        let unused = self.list(ListVolumesOptions { filters: Some(dangling.into()) }).await?;
        let unused: BTreeSet<_> = unused.into_iter().map(|volume| volume.name).collect();
        let users = self.users().await?;
        let with_use = |volume: Volume| Volume {
            in_use: !unused.contains(&volume.name),
            idle: users.get(&volume.name).is_some_and(|users| !users.is_mounted),
            ..volume
        };
        let all = self.list(ListVolumesOptions::default()).await?.into_iter();
        Ok(all.filter(|it| !staging::is_staging(it)).map(describe).map(with_use).collect())
    }

    /// A volume without its use.
    ///
    /// * `name` - a valid one, since it becomes part of the request's path.
    pub(crate) async fn volume(&self, name: &str) -> Result<Option<Volume>, VolumeError> {
        let found = self.0.client().await?.inspect_volume(name).await;
        match found.map_err(|error| self.0.error(error)) {
            Err(error) if error.is_missing() => Ok(None),
            found => Ok(Some(describe(found?))),
        }
    }

    async fn list(
        &self,
        options: ListVolumesOptions,
    ) -> Result<Vec<bollard::models::Volume>, EngineError> {
        let listed = self.0.client().await?.list_volumes(Some(options)).await;
        Ok(listed.map_err(|error| self.0.error(error))?.volumes.unwrap_or_default())
    }

    pub(crate) async fn remove_volume(
        &self,
        name: &str,
        even_if_idle: bool,
    ) -> Result<(), VolumeError> {
        // Only a name that the engine has listed becomes part of a request's path.
        if !self.volumes().await?.iter().any(|volume| volume.name == name) {
            return Err(VolumeError::NotFound(name.to_owned()));
        }
        if even_if_idle {
            self.remove_ended_tasks(name).await?;
        }
        self.delete_once_released(name).await
    }

    async fn delete(&self, name: &str) -> Result<(), VolumeError> {
        let removed = self.0.client().await?.remove_volume(name, None::<RemoveVolumeOptions>).await;
        match removed.map_err(|error| self.0.error(error)) {
            Err(error) if error.is_conflict() => Err(VolumeError::InUse(name.to_owned())),
            // An anonymous volume may have gone with its task just now. The engine also responds
            // with 404 if a plugin's lookup fails.
            Err(error) if error.is_missing() => {
                let listed = self.list(ListVolumesOptions::default()).await?;
                listed.iter().find(|volume| volume.name == name).map_or(Ok(()), |volume| {
                    Err(VolumeError::Failed(format!(
                        "remove {name}: the Docker Engine lists the volume but cannot look it up; \
                         check its plugin {}",
                        volume.driver
                    )))
                })
            }
            removed => Ok(removed?),
        }
    }

    pub(crate) async fn abilities(&self) -> Abilities {
        let ask = async {
            let api = Some(self.0.version().await.ok()?.1);
            let plugins = self.0.client().await.ok()?.info().await.ok()?.plugins?;
            Some(Abilities { api, log_drivers: plugins.log, volume_drivers: plugins.volume })
        };
        ask.await.unwrap_or_default()
    }
}

fn describe(volume: bollard::models::Volume) -> Volume {
    let created = volume.created_at.as_deref().and_then(shoal_api::rfc3339::parse);
    let is_id = volume.name.len() == 64 && volume.name.bytes().all(|it| it.is_ascii_hexdigit());
    let volume = Volume {
        anonymous: is_id || volume.labels.contains_key(ANONYMOUS),
        name: volume.name,
        driver: volume.driver,
        labels: volume.labels.into_iter().collect(),
        options: volume.options.into_iter().collect(),
        created_at_ns: created.unwrap_or_default(),
        mountpoint: volume.mountpoint,
        ..Volume::default()
    };
    Volume { stamp: stamp_file::read(&volume), ..volume }
}

impl From<EngineError> for VolumeError {
    fn from(error: EngineError) -> Self {
        Self::Failed(error.to_string())
    }
}

impl Abilities {
    /// * `has_plugin` - finds volume plugins that an engine lists only after their first use.
    pub(crate) fn check(
        &self,
        task: &TaskSpec,
        state_dir: &Path,
        has_plugin: impl Fn(&str) -> bool,
        findings: &mut Findings,
    ) {
        let container = task.container.clone().unwrap_or_default();
        let api = self.api.unwrap_or((u32::MAX, 0));
        if let Some(driver) =
            task.log_driver.as_ref().filter(|it| !matches!(&*it.name, "" | "none"))
        {
            let listed = listed("log driver", &driver.name, self.log_drivers.as_deref());
            findings.add(Subject::Logging, "", listed);
        }
        let socket = Socket::named(&container);
        for mount in literal_mounts(&container) {
            let is_api = socket.substitute(mount.source.as_ref(), state_dir);
            let found = match mount.r#type() {
                MountType::Bind if is_api.is_none() => exists(mount),
                MountType::Volume if !is_local(&mount.driver) && !has_plugin(&mount.driver) => {
                    listed("volume plugin", &mount.driver, self.volume_drivers.as_deref())
                }
                _ => Ok(()),
            };
            let told = found.and_then(|()| spec::mount(mount, socket, state_dir, api));
            findings.add(Subject::Mount, &mount.target, told);
        }
        for device in &container.devices {
            findings.add_device(device, devices::check(device, api));
        }
    }
}

fn exists(mount: &Mount) -> Result<(), ExecutorError> {
    match Path::new(&mount.source).exists() {
        true => Ok(()),
        false => Err(ExecutorError(format!(
            "invalid mount config for type \"bind\": bind source path does not exist: {}",
            mount.source
        ))),
    }
}

fn listed(what: &str, name: &str, names: Option<&[String]>) -> Result<(), ExecutorError> {
    let is_it = |listed: &String| listed == name || listed.strip_suffix(":latest") == Some(name);
    match names.is_none_or(|names| names.iter().any(is_it)) {
        true => Ok(()),
        false => Err(ExecutorError(format!(
            "the Docker Engine has no {what} {name:?}: install it with `docker plugin install`"
        ))),
    }
}
