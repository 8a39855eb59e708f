//! Containers that users start with this host's engine, on networks of the cluster.
//!
//! Such a container begins with the program that tasks' containers begin with (`starter.rs`), each
//! time that it starts. The program calls here; the managers make a task for the container, which
//! has its addresses, and the agent gives the container its networks as it gives them to a task.
//! Then the container's own command runs. The task ends with the container.
//!
//! What a container is to have is in a directory under a key, which the container carries as a
//! label: its id is not known when it is prepared.

use std::collections::BTreeMap;
use std::fs;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use prost::Message;
use shoal_api::dispatcher_client::DispatcherClient;
use shoal_api::{
    AttachRequest, ErrorReason, Failure, Mount, MountType, PrepareContainerRequest,
    PrepareContainerResponse, Task, id,
};
use shoal_dns::resolver;
use shoal_loops::{End, supervise};
use shoal_routing::Names;
use shoal_transport::{Credentials, Dial, connect};
use tokio::net::UnixListener;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, interval, sleep, timeout};

use super::engine::{EngineError, patiently};
use super::starter::{self, Starter};
use super::{Node, spec};
use crate::{Controller, ExecutorError, Exit, MemoryFile, RunState};

mod connect;
mod hosts;
mod pending;
mod shared;

use self::pending::Waiting;
pub(super) use self::pending::{Beginning, Connections};
use self::shared::engine_networks;
use self::shared::{
    ATTACH_TIMEOUT, DESIRED_NETWORKS, LABEL, RETRY_INTERVAL, Serving, Shared, attach_request,
};
pub use self::shared::{AttachedContainers, PrepareError};

/// Directory in the daemon's with one directory for each of them.
pub const DIR: &str = "attached";
/// File in the task's directory with the container's first process.
const PID: &str = "attached.pid";
/// How long a full network is retried: the managers may not know yet that a container has ended.
const FULL_TIMEOUT: Duration = Duration::from_secs(2);
/// How often directories are looked for whose container was removed.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);
/// A container that is prepared may be made so much later: its image may still be pulled.
const CREATE_TIMEOUT: Duration = Duration::from_hours(1);

impl AttachedContainers {
    /// Answers those that were prepared before, and those to come.
    pub fn start(
        docker: &super::Docker,
        names: watch::Receiver<Names>,
        credentials: Credentials,
        dial: Dial,
        managers: watch::Receiver<Vec<String>>,
    ) -> Self {
        let node = Arc::clone(&docker.node);
        let shared =
            Arc::new(Shared { node, names, credentials, dial, managers, connecting: ().into() });
        let (prepared, inbox) = mpsc::channel(1);
        let serving = supervise("attached-containers", Arc::clone(&shared).serve(inbox));
        let serving = Arc::new(Serving(tokio::spawn(serving)));
        Self { shared, prepared, _serving: serving }
    }

    /// Gets ready for a container that is about to be made; gives what it must be made with.
    ///
    /// # Errors
    /// See [`PrepareError`].
    pub async fn prepare(
        &self,
        request: &PrepareContainerRequest,
    ) -> Result<PrepareContainerResponse, PrepareError> {
        let request = &self.partitioned(request.clone())?;
        self.check(request)?;
        let key = id::from_bits(rand::random());
        let (state_dir, dir) = (&self.shared.node.options.state_dir, self.shared.dir(&key));
        fs::create_dir_all(&dir)?;
        fs::write(dir.join(DESIRED_NETWORKS), request.encode_to_vec())?;
        starter::install(state_dir, &dir)?;
        let listener = starter::listen(&dir)?;
        // Without its reader the agent has ended, and the container finds nobody.
        let _ = self.prepared.send((key.clone(), listener)).await;
        let mounts = starter::mounts(state_dir, &dir).map(|(source, target)| Mount {
            r#type: MountType::Bind.into(),
            source: source.to_string_lossy().into_owned(),
            target: target.to_owned(),
            read_only: true,
            ..Mount::default()
        });
        Ok(PrepareContainerResponse {
            label: format!("{LABEL}={key}"),
            program: starter::PROGRAM.to_owned(),
            mounts: mounts.into(),
            sysctls: spec::sysctls(Path::new("/proc/sys/net/ipv6").exists()).into_iter().collect(),
            local_networks: request.local_networks.keys().cloned().collect(),
            name_server: resolver::address(engine_networks(request)).to_string(),
        })
    }

