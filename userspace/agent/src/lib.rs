//! A node's agent: runs the tasks that the managers assign and keeps the kernel's tables equal to
//! what they say.
//!
//! [`Agent::start`] takes the data plane as a [`Lower`] and needs a tokio runtime. The session with
//! the managers, the tasks and the data plane go on without each other: no manager means no news,
//! not a stop. Whoever embeds it must route the hidden subcommand `shim` to [`shoal_shim::main`],
//! and [`name_server::VERB`] to [`name_server::main`], before any thread starts.

mod backoff;
mod config;
mod data_path;
pub mod executor;
pub mod files;
mod handshakes;
mod host;
mod kernel;
mod leader;
mod leaving;
pub mod logs;
pub mod name_server;
mod network;
mod peers;
pub mod priority;
mod readiness;
mod resolver;
mod task;
mod task_state;
mod traces;
mod traffic;
mod usage;
mod worker;

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

pub use readiness::listeners;
use shoal_api::template::NodeFacts;
use shoal_api::{SessionRequest, Standing};
use shoal_loops::supervise;
use shoal_routing::Lower;
pub use shoal_routing::directory::{Directory, Task as TaskPlace};
pub use shoal_routing::meter;
use tokio::sync::{oneshot, watch};
use tokio::task::{JoinHandle, JoinSet};

pub use crate::config::Config;
pub use crate::data_path::PathStatus;
use crate::data_path::{DataPath, IpsecSender};
use crate::executor::Executor;
pub use crate::executor::docker::attached::{AttachedContainers, PrepareError};
use crate::executor::docker::{self, Docker};
use crate::executor::host::Runtimes;
use crate::executor::mixed::Mixed;
pub use crate::executor::mixed::Runtime;
use crate::executor::native::{self, Native};
use crate::host::eviction::DiskMonitor;
pub use crate::host::host_dns::resolvers;
pub use crate::host::host_shutdown::HostShutdown;
use crate::host::layout::{LEDGER, MANAGERS, STARTING, TASKS};
use crate::host::obstacle::Obstacles;
use crate::kernel::Setup;
pub use crate::kernel::{Counters, Health, Kernel, KernelError};
use crate::leader::managers::Managers;
use crate::leader::notifications::Notifications;
use crate::leader::publisher::Publisher;
use crate::leader::reporter::Reporter;
use crate::leader::reverse_tunnel::ReverseTunnel;
pub use crate::leader::reverse_tunnel::TunnelHandler;
pub use crate::leader::session::hold_session;
use crate::leader::session::{RestartNotice, Session};
pub use crate::leaving::{remove_tasks, stop_tasks};
use crate::name_server::NameServer;
pub use crate::peers::Peers;
use crate::peers::Wiring;
#[cfg(feature = "fuzzing")]
pub use crate::resolver::fuzzing;
use crate::task::Sinks;
use crate::task_state::conditions::Conditions;
use crate::task_state::disk::TaskFiles;
pub use crate::task_state::lookup::{LookupError, RunningTask, own_tasks, running_task};
use crate::task_state::observations::Observations;
pub use crate::task_state::task_access::{AccessError, TaskAccess};
pub use crate::traces::TraceItem;
pub use crate::usage::{Figures, FlowFilter, Sampler, ServiceFigures, Total, Totals};
use crate::usage::{MeasuredTasks, sweep_flows};
use crate::worker::Worker;

/// How long a daemon that stops waits for the leader to hear of it.
const RESTART_NOTICE_TIMEOUT: Duration = Duration::from_millis(500);

/// Why the agent did not start.
#[derive(Debug, thiserror::Error)]
#[error("{path}: {source}")]
pub struct StartError {
    /// File or directory that could not be used.
    pub path: PathBuf,
    /// What the system said.
    pub source: io::Error,
}

/// A running agent. Dropping it ends the session and leaves tasks and forwarding as they are.
#[derive(Debug)]
pub struct Agent {
    kernel: Kernel,
    session: JoinHandle<()>,
    remove: Option<oneshot::Sender<()>>,
    standing: watch::Receiver<Option<Standing>>,
    refused: watch::Receiver<Option<String>>,
    managers: watch::Receiver<Vec<String>>,
    state_dir: PathBuf,
    attached_containers: Option<AttachedContainers>,
    tasks: TaskAccess,
    ways: PathStatus,
    peers: Peers,
    sampler: Sampler,
    alone_since: watch::Receiver<Option<SystemTime>>,
    restart_notice: watch::Sender<RestartNotice>,
    host_shutdown: HostShutdown,
    _flow_sweep: JoinSet<()>,
}

