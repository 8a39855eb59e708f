//! The components that run on a cluster member, and their start.
//!
//! In the order data plane, manager, port, agent. Each function leaves what it started in
//! `Running`, so that whoever gives up stops it there.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use shoal_agent::{Agent, DataplaneClient};
use shoal_api::{JoinRequest, NodeSpec};
use shoal_config::{ImagePull, Replies, Xdp};
use shoal_dataplane::{Dataplane, Options, ReplyMode, XdpMode};
use shoal_loops::{End, supervise};
use shoal_manager::{Manager, Vault};
use shoal_transport::Credentials;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tracing::{info, warn};

use super::addresses::on_the_wire;
use super::{Cluster, MembershipView, Serving, role};
use crate::daemon::manager_gateway::Behind;
use crate::daemon::state::{Record, Role};
use crate::daemon::{host, sockets};

/// How long one look lasts whether a manager was let in, before it is logged and looked again.
pub(super) const LET_IN: Duration = Duration::from_secs(20);
/// Between two such looks when one ends at once.
const PAUSE: Duration = Duration::from_secs(2);

impl Cluster {
    /// Loads the data plane of a node that was in no cluster: one that loaded in part is taken
    /// away.
    pub(super) async fn fresh_dataplane(&self, record: &Record) -> anyhow::Result<Dataplane> {
        let preload = self.0.preload.lock().await.take();
        let dataplane = Dataplane::load_with(self.options(record), preload).await;
        if dataplane.is_err() {
            self.unload(record).await;
        }
        Ok(dataplane?)
    }

    pub(super) fn options(&self, record: &Record) -> Options {
        let config = &self.0.config;
        Options {
            uplinks: config.uplinks.clone(),
            vxlan_port: record.data_path_port,
            xdp: match config.xdp {
                Xdp::Auto => XdpMode::Auto,
                Xdp::Boot => XdpMode::Boot,
                Xdp::Native => XdpMode::Native,
                Xdp::Generic => XdpMode::Generic,
                Xdp::Off => XdpMode::Off,
            },
            replies: match config.replies {
                Replies::Tunnel => ReplyMode::Tunnel,
                Replies::Dsr => ReplyMode::Dsr,
                Replies::Auto => ReplyMode::Auto,
            },
            host_listeners: Some(config.state_dir.join("host-listeners")),
            xdp_boot_list: Some(crate::daemon::state::xdp_boot_list(&config.state_dir)),
            flows_max: config.flows_max,
            dsr_uplinks: config.dsr_uplinks.clone(),
            data_path_allow: config.data_path_allow.clone(),
            wireguard: host::wireguard(config),
            publish_on: config.publish_on.clone(),
            ..Options::new(
                &config.pin_dir,
                record.data_path_private.unwrap_or(record.data_path_addr),
            )
        }
    }

    /// This node's data plane, for whoever looks at it: its owner's handle, and where it lies.
    ///
    /// # Errors
    /// There is none: the node is in no cluster, or a manager that is locked.
    pub fn dataplane(&self) -> anyhow::Result<(DataplaneClient, Options)> {
        let MembershipView { record, agent, .. } = self.look();
        let both =
            agent.map(|agent| agent.dataplane).zip(record.map(|record| self.options(&record)));
        both.context(
            "this node has no data plane now: it is not part of a cluster, or waits for `shoal \
             unlock`",
        )
    }

    /// This node as it presents itself to a cluster.
    pub(super) fn join_request(&self, record: &Record) -> JoinRequest {
        let description = self.description();
        let spec = NodeSpec {
            name: description.hostname.clone(),
            role: role(record.role).into(),
            availability: on_the_wire(record.availability).into(),
            ..NodeSpec::default()
        };
        JoinRequest {
            node_id: record.node_id.clone(),
            spec: Some(spec),
            description: Some(description),
            addr: record.advertise_addr.clone(),
            data_path_addr: record.data_path_addr.to_string(),
            data_path_port: record.data_path_port.into(),
            ..JoinRequest::default()
        }
    }

    /// Reads what this node shows to others, and shows it.
    pub(super) fn credentials(&self, vault: Option<&Vault>) -> anyhow::Result<Credentials> {
        let held = self.0.certificates.load(vault)?;
        let credentials = Credentials::new(&held.chain_pem, &held.key, &held.roots_pem)
            .context("the certificates in the state directory cannot be used")?;
        self.0.certificates.load_recovery()?.into_iter().for_each(|it| credentials.learn(it));
        self.seen().credentials = Some(credentials.clone());
        Ok(credentials)
    }

    pub(super) fn manager_config(
        &self,
        record: &Record,
        vault: &Vault,
        credentials: &Credentials,
    ) -> shoal_manager::Config {
        shoal_manager::Config {
            state_dir: self.raft_dir(),
            node_id: record.node_id.clone(),
            advertise_addr: record.advertise_addr.clone(),
            timings: shoal_manager::Timings::default(),
            vault: vault.clone(),
            credentials: credentials.clone(),
            join_addrs: record.known(),
        }
    }

