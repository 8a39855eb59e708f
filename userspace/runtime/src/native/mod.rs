//! Runs tasks without an engine: one shim per task, which outlives the daemon.
//!
//! The image is one of the node's (`shoal_images`), or `rootfs:/DIR`, a directory of this host that
//! lies, read-only, below the task's root; `rootfs:/` is the host's own root. What a task writes to
//! its root goes with it. A task of `rootfs:/` can read what root on the host can read, except the
//! daemon's own directory. It shares the daemon's session keyring. What this runtime cannot do is
//! refused with a sentence (`spec.rs`).

mod apparmor;
mod cgroup;
mod changes;
mod check;
mod client;
mod devices;
mod launcher;
mod limits;
mod log_config;
mod logs;
mod mounts;
mod options;
mod runner;
pub(crate) mod spec;
pub(super) mod volumes;

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use nix::sys::signal::Signal;
use shoal_api::{ContainerSpec, HealthConfig, LogOptions, MountType, Reference, Task};
use shoal_images::{Login, Ready};
use shoal_shim::protocol::{self, CONFIG, Reply, Request, Source, Stage, VOLUMES};
use tokio::sync::Mutex;

use self::cgroup::Cgroups;
pub use self::cgroup::SHIMS;
pub(super) use self::check::check;
use self::client::Client;
use self::launcher::Launcher;
use self::limits::Limits;
pub use self::log_config::{CONTAINERS, access_log_receiver};
pub use self::options::Options;
use self::options::failed;
pub use self::spec::is_directory;
use self::volumes::Store;
use super::container::image_volumes::{Place, place};
use super::container::{etc, files, image};
use super::{
    Controller, Executor, ExecutorError, Exit, Logs, MemoryFile, RunState, Runner, Stranded,
};
use crate::health;

/// How long a shim may take until its task waits for its start; its own limit is shorter.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a shim may try to record its task's end. An anonymous volume may keep the disk full.
const RECORD_TIMEOUT: Duration = Duration::from_secs(5);

/// The embedded executor.
#[derive(Debug)]
pub struct Native {
    options: Arc<Options>,
    cgroups: Arc<Cgroups>,
    populating: Arc<Mutex<()>>,
    launcher: Arc<Launcher>,
}

impl Native {
    /// An executor; says once in the log when tasks go without cgroups.
    #[must_use]
    pub fn new(options: Options) -> Self {
        let cgroups = Arc::new(Cgroups::open(options.cgroup_root.clone()));
        let launcher = Arc::new(Launcher::new(options.shim_exe.clone()));
        Self { options: Arc::new(options), cgroups, populating: Arc::default(), launcher }
    }
}

impl Executor for Native {
    fn controller(&self, task: &Task) -> Box<dyn Controller> {
        let dir = self.options.tasks_dir.join(&task.id);
        Box::new(NativeController {
            task: task.clone(),
            client: Client::new(dir.clone()),
            dir,
            options: Arc::clone(&self.options),
            cgroups: Arc::clone(&self.cgroups),
            image: None,
            populating: Arc::clone(&self.populating),
            launcher: Arc::clone(&self.launcher),
        })
    }

    fn logs(&self, task_id: &str, options: &LogOptions) -> Logs {
        logs::stream(self.options.tasks_dir.join(task_id), options)
    }
}

#[derive(Debug)]
struct NativeController {
    task: Task,
    /// The task's directory.
    dir: PathBuf,
    client: Client,
    options: Arc<Options>,
    cgroups: Arc<Cgroups>,
    /// What it runs from, once that is here; never for a directory of this host.
    image: Option<Ready>,
    /// Held while a volume may be filled from an image: two tasks would do it at once.
    populating: Arc<Mutex<()>>,
    launcher: Arc<Launcher>,
}

