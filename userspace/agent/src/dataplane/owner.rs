//! The loop that holds the driver: it turns assignments and the node's own findings into plans,
//! applies them, and serves the commands of [`DataplaneClient`](super::DataplaneClient).

use std::future::ready;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use shoal_api::assignment_change::Item;
use shoal_api::xdp::Forwarded;
use shoal_api::{
    AssignmentChange, Assignments, AssignmentsType, BypassReport, DataplaneStatus, EncryptionPhase,
    RouteNode,
};
use shoal_loops::{Backoff, End};
use shoal_routing::{DataplaneDriver, Gap, LocalView, Pending, State};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep_until};

use super::bypass;
use super::command::{Command, DataplaneError, Nodes, Reply, RingOwners};
use super::interfaces::Interfaces;
use super::outputs::{Health, Outputs, publish};
use super::policy::Enforcer;
use super::routes::Routes;
use super::saved::Saved;
use crate::host::layout::{CALLS, ROUTES};
use crate::task_state::conditions::ByTask;
use crate::traces::Traces;

/// First delay before a failed plan is tried again.
const RETRY_FIRST: Duration = Duration::from_millis(100);
/// Longest delay: an operator who repaired the cause sees the effect soon.
const RETRY_MOST: Duration = Duration::from_secs(5);

/// Between two looks at what changes without an event: the driver's troubles, and the age of
/// former tasks' addresses.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Troubles that the managers are told of: the first ones say enough.
const TROUBLES_MAX: usize = 10;

/// How often the kernel is compared with the plan: it takes some milliseconds, and what it fixes is
/// rare.
const RESYNC_INTERVAL: Duration = Duration::from_secs(30);

/// What the owner starts with.
pub(crate) struct Setup {
    pub(crate) node_id: String,
    /// Where the routes are saved.
    pub(crate) file: PathBuf,
    /// What is known of this node's own tasks.
    pub(crate) conditions: watch::Receiver<ByTask>,
    /// What is known of the other nodes.
    pub(crate) local_view: watch::Receiver<LocalView>,
    /// Ends once these two have what the last daemon knew.
    pub(crate) first_view: oneshot::Receiver<()>,
    pub(crate) resync_every: Duration,
}

impl Setup {
    /// For a node that finds out nothing by itself.
    pub(crate) fn new(node_id: &str, state_dir: &Path) -> Self {
        Self {
            node_id: node_id.to_owned(),
            file: state_dir.join(ROUTES),
            conditions: watch::channel(ByTask::new()).1,
            local_view: watch::channel(LocalView::default()).1,
            first_view: oneshot::channel().1,
            resync_every: RESYNC_INTERVAL,
        }
    }
}

/// Traces that wait for the driver to prepare them. Plans are applied meanwhile.
struct StartingTraces {
    prepared: Pending<()>,
    waiting: Vec<Reply<()>>,
}

/// Who holds the driver.
pub(super) struct Owner {
    driver: Box<dyn DataplaneDriver>,
    setup: Setup,
    state: State,
    /// Those of `state`; `None` until it has any.
    routes: Option<Arc<Routes>>,
    /// Those of `state`, once somebody has asked.
    ring_owners: Option<Arc<RingOwners>>,
    /// Whether `state` is from a manager, and not from disk.
    is_assigned: bool,
    saved: Saved,
    enforcer: Enforcer,
    outputs: Outputs,
    /// Steps that repairs took.
    repairs: u64,
    /// As of the last periodic check, so that plans do not pay for it.
    bypass: Option<BypassReport>,
    xdp_percent: Option<u32>,
    /// What the kernel said when it was asked last, if it refused.
    refusal: Option<String>,
    /// Whether the plans go on from what the kernel held before.
    recalled: bool,
    backoff: Backoff,
    /// When a failed or postponed plan is applied.
    retry_at: Option<Instant>,
    /// When the kernel is compared with the plan next; not before a plan was applied.
    resync_at: Option<Instant>,
    interfaces: Interfaces,
    traces: Traces,
    starting: Option<StartingTraces>,
}

impl Owner {
    pub(super) fn new(driver: Box<dyn DataplaneDriver>, setup: Setup, outputs: Outputs) -> Self {
        Self {
            driver,
            saved: Saved::at(setup.file.clone()),
            enforcer: Enforcer::new(setup.file.with_file_name(CALLS)),
            setup,
            state: State::default(),
            routes: None,
            ring_owners: None,
            is_assigned: false,
            outputs,
            repairs: 0,
            bypass: None,
            xdp_percent: None,
            refusal: None,
            backoff: Backoff::new(RETRY_FIRST, RETRY_MOST),
            recalled: false,
            retry_at: None,
            resync_at: None,
            interfaces: Interfaces::default(),
            traces: Traces::default(),
            starting: None,
        }
    }