    /// Goes on as a member: data plane, agent and, with a vault, the manager.
    pub(super) async fn go_on(&self, record: Record, vault: Option<Vault>) -> anyhow::Result<()> {
        self.remember(&record);
        let record = self.readdressed(record)?;
        let credentials = self.credentials(vault.as_ref())?;
        let listener = match record.role {
            Role::Manager => Some(sockets::listen(record.listen_addr).await?),
            Role::Worker => None,
        };
        // On another thread: loading programs blocks this one.
        let mut holding = JoinSet::new();
        holding.spawn(shoal_agent::hold_session(&self.agent_config(&record, &credentials)));
        let dataplane = Dataplane::load(self.options(&record)).await?;
        if let (Some(vault), Some(listener)) = (vault, listener) {
            // It has voted under this Raft id; with an empty log it could vote again and undo what
            // was committed.
            anyhow::ensure!(
                shoal_manager::has_state(&self.raft_dir()),
                "{} is missing, so this node cannot resume as a manager: restore it from a \
                 backup, or remove all of {} except `volumes` and join again as a new node (see \
                 \"Recover a damaged manager\" in docs/operations.md)",
                self.raft_dir().display(),
                self.0.state.path().display()
            );
            // A node that was promoted, and killed then, has it open.
            self.0.certificates.seal(&vault)?;
            let config = self.manager_config(&record, &vault, &credentials);
            let manager = Arc::new(Manager::restart(config).await?);
            self.serve(&manager, vault, listener, &credentials).await;
            self.0.gate.set(Behind::Manager(manager.local_services()));
            self.fence(&credentials).await;
        }
        holding.shutdown().await;
        self.start_agent(&record, dataplane, &credentials).await?;
        if record.role == Role::Worker {
            self.0.gate.set(Behind::Worker);
        }
        self.keep().await;
        Ok(())
    }

    /// Serves a manager and watches it.
    pub(super) async fn serve(
        &self,
        manager: &Arc<Manager>,
        vault: Vault,
        listener: TcpListener,
        credentials: &Credentials,
    ) {
        let watched = Arc::clone(manager);
        let watcher = async move { End::Failed(watched.stopped().await) };
        self.0.running.lock().await.manager = Some(Serving {
            manager: Arc::clone(manager),
            vault,
            port: sockets::serve(listener, credentials, manager.services()),
            watchers: vec![tokio::spawn(supervise("manager", watcher))],
        });
    }

    /// Opens the gate when the managers have let this one in, and does what else is to be done
    /// then.
    pub(super) async fn when_let_in(
        &self,
        manager: &Arc<Manager>,
        then: impl Future<Output = ()> + Send + 'static,
    ) {
        let (manager, cluster) = (Arc::clone(manager), self.clone());
        let waiting = async move {
            while let Err(error) = manager.joined(LET_IN).await {
                warn!(%error, "waiting to join the Raft cluster");
                // An error that comes at once must not be asked for in a loop.
                tokio::time::sleep(PAUSE).await;
            }
            cluster.0.gate.set(Behind::Manager(manager.local_services()));
            info!("joined the Raft cluster");
            then.await;
            End::Told
        };
        if let Some(serving) = &mut self.0.running.lock().await.manager {
            serving.watchers.push(tokio::spawn(supervise("entrance", waiting)));
        }
    }

    fn agent_config(&self, record: &Record, credentials: &Credentials) -> shoal_agent::Config {
        // Its own manager first: no other host need be up for the tasks of this one.
        let own = (record.role == Role::Manager).then(|| record.own_manager_addr());
        shoal_agent::Config {
            node_id: record.node_id.clone(),
            state_dir: self.0.state.path().to_owned(),
            managers: own.into_iter().chain(record.known()).collect(),
            description: self.description(),
            data_path_addr: record.data_path_addr.to_string(),
            private_addr: record.data_path_private,
            data_path_port: record.data_path_port,
            cgroup_root: host::cgroup_root(&self.0.config),
            images: self.0.images.clone(),
            shim_exe: shoal_shim::own_program(),
            runtime: self.0.runtime.runtime,
            docker_socket: self.0.config.docker_socket.clone(),
            prefer_local_images: self.0.config.image_pull == ImagePull::Missing,
            tests_engine: self.0.runtime.is_inherited,
            answer: self.0.answer.clone(),
            volumes: self.0.volumes.clone(),
            credentials: credentials.clone(),
            addr: record.advertise_addr.clone(),
            instance: self.0.instance.clone(),
        }
    }

    pub(super) async fn start_agent(
        &self,
        record: &Record,
        dataplane: Dataplane,
        credentials: &Credentials,
    ) -> anyhow::Result<()> {
        let config = self.agent_config(record, credentials);
        let agent =
            Agent::start(config, Box::new(dataplane)).context("failed to start the agent")?;
        self.seen().agent = Some(agent.handle().clone());
        self.0.running.lock().await.agent = Some(agent);
        Ok(())
    }
}
