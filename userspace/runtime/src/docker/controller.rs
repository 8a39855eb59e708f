//! One task's container.

use std::fs;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bollard::models::{ContainerCreateBody, HealthConfig, ImageConfig};
use shoal_api::{ContainerSpec, Task, template};
use shoal_images::{HealthCheck, ImageError, Login, RunConfig};
use shoal_shim::protocol::Uncover;
use tokio::process::Command;
use tokio::time::timeout;

use super::engine::{EngineError, patiently};
use super::host::MOUNTING;
use super::node::{CONTAINER, Docker, Node};
use super::responses::{Container, State, Status};
use super::starter::{self, Starter};
use super::{image, image_volumes, selinux, spec};
use crate::container::files::{output, places};
use crate::container::{self, etc};
use crate::health;
use crate::{Controller, ExecutorError, Exit, MemoryFile, Ran, RunState, Runner, Stranded};

/// How long a task that begins waits for an engine that is away: longer than an upgrade takes. Then
/// the managers may try another node.
const ENGINE_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a container that has started may take to its first call: a busy host runs it late.
const STARTER_TIMEOUT: Duration = Duration::from_secs(20);
/// Length of the name that an engine gives a volume without one.
const VOLUME_ID: usize = 64;
/// What Docker stops a container with.
const STOP_SIGNAL: &str = "SIGTERM";

#[derive(Debug)]
pub(super) struct DockerController {
    task: Task,
    node: Arc<Node>,
    /// The task's directory.
    dir: PathBuf,
    /// The container, once there is one.
    id: Option<String>,
    /// What it waits in until the task begins.
    starter: Option<Starter>,
}

impl DockerController {
    pub(super) fn new(task: Task, node: Arc<Node>) -> Self {
        let dir = node.options.tasks_dir.join(&task.id);
        Self { task, node, dir, id: None, starter: None }
    }

    fn container(&self) -> ContainerSpec {
        let spec = self.task.spec.as_ref().and_then(|spec| spec.container.as_ref());
        spec.cloned().unwrap_or_default()
    }

    /// Looks for the task's container. One that never began has none, and no engine need be asked.
    async fn find(&self) -> Result<Option<String>, EngineError> {
        match Docker::has_begun(&self.dir) {
            true => self.node.engine.container_of(&self.task.id).await,
            false => Ok(None),
        }
    }

    async fn stand(&mut self) -> Result<RunState, EngineError> {
        self.id = self.find().await?;
        let Some(id) = &self.id else { return Ok(RunState::Absent) };
        let found = self.node.engine.inspect(id).await?;
        let state = found.map(|container| container.state).unwrap_or_default();
        Ok(match state.status {
            Status::Created | Status::Removing => RunState::Absent,
            // It waited for a daemon that has ended since, and has ended as well.
            _ if starter::waits(&self.dir) => match &self.starter {
                Some(starter) => RunState::Created { pid: starter.pid },
                None => RunState::Absent,
            },
            Status::Exited | Status::Dead => RunState::Ended(exit(&state)),
            Status::Running => RunState::Running { pid: state.pid().unwrap_or_default() },
        })
    }

    /// Writes down what the engine is told, with what it points to.
    fn write(&self, body: &ContainerCreateBody) -> Result<(), ExecutorError> {
        let json = serde_json::to_vec_pretty(body).expect("plain fields have a JSON form");
        let hostname = body.hostname.as_deref().unwrap_or_default();
        fs::create_dir_all(&self.dir)
            .and_then(|()| fs::write(self.dir.join(CONTAINER), json))
            .and_then(|()| fs::write(self.dir.join(spec::COVERED), ""))
            .and_then(|()| etc::write(&self.dir, &self.task, &self.container(), hostname))
            .and_then(|()| starter::install(&self.node.options.state_dir, &self.dir))
            .map(|()| {
                let mounted = [spec::COVERED, etc::HOSTS, etc::HOSTNAME, etc::RESOLV_CONF];
                mounted.iter().for_each(|file| selinux::share(&self.dir.join(file)));
            })
            .map_err(|error| ExecutorError(format!("write the container's files: {error}")))
    }