impl Agent {
    /// Starts an agent with the executors of this host: takes over what an earlier one left, then
    /// looks for a manager.
    ///
    /// # Errors
    /// When the state directory cannot be used.
    pub fn start<L: Lower>(config: Config, lower: L) -> Result<Self, StartError> {
        let mut config = config;
        let error = |source| StartError { path: config.state_dir.clone(), source };
        task_state::disk::make_private(&config.state_dir).map_err(error)?;
        // As the kernel names it: it is looked for inside the tasks' images.
        config.state_dir = config.state_dir.canonicalize().map_err(error)?;
        // Most starts have none.
        let _ = std::fs::remove_file(config.state_dir.join(STARTING));
        let tasks_dir = config.state_dir.join(TASKS);
        let mut docker = Docker::new(docker::Options {
            socket: config.docker_socket.clone(),
            tasks_dir: tasks_dir.clone(),
            state_dir: config.state_dir.clone(),
            shim_exe: config.shim_exe.clone(),
            cluster_id: config.credentials.identity().cluster_id,
            node_id: config.node_id.clone(),
            node_name: config.description.hostname.clone(),
            prefer_local: config.prefer_local_images,
        });
        if config.runtime == Runtime::Docker {
            docker.sweep();
        }
        let native = Native::new(native::Options {
            tasks_dir: tasks_dir.clone(),
            state_dir: config.state_dir.clone(),
            shim_exe: config.shim_exe.clone(),
            cgroup_root: config.cgroup_root.clone(),
            images: config.images.clone(),
            node_id: config.node_id.clone(),
            node_name: config.description.hostname.clone(),
        });
        let (state_dir, runtime) = (config.state_dir.clone(), config.runtime);
        let executor = Arc::new(Mixed { native, docker, tasks_dir, state_dir, runtime });
        let credentials = config.credentials.clone();
        let mut agent = Self::start_with(config, lower, executor.clone())?;
        let (kernel, managers) = (agent.kernel.clone(), agent.managers.clone());
        let attached = AttachedContainers::start(&executor.docker, kernel, credentials, managers);
        agent.attached_containers = Some(attached);
        Ok(agent)
    }

