//! Starts and ends one manager.
//!
//! Raft runs on a runtime of its own, so that a burst of API work cannot starve its heartbeats.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures::Stream;
use futures::future::BoxFuture;
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{InitializeError, RaftError};
use openraft::metrics::RaftMetrics;
use parking_lot::Mutex;
use shoal_api::write::Write as Kind;
use shoal_api::write_result::Result as Of;
use shoal_api::{
    IssuedCertificate, JoinRequest, JoinResponse, LeaveWrite, ManagerAddress, RenewWrite,
};
use shoal_control::{ClockCorrection, Store, cluster_time};
use shoal_identity::{BackupKey, Recovery};
use shoal_loops::{Watchdog, supervise};
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::task::AbortHandle;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::service::Routes;
use tracing::{info, warn};

use crate::backend_names;
use crate::backup::{self, NodeFiles, Source};
use crate::config::Config;
use crate::consensus::address_book::AddressBook;
use crate::consensus::announce::Announcer;
use crate::consensus::leadership_log;
use crate::consensus::links::Links;
use crate::consensus::network::Network;
use crate::consensus::raft_tick;
use crate::consensus::state_machine::Raft;
use crate::consensus::state_machine::{StateMachine, View};
use crate::consensus::timing::AdaptiveTiming;
use crate::consensus::types::Identity;
use crate::consensus::types::{Peer, SnapshotMeta, TypeConfig};
use crate::error::ManagerError;
use crate::founding::Founding;
use crate::leader::{Clocks, LastHeard, Leadership, Mailbox, Reply};
use crate::open_state::{NO_STATE, open_log, open_machine};
use crate::platform::Env;
use crate::raft_runtime::CLOSE_TIMEOUT;
use crate::raft_runtime::RaftRuntime;
use crate::rpc::{self, Shared};
use crate::storage::compaction;
use crate::storage::force;
use crate::storage::identity::{self, LOG};
use crate::storage::key_rotation::KeyRotation;
use crate::storage::log_store;

/// Raft id of the manager that founds a cluster.
const FOUNDER: u64 = 1;
/// How long a new cluster may take: one manager on its own disk.
const INIT_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a leaving leader waits for another to take over.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a step of the leader's loop may last: ten times as long as it takes to schedule a
/// million tasks on 10,000 nodes.
const WATCHDOG_TIMEOUT: Duration = Duration::from_secs(120);

/// One member of the managers' Raft group. Dropped, it stops at once, as if it had been killed.
pub struct Manager {
    shared: Arc<Shared>,
    leadership: AbortHandle,
    /// Of the leader's loop.
    watchdog: Watchdog,
    runtime: RaftRuntime,
}

impl Manager {
    /// Founds a cluster with this manager as its only one, and returns when it leads.
    ///
    /// # Errors
    /// The directory is in use, the disk refuses, or it takes too long.
    pub async fn init(config: Config, founding: Founding) -> Result<Self, ManagerError> {
        let identity = Identity { node_id: config.node_id.clone(), raft_id: FOUNDER };
        let directory = config.state_dir.clone();
        identity::claim(&directory, &config.vault, &identity, Some(&founding))?;
        let (reply, founded) = oneshot::channel();
        let manager = Self::start(config, identity, Some(reply)).await?;
        match tokio::time::timeout(INIT_TIMEOUT, founded).await {
            Ok(Ok(Ok(_))) => Ok(manager),
            Ok(Ok(Err(refusal))) => {
                manager.shutdown().await;
                // Nothing half-made stays behind, so that the next try may be a right one.
                identity::disown(&directory)?;
                Err(ManagerError::Refused { reason: refusal.to_string() })
            }
            Ok(Err(_dropped)) => {
                Err(ManagerError::raft("it stopped during cluster initialization"))
            }
            Err(_late) => {
                Err(ManagerError::Timeout { what: "initializing the cluster", limit: INIT_TIMEOUT })
            }
        }
    }