    /// Makes the container and starts it, up to where it waits. What an earlier try left is in the
    /// way.
    async fn make(&self, body: ContainerCreateBody) -> Result<(String, Starter), EngineError> {
        let Node { engine, .. } = &*self.node;
        if let Some(left) = engine.container_of(&self.task.id).await? {
            engine.remove(&left).await?;
        }
        let failed = |message: String| EngineError::Refused {
            status: 0,
            message: format!("starting container failed: {message}"),
        };
        let listener = starter::listen(&self.dir).map_err(|error| failed(error.to_string()))?;
        let command = body.cmd.iter().flatten().next().cloned().unwrap_or_default();
        let mounting = MOUNTING.read().await;
        let id = self.node.create(&template::task_name(&self.task), body).await?;
        engine.start(&id).await.map_err(|error| match error {
            EngineError::Refused { message, .. } => failed(message),
            away @ EngineError::Away { .. } => away,
        })?;
        drop(mounting);
        match timeout(STARTER_TIMEOUT, Starter::accept(&listener, command)).await {
            Ok(Ok(starter)) => Ok((id, starter)),
            Ok(Err(error)) => Err(failed(error.to_string())),
            Err(_) => Err(failed("its init process did not connect to the daemon".into())),
        }
    }

    /// Gives a container that waits its secrets and configs.
    async fn inject_secrets(
        &self,
        starter: &Starter,
        files: &[MemoryFile],
    ) -> Result<(), ExecutorError> {
        if files.is_empty() {
            return Ok(());
        }
        let mut places = places(files);
        super::userns::map_owners(&mut places, starter.pid)
            .map_err(|it| unprepared(&it.to_string()))?;
        let places = serde_json::to_string(&places).expect("places have a JSON form");
        let injected = timeout(STARTER_TIMEOUT, self.run_shim("--lend", starter, places, files));
        injected.await.map_err(|_| unprepared("timed out injecting its secrets and configs"))?
    }

    /// Shows a container that waits the mounts around its image's volumes.
    async fn uncover(&self, starter: &Starter, plan: &Uncover) -> Result<(), ExecutorError> {
        if plan.volumes.is_empty() {
            return Ok(());
        }
        let plan = serde_json::to_string(plan).expect("paths from JSON have a JSON form");
        let _alone = self.node.populating.lock().await;
        let uncovered = timeout(STARTER_TIMEOUT, self.run_shim("--uncover", starter, plan, &[]));
        uncovered.await.map_err(|_| unprepared("timed out filling the image's volumes"))?
    }

    /// Has the shim change the mounts of a container that waits.
    async fn run_shim(
        &self,
        flag: &str,
        starter: &Starter,
        json: String,
        files: &[MemoryFile],
    ) -> Result<(), ExecutorError> {
        let mut shim = Command::new(&self.node.options.shim_exe);
        shim.args(["shim", flag]).arg(starter.pid.to_string()).arg(&self.dir).arg(json);
        shim.env_clear().stdout(Stdio::null()).stderr(Stdio::piped()).kill_on_drop(true);
        let ended =
            output(&mut shim, files).await.map_err(|error| unprepared(&error.to_string()))?;
        if ended.status.success() {
            return Ok(());
        }
        Err(unprepared(String::from_utf8_lossy(&ended.stderr).trim()))
    }

    /// The network namespace of a container that runs.
    async fn namespace_of(&self, id: &str) -> Result<Option<OwnedFd>, ExecutorError> {
        let Some(pid) = self.node.engine.pid(id).await? else { return Ok(None) };
        let path = format!("/proc/{pid}/ns/net");
        let Ok(file) = fs::File::open(&path) else { return Ok(None) };
        // It ran a moment later, so the number was still its own.
        let is_its_own = self.node.engine.pid(id).await? == Some(pid);
        Ok(is_its_own.then(|| file.into()))
    }

    /// Takes from the image what the engine cannot be left to fill in: the command, which the first
    /// process is told, and how the task is checked, which is for the agent, as with every
    /// executor.
    fn fill_in(
        &self,
        body: &mut ContainerCreateBody,
        image: ImageConfig,
    ) -> Result<(), ExecutorError> {
        let own = self.container();
        let image = config(image);
        health::keep(&self.dir, container::image::health(own.healthcheck.as_ref(), Some(&image)))
            .map_err(|error| ExecutorError(format!("store the health check: {error}")))?;
        let merged = container::image::merge(&own, image);
        let command = [merged.command, merged.args].concat();
        if command.is_empty() {
            return Err(ExecutorError("No command specified".into()));
        }
        body.entrypoint = Some(vec![starter::PROGRAM.into()]);
        body.cmd = Some(command);
        let none = HealthConfig { test: Some(vec!["NONE".into()]), ..HealthConfig::default() };
        body.healthcheck = Some(none);
        Ok(())
    }

