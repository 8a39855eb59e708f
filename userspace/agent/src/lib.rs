//! A node's agent: runs the tasks that the managers assign and keeps the kernel's tables equal to
//! what they say.
//!
//! [`Agent::start`] takes the data plane as a [`DataplaneDriver`] and needs a tokio runtime. The
//! session with the managers, the tasks and the data plane are independent: without a manager, the
//! other two keep running. Whoever embeds the agent must route the hidden subcommands of
//! [`shoal_runtime`] and [`shoal_dns`] before any thread starts.

mod config;
mod data_path;
mod dataplane;
mod error;
mod handshakes;
mod host;
mod leader;
mod leaving;
mod network;
mod peers;
mod readiness;
mod task;
mod task_state;
mod traces;
mod traffic;
mod usage;
mod worker;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

pub use readiness::listeners;
use shoal_api::template::NodeFacts;
use shoal_api::{SessionRequest, Standing};
use shoal_dns::name_server::{self, NameServer};
use shoal_loops::supervise;
use shoal_routing::DataplaneDriver;
pub use shoal_routing::directory::{Directory, Task as TaskPlace};
pub use shoal_routing::meter;
use shoal_runtime::Executor;
use shoal_runtime::Mixed;
use shoal_runtime::Runtime;
use shoal_runtime::docker::attached::AttachedContainers;
use shoal_runtime::host::Runtimes;
use shoal_runtime::native;
use shoal_runtime::observations::Observations;
use shoal_runtime::task_files::{TaskFiles, make_private};
use tokio::sync::{oneshot, watch};
use tokio::task::{JoinHandle, JoinSet};

pub use self::error::StartError;
pub use crate::config::Config;
pub use crate::data_path::PathStatus;
use crate::data_path::{DataPath, IpsecSender};
use crate::dataplane::Setup;
pub use crate::dataplane::{Counters, DataplaneClient, DataplaneError, Health};
use crate::host::eviction::DiskMonitor;
pub use crate::host::host_shutdown::HostShutdown;
use crate::host::host_shutdown::ShutdownSignal;
use crate::host::layout::{LEDGER, MANAGERS, STARTING, TASKS};
use crate::host::obstacle::Obstacles;
use crate::leader::dial::DIAL;
use crate::leader::managers::Managers;
use crate::leader::notifications::Notifications;
use crate::leader::publisher::Publisher;
use crate::leader::reporter::Reporter;
use crate::leader::reverse_tunnel::ReverseTunnel;
pub use crate::leader::reverse_tunnel::TunnelHandler;
pub use crate::leader::session::hold_session;
use crate::leader::session::{RestartNotice, Session};
pub use crate::leaving::{remove_tasks, stop_tasks};
pub use crate::peers::Peers;
use crate::peers::Wiring;
use crate::task::TaskContext;
use crate::task_state::conditions::Conditions;
pub use crate::task_state::lookup::{LookupError, RunningTask, own_tasks, running_task};
use crate::task_state::secrets::Secrets;
pub use crate::task_state::task_access::{AccessError, TaskAccess};
use crate::task_state::volumes::Volumes;
pub use crate::traces::TraceItem;
use crate::traffic::ServerPorts;
pub use crate::usage::{Figures, FlowFilter, Sampler, ServiceFigures, Total, Totals};
use crate::usage::{MeasuredTasks, sweep_flows};
use crate::worker::Worker;

/// How long a daemon that stops waits for the leader to hear of it.
const RESTART_NOTICE_TIMEOUT: Duration = Duration::from_millis(500);

/// A running agent. Dropping it ends the session and leaves tasks and forwarding as they are.
#[derive(Debug)]
pub struct Agent {
    handle: AgentHandle,
    session: JoinHandle<()>,
    remove: Option<oneshot::Sender<()>>,
    state_dir: PathBuf,
    restart_notice: watch::Sender<RestartNotice>,
    _housekeeping: JoinSet<()>,
}

/// What the daemon reads from a running agent, and asks of it.
#[derive(Clone, Debug)]
pub struct AgentHandle {
    /// The data plane's status, counters and traces.
    pub dataplane: DataplaneClient,
    /// Gives networks to containers that users start with this host's engine. It is `None` with
    /// [another executor](Agent::start_with).
    pub attached_containers: Option<AttachedContainers>,
    /// The details, output and signals of this node's tasks.
    pub tasks: TaskAccess,
    /// Whether this node's packets reach the other nodes.
    pub paths: PathStatus,
    /// The results of this node's probes.
    pub peers: Peers,
    /// The traffic and resource usage of this node's tasks.
    pub sampler: Sampler,
    /// Stops the tasks when the host shuts down.
    pub host_shutdown: HostShutdown,
    /// What this node's certificate must say, and whom it must trust. It is `None` before the first
    /// session.
    pub standing: watch::Receiver<Option<Standing>>,
    /// Why the managers refuse this node: it was removed, or a copy of it is in the cluster.
    pub refused: watch::Receiver<Option<String>>,
    /// The managers' addresses: first those that they have sent, then the configured ones.
    pub managers: watch::Receiver<Vec<String>>,
    /// Since when the node has had no session with a manager.
    pub alone_since: watch::Receiver<Option<SystemTime>>,
}

