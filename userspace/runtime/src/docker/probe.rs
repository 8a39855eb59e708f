//! Finds out whether an engine can run tasks, by taking one container as far as its starter.
//!
//! An engine that responds may still run none. Ubuntu's snap cannot mount from the state directory,
//! and SELinux may keep a container from the starter or from its socket.

use std::fs;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::path::Path;
use std::time::Duration;

use bollard::models::{ContainerCreateBody, HostConfig, HostConfigLogConfig, Mount, MountType};
use bollard::query_parameters::{CreateImageOptions, RemoveImageOptions};
use futures::TryStreamExt as _;
use futures::future::BoxFuture;
use tokio::time::timeout;

use super::engine::{Engine, EngineError};
use super::starter::{self, Starter};

/// The name of the probe's directory, and the first part of that of its image and container.
const NAME: &str = "shoal-probe";
/// A slower engine is not held to be broken.
const TIMEOUT: Duration = Duration::from_secs(20);
/// This is a tar archive without entries.
const EMPTY_LAYER: &[u8] = &[0; 1024];

/// Returns why the engine can run no task. `None` means that it can, or that it did not say.
pub fn refusal<'a>(socket: &'a Path, state_dir: &'a Path) -> BoxFuture<'a, Option<String>> {
    Box::pin(async move {
        let (engine, dir) = (Engine::new(socket.to_owned()), state_dir.join(NAME));
        // Several daemons may share an engine, and each must find what its crash has left there.
        let name =
            format!("{NAME}-{:016x}", BuildHasherDefault::<DefaultHasher>::new().hash_one(&dir));
        let attempt = || async {
            let outcome = timeout(TIMEOUT, run(&engine, &name, &dir)).await;
            if !matches!(timeout(TIMEOUT, remove(&engine, &name)).await, Ok(Ok(()))) {
                tracing::warn!(
                    name,
                    "failed to remove the container and image that tested the engine"
                );
            }
            let _ = fs::remove_dir_all(&dir);
            outcome.ok()?.err().filter(|error| !error.is_away()).map(|error| error.to_string())
        };
        // The choice is stored, so neither a leftover nor one passing error may decide it.
        attempt().await?;
        attempt().await
    })
}

async fn run(engine: &Engine, name: &str, dir: &Path) -> Result<(), EngineError> {
    let task_dir = dir.join("task");
    let written = fs::create_dir_all(&task_dir).and_then(|()| starter::install(dir, &task_dir));
    // A full disk says nothing about the engine.
    let Ok(listener) = written.and_then(|()| starter::listen(&task_dir)) else { return Ok(()) };
    let (from_src, repo) = (Some("-".to_owned()), Some(name.to_owned()));
    let options = CreateImageOptions { from_src, repo, ..CreateImageOptions::default() };
    let layer = bollard::body_full(EMPTY_LAYER.into());
    let import = engine.client().await?.create_image(Some(options), Some(layer), None);
    if import.try_collect::<Vec<_>>().await.is_err() {
        // Tasks need no import, which a plugin may forbid.
        return Ok(());
    }
    let mounts = starter::mounts(dir, &task_dir).map(|(source, target)| Mount {
        typ: Some(MountType::BIND),
        source: Some(source.to_string_lossy().into_owned()),
        target: Some(target.to_owned()),
        read_only: Some(true),
        ..Mount::default()
    });
    let (mounts, network_mode) = (Some(mounts.into()), Some("none".to_owned()));
    // The engine's own log driver may have a receiver that is down.
    let log_config = Some(HostConfigLogConfig { typ: Some("none".to_owned()), config: None });
    let body = ContainerCreateBody {
        image: Some(name.to_owned()),
        entrypoint: Some(vec![starter::PROGRAM.to_owned(), "true".to_owned()]),
        network_disabled: Some(true),
        host_config: Some(HostConfig { mounts, network_mode, log_config, ..HostConfig::default() }),
        ..ContainerCreateBody::default()
    };
    let id = engine.create(name, body).await?;
    engine.start(&id).await?;
    tokio::select! {
        biased;
        _ = Starter::accept(&listener, String::new()) => Ok(()),
        ended = engine.wait(&id) => {
            let message = "its container may not connect to the daemon's socket".to_owned();
            ended.and(Err(EngineError::Refused { status: 0, message }))
        }
    }
}

async fn remove(engine: &Engine, name: &str) -> Result<(), EngineError> {
    engine.remove(name).await?;
    let removed = engine.client().await?.remove_image(name, None::<RemoveImageOptions>, None).await;
    match removed.map_err(|error| engine.error(error)) {
        Err(error) if !error.is_missing() => Err(error),
        _ => Ok(()),
    }
}
