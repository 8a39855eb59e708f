//! Access to this node's tasks for users of this host: details, output and signals.
//!
//! None of it needs a manager. A task that is stopped here has ended by itself as far as its loop
//! knows, so its service's restart policy applies, as after `docker stop` in Swarm.

use std::collections::BTreeMap;
use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{BoxStream, StreamExt as _};
use ipnetwork::IpNetwork;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use shoal_api::template::{self, NodeFacts};
use shoal_api::{
    Attachment, ContainerSpec, LogOptions, Mount, MountType, Network, NetworkSpec, RouteNetwork,
    SubscribeLogsResponse, Task, TaskDetails, TaskState,
};
use shoal_runtime::disk_usage::bytes_below;
use shoal_runtime::observations::Observations;
use shoal_runtime::task_files::TaskFiles;
use shoal_runtime::{Controller, Executor, ExecutorError, RunState, health};
use shoal_shim::protocol::{self, CONFIG, LAYER, Source};
use tokio::time::timeout;

use crate::dataplane::DataplaneClient;
use crate::leader::publisher::piece;

/// Why a task cannot be reached.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AccessError {
    /// This node has no task with that id.
    #[error("no task {0:?} on this node")]
    Unknown(String),
    /// The task has not started yet, or has ended.
    #[error("task {0} is not running")]
    NotRunning(String),
    /// A real-time signal, or no signal at all.
    #[error("signal {0} cannot be sent to a task: use one from 1 to 31")]
    Signal(u32),
    /// The executor's own words.
    #[error(transparent)]
    Executor(#[from] ExecutorError),
}

/// A handle to the node's tasks, to be kept apart from the agent.
#[derive(Clone)]
pub struct TaskAccess {
    pub(crate) tasks_dir: PathBuf,
    pub(crate) node: NodeFacts,
    pub(crate) executor: Arc<dyn Executor>,
    pub(crate) dataplane: DataplaneClient,
    pub(crate) observations: Observations,
}

impl fmt::Debug for TaskAccess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TaskAccess").field("tasks_dir", &self.tasks_dir).finish_non_exhaustive()
    }
}

impl TaskAccess {
    /// What this node knows of one of its tasks. Reads the disk.
    ///
    /// * `sizes` - also counts what the task has written.
    #[must_use]
    pub fn details(&self, task: &Task, sizes: bool) -> TaskDetails {
        let dir = self.tasks_dir.join(&task.id);
        let container = task.spec.as_ref().and_then(|spec| spec.container.clone());
        let mut container = container.unwrap_or_default();
        // A task whose placeholders cannot be filled in is rejected, and says so.
        let _ = template::expand(&mut container, task, &self.node);
        if let Some(config) = shim_config(&dir) {
            complete(&mut container, config);
        }
        container.healthcheck = health::kept(&dir);
        TaskDetails {
            container: Some(container),
            written_bytes: if sizes { bytes_below(dir.join(LAYER)) } else { 0 },
            ..self.observations.get(&task.id)
        }
    }

    /// The overlay networks that these tasks are on, unless they have ended.
    #[must_use]
    pub fn networks(&self, tasks: &[Task]) -> Vec<Network> {
        let names = self.dataplane.names.borrow().clone();
        let attached = tasks.iter().filter(|task| !task.state().is_terminal());
        let by_id: BTreeMap<&str, &Attachment> =
            attached.flat_map(|task| &task.attachments).map(|it| (&*it.network_id, it)).collect();
        by_id.into_iter().filter_map(|(id, it)| Some(network(names.network(id)?, it))).collect()
    }

    /// A task's output. Whoever takes it sets the pace.
    ///
    /// # Errors
    /// There is no such task.
    pub fn logs(
        &self,
        task_id: &str,
        options: &LogOptions,
    ) -> Result<BoxStream<'static, SubscribeLogsResponse>, AccessError> {
        let Task { id, node_id, .. } = self.task(task_id)?;
        let pieces = self.executor.logs(&id, options).map(move |records| {
            let piece = piece(&node_id, &id, records);
            SubscribeLogsResponse { messages: piece.messages, warning: piece.warning }
        });
        Ok(pieces.boxed())
    }

    /// Sends a signal to a task's first process.
    ///
    /// # Errors
    /// The task does not run, or there is no such signal.
    pub async fn signal(&self, task_id: &str, signal: u32) -> Result<(), AccessError> {
        let (_, pid) = self.running(&self.task(task_id)?).await?;
        send(pid, signal)
    }

    /// Asks a task to stop, kills it after a grace period, and waits for its end.
    ///
    /// * `signal` - `None` means the task's stop signal.
    /// * `grace` - `None` means the task's grace period.
    ///
    /// # Errors
    /// The task does not run, or there is no such signal.
    pub async fn stop(
        &self,
        task_id: &str,
        signal: Option<u32>,
        grace: Option<Duration>,
    ) -> Result<(), AccessError> {
        let task = self.task(task_id)?;
        let (mut controller, pid) = self.running(&task).await?;
        match signal {
            Some(signal) => send(pid, signal)?,
            None => controller.shutdown().await?,
        }
        let grace = grace.or_else(|| task.spec.as_ref().map(|spec| spec.stop_grace_period()));
        if timeout(grace.unwrap_or_default(), controller.wait()).await.is_err() {
            controller.terminate().await?;
        }
        controller.wait().await?;
        Ok(())
    }

    fn task(&self, task_id: &str) -> Result<Task, AccessError> {
        let tasks = TaskFiles::at(self.tasks_dir.clone()).load().unwrap_or_default();
        let found = tasks.into_iter().find(|(task, _)| task.id == task_id);
        let (task, status) = found.ok_or_else(|| AccessError::Unknown(task_id.to_owned()))?;
        Ok(Task { status: Some(status), ..task })
    }

    /// A second handle beside that of the task's loop, and the task's first process.
    async fn running(&self, task: &Task) -> Result<(Box<dyn Controller>, u32), AccessError> {
        let mut controller = self.executor.controller(task);
        if matches!(task.state(), TaskState::Starting | TaskState::Running)
            && let RunState::Running { pid } = controller.inspect().await?
        {
            return Ok((controller, pid));
        }
        Err(AccessError::NotRunning(task.name()))
    }
}