impl AgentHandle {
    /// Whether the node has a session with a manager.
    #[must_use]
    pub fn has_session(&self) -> bool {
        self.alone_since.borrow().is_none()
    }
}

impl Agent {
    /// Starts an agent with the executors of this host: takes over what an earlier one left, then
    /// looks for a manager.
    ///
    /// # Errors
    /// When the state directory cannot be used.
    pub fn start(mut config: Config, driver: Box<dyn DataplaneDriver>) -> Result<Self, StartError> {
        let error = |source| StartError { path: config.state_dir.clone(), source };
        make_private(&config.state_dir).map_err(error)?;
        // As the kernel names it: it is looked for inside the tasks' images.
        config.state_dir = config.state_dir.canonicalize().map_err(error)?;
        // Most starts have none.
        let _ = std::fs::remove_file(config.state_dir.join(STARTING));
        let options = native::Options {
            tasks_dir: config.state_dir.join(TASKS),
            state_dir: config.state_dir.clone(),
            shim_exe: config.shim_exe.clone(),
            cgroup_root: config.cgroup_root.clone(),
            images: config.images.clone(),
            node_id: config.node_id.clone(),
            node_name: config.description.hostname.clone(),
        };
        let (socket, prefer_local) = (config.docker_socket.clone(), config.prefer_local_images);
        let cluster_id = config.credentials.identity().cluster_id;
        let executor =
            Arc::new(Mixed::new(options, config.runtime, socket, cluster_id, prefer_local));
        let credentials = config.credentials.clone();
        let mut agent = Self::start_with(config, driver, executor.clone())?;
        let (names, managers) =
            (agent.handle.dataplane.names.clone(), agent.handle.managers.clone());
        let attached =
            AttachedContainers::start(&executor.docker, names, credentials, DIAL, managers);
        agent.handle.attached_containers = Some(attached);
        Ok(agent)
    }