    pub(super) async fn run(mut self, mut inbox: mpsc::Receiver<Command>) -> End {
        self.publish_report();
        self.enforcer.restore().await;
        self.restore().await;
        let start = Instant::now();
        let mut look_at = start + CHECK_INTERVAL;
        loop {
            let (retry_at, save_at) = (self.retry_at, self.saved.due());
            let save_calls_at = self.enforcer.file.due();
            // Not while a newer plan is tried again: the old one is not to be repaired.
            let resync_at = self.resync_at.filter(|_| retry_at.is_none());
            // A resync would wait for running changes, and plans with it. So they end first.
            let may_change = resync_at.is_none_or(|at| at > Instant::now());
            let (is_idle, can_start) = (self.interfaces.is_idle(), self.interfaces.can_start());
            tokio::select! {
                // Clients wait for the first two, however many commands do.
                biased;
                Ok(()) = self.setup.local_view.changed() => self.follow_local_view().await,
                Ok(()) = self.setup.conditions.changed() => self.follow_local_view().await,
                () = sleep_until(save_at.unwrap_or_else(Instant::now)), if save_at.is_some() => {
                    self.saved.write(|| self.state.save());
                }
                () = sleep_until(save_calls_at.unwrap_or_else(Instant::now)),
                    if save_calls_at.is_some() => self.enforcer.save(),
                () = sleep_until(retry_at.unwrap_or_else(Instant::now)), if retry_at.is_some() => {
                    self.apply().await;
                }
                () = sleep_until(resync_at.unwrap_or_else(Instant::now)),
                    if resync_at.is_some() && is_idle =>
                {
                    self.resync().await;
                }
                () = sleep_until(look_at) => {
                    // Recalled addresses alone make no plan: it would empty the maps.
                    let has_aged = self.routes.is_some() && self.state.age(start.elapsed());
                    if has_aged && self.retry_at.is_none() {
                        self.apply().await;
                    }
                    self.enforcer.collect(&mut *self.driver, &self.state);
                    self.bypass = bypass::report(&*self.driver, &self.state, &self.setup.node_id);
                    let counters = self.driver.counters().unwrap_or_default();
                    let packets = counters.iter().map(|(name, (packets, _))| (&**name, *packets));
                    self.xdp_percent = Forwarded::of(packets).xdp_percent();
                    self.publish_report();
                    look_at = Instant::now() + CHECK_INTERVAL;
                }
                Some(()) = prepared(self.starting.as_mut()) => self.start_traces().await,
                Some(()) = self.interfaces.ended() => {}
                command = inbox.recv() => match command {
                    Some(Command::Stop(done)) => {
                        self.interfaces.finish(&mut *self.driver).await;
                        self.stop_tracing().await;
                        tokio::join!(self.saved.flush(|| self.state.save()), self.enforcer.flush());
                        drop(self.driver);
                        // Nobody may be waiting any more.
                        let _ = done.send(Ok(()));
                        return End::Told;
                    }
                    Some(command) => self.serve(command).await,
                    None => return End::Told,
                },
                () = ready(()), if can_start && may_change => self.interfaces.start(&mut *self.driver),
            }
        }
    }

    /// Does one thing. Who asked may have gone: then the answer is dropped.
    async fn serve(&mut self, command: Command) {
        match command {
            Command::Assign(assignments, done) => {
                let _ = done.send(self.assign(&assignments).await);
            }
            Command::Change(change, done) => self.interfaces.push(change, done),
            Command::EndSessions(task_id, done) => {
                let _ = done.send(self.driver.end_sessions(&task_id).map_err(DataplaneError::from));
            }
            Command::HostShutsDown => self.driver.host_shuts_down(),
            Command::Probed(carries_foreign, done) => {
                let result = self.driver.probed(carries_foreign).await;
                self.publish_report();
                let _ = done.send(result.map_err(DataplaneError::from));
            }
            Command::LocalBudgets(budgets) => {
                let is_news = self.state.set_local_budgets(budgets);
                if is_news && self.routes.is_some() && self.retry_at.is_none() {
                    self.apply().await;
                }
            }
            Command::Bypass(done) => {
                let _ =
                    done.send(Ok(bypass::info(&*self.driver, &self.state, &self.setup.node_id)));
            }
            Command::Calls(seen, done) => {
                self.enforcer.collect(&mut *self.driver, &self.state);
                let _ = done.send(Ok(self.enforcer.report(seen)));
            }
            Command::Counters(done) => {
                let _ = done.send(self.driver.counters().map_err(DataplaneError::from));
            }
            Command::Status(done) => {
                let _ = done.send(Ok(self.driver.report().dataplane));
            }
            Command::StartXdp(done) => {
                let started = self.driver.start_xdp().await;
                self.publish_report();
                let _ = done.send(started.map_err(DataplaneError::from));
            }
            Command::Directory(done) => {
                let _ = done.send(Ok(self.state.directory()));
            }
            Command::RingOwners(done) => {
                let owners =
                    self.ring_owners.get_or_insert_with(|| Arc::new(ring_owners(&self.state)));
                let _ = done.send(Ok(Arc::clone(owners)));
            }
            Command::Trace(filter, to, done) => {
                self.traces.add(filter, to);
                let starting = self.starting.get_or_insert_with(|| StartingTraces {
                    prepared: self.driver.prepare_trace(),
                    waiting: Vec::new(),
                });
                starting.waiting.push(done);
            }
            // `start_traces` will leave it out.
            Command::Untrace if self.starting.is_some() => {}
            Command::Untrace => {
                self.traces.sweep();
                match self.traces.filter() {
                    None => self.stop_tracing().await,
                    filter => {
                        let teller = self.traces.teller();
                        if let Err(error) = self.driver.trace(filter, &teller).await {
                            tracing::warn!(%error, "failed to narrow the trace filter");
                        }
                    }
                }
            }
            Command::Stop(_) => unreachable!("taken by the loop"),
        }
    }