fn send(pid: u32, number: u32) -> Result<(), AccessError> {
    let signal = i32::try_from(number).ok().and_then(|number| Signal::try_from(number).ok());
    let signal = signal.ok_or(AccessError::Signal(number))?;
    // 0 would mean the daemon's own process group.
    let pid = i32::try_from(pid).ok().filter(|pid| *pid > 0);
    let pid = pid.ok_or_else(|| ExecutorError("the task has no process".into()))?;
    let sent = kill(Pid::from_raw(pid), signal);
    Ok(sent.map_err(|errno| ExecutorError(format!("cannot signal the task: {errno}")))?)
}

/// What the task's shim was told, if it has one.
fn shim_config(task_dir: &Path) -> Option<protocol::Config> {
    serde_json::from_slice(&fs::read(task_dir.join(CONFIG)).ok()?).ok()
}

/// Adds what the task's image and its node have contributed.
fn complete(container: &mut ContainerSpec, config: protocol::Config) {
    container.args = config.argv.into_iter().skip(container.command.len()).collect();
    container.hostname = config.hostname;
    container.env = config.env;
    container.dir = config.dir;
    container.user = config.user;
    container.labels = config.labels;
    for mount in config.mounts.iter().filter(|it| matches!(it.source, Source::Volume { .. })) {
        if container.mounts.iter().all(|own| Path::new(&own.target) != mount.target) {
            let (r#type, target) = (MountType::Volume.into(), mount.target.display().to_string());
            container.mounts.push(Mount { r#type, target, ..Mount::default() });
        }
    }
}

/// A network, from its route and from one endpoint on it.
fn network(route: &RouteNetwork, endpoint: &Attachment) -> Network {
    let mut network = Network {
        id: route.network_id.clone(),
        spec: Some(NetworkSpec {
            name: route.name.clone(),
            internal: route.internal,
            attachable: route.attachable,
            ipv6: !route.subnet6.is_empty(),
            ..NetworkSpec::default()
        }),
        vni: route.vni,
        subnet6: route.subnet6.clone(),
        ..Network::default()
    };
    if let Ok(IpNetwork::V4(address)) = endpoint.address.parse() {
        let gateway = endpoint.gateway.split('/').next().and_then(|it| it.parse().ok());
        let gateway = gateway.or_else(|| address.nth(1)).unwrap_or_else(|| address.network());
        network.subnet = format!("{}/{}", address.network(), address.prefix());
        network.gateway = format!("{gateway}/{}", address.prefix());
    }
    network
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_worker_knows_a_networks_subnet_from_an_endpoint() {
        let check = |gateway: &str, expected: &str| {
            let (address, gateway) = ("10.0.1.7/24".into(), gateway.into());
            let endpoint = Attachment { address, gateway, ..Attachment::default() };
            let network = network(&RouteNetwork::default(), &endpoint);
            assert_eq!((&*network.subnet, &*network.gateway), ("10.0.1.0/24", expected));
        };
        check("", "10.0.1.1/24");
        check("10.0.1.254", "10.0.1.254/24");
    }

    #[test]
    fn a_task_has_the_command_and_the_volumes_of_its_image() {
        let volume = |target: &str| protocol::Mount {
            target: target.into(),
            read_only: false,
            source: Source::Volume {
                path: "/v".into(),
                subpath: PathBuf::new(),
                copy: true,
                recursive: false,
            },
        };
        let config = protocol::Config {
            argv: vec!["/entry".into(), "serve".into()],
            mounts: vec![volume("/data"), volume("/cache")],
            ..protocol::Config::default()
        };
        let named = Mount { source: "data".into(), target: "/data/".into(), ..Mount::default() };
        let mut container = ContainerSpec { mounts: vec![named], ..ContainerSpec::default() };
        complete(&mut container, config);
        assert_eq!(container.args, ["/entry", "serve"]);
        let targets: Vec<&str> = container.mounts.iter().map(|it| &*it.target).collect();
        assert_eq!(targets, ["/data/", "/cache"]);
    }
}