    /// Sends a signal as soon as the engine is there.
    ///
    /// * `signal` - `None` is what the container is to be stopped with.
    async fn signal(&mut self, signal: Option<&str>) -> Result<(), ExecutorError> {
        let engine = &self.node.engine;
        let send = || async {
            let Some(id) = self.find().await? else { return Ok(()) };
            let config = engine.inspect(&id).await?.map(|container| container.config);
            let own = config.and_then(|config| config.stop_signal).filter(|it| !it.is_empty());
            let own = own.as_deref().unwrap_or(STOP_SIGNAL);
            engine.signal(&id, signal.unwrap_or(own)).await
        };
        Ok(patiently(None, send).await?)
    }
}

#[async_trait]
impl Controller for DockerController {
    fn container_id(&self) -> String {
        self.id.clone().unwrap_or_default()
    }

    fn healthcheck(&self) -> Option<shoal_api::HealthConfig> {
        health::kept(&self.dir)
    }

    fn runner(&self) -> Option<Box<dyn Runner>> {
        let id = self.id.clone()?;
        Some(Box::new(DockerRunner { node: Arc::clone(&self.node), id }))
    }

    async fn inspect(&mut self) -> Result<RunState, ExecutorError> {
        Ok(self.stand().await?)
    }

    async fn prepare(&mut self, files: &[MemoryFile]) -> Result<(), ExecutorError> {
        let node = Arc::clone(&self.node);
        let (_, api) = patiently(Some(ENGINE_TIMEOUT), || node.engine.version()).await?;
        if matches!(self.stand().await?, RunState::Created { .. }) {
            return Ok(());
        }
        let mut body = spec::body(&self.task, &node.options, files, api)?;
        self.write(&body)?;
        let image = body.image.clone().unwrap_or_default();
        let prefer_local = node.options.prefer_local;
        let options = self.container().pull_options;
        let login = options.and_then(|options| Login::read(&options.registry_auth));
        let pull = || image::pull(&node.engine, &image, prefer_local, login.as_ref());
        let reason = patiently(Some(ENGINE_TIMEOUT), pull).await?;
        let Some(found) = patiently(Some(ENGINE_TIMEOUT), || node.engine.image(&image)).await?
        else {
            return Err(ExecutorError(ImageError::NoSuchImage { name: image, reason }.to_string()));
        };
        if let Some(error) = reason {
            tracing::warn!(%image, %error, "image pull failed; using the cached image");
        }
        let plan = image_volumes::add_placeholders(&mut body, &self.container().mounts, &found);
        self.fill_in(&mut body, found)?;
        let (id, starter) = patiently(Some(ENGINE_TIMEOUT), || self.make(body.clone())).await?;
        self.uncover(&starter, &plan).await?;
        self.inject_secrets(&starter, files).await?;
        (self.id, self.starter) = (Some(id), Some(starter));
        Ok(())
    }

    async fn netns(&mut self) -> Result<OwnedFd, ExecutorError> {
        let namespace = match self.find().await? {
            Some(id) => self.namespace_of(&id).await?,
            None => None,
        };
        namespace.ok_or_else(|| ExecutorError("the task has exited".into()))
    }

    async fn start(&mut self) -> Result<u32, ExecutorError> {
        let failed = |why: String| ExecutorError(format!("starting container failed: {why}"));
        let starter = self.starter.take().ok_or_else(|| failed("it is not prepared".into()))?;
        let pid = starter.pid;
        let Err(why) = starter.go(&self.dir, starter::BEGIN).await else { return Ok(pid) };
        // It never ran, so that it has no output to keep.
        let id = self.container_id();
        patiently(Some(ENGINE_TIMEOUT), || self.node.engine.remove(&id)).await?;
        Err(failed(why))
    }

    async fn wait(&mut self) -> Result<Exit, ExecutorError> {
        loop {
            match self.stand().await? {
                RunState::Ended(exit) => return Ok(exit),
                RunState::Absent | RunState::Created { .. } => {
                    let error = "the task's container was removed before its exit status was read";
                    return Ok(Exit { code: None, error: Some(error.into()), is_oom: false });
                }
                RunState::Running { .. } => {
                    self.node.engine.wait(&self.container_id()).await?;
                }
            }
        }
    }

    async fn shutdown(&mut self) -> Result<(), ExecutorError> {
        self.signal(None).await
    }

    async fn terminate(&mut self) -> Result<(), ExecutorError> {
        self.signal(Some("SIGKILL")).await
    }

    async fn stranded(&mut self) -> Result<Vec<Stranded>, ExecutorError> {
        let Some(id) = self.find().await? else { return Ok(Vec::new()) };
        Ok(image_volumes::stranded(&self.node.engine, &id, &self.container().mounts).await?)
    }