impl NativeController {
    /// Writes down what the shim is told, with what it points to; or why the task can never run.
    async fn configure(&self, files: &[MemoryFile]) -> Result<protocol::Config, ExecutorError> {
        let own = self.container().ok_or_else(|| ExecutorError("no container spec".into()))?;
        let merged = self.image.as_ref().map(|image| image::merge(own, image.config.clone()));
        let merged = merged.as_ref().unwrap_or(own);
        let mut volumes = BTreeMap::new();
        for (number, mount) in merged.mounts.iter().enumerate() {
            if mount.r#type() == MountType::Volume {
                volumes.insert(number, self.volumes().mount(&self.task.id, number, mount).await?);
            }
        }
        let mut config =
            spec::config(&self.task, merged, &self.options, self.image.as_ref(), &volumes)?;
        let spec = self.task.spec.clone().unwrap_or_default();
        let limits = Limits::of(spec.resources.as_ref())?;
        config.cgroups = self.cgroups.make(&self.task.id, &limits)?;
        config.apparmor = config.apparmor && apparmor::provide().await;
        config.shim_cgroup = self.cgroups.shims();
        config.files = files::places(files);
        let json = serde_json::to_vec_pretty(&config).expect("plain fields have a JSON form");
        let container = spec.container.clone().unwrap_or_default();
        let image = self.image.as_ref().map(|image| &image.config);
        let check = image::health(container.healthcheck.as_ref(), image);
        fs::create_dir_all(&self.dir)
            .and_then(|()| etc::write(&self.dir, &self.task, &container, &config.hostname))
            .and_then(|()| health::keep(&self.dir, check))
            .and_then(|()| fs::write(self.dir.join(CONFIG), json))
            .map_err(|error| failed("write the shim's configuration", &error))?;
        Ok(config)
    }

    fn container(&self) -> Option<&ContainerSpec> {
        self.task.spec.as_ref()?.container.as_ref()
    }

    fn volumes(&self) -> Store {
        Store::new(&self.options.state_dir)
    }

    /// A plugin that is down must not keep an ended task from being cleaned up.
    async fn release_volumes(&self) {
        if let Err(error) = self.volumes().release(&self.task.id).await {
            tracing::warn!(task.id = %self.task.id, %error, "a volume may still be mounted");
        }
    }

    /// What asks the task to stop, as its shim was told: the image may say it.
    fn stop_signal(&self) -> Option<i32> {
        Some(self.told()?.stop_signal).filter(|number| *number > 0)
    }

    /// What the task's shim was told.
    fn told(&self) -> Option<protocol::Config> {
        serde_json::from_slice(&fs::read(self.dir.join(CONFIG)).ok()?).ok()
    }

    /// How the task ended, with what its cgroup knows of it.
    fn ended(&self, exit: protocol::Exit) -> Exit {
        let failed = exit.code != 0 && exit.error.is_none();
        Exit { is_oom: failed && self.cgroups.out_of_memory(&self.task.id), ..exit.into() }
    }

    /// Removes what the task wrote outside of its volumes.
    async fn remove_own(&self) -> Result<(), ExecutorError> {
        let dir = self.dir.clone();
        let removed = tokio::task::spawn_blocking(move || volumes::remove_scratch(&dir)).await;
        let removed = removed.map_err(io::Error::other).flatten();
        removed.map_err(|error| failed("remove the task's writable layer", &error))
    }

    async fn ask(&self, request: Request) -> Result<Reply, ExecutorError> {
        let reply = self.client.ask(request).await;
        reply.map_err(|error| ExecutorError(format!("the task's shim does not respond: {error}")))
    }

    /// Sends a signal; a task that has ended needs none.
    async fn signal(&self, number: i32) -> Result<(), ExecutorError> {
        let request = Request::Signal { number };
        loop {
            match self.client.ask(request).await {
                Ok(Reply { error: Some(error), .. }) => return Err(ExecutorError(error)),
                Ok(_) => return Ok(()),
                Err(_) if !self.client.shim_lives() => return Ok(()),
                Err(error) if error.kind() == io::ErrorKind::TimedOut => {
                    return Err(failed("signal the task", &error));
                }
                // The shim is on its way down.
                Err(_) => tokio::time::sleep(client::POLL_INTERVAL).await,
            }
        }
    }
}