    /// Starts a manager that was given this Raft id when its node joined or was promoted. It must
    /// be served at once: the leader brings it up to date and then lets it vote, see
    /// [`Manager::joined`].
    ///
    /// # Errors
    /// The directory is in use, or the disk refuses.
    pub async fn join(config: Config, raft_id: u64) -> Result<Self, ManagerError> {
        let identity = Identity { node_id: config.node_id.clone(), raft_id };
        identity::claim(&config.state_dir, &config.vault, &identity, None)?;
        Self::start(config, identity, None).await
    }

    /// Goes on from the disk.
    ///
    /// # Errors
    /// The directory holds no state, another node's, a damaged one, or only a part of one.
    pub async fn restart(config: Config) -> Result<Self, ManagerError> {
        force::finish(&config.state_dir)?;
        let identity = Self::own(&config)?;
        Self::start(config, identity, None).await
    }

    /// Goes on from the disk as the cluster's only manager, with all that this one has stored,
    /// committed or not. The other managers become workers, and are superseded as managers.
    ///
    /// * `node` - this manager's own, with the address that it is reached by now.
    ///
    /// # Errors
    /// As [`Manager::restart`]; a failure leaves the state as it was, or as it should become.
    pub async fn force_new_cluster(
        config: Config,
        node: JoinRequest,
    ) -> Result<Self, ManagerError> {
        force::finish(&config.state_dir)?;
        let identity = Self::own(&config)?;
        let (directory, vault) = (config.state_dir.clone(), config.vault.clone());
        let (addr, known) = (config.advertise_addr.clone(), config.credentials.known_epoch());
        let rewrite = move || {
            force::rewrite(&directory, &vault, &identity, &node, &addr, known, &mut |_step| Ok(()))
        };
        let rewritten = tokio::task::spawn_blocking(rewrite).await;
        let identity = rewritten.map_err(ManagerError::raft)??;
        Self::start(config, identity, None).await
    }

    /// Whose state the directory holds: this node's.
    fn own(config: &Config) -> Result<Identity, ManagerError> {
        let directory = || config.state_dir.clone();
        let Some(identity) = identity::load(&config.state_dir)? else {
            return Err(ManagerError::NoState { directory: directory() });
        };
        if identity.node_id != config.node_id {
            let (found, expected) = (identity.node_id, config.node_id.clone());
            return Err(ManagerError::AnotherNode { directory: directory(), found, expected });
        }
        Ok(identity)
    }