    async fn remove(&mut self) -> Result<(), ExecutorError> {
        let has_ended = matches!(self.stand().await?, RunState::Ended(_));
        // One that ran keeps its output; one that never did has none.
        match &self.id {
            Some(id) if !has_ended => Ok(self.node.engine.remove(id).await?),
            _ => Ok(()),
        }
    }

    async fn forget(&mut self) -> Result<(), ExecutorError> {
        match self.find().await? {
            Some(id) => Ok(self.node.engine.remove(&id).await?),
            None => Ok(()),
        }
    }
}

/// Runs further commands in one container.
#[derive(Debug)]
struct DockerRunner {
    node: Arc<Node>,
    id: String,
}

#[async_trait]
impl Runner for DockerRunner {
    async fn writes_to(&self) -> Result<Vec<PathBuf>, ExecutorError> {
        let found = patiently(None, || self.node.engine.inspect(&self.id)).await?;
        Ok(found.map(|container| writes_to(&container)).unwrap_or_default())
    }

    async fn anonymous_volumes(&self) -> Result<Vec<PathBuf>, ExecutorError> {
        let found = patiently(None, || self.node.engine.inspect(&self.id)).await?;
        Ok(found.iter().flat_map(anonymous_volumes).collect())
    }

    async fn run(&self, command: &[String]) -> Result<Ran, ExecutorError> {
        // While the engine is away nobody knows how the task is.
        Ok(patiently(None, || self.node.engine.exec(&self.id, command)).await?)
    }
}

/// Where the engine keeps what goes with a container: its own layer, its output, and the volumes
/// that have no name of their user's.
fn writes_to(container: &Container) -> Vec<PathBuf> {
    let layer =
        container.graph_driver.as_ref().and_then(|driver| driver.data.as_ref()?.get("UpperDir"));
    let pid = container.state.pid();
    let layer = layer.map(PathBuf::from).or_else(|| upper_layer(pid?));
    let output = container.log_path.as_ref().and_then(|path| Path::new(path).parent());
    layer.into_iter().chain(output.map(PathBuf::from)).chain(anonymous_volumes(container)).collect()
}

fn anonymous_volumes(container: &Container) -> impl Iterator<Item = PathBuf> {
    let volumes = container.mounts.iter().flatten().filter(|mount| {
        let name = mount.name.as_deref().unwrap_or_default();
        name.len() == VOLUME_ID && name.bytes().all(|byte| byte.is_ascii_hexdigit())
    });
    volumes.filter_map(|volume| volume.source.as_ref().map(PathBuf::from))
}

fn unprepared(why: &str) -> ExecutorError {
    ExecutorError(format!("preparing container failed: {why}"))
}

/// The directory that takes what a process writes to its root, where that is an overlay. An engine
/// whose images are containerd's does not tell it.
fn upper_layer(pid: u32) -> Option<PathBuf> {
    let mounts = fs::read_to_string(format!("/proc/{pid}/mounts")).ok()?;
    let root = mounts.lines().rev().find(|line| line.split(' ').nth(1) == Some("/"))?;
    let options = root.split(' ').nth(3)?;
    options.split(',').find_map(|option| option.strip_prefix("upperdir=")).map(PathBuf::from)
}

/// What an image says of its tasks that the engine is not left to fill in.
fn config(config: ImageConfig) -> RunConfig {
    RunConfig {
        entrypoint: config.entrypoint,
        cmd: config.cmd,
        healthcheck: config.healthcheck.map(check),
        shell: config.shell,
        ..RunConfig::default()
    }
}

/// An image's check, in the words of images.
fn check(config: HealthConfig) -> HealthCheck {
    let nanos = |value: Option<i64>| value.and_then(|it| it.try_into().ok()).unwrap_or_default();
    HealthCheck {
        test: config.test.unwrap_or_default(),
        interval: nanos(config.interval),
        timeout: nanos(config.timeout),
        start_period: nanos(config.start_period),
        start_interval: nanos(config.start_interval),
        retries: config.retries.and_then(|it| it.try_into().ok()).unwrap_or_default(),
    }
}

/// How a container ended.
fn exit(state: &State) -> Exit {
    let (code, error) = (state.exit_code, Some(&state.error).filter(|error| !error.is_empty()));
    let error = error.map(|error| format!("starting container failed: {error}"));
    Exit { code, error, is_oom: state.is_oom_killed && code != Some(0) }
}