    /// Starts an agent that runs its tasks by the given executor.
    ///
    /// # Errors
    /// When the state directory cannot be used.
    pub fn start_with<L: Lower>(
        config: Config,
        lower: L,
        executor: Arc<dyn Executor>,
    ) -> Result<Self, StartError> {
        let error = |path: &PathBuf| {
            let path = path.clone();
            move |source| StartError { path, source }
        };
        task_state::disk::make_private(&config.state_dir).map_err(error(&config.state_dir))?;
        let tasks = config.state_dir.join(TASKS);
        let files = TaskFiles::open(tasks.clone()).map_err(error(&tasks))?;
        let file = config.state_dir.join(MANAGERS);
        let managers = Managers::open(file.clone(), config.managers).map_err(error(&file))?;

        let (notifications, conditions) = (Notifications::new(), Conditions::default());
        let own = config.private_addr.or_else(|| config.data_path_addr.parse().ok());
        let own = own.map(|address| SocketAddr::new(address, config.data_path_port));
        let measured = MeasuredTasks::new(lower.meter());
        let mut flow_sweep = JoinSet::new();
        flow_sweep.spawn(supervise("flow-sweep", sweep_flows(measured.clone())));
        let ipsec = IpsecSender::new(lower.ipsec_peers());
        let (kernel, peers) = start_routing(
            &config.node_id,
            &config.state_dir,
            own,
            (lower, ipsec.clone()),
            (&notifications, &conditions),
        );
        let (reporter, observations) = (Reporter::default(), Observations::default());
        let (ledger, name) = (config.state_dir.join(LEDGER), &config.description.hostname);
        let sampler = Sampler::new(measured.clone(), kernel.clone(), ledger, name);
        let sinks = Sinks { files, reporter: reporter.clone(), conditions, observations, measured };
        let publisher = Publisher {
            executor: Arc::clone(&executor),
            node_id: config.node_id.clone(),
            credentials: config.credentials.clone(),
        };
        let reverse_tunnel =
            ReverseTunnel { answer: config.answer, credentials: config.credentials.clone() };
        let node = NodeFacts {
            id: config.node_id.clone(),
            hostname: config.description.hostname.clone(),
            os: config.description.os.clone(),
            arch: config.description.arch.clone(),
        };
        let access = TaskAccess {
            tasks_dir: tasks.clone(),
            node: node.clone(),
            executor: Arc::clone(&executor),
            kernel: kernel.clone(),
            observations: sinks.observations.clone(),
        };
        let eviction = DiskMonitor::watch(config.state_dir.clone());
        let runtimes =
            Runtimes::open(&config.state_dir, config.runtime, config.docker_socket.clone(), None);
        let engine = (config.runtime == Runtime::Docker).then_some(config.docker_socket);
        let obstacles = Arc::new(Obstacles::watch(config.state_dir.clone(), engine));
        let cgroup = config.cgroup_root.map(|root| root.join(native::SHIMS));
        let options = name_server::Options { program: config.shim_exe, cgroup };
        let dns = NameServer::start(options, tasks.clone(), kernel.names());
        let mut worker = Worker::new(
            node,
            executor,
            kernel.clone(),
            dns,
            sinks,
            (eviction, runtimes.clone()),
            obstacles.clone(),
        );
        worker.peers = Some(peers.clone());
        worker.adopt().map_err(error(&tasks))?;
        let data_path = DataPath::watch(own, kernel.clone(), peers.receiver(), ipsec);
        let ways = data_path.ways(&kernel, config.data_path_port);
        let request = SessionRequest {
            node_id: config.node_id,
            description: Some(config.description),
            data_path_addr: config.data_path_addr,
            instance: config.instance,
            addr: config.addr,
            ..SessionRequest::default()
        };
        notifications.managers.send_replace(managers.all());
        let (standing, refused) =
            (notifications.standing.subscribe(), notifications.refused.subscribe());
        let (known, alone_since) =
            (notifications.managers.subscribe(), notifications.alone_since.subscribe());
        let restart_notice = watch::Sender::default();
        let session = Session {
            request,
            credentials: config.credentials,
            notifications,
            managers,
            worker,
            publisher,
            reverse_tunnel,
            kernel: kernel.clone(),
            reporter,
            sampler: sampler.clone(),
            data_path,
            obstacles,
            volumes: config.volumes,
            runtimes,
            peers: peers.clone(),
            restart_notice: restart_notice.clone(),
        };
        let host_shutdown = session.host_shutdown();
        let (remove, removed) = oneshot::channel();
        Ok(Self {
            kernel,
            session: tokio::spawn(supervise("session", session.run(removed))),
            remove: Some(remove),
            standing,
            refused,
            managers: known,
            state_dir: config.state_dir,
            attached_containers: None,
            tasks: access,
            ways,
            peers,
            sampler,
            alone_since,
            restart_notice,
            host_shutdown,
            _flow_sweep: flow_sweep,
        })
    }

    /// What the cluster wants this node's certificate to say and whom it is to trust, as the
    /// managers said last; `None` before the first session.
    #[must_use]
    pub fn standing(&self) -> watch::Receiver<Option<Standing>> {
        self.standing.clone()
    }

    /// Why the managers do not want this node, in their words, while they do not: it was removed,
    /// or a copy of it is in the cluster.
    #[must_use]
    pub fn refused(&self) -> watch::Receiver<Option<String>> {
        self.refused.clone()
    }

    /// Addresses of managers as known now: those that the managers said, then those given.
    #[must_use]
    pub fn managers(&self) -> Vec<String> {
        self.managers.borrow().clone()
    }

    /// A handle to the data plane's figures, to be kept apart from the agent.
    #[must_use]
    pub fn kernel(&self) -> Kernel {
        self.kernel.clone()
    }

    /// Gives networks to containers that users start with this host's engine.
    #[must_use]
    pub fn attached_containers(&self) -> Option<AttachedContainers> {
        self.attached_containers.clone()
    }