    async fn start(
        config: Config,
        identity: Identity,
        founding: Option<Reply>,
    ) -> Result<Self, ManagerError> {
        let Config { state_dir, node_id, advertise_addr, timings, vault, credentials, join_addrs } =
            config;
        let raft_id = identity.raft_id;
        let founder = identity::founding(&state_dir, &vault)?;
        let forced = identity::forced(&state_dir, &vault)?;
        let raft_config = timings.raft().validate().map_err(ManagerError::raft)?;
        let view = Arc::new(View::default());
        let log = open_log(&state_dir.join(LOG), &vault, &identity).await?;
        let disk = log.trouble();
        let machine = open_machine(&state_dir, &vault, &view, &log)?;
        if let Some(recovery) = view.store().cluster().and_then(|cluster| Recovery::of(cluster)) {
            credentials.enter(recovery);
        }
        let kept_log = log.clone();
        let key_rotation = KeyRotation {
            directory: state_dir.clone(),
            raft_id,
            vault,
            log: log.clone(),
            machine: machine.clone(),
            view: view.clone(),
        };
        let book = Arc::new(AddressBook::new(ManagerAddress {
            raft_id,
            node_id: node_id.clone(),
            addr: advertise_addr.clone(),
            generation: generation(),
        }));
        let runtime = RaftRuntime::new().map_err(|e| ManagerError::io("run", &state_dir, e))?;
        let env = Env::default();
        let clocks = Clocks::new(env.clone());
        let timing = AdaptiveTiming::new(timings.clone(), view.clone());
        let links = Links::new(book.clone(), credentials.clone(), timing.clone());
        let raft = {
            let network = Network {
                id: raft_id,
                view: view.clone(),
                links: links.clone(),
                credentials: credentials.clone(),
                clocks: clocks.clone(),
                timing: timing.clone(),
            };
            let start = Raft::new(raft_id, Arc::new(raft_config), network, log, machine);
            runtime.spawn(start).await.map_err(ManagerError::raft)?
        };
        let raft = raft.map_err(ManagerError::raft)?;
        if founder.is_some() {
            let members = BTreeMap::from([(raft_id, Peer { addr: advertise_addr })]);
            match raft.initialize(members).await {
                // Already done, before a restart.
                Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {}
                Err(failure) => return Err(ManagerError::raft(failure)),
            }
        }
        info!(raft.id = raft_id, "manager started");
        let shared = Arc::new(Shared {
            raft: raft.clone(),
            raft_id,
            node_id,
            view: view.clone(),
            disk,
            mailbox: Mailbox::default(),
            last_heard: LastHeard::new(env.clone()),
            clocks: clocks.clone(),
            credentials: credentials.clone(),
            book: book.clone(),
            line: rpc::Line::default(),
            logs: Arc::default(),
            proxy: Arc::default(),
            samples: Arc::default(),
            snapshots: Semaphore::new(rpc::raft::SNAPSHOTS),
            links: links.clone(),
            timing: timing.clone(),
        });
        let announcer = Announcer {
            raft: raft.clone(),
            view: view.clone(),
            book,
            mailbox: shared.mailbox.clone(),
            last_heard: shared.last_heard.clone(),
            credentials,
            join_addrs,
            timing: timing.clone(),
        };
        let limits =
            compaction::Limits { interval: timings.snapshot_after, kept: timings.kept_entries };
        runtime.spawn(supervise("announcer", announcer.run()));
        let raft_tick =
            raft_tick::run(raft.clone(), shared.last_heard.clone(), timing.clone(), env.clone());
        runtime.spawn(supervise("pacemaker", raft_tick));
        runtime.spawn(supervise("links", links.follow(raft.clone())));
        runtime.spawn(supervise("chronicle", leadership_log::run(shared.clone())));
        let fitting = move |upto, bytes| kept_log.fitting(upto, bytes);
        let compaction = compaction::run(raft.clone(), fitting, view.clone(), limits);
        runtime.spawn(supervise("compaction", compaction));
        let names = backend_names::run(view.clone(), shared.mailbox.clone());
        runtime.spawn(supervise("backend-names", names));
        let leadership = Leadership {
            raft,
            env,
            raft_id,
            view,
            mailbox: shared.mailbox.clone(),
            last_heard: shared.last_heard.clone(),
            clocks,
            bootstrap: founder.map(Founding::into_control),
            forced,
            founding: Mutex::new(founding),
            agent_heartbeat: timings.agent_heartbeat,
            timing,
        };
        let watchdog = Watchdog::default();
        let leadership = watchdog.clone().count(supervise("leader", leadership.run()));
        let leadership = runtime.spawn(leadership).abort_handle();
        runtime.spawn(supervise("keeper", key_rotation.run()));
        Ok(Self { shared, leadership, watchdog, runtime })
    }

    /// What to serve at the advertised address. Turn Nagle's algorithm off there: Raft waits for
    /// every small answer.
    #[must_use]
    pub fn services(&self) -> Routes {
        rpc::routes(&self.shared)
    }

    /// What to serve on the machine's own socket: `Control`, in the name of this node.
    #[must_use]
    pub fn local_services(&self) -> Routes {
        rpc::local_routes(&self.shared)
    }

    /// Waits until this manager may vote and knows the leader.
    ///
    /// # Errors
    /// It took longer than `limit`, or Raft stopped.
    pub async fn joined(&self, limit: Duration) -> Result<(), ManagerError> {
        let raft_id = self.shared.raft_id;
        let is_member = |metrics: &RaftMetrics<TypeConfig>| {
            let members = &metrics.committed_membership_config;
            members.membership().voter_ids().any(|id| id == raft_id)
                && members.log_id() == metrics.membership_config.log_id()
                && metrics.current_leader.is_some()
        };
        self.until(limit, "joining the Raft cluster", is_member).await
    }

