//! The runtimes of a host, apart from any task: their volumes, and what they would reject.
//!
//! It needs no agent, so it also serves while the node is locked or in no cluster.

mod moving;
mod pieces;
mod place;
mod runtimes;
mod stamps;
mod transfer;

use std::path::{Path, PathBuf};

use futures::future::BoxFuture;
use shoal_api::{CreateVolumeRequest, Finding, TaskSpec, Volume};
use tokio::task::spawn_blocking;

pub use self::runtimes::Runtimes;
use super::disk_usage::bytes_below;
use super::docker::host::EngineHost;
use super::findings::Findings;
use super::mixed::{Runtime, runtime_for};
pub use super::native::volumes::VolumeError;
use super::native::volumes::{Store, is_plain};
use super::{api_socket, kernel_settings, native};

impl Runtimes {
    /// With the daemon's settings. Deletes, in the background, what a crash has
    /// left of removed volumes and of imports.
    #[must_use]
    pub fn new(
        state_dir: &Path,
        runtime: Runtime,
        docker_socket: PathBuf,
        api_socket: Option<PathBuf>,
    ) -> Self {
        let runtimes = Self::open(state_dir, runtime, docker_socket, api_socket);
        let emptied = runtimes.store.clone();
        spawn_blocking(move || {
            if let Err(error) = emptied.empty_trash() {
                tracing::warn!(%error, "failed to delete the files of removed volumes");
            }
        });
        if let Some(engine) = runtimes.engine.clone() {
            tokio::spawn(async move {
                if let Err(error) = engine.discard_leftovers().await {
                    tracing::warn!(%error, "failed to delete the files of interrupted imports");
                }
            });
        }
        runtimes
    }

    /// Another handle of the same runtimes.
    pub fn open(
        state_dir: &Path,
        runtime: Runtime,
        docker_socket: PathBuf,
        api_socket: Option<PathBuf>,
    ) -> Self {
        let api_sockets = api_socket.into_iter().chain([docker_socket.clone()]).collect();
        let state_dir = state_dir.canonicalize().unwrap_or_else(|_| state_dir.to_owned());
        let engine = (runtime == Runtime::Docker).then(|| EngineHost::new(docker_socket));
        Self { store: Store::new(&state_dir), state_dir, engine, api_sockets }
    }

    /// The volumes of both runtimes.
    ///
    /// # Errors
    /// The Docker Engine does not respond.
    pub fn volumes(&self, sizes: bool) -> BoxFuture<'_, Result<Vec<Volume>, VolumeError>> {
        Box::pin(async move {
            let store = self.store.clone();
            let listed = spawn_blocking(move || store.list(sizes)).await;
            let mut volumes = listed.map_err(|error| VolumeError::Failed(error.to_string()))?;
            if let Some(engine) = &self.engine {
                let mut listed = engine.volumes().await?;
                let measured = spawn_blocking(move || {
                    for volume in listed.iter_mut().filter(|it| sizes && is_plain(it)) {
                        volume.bytes = Some(bytes_below(volume.mountpoint.clone().into()));
                    }
                    listed
                });
                volumes.extend(measured.await.map_err(|it| VolumeError::Failed(it.to_string()))?);
            }
            Ok(volumes)
        })
    }

    /// Creates a volume of the native runtime.
    ///
    /// # Errors
    /// Its name, driver or options are wrong, or its plugin refuses.
    pub fn create_volume(
        &self,
        wish: CreateVolumeRequest,
    ) -> BoxFuture<'_, Result<Volume, VolumeError>> {
        Box::pin(async move { self.store.create(wish).await })
    }

    /// Removes a volume of the native runtime or, if that has none of this name, of the engine.
    ///
    /// # Errors
    /// There is none, it is in use, or its driver refuses.
    pub fn remove_volume<'a>(
        &'a self,
        name: &'a str,
        even_if_idle: bool,
    ) -> BoxFuture<'a, Result<(), VolumeError>> {
        Box::pin(async move {
            let removed = match (self.store.remove(name, even_if_idle).await, &self.engine) {
                (Err(VolumeError::NotFound(_)), Some(engine)) => {
                    engine.remove_volume(name, even_if_idle).await
                }
                (removed, _) => removed,
            };
            removed.inspect(|()| stamps::announce_change())
        })
    }

    /// What the runtime of each spec would reject or leave out.
    pub fn check(&self, specs: Vec<TaskSpec>) -> BoxFuture<'_, Vec<Finding>> {
        Box::pin(async move {
            let abilities = match &self.engine {
                Some(engine) => Some(engine.abilities().await),
                None => None,
            };
            let Self { state_dir, store, api_sockets, .. } = self.clone();
            let check = move |(index, spec): (u32, TaskSpec)| {
                let image = spec.container.as_ref().map_or("", |container| &container.image);
                let mut findings = Findings::default();
                match (&abilities, runtime_for(image, Runtime::Docker)) {
                    (Some(engine), Runtime::Docker) => {
                        engine.check(&spec, &state_dir, |it| store.has_plugin(it), &mut findings);
                    }
                    _ => native::check(&spec, &state_dir, &mut findings),
                }
                if let Some(container) = &spec.container {
                    api_socket::check(container, &api_sockets, &state_dir, &mut findings);
                }
                kernel_settings::check(&spec, &mut findings);
                findings.0.into_iter().map(move |finding| Finding { spec: index, ..finding })
            };
            // A path may lead to a file server.
            let checked = spawn_blocking(move || (0..).zip(specs).flat_map(check).collect()).await;
            checked.unwrap_or_default()
        })
    }
}