#[async_trait]
impl Controller for NativeController {
    fn container_id(&self) -> String {
        self.task.id.clone()
    }

    fn healthcheck(&self) -> Option<HealthConfig> {
        health::kept(&self.dir)
    }

    fn runner(&self) -> Option<Box<dyn Runner>> {
        let (id, options) = (self.task.id.clone(), Arc::clone(&self.options));
        Some(Box::new(runner::NativeRunner::new(id, self.dir.clone(), options)))
    }

    async fn inspect(&mut self) -> Result<RunState, ExecutorError> {
        loop {
            if let Some(exit) = self.client.recorded_exit() {
                return Ok(RunState::Ended(self.ended(exit)));
            }
            match self.client.ask(Request::Status).await {
                Ok(reply) => {
                    let pid = u32::try_from(reply.pid).unwrap_or_default();
                    match (reply.stage, reply.exit) {
                        (Stage::Created, _) => return Ok(RunState::Created { pid }),
                        (Stage::Running, _) => return Ok(RunState::Running { pid }),
                        (Stage::Exited, Some(exit)) => {
                            return Ok(RunState::Ended(self.ended(exit)));
                        }
                        // It is about to write its record.
                        (Stage::Exited, None) => {}
                    }
                }
                // Its record may have come between the two looks.
                Err(_) if !self.client.shim_lives() => {
                    return Ok(match self.client.recorded_exit() {
                        Some(exit) => RunState::Ended(self.ended(exit)),
                        None => RunState::Absent,
                    });
                }
                Err(_) => {}
            }
            tokio::time::sleep(client::POLL_INTERVAL).await;
        }
    }

    async fn fetch(&mut self) -> Result<(), ExecutorError> {
        // Without a container there is nothing to fetch, and `prepare` says why it cannot run.
        let Some(container) = self.container() else { return Ok(()) };
        let name = container.image.clone();
        if self.image.is_some() || is_directory(&name) {
            return Ok(());
        }
        let reference =
            Reference::parse(&name).map_err(|_| ExecutorError(format!("No such image: {name}")))?;
        let pull = self.container().and_then(|container| container.pull_options.as_ref());
        let login = pull.and_then(|options| Login::read(&options.registry_auth));
        let provided = self.options.images.provide(&reference, login, &self.task.id).await;
        self.image = Some(provided.map_err(|error| ExecutorError(error.to_string()))?);
        Ok(())
    }

    async fn prepare(&mut self, files: &[MemoryFile]) -> Result<(), ExecutorError> {
        if matches!(self.inspect().await?, RunState::Created { .. }) {
            return Ok(());
        }
        self.fetch().await?;
        let config = self.configure(files).await?;
        let copies =
            |mount: &protocol::Mount| matches!(mount.source, Source::Volume { copy: true, .. });
        let _alone = match config.mounts.iter().any(copies) || !config.image_volumes.is_empty() {
            true => Some(self.populating.lock().await),
            false => None,
        };
        let launch = async {
            tokio::time::timeout(PREPARE_TIMEOUT, self.launcher.launch(&self.dir, files)).await
        };
        let launched = self.launcher.in_turn(launch).await;
        let launched = launched
            .map_err(|_| ExecutorError("the task's shim did not become ready".into()))?
            .map_err(|error| failed("start the task's shim", &error))?;
        launched.map_err(|why| ExecutorError(format!("preparing container failed: {why}")))
    }

    async fn netns(&mut self) -> Result<OwnedFd, ExecutorError> {
        let reply = self.ask(Request::Status).await?;
        let path = format!("/proc/{}/ns/net", reply.pid);
        let file = fs::File::open(&path).map_err(|error| failed(&path, &error))?;
        // The process had not been waited for a moment later, so the number was still its own.
        let reply = self.ask(Request::Status).await?;
        match reply.stage {
            Stage::Exited => Err(ExecutorError("the task has exited".into())),
            Stage::Created | Stage::Running => Ok(file.into()),
        }
    }