    /// `host:port` of the leader, as far as this manager knows.
    #[must_use]
    pub fn leader_addr(&self) -> Option<String> {
        rpc::leader_addr(&self.shared)
    }

    /// Takes this node's manager out of Raft and its node down, for good. The cluster refuses where
    /// too few managers would be left.
    ///
    /// # Errors
    /// The leader refused, or there is none.
    pub async fn leave(&self) -> Result<(), Status> {
        let node_id = self.shared.node_id.clone();
        rpc::write(&self.shared, Kind::Leave(LeaveWrite { node_id })).await.map(drop)
    }

    /// A new certificate for this node's own key, where its old one serves no more: after a restore
    /// it may have expired. Others ask by `Ca.Renew`.
    ///
    /// # Errors
    /// The leader refused, or there is none.
    pub async fn renew(&self, csr: Vec<u8>) -> Result<IssuedCertificate, Status> {
        let renew = RenewWrite { node_id: self.shared.node_id.clone(), csr, expired: false };
        match rpc::write(&self.shared, Kind::Renew(renew)).await?.result {
            Some(Of::Joined(JoinResponse { certificate: Some(certificate), .. })) => {
                Ok(certificate)
            }
            _ => Err(rpc::status::unexpected()),
        }
    }

    /// A certificate by this manager alone, for one whose own is not valid by its clock. It is
    /// valid whenever that one is, and for the next hour. With it the managers find each other, and
    /// then a leader that gives a proper one. It rests on one clock, so it must not be stored.
    ///
    /// # Errors
    /// This manager does not have the key of the cluster's root.
    pub async fn stopgap(&self, csr: &[u8]) -> Result<IssuedCertificate, Status> {
        rpc::stopgap(&self.shared, csr).await
    }

    /// Node ids of the managers that the leader reaches, itself among them.
    ///
    /// # Errors
    /// There is no leader.
    pub async fn reachable(&self) -> Result<Vec<String>, Status> {
        rpc::reachable(&self.shared).await
    }

