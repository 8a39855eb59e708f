//! One start of a manager on a host: the product's own parts on a simulated machine; gone when the
//! power fails.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Instant;

use futures::future::{AbortHandle, abortable};
use openraft::AsyncRuntime;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{InitializeError, RaftError};
use openraft_rt_sim::SimRuntime;
use parking_lot::Mutex;
use shoal_control::Founding;
use shoal_manager::Timings;
use shoal_manager::parts::{
    AdaptiveTiming, Clocks, Env, LastHeard, Leadership, Limits, Mailbox, SnapshotStore as _,
    StateMachine, View, compaction, raft_tick,
};

use super::disk::Mount;
use super::host::Host;
use super::log_store::LogStore;
use super::raft_net::Network;
use super::snapshot_store::SnapshotFile;
use super::surroundings::Seat;
use super::types::{Raft, host_of, peer_on};
use super::world::World;

/// Few entries between two snapshots and behind one, so that followers often need a snapshot.
const LIMITS: Limits = Limits { interval: 30, kept: 5 };

/// A manager that runs.
pub(super) struct Running {
    pub(super) host: Arc<Host>,
    pub(super) raft_id: u64,
    pub(super) raft: Raft,
    pub(super) view: Arc<View>,
    pub(super) mailbox: Mailbox,
    pub(super) last_heard: LastHeard,
    pub(super) timing: AdaptiveTiming,
    pub(super) log: LogStore,
    mount: Mount,
    loops: Mutex<Vec<AbortHandle>>,
}

/// What a manager is started as.
#[derive(Clone)]
pub(super) struct Start {
    pub(super) node_id: String,
    pub(super) raft_id: u64,
    /// Of the manager that founds the cluster, also after it was restarted.
    pub(super) founding: Option<Founding>,
}

impl Running {
    /// Whether the power is still on.
    pub(super) fn is_live(&self) -> bool {
        self.mount.is_live()
    }

    /// Index of the newest applied entry, with or without changes.
    pub(super) fn applied(&self) -> u64 {
        *self.view.events.applied().borrow()
    }

    /// Raft id and host of the leader, as this manager knows it.
    pub(super) fn leader(&self) -> Option<(u64, u32)> {
        let metrics = self.raft.metrics();
        let now = metrics.borrow_watched();
        let id = now.current_leader?;
        Some((id, host_of(now.membership_config.membership().get_node(&id)?)))
    }

    /// Ends what is left of a manager whose disk is gone.
    pub(super) fn stop(&self) {
        self.loops.lock().drain(..).for_each(|task| task.abort());
        let raft = self.raft.clone();
        drop(SimRuntime::spawn(async move { drop(raft.shutdown().await) }));
    }

    /// Runs a loop until the power fails. The checker hears of one that ends before.
    fn keep(
        &self,
        world: &Arc<World>,
        name: &'static str,
        work: impl Future<Output: Send + 'static> + Send + 'static,
    ) {
        let (work, handle) = abortable(work);
        self.loops.lock().push(handle);
        let task = SimRuntime::spawn(work);
        let (world, mount, raft) = (world.clone(), self.mount.clone(), self.raft.clone());
        drop(SimRuntime::spawn(async move {
            let ended = task.await;
            let now = raft.metrics().borrow_watched().clone();
            let why = match (ended, now.running_state) {
                (Err(panic), _) => panic.to_string(),
                _ if !mount.is_live() => return,
                (_, Err(fatal)) => format!("Raft ended: {fatal}"),
                (_, Ok(())) => "it returned".to_owned(),
            };
            world.checker.complain(format!("the loop {name} of {} ended: {why}", now.id));
        }));
    }
}

/// Starts a manager from what the host's disk holds.
///
/// # Errors
/// The disk holds nonsense, or the power failed meanwhile.
pub(super) async fn start(
    world: &Arc<World>,
    host: &Arc<Host>,
    start: Start,
) -> Result<(), String> {
    let Start { node_id, raft_id, founding } = start;
    if !host.is_powered() {
        return Ok(());
    }
    let fail = |what: &(dyn Display + Sync)| format!("{node_id} cannot start: {what}");
    let mount = host.disk.mount();
    let env = Env(Arc::new(Seat {
        world: Arc::downgrade(world),
        host: host.clone(),
        mount: mount.clone(),
        raft_id,
        origin: Instant::now(),
        breaker: Mutex::default(),
    }));
    let log = LogStore::open(world, &mount, raft_id).map_err(|e| fail(&e))?;
    let view = Arc::new(View::default());
    let snapshot_store = SnapshotFile(mount.clone());
    let stored = snapshot_store.load().await.map_err(|e| fail(&e))?;
    let machine = StateMachine::new(snapshot_store, stored.as_deref(), view.clone(), env.clone());
    let machine = machine.map_err(|e| fail(&e))?;
    let timings = Timings::default();
    // Raft reads the runtime's clock, which is right; this host's is not.
    let skewed = Timings { lease: host.clock.takes(timings.lease), ..timings.clone() };
    let config = Arc::new(skewed.raft().validate().map_err(|e| fail(&e))?);
    let timing = AdaptiveTiming::new(timings.clone(), view.clone());
    // The probes that measure it are gRPC calls, and not simulated.
    timing.measured(0, world.rules.round_trip);
    let clocks = Clocks::new(env.clone());
    let network = Network {
        world: Arc::downgrade(world),
        mount: mount.clone(),
        host: host.number,
        raft_id,
        clocks: clocks.clone(),
    };
    let raft = Raft::new(raft_id, config, network, log.clone(), machine).await;
    let raft = raft.map_err(|e| fail(&e))?;
    let running = Arc::new(Running {
        host: host.clone(),
        raft_id,
        raft: raft.clone(),
        view: view.clone(),
        mailbox: Mailbox::default(),
        last_heard: LastHeard::new(env.clone()),
        timing: timing.clone(),
        log,
        mount,
        loops: Mutex::default(),
    });
    if founding.is_some() && running.is_live() {
        match raft.initialize(BTreeMap::from([(raft_id, peer_on(host.number))])).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {}
            Err(failure) if running.is_live() => return Err(fail(&failure)),
            Err(_) => {}
        }
    }
    if !running.is_live() {
        running.stop();
        return Ok(());
    }
    *host.running.lock() = Some(running.clone());
    let last_heard = running.last_heard.clone();
    let beats = raft_tick(raft.clone(), last_heard.clone(), timing.clone(), env.clone());
    running.keep(world, "pacemaker", beats);
    let all_fit = |_upto, _bytes| u64::MAX;
    running.keep(world, "compaction", compaction(raft.clone(), all_fit, view.clone(), LIMITS));
    let leadership = Leadership {
        raft,
        env,
        raft_id,
        view,
        mailbox: running.mailbox.clone(),
        last_heard,
        clocks,
        bootstrap: founding,
        forced: None,
        founding: Mutex::new(None),
        agent_heartbeat: timings.agent_heartbeat,
        timing,
    };
    running.keep(world, "leader", leadership.run());
    Ok(())
}
