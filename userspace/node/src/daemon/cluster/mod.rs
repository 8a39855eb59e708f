//! This node's membership, from none to active, and what runs because of it.
//!
//! A member has a data plane, an agent and, where it is a manager, a manager with its port. They
//! start in the order data plane, manager, port, agent, and only after all that can be wrong with
//! the machine was tried; a failed `init` or `join` takes back what it made. Each way in, out and
//! between roles has a file of its own; whoever changes the membership holds `changing`.

mod address_change;
mod addresses;
mod backups;
mod cert_renewal;
mod docker_user;
mod fencing;
mod init;
mod joining;
mod leaving;
mod member;
mod roles;
mod settling;
mod unlocking;

use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::Context as _;
use shoal_agent::{Agent, AgentHandle, LookupError, TunnelHandler};
use shoal_api::{
    FindTaskResponse, ListOwnTasksRequest, ListOwnTasksResponse, NodeDescription, NodeRole, Task,
    VolumeReport,
};
use shoal_client::error::sentence;
use shoal_config::Config;
use shoal_dataplane::Preload;
use shoal_images::Images;
use shoal_manager::{Manager, Vault};
use shoal_transport::Credentials;
use tokio::sync::{MutexGuard, watch};
use tokio::task::JoinHandle;
use tracing::{info, warn};

pub use addresses::{AddressRequest, availability};

use super::certificates::Certificates;
use super::host;
use super::manager_gateway::{Behind, Gate};
use super::runtime::Chosen;
use super::state::{Phase, Record, Role, StateDir, Token};

/// How long a command waits for another change to end: longer than the disk needs for a
/// certificate.
const BUSY_TIMEOUT: Duration = Duration::from_secs(2);

/// This node's membership; clones are the same one.
#[derive(Clone)]
pub struct Cluster(Arc<Inner>);

struct Inner {
    config: Config,
    /// What runs this node's new tasks.
    runtime: Chosen,
    state: StateDir,
    certificates: Certificates,
    /// They stay when the node leaves.
    images: Images,
    /// Answers users who come through the managers.
    answer: TunnelHandler,
    /// This host's volumes, for the managers.
    volumes: watch::Receiver<Option<VolumeReport>>,
    /// Tells this start of the daemon from others on copies of the same state.
    instance: String,
    gate: Gate,
    /// NodeIdentity by whoever changes the membership.
    changing: tokio::sync::Mutex<()>,
    /// What `shoal info` sees. Never held over an await.
    seen: Mutex<MembershipView>,
    running: tokio::sync::Mutex<Running>,
    /// The keys of a restored state that no manager runs on yet.
    restored: tokio::sync::Mutex<Option<Vault>>,
    /// The programs for the next `init` or `join`, while the node is in no cluster.
    preload: tokio::sync::Mutex<Option<Preload>>,
}

/// A membership as others see it.
#[derive(Clone, Default)]
pub struct MembershipView {
    /// `None` outside of any cluster.
    pub record: Option<Record>,
    /// `None` while no agent runs.
    pub agent: Option<AgentHandle>,
    /// What this node shows to others.
    pub credentials: Option<Credentials>,
    /// A manager that waits for its unlock key.
    pub locked: bool,
    /// Why a member cannot go on as it should.
    pub trouble: Option<String>,
}

/// What runs; all of it ends with the daemon.
#[derive(Default)]
struct Running {
    manager: Option<Serving>,
    /// The keys of a manager that a forced recovery has stopped.
    fenced: Option<Vault>,
    agent: Option<Agent>,
    /// Keep the certificate and the role, or go on joining.
    watchers: Vec<JoinHandle<()>>,
}

/// A manager and what stands around it.
struct Serving {
    manager: Arc<Manager>,
    vault: Vault,
    /// Answers managers and agents.
    port: JoinHandle<()>,
    /// Tells when it cannot go on; opens the gate when it was let in.
    watchers: Vec<JoinHandle<()>>,
}

/// The role in the wire's words.
pub fn role(role: Role) -> NodeRole {
    match role {
        Role::Worker => NodeRole::Worker,
        Role::Manager => NodeRole::Manager,
    }
}

/// The wire's role in ours.
fn own_role(role: NodeRole) -> Role {
    match role {
        NodeRole::Worker => Role::Worker,
        NodeRole::Manager => Role::Manager,
    }
}