    /// Whether this manager leads and serves.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.shared.mailbox.is_open()
    }

    /// Whether this host's clock is behind what the cluster has stored.
    #[must_use]
    pub fn is_clock_behind(&self) -> bool {
        let own = crate::platform::wall();
        ClockCorrection::is_worthwhile(own, cluster_time(&self.shared.view.store(), own, &[]))
    }

    /// Id under which it takes part in Raft.
    #[must_use]
    pub fn raft_id(&self) -> u64 {
        self.shared.raft_id
    }

    /// Id of the cluster, once this manager knows it.
    #[must_use]
    pub fn cluster_id(&self) -> Option<String> {
        self.shared.view.cluster_id()
    }

    /// Index of the newest entry in this manager's store.
    #[must_use]
    pub fn applied_index(&self) -> u64 {
        *self.shared.view.events.applied().borrow()
    }

    /// Returns, with the reason, when Raft cannot go on, or the leader's loop is stuck in a step
    /// while Raft goes on leading; the process should end then.
    pub async fn stopped(&self) -> String {
        tokio::select! {
            reason = self.raft_stopped() => reason,
            () = self.watchdog.stuck(WATCHDOG_TIMEOUT) => "the leader's control loop is \
                stalled".into(),
        }
    }

    async fn raft_stopped(&self) -> String {
        // Not the whole metrics, which change with each heartbeat.
        let mut seldom = self.shared.raft.server_metrics();
        while seldom.changed().await.is_ok() {}
        match &self.shared.raft.metrics().borrow_watched().running_state {
            Err(fatal) => fatal.to_string(),
            Ok(()) => "Raft has stopped".into(),
        }
    }

    /// This manager's state as a sealed file, in pieces: what it has applied by now, with or
    /// without a quorum. It goes on meanwhile.
    ///
    /// * `files` - who this manager is, as the daemon keeps it.
    ///
    /// # Errors
    /// Raft has stopped, or this manager has not received the cluster's state yet. The pieces end
    /// with an error when the state cannot be encoded.
    pub async fn backup(
        &self,
        key: BackupKey,
        files: NodeFiles,
    ) -> Result<impl Stream<Item = io::Result<Vec<u8>>> + use<>, ManagerError> {
        let now = self.shared.raft.with_state_machine(now).await;
        let (meta, store) = now.map_err(ManagerError::raft)?;
        if store.cluster().is_none() {
            return Err(ManagerError::Refused { reason: NO_STATE.into() });
        }
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let created_at_ns = u64::try_from(since_epoch.as_nanos()).unwrap_or(u64::MAX);
        let identity =
            Identity { node_id: self.shared.node_id.clone(), raft_id: self.shared.raft_id };
        let source = Source { identity, files, created_at_ns, meta, store };
        // Two pieces wait, so that a slow reader holds the writer back and not the memory.
        let (pieces, taken) = mpsc::channel(2);
        tokio::task::spawn_blocking(move || {
            let keep = |piece| pieces.blocking_send(Ok(piece)).is_ok();
            if let Err(failure) = backup::write(source, &key, keep) {
                drop(pieces.blocking_send(Err(failure)));
            }
        });
        Ok(ReceiverStream::new(taken))
    }

    /// Hands leadership over, writes what is left, and ends.
    pub async fn shutdown(&self) {
        if self.shared.credentials.superseded_by().is_none() {
            self.hand_over().await;
        }
        self.leadership.abort();
        if let Err(failure) = self.shared.raft.shutdown().await {
            warn!(%failure, "Raft did not shut down cleanly");
        }
        let disk = self.shared.disk.clone();
        self.runtime.shutdown().await;
        if tokio::time::timeout(CLOSE_TIMEOUT, log_store::closed(disk)).await.is_err() {
            warn!("the log is not closed yet");
        }
    }

    /// Followers would notice a missing leader only after their election time-out.
    async fn hand_over(&self) {
        let to = {
            let metrics = self.shared.raft.metrics();
            let now = metrics.borrow_watched();
            let voters: Vec<u64> = now.membership_config.membership().voter_ids().collect();
            let progress = now.replication.clone().unwrap_or_default();
            let others = progress.into_iter().filter(|(id, matched)| {
                *id != self.shared.raft_id && matched.is_some() && voters.contains(id)
            });
            others.max_by_key(|(_, matched)| *matched).map(|(id, _)| id)
        };
        let Some(to) = to else { return };
        if let Err(failure) = self.shared.raft.trigger().transfer_leader(to).await {
            warn!(%failure, "leadership transfer failed");
            return;
        }
        let handed_over = |metrics: &RaftMetrics<TypeConfig>| metrics.state != ServerState::Leader;
        if self.until(TRANSFER_TIMEOUT, "transferring leadership", handed_over).await.is_err() {
            warn!("leadership transfer timed out");
        }
    }

    async fn until(
        &self,
        limit: Duration,
        what: &'static str,
        holds: impl Fn(&RaftMetrics<TypeConfig>) -> bool,
    ) -> Result<(), ManagerError> {
        let mut metrics = self.shared.raft.metrics();
        let wait = async {
            loop {
                {
                    let now = metrics.borrow_and_update();
                    if let Err(fatal) = &now.running_state {
                        return Err(ManagerError::raft(fatal));
                    }
                    if holds(&now) {
                        return Ok(());
                    }
                }
                if metrics.changed().await.is_err() {
                    return Err(ManagerError::raft("it has stopped"));
                }
            }
        };
        let result = tokio::time::timeout(limit, wait).await;
        result.map_err(|_late| ManagerError::Timeout { what, limit })?
    }
}

fn now(machine: &mut StateMachine) -> BoxFuture<'_, (SnapshotMeta, Store)> {
    Box::pin(std::future::ready(machine.now()))
}

/// Tells a later start of a manager from an earlier one.
fn generation() -> u64 {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since_epoch.as_nanos()).unwrap_or(u64::MAX)
}