    /// Leaves each network in only one of the request's lists. The cluster's wins a shared name.
    fn partitioned(
        &self,
        mut request: PrepareContainerRequest,
    ) -> Result<PrepareContainerRequest, PrepareError> {
        let names = &self.shared.names;
        let name = request.networks.first().map(|it| it.target.clone()).unwrap_or_default();
        // Ports alone must not give egress to a container on internal networks.
        let is_isolated = request
            .networks
            .iter()
            .all(|it| names.borrow().network(&it.target).is_some_and(|it| it.internal));
        request.local_networks.retain(|name, _| match name.as_str() {
            "bridge" => !is_isolated,
            name => names.borrow().network(name).is_none(),
        });
        request.networks.retain(|it| !request.local_networks.contains_key(&it.target));
        if request.networks.is_empty() { Err(PrepareError::NotFound { name }) } else { Ok(request) }
    }

    /// What the managers would refuse is said before the container is made.
    fn check(&self, request: &PrepareContainerRequest) -> Result<(), PrepareError> {
        let names = &self.shared.names;
        let names = names.borrow();
        let found = |target: &String| names.network(target).ok_or_else(|| target.clone());
        let targets = || request.networks.iter().map(|network| &network.target);
        let missing = targets().find_map(|target| found(target).err());
        if let Some(name) = missing {
            let any = targets().any(|target| found(target).is_ok());
            return Err(if any {
                PrepareError::Mixed { name }
            } else {
                PrepareError::NotFound { name }
            });
        }
        let closed = targets().filter_map(|target| names.network(target));
        match closed.into_iter().find(|network| !network.attachable) {
            Some(network) => Err(PrepareError::NotAttachable { name: network.name.clone() }),
            None => Ok(()),
        }
    }
}

impl Shared {
    fn dir(&self, key: &str) -> PathBuf {
        self.node.options.state_dir.join(DIR).join(key)
    }

    async fn serve(self: Arc<Self>, mut prepared: mpsc::Receiver<(String, UnixListener)>) -> End {
        let mut answering = JoinSet::new();
        let mut known: BTreeMap<String, (AbortHandle, Instant)> = BTreeMap::new();
        for key in self.left() {
            match starter::listen(&self.dir(&key)) {
                Ok(listener) => {
                    let answers = answering.spawn(Arc::clone(&self).answer(key.clone(), listener));
                    known.insert(key, (answers, Instant::now()));
                }
                Err(error) => {
                    tracing::warn!(%error, key, "failed to restore a container's network socket");
                }
            }
        }
        let mut sweep = interval(SWEEP_INTERVAL);
        loop {
            tokio::select! {
                new = prepared.recv() => {
                    let Some((key, listener)) = new else { return End::Told };
                    let answers = answering.spawn(Arc::clone(&self).answer(key.clone(), listener));
                    known.insert(key, (answers, Instant::now()));
                }
                _ = sweep.tick(), if !known.is_empty() => {
                    while answering.try_join_next().is_some() {}
                    self.sweep(&mut known).await;
                }
            }
        }
    }

    /// Keys of the containers that an earlier daemon prepared.
    fn left(&self) -> Vec<String> {
        let directories = fs::read_dir(self.node.options.state_dir.join(DIR));
        let directories = directories.into_iter().flatten().filter_map(Result::ok);
        directories.filter_map(|directory| directory.file_name().into_string().ok()).collect()
    }

    /// Forgets removed containers.
    async fn sweep(&self, known: &mut BTreeMap<String, (AbortHandle, Instant)>) {
        // An engine that is away still has them.
        let Ok(there) = self.node.engine.values_of(LABEL).await else { return };
        known.retain(|key, (answers, since)| {
            if there.contains(key) || since.elapsed() < CREATE_TIMEOUT {
                return true;
            }
            answers.abort();
            if let Err(error) = fs::remove_dir_all(self.dir(key)) {
                tracing::warn!(%error, key, "failed to delete the files of a removed container");
            }
            false
        });
    }