    async fn start(&mut self) -> Result<u32, ExecutorError> {
        let reply = self.ask(Request::Start).await?;
        match reply.error {
            Some(error) => Err(ExecutorError(format!("starting container failed: {error}"))),
            None => Ok(u32::try_from(reply.pid).unwrap_or_default()),
        }
    }

    async fn wait(&mut self) -> Result<Exit, ExecutorError> {
        loop {
            if let Ok(Reply { exit: Some(exit), .. }) = self.client.wait().await {
                return Ok(self.ended(exit));
            }
            match self.inspect().await? {
                RunState::Ended(exit) => return Ok(exit),
                RunState::Absent => {
                    let error = "the task's shim died before it recorded the exit status";
                    return Ok(Exit { code: None, error: Some(error.into()), is_oom: false });
                }
                RunState::Created { .. } | RunState::Running { .. } => {
                    tokio::time::sleep(client::POLL_INTERVAL).await;
                }
            }
        }
    }

    async fn shutdown(&mut self) -> Result<(), ExecutorError> {
        let wanted = self.stop_signal().or_else(|| self.container().and_then(spec::stop_signal));
        self.signal(wanted.unwrap_or(Signal::SIGTERM as i32)).await
    }

    async fn terminate(&mut self) -> Result<(), ExecutorError> {
        self.signal(Signal::SIGKILL as i32).await
    }

    async fn stranded(&mut self) -> Result<Vec<Stranded>, ExecutorError> {
        let mounts = self.container().map_or(&[][..], |container| &container.mounts);
        let (store, mut stranded) = (self.volumes(), Vec::new());
        for told in self.told().unwrap_or_default().mounts {
            let Source::Volume { path: files, .. } = told.source else { continue };
            let Place::Inside { mount, path } = place(mounts, &told.target) else { continue };
            if !files.starts_with(self.dir.join(VOLUMES)) || !files.exists() {
                continue;
            }
            let source = mounts[mount].source.clone();
            let (root, is_shared) = if mounts[mount].r#type() == MountType::Bind {
                (PathBuf::from(&source), true)
            } else {
                let Some(outer) = store.describe(&source) else { continue };
                // After a reboot, its file system is not mounted.
                (store.mount(&self.task.id, mount, &mounts[mount]).await?.path, !outer.is_local())
            };
            stranded.push(Stranded {
                files,
                source,
                root: Some(root),
                path,
                options: BTreeMap::new(),
                is_shared,
            });
        }
        Ok(stranded)
    }

    async fn remove(&mut self) -> Result<(), ExecutorError> {
        self.signal(Signal::SIGKILL as i32).await?;
        let mut exited_at = None;
        while self.client.shim_lives() {
            tokio::time::sleep(client::POLL_INTERVAL).await;
            // On a full disk it has no room to write down how the task ended, and waits for some.
            if let Ok(Reply { stage: Stage::Exited, .. }) = self.client.ask(Request::Status).await {
                self.remove_own().await?;
                if exited_at.get_or_insert_with(Instant::now).elapsed() > RECORD_TIMEOUT {
                    self.client.kill_shim();
                }
            }
        }
        self.cgroups.remove(&self.task.id).await?;
        self.remove_own().await?;
        self.release_volumes().await;
        let released = self.options.images.release(&self.task.id).await;
        released.map_err(|error| ExecutorError(error.to_string()))
    }

    async fn forget(&mut self) -> Result<(), ExecutorError> {
        self.release_volumes().await;
        if let Err(error) = self.volumes().forget(&self.task.id).await {
            tracing::warn!(task.id = %self.task.id, %error, "an anonymous volume was not deleted");
        }
        log_config::forget(&self.task.id, &self.options)
            .map_err(|error| failed("remove the task's logs", &error))
    }
}

impl From<protocol::Exit> for Exit {
    fn from(exit: protocol::Exit) -> Self {
        let error = exit.error.map(|error| format!("starting container failed: {error}"));
        Self { code: Some(exit.code), error, is_oom: false }
    }
}