impl Cluster {
    /// A node that is in no cluster yet.
    pub fn new(
        config: Config,
        runtime: Chosen,
        state: StateDir,
        images: Images,
        answer: TunnelHandler,
        volumes: watch::Receiver<Option<VolumeReport>>,
    ) -> Self {
        let inner = Inner {
            config,
            runtime,
            certificates: Certificates::new(state.path()),
            state,
            images,
            answer,
            volumes,
            instance: shoal_api::id::from_bits(rand::random()),
            gate: Gate::default(),
            changing: tokio::sync::Mutex::default(),
            seen: Mutex::default(),
            running: tokio::sync::Mutex::default(),
            restored: tokio::sync::Mutex::default(),
            preload: tokio::sync::Mutex::default(),
        };
        Self(Arc::new(inner))
    }

    /// `Control` on the local socket.
    pub fn gate(&self) -> Gate {
        self.0.gate.clone()
    }

    /// The name that this node has among the others unless they call it otherwise.
    pub fn name(&self) -> String {
        self.description().hostname
    }

    /// What runs this node's tasks, for people.
    pub fn runtime(&self) -> String {
        self.0.runtime.to_string()
    }

    /// Why the node has that runtime.
    pub fn runtime_reason(&self) -> &'static str {
        self.0.runtime.reason
    }

    /// What the managers are told about this machine.
    fn description(&self) -> NodeDescription {
        NodeDescription { runtime: self.runtime(), ..host::description(&self.0.config) }
    }

    /// The membership as it is now.
    pub fn look(&self) -> MembershipView {
        self.seen().clone()
    }

    /// `host:port` of the managers that this node knows.
    pub async fn managers(&self) -> Vec<String> {
        let running = self.0.running.lock().await;
        let mut known = running
            .agent
            .as_ref()
            .map(|agent| agent.handle().managers.borrow().clone())
            .unwrap_or_default();
        if known.is_empty() {
            known = self.seen().record.as_ref().map(Record::known).unwrap_or_default();
        }
        known
    }

    /// Goes on with what the state directory says.
    ///
    /// # Errors
    /// The state is damaged, or the machine lacks what a member needs.
    pub async fn resume(&self) -> anyhow::Result<()> {
        let Some(record) = self.0.state.load()? else {
            self.preload().await;
            return Ok(());
        };
        info!("resuming as {} {}", role(record.role).word(), record.node_id);
        match record.phase {
            Phase::Founding | Phase::Leaving => {
                warn!("the daemon stopped during init or leave; removing the incomplete state");
                self.remember(&record);
                self.take_back().await;
                Ok(())
            }
            Phase::Restored => self.resume_restored(&record).await,
            Phase::Joining if record.role == Role::Worker => self.go_on_joining(record, None).await,
            Phase::Joining | Phase::Active if record.role == Role::Manager => {
                self.resume_manager(record).await
            }
            Phase::Joining | Phase::Active => {
                // A manager that was demoted when the daemon ended.
                super::state::remove(&self.raft_dir())?;
                self.go_on(record, None).await
            }
        }
    }

    /// Tells the cluster that the daemon is about to end, and is expected back.
    pub async fn announce_restart(&self) {
        if let Some(agent) = &self.0.running.lock().await.agent {
            agent.announce_restart().await;
        }
    }

    /// For a host that shuts down: moves traffic away, then stops the tasks.
    pub async fn stop_tasks(&self) {
        let shutdown = self
            .0
            .running
            .lock()
            .await
            .agent
            .as_ref()
            .map(|agent| agent.handle().host_shutdown.clone());
        if let Some(shutdown) = shutdown {
            shutdown.run().await;
        }
    }

    /// Ends what runs; tasks and forwarding stay.
    pub async fn stop(&self) {
        self.0.gate.set(Behind::Pending);
        // They first: one may be about to start something, or another of them.
        loop {
            let watchers = std::mem::take(&mut self.0.running.lock().await.watchers);
            if watchers.is_empty() {
                break;
            }
            for watcher in watchers {
                watcher.abort();
                let _ = watcher.await;
            }
        }
        let Running { manager, agent, fenced: _, watchers: _ } =
            std::mem::take(&mut *self.0.running.lock().await);
        self.seen().agent = None;
        if let Some(agent) = agent {
            agent.shutdown().await;
        }
        if let Some(manager) = manager {
            manager.stop().await;
        }
    }

    /// Waits a moment for another change, as a renewed certificate is one, and refuses beside one
    /// that takes longer.
    async fn change(&self) -> anyhow::Result<MutexGuard<'_, ()>> {
        let changing = tokio::time::timeout(BUSY_TIMEOUT, self.0.changing.lock()).await;
        changing.ok().context("another change of this node's membership is in progress")
    }

    /// Undoes an init or join that failed: this node is in no cluster again.
    async fn take_back(&self) {
        self.stop().await;
        let record = self.seen().record.clone();
        if let Some(record) = record
            && let Err(error) = self.forget(record).await
        {
            warn!(error = sentence(&error), "failed to clean up the previous cluster's state");
        }
    }

    /// The tasks of this node. Their details are known only while the agent runs.
    pub fn own_tasks(&self, request: ListOwnTasksRequest) -> ListOwnTasksResponse {
        let tasks = shoal_agent::own_tasks(self.0.state.path());
        let Some(access) = self.look().agent.map(|agent| agent.tasks).filter(|_| request.details)
        else {
            return ListOwnTasksResponse { tasks, ..ListOwnTasksResponse::default() };
        };
        let details = |task: &Task| (task.id.clone(), access.details(task, request.sizes));
        let (details, networks) = (tasks.iter().map(details).collect(), access.networks(&tasks));
        ListOwnTasksResponse { tasks, details, networks }
    }

    /// Where a running task of this node is.
    pub fn running_task(&self, word: &str) -> Result<FindTaskResponse, LookupError> {
        let found = shoal_agent::running_task(self.0.state.path(), word)?;
        Ok(FindTaskResponse {
            dir: found.dir.display().to_string(),
            container_id: found.container_id.unwrap_or_default(),
            engine_socket: self.0.config.docker_socket.display().to_string(),
        })
    }

    /// Ends a membership of which nothing runs any more: its tasks, its data plane, its files.
    async fn forget(&self, record: Record) -> anyhow::Result<()> {
        let record = Record { phase: Phase::Leaving, token: Token::default(), ..record };
        // A crash from here on is made good at the next start.
        self.0.state.save(&record)?;
        let cgroups = host::cgroup_root(&self.0.config);
        let (images, docker) = (self.0.images.clone(), self.0.config.docker_socket.clone());
        shoal_agent::remove_tasks(self.0.state.path(), cgroups, images, docker).await?;
        self.unload(&record).await;
        *self.0.restored.lock().await = None;
        *self.seen() = MembershipView::default();
        self.0.state.clear()?;
        self.0.gate.set(Behind::Nothing);
        self.preload().await;
        Ok(())
    }

    async fn preload(&self) {
        *self.0.preload.lock().await = Some(Preload::start(self.0.config.flows_max));
    }

    async fn unload(&self, record: &Record) {
        if let Err(error) = shoal_dataplane::unload(&self.options(record)).await {
            warn!(%error, "failed to remove the previous cluster's data plane");
        }
    }

    /// Writes the membership down, and shows it.
    fn save(&self, record: &Record) -> anyhow::Result<()> {
        self.0.state.save(record)?;
        self.remember(record);
        Ok(())
    }

    fn remember(&self, record: &Record) {
        self.seen().record = Some(record.clone());
    }

    fn seen(&self) -> std::sync::MutexGuard<'_, MembershipView> {
        self.0.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Says why this member cannot go on as it should; `None` when it can again.
    fn trouble(&self, trouble: Option<String>) {
        let mut seen = self.seen();
        if seen.trouble != trouble {
            match &trouble {
                Some(reason) => warn!(reason, "node entered the error state"),
                None => info!("node recovered"),
            }
            seen.trouble = trouble;
        }
    }

    fn raft_dir(&self) -> PathBuf {
        self.0.state.path().join("raft")
    }
}

impl Serving {
    async fn stop(self) {
        for watcher in self.watchers {
            // It would take the end of the manager for a failure.
            watcher.abort();
            let _ = watcher.await;
        }
        // The port goes after it: the others answer there while leadership is handed over.
        self.manager.shutdown().await;
        self.port.abort();
        let _ = self.port.await;
    }
}