    /// Gives a container its networks whenever it starts.
    async fn answer(self: Arc<Self>, key: String, mut listener: UnixListener) {
        loop {
            let starter = match Starter::accept(&listener, String::new()).await {
                Ok(starter) => starter,
                Err(error) => {
                    tracing::warn!(%error, key, "failed to accept a container's network request");
                    sleep(RETRY_INTERVAL).await;
                    continue;
                }
            };
            self.admit(&key, starter).await;
            // The next start finds a socket of its own.
            match starter::listen(&self.dir(&key)) {
                Ok(next) => listener = next,
                Err(error) => {
                    tracing::warn!(%error, key, "failed to reopen a container's network socket");
                    return;
                }
            }
        }
    }

    async fn admit(&self, key: &str, starter: Starter) {
        let mut starter = Some(starter);
        let admitted = timeout(ATTACH_TIMEOUT, self.attach(key, &mut starter)).await;
        let refusal = match admitted {
            Ok(Ok(())) => return,
            Ok(Err(refusal)) => refusal,
            Err(_) => {
                "attaching to network failed, make sure your network options are correct and \
                       check manager logs: context deadline exceeded"
                    .to_owned()
            }
        };
        tracing::warn!(key, refusal, "failed to attach a container to its networks");
        let waiting = self.node.beginning.take_of(key);
        if let Some(starter) = starter.or(waiting) {
            starter.refuse(&refusal).await;
        }
    }

    async fn attach(&self, key: &str, starter: &mut Option<Starter>) -> Result<(), String> {
        let text = |error: EngineError| error.to_string();
        let container = patiently(None, || self.node.engine.with_label(LABEL, key)).await;
        let (id, name) = container.map_err(text)?.ok_or("the container no longer exists")?;
        let dir = self.dir(key);
        let desired = fs::read(dir.join(DESIRED_NETWORKS)).map_err(|error| error.to_string())?;
        let desired =
            PrepareContainerRequest::decode(&*desired).map_err(|error| error.to_string())?;
        let request = attach_request(&id, name, desired);
        let (begun, has_begun) = oneshot::channel();
        if let Some(starter) = starter.take() {
            let key = key.to_owned();
            self.node.beginning.0.lock().insert(id, Waiting { starter, dir, key, begun });
        }
        self.ask(request).await?;
        has_begun.await.map_err(|_| "the container no longer exists".to_owned())
    }

    /// Asks the managers for a container's networks.
    async fn ask(&self, request: AttachRequest) -> Result<(), String> {
        let begun = Instant::now();
        loop {
            match self.ask_once(request.clone()).await {
                Err(why)
                    if why.reason == ErrorReason::SubnetFull && begun.elapsed() < FULL_TIMEOUT =>
                {
                    sleep(RETRY_INTERVAL).await;
                }
                answer => return answer.map_err(|it| it.message),
            }
        }
    }

    /// Any manager hands it to the leader.
    async fn ask_once(&self, request: AttachRequest) -> Result<(), Failure> {
        let managers = self.managers.borrow().clone();
        let mut reason = "no manager is known".to_owned();
        for addr in managers {
            let channel = match connect(&self.credentials, &addr, &self.dial).await {
                Ok(channel) => channel,
                Err(error) => {
                    reason = error.to_string();
                    continue;
                }
            };
            return match DispatcherClient::new(channel).attach(request).await {
                Ok(_) => Ok(()),
                Err(status) => Err((&status).into()),
            };
        }
        Err(ErrorReason::NoManagerReachable.error(format!("no manager answered: {reason}")))
    }
}

/// The handle of a task that gives a container its networks.
#[derive(Debug)]
pub(super) struct AttachedController {
    node: Arc<Node>,
    container: String,
    task_id: String,
    /// The task's directory.
    dir: PathBuf,
    /// The networks are to go. The container is its user's and stays.
    released: bool,
    /// The container's `/etc/hosts` on this host, if it is the engine's own.
    hosts_file: Option<PathBuf>,
    /// The lines there with its addresses.
    hosts_lines: Vec<String>,
}