    async fn assign(&mut self, assignments: &Assignments) -> Result<(), Gap> {
        let before = self.routes.as_ref().map(|routes| routes.index);
        let screened = self.state.host_network_tasks().clone();
        self.enforcer.prepare_for(assignments, &mut *self.driver, &self.state);
        self.state.apply(assignments)?;
        self.enforcer.follow(assignments);
        // The leader's timers change routes without a new index, as in a slow start.
        let is_route = |it: &AssignmentChange| {
            !matches!(
                it.item,
                Some(Item::Task(_) | Item::Secret(_) | Item::Config(_) | Item::Policy(_))
            )
        };
        let is_complete = assignments.r#type() == AssignmentsType::Complete;
        let has_changed = before != Some(self.state.routes_index())
            || screened != *self.state.host_network_tasks()
            || !is_complete && assignments.changes.iter().any(is_route);
        if has_changed {
            self.saved.changed();
        } else if self.is_assigned
            && self.retry_at.is_none()
            && !is_complete
            && self.enforcer.enforce(&mut *self.driver, &self.state).is_ok()
        {
            // They are only about this node's tasks or about policies, and a plan takes time for
            // every service.
            self.outputs.held.send_replace(self.state.index());
            return Ok(());
        }
        self.is_assigned = true;
        self.read_routes();
        self.backoff.reset();
        self.apply().await;
        Ok(())
    }

    /// Goes on from the last daemon's routes, if the kernel still holds them.
    async fn restore(&mut self) {
        let Some(saved) = self.saved.read().await else { return };
        let held = self.driver.held().ok();
        let state = held.and_then(|held| State::restore(&saved, &held, &self.setup.node_id));
        let Some(state) = state else {
            self.state.recall_addresses(&saved);
            return tracing::debug!(
                "the saved routes do not match the BPF maps: waiting for a manager"
            );
        };
        (self.state, self.recalled) = (state, true);
        self.read_routes();
        self.outputs.names.send_replace(self.state.names().clone());
        // Reports are read only from known nodes.
        publish(&self.outputs.nodes, self.others());
        self.outputs.routes.send_replace(self.routes.clone().unwrap_or_default());
        // The kernel's rings may avoid dead hosts and failing backends. Nothing makes a plan until
        // those are known again.
        let _ = (&mut self.setup.first_view).await;
        self.read_local_view();
        self.apply().await;
    }

    fn read_routes(&mut self) {
        self.ring_owners = None;
        self.routes = Some(Arc::new(Routes::of(&self.state, &self.setup.node_id)));
        self.read_local_view();
    }

    /// Returns whether the next plan may be another.
    fn read_local_view(&mut self) -> bool {
        let Some(routes) = &self.routes else { return false };
        let mut local_view = self.setup.local_view.borrow_and_update().clone();
        local_view
            .backends
            .extend(routes.own_conditions(&self.setup.conditions.borrow_and_update()));
        self.state.set_local_view(local_view)
    }

    async fn follow_local_view(&mut self) {
        if self.read_local_view() {
            self.apply().await;
        }
    }

    fn publish_health(&self) {
        let health = Health {
            port: self.state.health_port(),
            unhealthy: self.state.unhealthy(),
            shutdown_delay: self.state.shutdown_delay(),
        };
        let before = self.outputs.health.send_replace(health);
        match health.unhealthy {
            _ if health.port.is_none() || health == before => {}
            Some(why) => tracing::warn!("this node fails health checks: {why}"),
            None => tracing::info!("this node passes health checks"),
        }
    }