    /// This node's tasks, for users of this host.
    #[must_use]
    pub fn tasks(&self) -> TaskAccess {
        self.tasks.clone()
    }

    /// How this node's packets get to the others, to be kept apart from the agent.
    #[must_use]
    pub fn ways(&self) -> PathStatus {
        self.ways.clone()
    }

    /// What this node's probes find, to be kept apart from the agent.
    #[must_use]
    pub fn peers(&self) -> Peers {
        self.peers.clone()
    }

    /// What this node's tasks do, to be kept apart from the agent.
    #[must_use]
    pub fn sampler(&self) -> Sampler {
        self.sampler.clone()
    }

    /// Since when the node has had no session with a manager.
    #[must_use]
    pub fn alone_since(&self) -> watch::Receiver<Option<SystemTime>> {
        self.alone_since.clone()
    }

    /// Tells the leader that the daemon is expected back soon, so that the node stays ready.
    pub async fn announce_restart(&self) {
        if self.alone_since.borrow().is_none() {
            self.restart_notice.send_replace(RestartNotice::Due);
            let mut restart_notice = self.restart_notice.subscribe();
            let heard =
                restart_notice.wait_for(|restart_notice| *restart_notice == RestartNotice::Heard);
            let _ = tokio::time::timeout(RESTART_NOTICE_TIMEOUT, heard).await;
        }
    }

    /// What to run when the host shuts down, to be kept apart from the agent.
    #[must_use]
    pub fn host_shutdown(&self) -> HostShutdown {
        self.host_shutdown.clone()
    }

    /// Raft index of the plan that the kernel holds; 0 before the first one.
    #[must_use]
    pub fn held_index(&self) -> u64 {
        self.kernel.held_index()
    }

    /// What the data plane counted, by reason.
    ///
    /// # Errors
    /// When the counters cannot be read.
    pub async fn counters(&self) -> Result<Counters, KernelError> {
        self.kernel.counters().await
    }

    /// What the data plane chose at load.
    ///
    /// # Errors
    /// When the lower half is gone.
    pub async fn choices(&self) -> Result<Vec<(String, String)>, KernelError> {
        self.kernel.choices().await
    }

    /// For a node that leaves its cluster: ends the session, stops all tasks, each in its grace
    /// period, removes them and what the agent keeps on disk, and lets the data plane go as
    /// [`shutdown`](Self::shutdown) does.
    pub async fn remove_all(mut self) {
        if let Some(remove) = self.remove.take() {
            // It has ended already if nobody listens.
            let _ = remove.send(());
        }
        let _ = (&mut self.session).await;
        self.kernel.stop().await;
        leaving::remove_files(&self.state_dir);
    }

    /// Ends the session and lets the data plane go once its current work is done. Tasks run on, and
    /// the next agent on the same state directory takes them over.
    pub async fn shutdown(mut self) {
        self.session.abort();
        // Its loops must not use the data plane after this returns.
        let _ = (&mut self.session).await;
        self.kernel.stop().await;
    }
}

/// Starts the owner of the lower half and the probes, each of which follows the other.
fn start_routing<L: Lower>(
    node_id: &str,
    state_dir: &Path,
    own: Option<SocketAddr>,
    (lower, ipsec): (L, IpsecSender),
    (notifications, conditions): (&Notifications, &Conditions),
) -> (Kernel, Peers) {
    let (local_view, responses) = (watch::Sender::default(), lower.probe_responses());
    let (wireguard, watchdog) = (lower.wireguard(), lower.watchdog());
    let setup = Setup {
        conditions: conditions.subscribe(),
        local_view: local_view.subscribe(),
        ..Setup::new(node_id, state_dir)
    };
    let kernel = Kernel::start(lower, setup);
    let wiring = Wiring {
        routes: kernel.routes(),
        conditions: conditions.subscribe(),
        alone_since: notifications.alone_since.subscribe(),
        local_view,
        wireguard,
        ipsec,
        watchdog,
        health: kernel.health_changes(),
        held: kernel.held(),
    };
    (kernel, Peers::watch(own, responses, wiring))
}

impl Drop for Agent {
    fn drop(&mut self) {
        self.session.abort();
    }
}