    /// Starts an agent that runs its tasks by the given executor.
    ///
    /// # Errors
    /// When the state directory cannot be used.
    pub fn start_with(
        config: Config,
        driver: Box<dyn DataplaneDriver>,
        executor: Arc<dyn Executor>,
    ) -> Result<Self, StartError> {
        let error = |path: &PathBuf| {
            let path = path.clone();
            move |source| StartError { path, source }
        };
        make_private(&config.state_dir).map_err(error(&config.state_dir))?;
        let tasks = config.state_dir.join(TASKS);
        let files = TaskFiles::open(tasks.clone()).map_err(error(&tasks))?;
        let file = config.state_dir.join(MANAGERS);
        let managers = Managers::open(file.clone(), config.managers).map_err(error(&file))?;

        let (notifications, conditions) = (Notifications::new(), Conditions::default());
        let own = config.private_addr.or_else(|| config.data_path_addr.parse().ok());
        let own = own.map(|address| SocketAddr::new(address, config.data_path_port));
        let handles = driver.handles();
        let measured = MeasuredTasks::new(handles.meter);
        let mut housekeeping = JoinSet::new();
        housekeeping.spawn(supervise("flow-sweep", sweep_flows(measured.clone())));
        let ipsec = IpsecSender::new(handles.ipsec_peers);
        // The data plane and the probes follow each other.
        let (local_view, first_view) = (watch::Sender::default(), oneshot::channel());
        let setup = Setup {
            first_view: first_view.1,
            conditions: conditions.subscribe(),
            local_view: local_view.subscribe(),
            ..Setup::new(&config.node_id, &config.state_dir)
        };
        let dataplane = DataplaneClient::start(driver, setup);
        let seen_by_tasks = local_view.subscribe();
        let wiring = Wiring {
            routes: dataplane.routes.clone(),
            conditions: conditions.subscribe(),
            alone_since: notifications.alone_since.subscribe(),
            local_view,
            first_view: Some(first_view.0),
            wireguard: handles.wireguard,
            ipsec: ipsec.clone(),
            watchdog: handles.watchdog,
            health: dataplane.health.clone(),
            held: dataplane.held.clone(),
            checks: dataplane.checks.clone(),
        };
        let peers = Peers::watch(own, handles.probe_responses, wiring);
        let observations = Observations::default();
        let (ledger, name) = (config.state_dir.join(LEDGER), &config.description.hostname);
        let sampler = Sampler::new(measured.clone(), dataplane.clone(), ledger, name);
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
            dataplane: dataplane.clone(),
            observations: observations.clone(),
        };
        let runtimes =
            Runtimes::open(&config.state_dir, config.runtime, config.docker_socket.clone(), None);
        let engine = (config.runtime == Runtime::Docker).then_some(config.docker_socket);
        let cgroup = config.cgroup_root.map(|root| root.join(native::SHIMS));
        let options = name_server::Options { program: config.shim_exe, cgroup };
        let mut worker = Worker::new(TaskContext {
            secrets: Secrets::new(node.clone()),
            node,
            executor,
            runtimes,
            dataplane: dataplane.clone(),
            name_server: NameServer::start(options, tasks.clone(), dataplane.names.clone()),
            steer: handles.steer,
            accept_cookies: handles.accept_cookies,
            peers: Some(peers.clone()),
            files,
            reporter: Reporter::default(),
            conditions,
            server_ports: ServerPorts::new(seen_by_tasks.clone()),
            local_view: seen_by_tasks,
            observations,
            measured,
            volumes: Volumes::default(),
            eviction: DiskMonitor::watch(config.state_dir.clone()),
            obstacles: Arc::new(Obstacles::watch(
                config.state_dir.clone(),
                engine,
                config.tests_engine,
            )),
            shutdown: ShutdownSignal::default(),
        });
        housekeeping
            .spawn(supervise("host-dns", shoal_runtime::host_servers::follow(tasks.clone())));
        let (found, docker_user_rules) = watch::channel(Vec::new());
        housekeeping.spawn(supervise("docker-user", host::docker_user::follow(found)));
        worker.adopt().map_err(error(&tasks))?;
        let data_path = DataPath::watch(own, dataplane.clone(), peers.receiver(), ipsec);
        peers.begin();
        let paths = data_path.ways(&dataplane, config.data_path_port);
        let request = SessionRequest {
            node_id: config.node_id,
            description: Some(config.description),
            data_path_addr: config.data_path_addr,
            instance: config.instance,
            addr: config.addr,
            ..SessionRequest::default()
        };
        notifications.managers.send_replace(managers.all());
        let restart_notice = watch::Sender::default();
        let session = Session {
            request,
            credentials: config.credentials,
            notifications,
            managers,
            worker,
            publisher,
            reverse_tunnel,
            sampler: sampler.clone(),
            data_path,
            volumes: config.volumes,
            docker_user_rules,
            peers: peers.clone(),
            restart_notice: restart_notice.clone(),
        };
        let handle = AgentHandle {
            dataplane,
            attached_containers: None,
            tasks: access,
            paths,
            peers,
            sampler,
            host_shutdown: session.host_shutdown(),
            standing: session.notifications.standing.subscribe(),
            refused: session.notifications.refused.subscribe(),
            managers: session.notifications.managers.subscribe(),
            alone_since: session.notifications.alone_since.subscribe(),
        };
        let (remove, removed) = oneshot::channel();
        Ok(Self {
            handle,
            session: tokio::spawn(supervise("session", session.run(removed))),
            remove: Some(remove),
            state_dir: config.state_dir,
            restart_notice,
            _housekeeping: housekeeping,
        })
    }

    /// Returns the handle, which may be cloned and kept apart from the agent.
    #[must_use]
    pub const fn handle(&self) -> &AgentHandle {
        &self.handle
    }

    /// Tells the leader that the daemon is expected back soon, so that the node stays ready.
    pub async fn announce_restart(&self) {
        if self.handle.has_session() {
            self.restart_notice.send_replace(RestartNotice::Due);
            let mut restart_notice = self.restart_notice.subscribe();
            let heard =
                restart_notice.wait_for(|restart_notice| *restart_notice == RestartNotice::Heard);
            let _ = tokio::time::timeout(RESTART_NOTICE_TIMEOUT, heard).await;
        }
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
        self.handle.dataplane.stop().await;
        leaving::remove_files(&self.state_dir);
    }

    /// Ends the session and lets the data plane go once its current work is done. Tasks run on, and
    /// the next agent on the same state directory takes them over.
    pub async fn shutdown(mut self) {
        self.session.abort();
        // Its loops must not use the data plane after this returns.
        let _ = (&mut self.session).await;
        self.handle.dataplane.stop().await;
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        self.session.abort();
    }
}