    /// Starts the traces that are still wanted.
    async fn start_traces(&mut self) {
        self.traces.sweep();
        let result = self.driver.trace(self.traces.filter(), &self.traces.teller()).await;
        let result = result.map_err(DataplaneError::from);
        if result.is_err() {
            self.traces.clear();
        }
        for done in self.starting.take().into_iter().flat_map(|starting| starting.waiting) {
            let _ = done.send(result.clone());
        }
    }

    async fn stop_tracing(&mut self) {
        if let Err(error) = self.driver.trace(None, &self.traces.teller()).await {
            tracing::warn!(%error, "failed to unload the tracing programs; retrying at the next resync");
        }
    }

    async fn apply(&mut self) {
        if !self.recalled {
            match self.driver.held() {
                Ok(held) => self.state.recall(&held),
                Err(error) => tracing::warn!(
                    %error,
                    "cannot read the BPF maps: the hash rings are rebuilt without their previous \
                     backends"
                ),
            }
            self.recalled = true;
        }
        let plan = self.state.plan(&self.setup.node_id);
        for problem in self.state.problems() {
            tracing::warn!(%problem, index = plan.index, "ignoring an invalid assignment");
        }
        // The rules come first: a new caller is refused once the plan has made it known.
        let enforced = self.enforcer.enforce(&mut *self.driver, &self.state);
        let applied = self.driver.apply(&plan).await;
        if applied.is_ok() {
            // Rules that cannot be written must not keep other services from finding each other.
            self.outputs.names.send_replace(self.state.names().clone());
            publish(&self.outputs.nodes, self.others());
        }
        match applied.and_then(|steps| enforced.map(|()| steps)) {
            Ok(steps) => {
                tracing::debug!(index = plan.index, steps, "plan applied");
                self.retry_at = None;
                self.resync_at.get_or_insert_with(|| Instant::now() + self.setup.resync_every);
                self.backoff.reset();
                publish(&self.outputs.task_paths, plan.encryption.task_paths());
                publish(&self.outputs.checks, self.state.checks_digest());
                self.refusal = None;
                // Before the index: whoever hears of that hears of this.
                self.publish_report();
                self.publish_health();
                self.outputs.routes.send_replace(self.routes.clone().unwrap_or_default());
                if self.is_assigned {
                    self.outputs.held.send_replace(plan.index);
                }
            }
            Err(error) => {
                let delay = self.backoff.next_delay();
                tracing::warn!(
                    index = plan.index, %error, ?delay,
                    "failed to update the BPF maps; retrying"
                );
                self.retry_at = Some(Instant::now() + delay);
                self.refusal = Some(format!("failed to update its BPF maps: {error}"));
                self.publish_report();
            }
        }
    }

    fn others(&self) -> Nodes {
        if self.state.encryption_phase() == EncryptionPhase::Enforce {
            return Nodes::new();
        }
        let others = self.state.nodes().filter(|node| node.node_id != self.setup.node_id);
        let by_address =
            |node: &RouteNode| Some((node.data_path_addr.parse().ok()?, node.node_id.clone()));
        others.filter_map(by_address).collect()
    }

    /// Publishes the report for the managers, if it has changed.
    fn publish_report(&self) {
        let problems = self.state.problems().iter().map(ToString::to_string);
        let mut report = self.driver.report();
        let troubles = self.refusal.iter().cloned().chain(report.troubles).chain(problems);
        report.troubles = troubles.take(TROUBLES_MAX).collect();
        report.warnings.truncate(TROUBLES_MAX);
        report.dataplane_pairs = report.dataplane.iter().flat_map(DataplaneStatus::pairs).collect();
        (report.repairs, report.xdp_percent) = (self.repairs, self.xdp_percent);
        report.bypass.clone_from(&self.bypass);
        publish(&self.outputs.report, report);
    }

    /// Repairs what differs from the plan that is held.
    async fn resync(&mut self) {
        self.refusal = None;
        match self.driver.resync().await {
            Ok(0) => {}
            Ok(steps) => {
                tracing::warn!(steps, "repaired drift in the data plane");
                self.repairs += steps as u64;
            }
            Err(error) => {
                tracing::warn!(%error, "data plane resync failed");
                self.refusal = Some(format!("its data plane resync failed: {error}"));
            }
        }
        self.publish_report();
        self.resync_at = Some(Instant::now() + self.setup.resync_every);
    }
}

/// Waits for the preparation of traces; `None` at once if there is none.
async fn prepared(starting: Option<&mut StartingTraces>) -> Option<()> {
    starting?.prepared.as_mut().await;
    Some(())
}

fn ring_owners(state: &State) -> RingOwners {
    let mut owners = RingOwners::new();
    for (number, id, name) in state.ring_owners() {
        let (_, rings) =
            owners.entry(id.to_owned()).or_insert_with(|| (name.to_owned(), Vec::new()));
        rings.extend(u16::try_from(number));
    }
    owners
}