impl AttachedController {
    pub(super) fn new(task: &Task, container: &str, node: Arc<Node>) -> Self {
        let dir = node.options.tasks_dir.join(&task.id);
        Self {
            node,
            container: container.to_owned(),
            task_id: task.id.clone(),
            dir,
            released: false,
            hosts_file: None,
            hosts_lines: hosts::lines(task),
        }
    }

    /// The container's first process, if it is still the one that this task is for.
    async fn pid(&self) -> Result<Option<u32>, EngineError> {
        let Ok(own) = fs::read_to_string(self.dir.join(PID)) else { return Ok(None) };
        let pid = self.node.engine.pid(&self.container).await?;
        Ok(pid.filter(|pid| pid.to_string() == own))
    }
}

#[async_trait]
impl Controller for AttachedController {
    fn container_id(&self) -> String {
        self.container.clone()
    }

    async fn inspect(&mut self) -> Result<RunState, ExecutorError> {
        if let Some(pid) = self.node.beginning.pid(&self.container) {
            return Ok(RunState::Created { pid });
        }
        Ok(match self.pid().await? {
            Some(pid) => RunState::Running { pid },
            None => RunState::Ended(Exit { code: Some(0), error: None, is_oom: false }),
        })
    }

    async fn prepare(&mut self, _: &[MemoryFile]) -> Result<(), ExecutorError> {
        Ok(())
    }

    async fn netns(&mut self) -> Result<OwnedFd, ExecutorError> {
        let pid = match self.node.beginning.pid(&self.container) {
            Some(pid) => Some(pid),
            None => self.pid().await?,
        };
        let pid = pid.ok_or_else(|| ExecutorError("the container has exited".into()))?;
        let shown = self.node.engine.inspect(&self.container).await?.and_then(|it| it.hosts_path);
        self.hosts_file = shown.and_then(|shown| hosts::file(&shown, &self.container));
        let file = fs::File::open(format!("/proc/{pid}/ns/net"));
        file.map(Into::into).map_err(|error| ExecutorError(format!("its namespace: {error}")))
    }

    fn attached(&mut self, task: &Task) {
        let old = std::mem::replace(&mut self.hosts_lines, hosts::lines(task));
        if let Some(file) = &self.hosts_file
            && let Err(error) = hosts::update(file, &old, &self.hosts_lines)
        {
            tracing::warn!(task.id = %task.id, %error, "cannot update a container's /etc/hosts");
        }
        self.node.connections.put(&self.container, &self.task_id, &resolver::overlays(task));
    }

    async fn start(&mut self) -> Result<u32, ExecutorError> {
        let waiting = self.node.beginning.0.lock().remove(&self.container);
        let waiting = waiting.ok_or_else(|| ExecutorError("the container has exited".into()))?;
        let Waiting { starter, dir, begun, .. } = waiting;
        let pid = starter.pid;
        fs::write(self.dir.join(PID), pid.to_string())
            .map_err(|error| ExecutorError(format!("write the container's PID file: {error}")))?;
        // Why a command does not run, its user reads in the container's output.
        let gone = starter.go(&dir, starter::BEGIN_AND_TELL).await;
        let _ = begun.send(());
        gone.map(|()| pid).map_err(ExecutorError)
    }

    async fn wait(&mut self) -> Result<Exit, ExecutorError> {
        while !self.released && self.pid().await?.is_some() {
            self.node.engine.wait(&self.container).await?;
        }
        Ok(Exit { code: Some(0), error: None, is_oom: false })
    }

    async fn shutdown(&mut self) -> Result<(), ExecutorError> {
        self.released = true;
        Ok(())
    }

    async fn terminate(&mut self) -> Result<(), ExecutorError> {
        self.shutdown().await
    }

    async fn remove(&mut self) -> Result<(), ExecutorError> {
        self.node.connections.remove(&self.task_id);
        Ok(())
    }
}
