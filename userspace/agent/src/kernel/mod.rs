//! The one owner of the lower half: everything that touches the kernel's tables goes through here.
//! Plans are applied one at a time, and never wait for the changes to tasks' [interfaces].
//!
//! Assignments become a plan, and the plan is applied; when that fails it is tried again with
//! growing delays, and newer assignments take the failed plan's place. The plan also follows what
//! the node finds out by itself about its tasks and its peers. Before the first full set, only
//! [saved] routes that match the kernel's tables are used: what an earlier daemon left pinned goes
//! on forwarding. What drifts from the plan (another program's doing, an interface made anew) is
//! repaired in turn.

mod bypass;
mod frontends;
mod interfaces;
mod owner;
mod routes;
mod saved;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use shoal_api::external::Server;
use shoal_api::{Assignments, BypassInfo, BypassReport, KernelReport, NicReport, WireguardInfo};
use shoal_loops::supervise;
use shoal_routing::encryption::{TaskPaths, Wireguard};
use shoal_routing::lower::Filter;
use shoal_routing::plan::Gap;
use shoal_routing::{Detachment, Directory, LocalView, Lower, Names, TaskLink, Unhealthy};
use tokio::sync::{mpsc, oneshot, watch};

use self::interfaces::Change;
use self::owner::{Outputs, Owner};
pub(crate) use self::routes::Routes;
use crate::host::layout::ROUTES;
use crate::task_state::conditions::ByTask;
use crate::traces::{self, TraceItem};

/// Commands that may wait; more senders than that wait themselves.
const QUEUE: usize = 64;

/// How often the kernel is compared with the plan: it takes some milliseconds, and what it mends is
/// rare.
const RESYNC_INTERVAL: Duration = Duration::from_secs(30);

/// Ids of the other nodes, by their data-path addresses.
pub(crate) type Nodes = BTreeMap<IpAddr, String>;

/// Each service's name and the numbers of its rings, by its id.
pub(crate) type RingOwners = BTreeMap<String, (String, Vec<u16>)>;

/// Packets and bytes by reason.
pub type Counters = BTreeMap<String, (u64, u64)>;

/// Why the kernel did not do what was asked.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KernelError {
    /// The lower half's own words.
    #[error("{0}")]
    Lower(String),
    /// The agent has been shut down.
    #[error("the agent has been shut down")]
    Stopped,
}

/// A handle to the owner of the lower half.
#[derive(Clone, Debug)]
pub struct Kernel {
    commands: mpsc::Sender<Command>,
    held: watch::Receiver<u64>,
    names: watch::Receiver<Names>,
    nodes: watch::Receiver<Nodes>,
    report: watch::Receiver<KernelReport>,
    routes: watch::Receiver<Arc<Routes>>,
    health: watch::Receiver<Health>,
    task_paths: watch::Receiver<Option<TaskPaths>>,
    wireguard: Option<Arc<dyn Wireguard>>,
    wants_probe: bool,
}

/// How a node answers health checks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Health {
    /// The cluster's health port, if it has one.
    pub port: Option<u16>,
    /// Why the node fails them.
    pub unhealthy: Option<Unhealthy>,
    /// With a port, for how long it fails them at a shutdown before its tasks stop.
    pub shutdown_delay: Option<Duration>,
}

/// What the owner starts with.
pub(crate) struct Setup {
    pub(crate) node_id: String,
    /// Where the routes are saved.
    pub(crate) file: PathBuf,
    /// What is known of this node's own tasks.
    pub(crate) conditions: watch::Receiver<ByTask>,
    /// What is known of the other nodes.
    pub(crate) local_view: watch::Receiver<LocalView>,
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
            resync_every: RESYNC_INTERVAL,
        }
    }
}

type Answer<T> = oneshot::Sender<Result<T, KernelError>>;

#[derive(Debug)]
enum Command {
    Assign(Arc<Assignments>, oneshot::Sender<Result<(), Gap>>),
    Change(Change, Answer<()>),
    EndSessions(String, Answer<()>),
    HostShutsDown,
    Probed(bool, Answer<()>),
    LocalBudgets(BTreeMap<String, u32>),
    Bypass(Answer<Option<BypassInfo>>),
    Counters(Answer<Counters>),
    Choices(Answer<Vec<(String, String)>>),
    StartXdp(Answer<()>),
    Directory(Answer<Directory>),
    RingOwners(Answer<Arc<RingOwners>>),
    Trace(Filter, mpsc::Sender<TraceItem>, Answer<()>),
    /// Somebody who looked at packets is gone.
    Untrace,
    Stop(Answer<()>),
}

impl Kernel {
    /// Gives the lower half to its owner, a task of the current runtime.
    pub(crate) fn start<L: Lower>(lower: L, setup: Setup) -> Self {
        let (commands, inbox) = mpsc::channel(QUEUE);
        let (wants_probe, outputs) = (lower.wants_probe(), Outputs::default());
        let kernel = Self {
            commands,
            held: outputs.held.subscribe(),
            names: outputs.names.subscribe(),
            nodes: outputs.nodes.subscribe(),
            report: outputs.report.subscribe(),
            routes: outputs.routes.subscribe(),
            health: outputs.health.subscribe(),
            task_paths: outputs.task_paths.subscribe(),
            wireguard: lower.wireguard(),
            wants_probe,
        };
        tokio::spawn(supervise("kernel", Owner::new(lower, setup, outputs).run(inbox)));
        kernel
    }

    /// The routes of the plan that the kernel holds, as far as probes need them.
    pub(crate) fn routes(&self) -> watch::Receiver<Arc<Routes>> {
        self.routes.clone()
    }

    /// Changes when running tasks must be attached again, for another MTU.
    pub(crate) fn task_paths(&self) -> watch::Receiver<Option<TaskPaths>> {
        self.task_paths.clone()
    }

    /// How this node's WireGuard and its peers are. `None` while nothing is encrypted.
    #[must_use]
    pub fn wireguard(&self) -> Option<WireguardInfo> {
        self.wireguard.as_ref()?.info()
    }

    /// The tunnel bypass and each peer's state, without the port. `None` if the data plane has no
    /// bypass, or the agent was shut down.
    pub async fn bypass(&self) -> Option<BypassInfo> {
        self.ask(Command::Bypass).await.ok()?
    }

    /// Its summary, as last reported to the managers.
    #[must_use]
    pub fn bypass_report(&self) -> Option<BypassReport> {
        self.report.borrow().bypass.clone()
    }

    /// The NICs of the main uplinks and their hooks, as last reported to the managers.
    #[must_use]
    pub fn nics(&self) -> Vec<NicReport> {
        self.report.borrow().nics.clone()
    }

    /// See [`Lower::start_xdp`].
    ///
    /// # Errors
    /// When the uplinks cannot be read, or the agent was shut down.
    pub async fn start_xdp(&self) -> Result<(), KernelError> {
        self.ask(Command::StartXdp).await
    }

    /// How this node answers health checks.
    #[must_use]
    pub fn health(&self) -> Health {
        *self.health.borrow()
    }

    /// Changes of [`health`](Self::health).
    pub(crate) fn health_changes(&self) -> watch::Receiver<Health> {
        self.health.clone()
    }

    /// Raft index of the plan that the kernel holds; 0 before the first one.
    #[must_use]
    pub fn held_index(&self) -> u64 {
        *self.held.borrow()
    }

    /// Changes of [`held_index`](Self::held_index).
    pub(crate) fn held(&self) -> watch::Receiver<u64> {
        self.held.clone()
    }

    /// What names mean on the networks, as of the plan that the kernel holds.
    pub(crate) fn names(&self) -> watch::Receiver<Names> {
        self.names.clone()
    }

    /// The other nodes that may be reached in the clear, as of the plan that the kernel holds.
    pub(crate) fn nodes(&self) -> watch::Receiver<Nodes> {
        self.nodes.clone()
    }

    /// How the kernel is, for the managers.
    pub(crate) fn report(&self) -> watch::Receiver<KernelReport> {
        self.report.clone()
    }

    /// See [`Lower::wants_probe`].
    pub(crate) fn wants_probe(&self) -> bool {
        self.wants_probe
    }

    /// See [`Lower::probed`].
    pub(crate) async fn probed(&self, carries_foreign: bool) -> Result<(), KernelError> {
        self.ask(|done| Command::Probed(carries_foreign, done)).await
    }

    /// See [`State::set_local_budgets`](shoal_routing::State::set_local_budgets).
    pub(crate) async fn set_local_budgets(&self, budgets: BTreeMap<String, u32>) {
        // Without an owner there is no plan.
        let _ = self.commands.send(Command::LocalBudgets(budgets)).await;
    }

    /// What the data plane counted.
    ///
    /// # Errors
    /// When the counters cannot be read, or the agent was shut down.
    pub async fn counters(&self) -> Result<Counters, KernelError> {
        self.ask(Command::Counters).await
    }

    /// What the data plane chose at load.
    ///
    /// # Errors
    /// When the agent was shut down.
    pub async fn choices(&self) -> Result<Vec<(String, String)>, KernelError> {
        self.ask(Command::Choices).await
    }

    /// Who stands behind the numbers of the tables.
    ///
    /// # Errors
    /// When the agent was shut down.
    pub async fn directory(&self) -> Result<Directory, KernelError> {
        self.ask(Command::Directory).await
    }

    /// Whose the rings are.
    pub(crate) async fn ring_owners(&self) -> Result<Arc<RingOwners>, KernelError> {
        self.ask(Command::RingOwners).await
    }

    /// Has the kernel tell of the packets that the filter takes, until what is returned is dropped.
    ///
    /// # Errors
    /// When its programs cannot be exchanged, or the agent was shut down.
    pub async fn trace(&self, filter: Filter) -> Result<mpsc::Receiver<TraceItem>, KernelError> {
        let (to, items) = mpsc::channel(traces::QUEUE);
        let (commands, end) = (self.commands.clone(), to.clone());
        // From now on, since whoever asks may go away before there is an answer.
        tokio::spawn(async move {
            // Without an owner nothing is traced any more.
            tokio::select! {
                () = end.closed() => {}
                () = commands.closed() => {}
            }
            let _ = commands.send(Command::Untrace).await;
        });
        self.ask(|done| Command::Trace(filter, to, done)).await?;
        Ok(items)
    }

    /// Takes assignments and returns after the first attempt to apply them. `Ok` too when that
    /// failed: it is tried again until newer ones replace them.
    pub(crate) async fn assign(&self, assignments: Arc<Assignments>) -> Result<(), Gap> {
        let (done, answer) = oneshot::channel();
        // Without an owner there is no session that could care.
        if self.commands.send(Command::Assign(assignments, done)).await.is_err() {
            return Ok(());
        }
        answer.await.unwrap_or(Ok(()))
    }

    /// Gives a task one of its networks.
    pub(crate) async fn attach(&self, link: TaskLink, netns: OwnedFd) -> Result<(), KernelError> {
        self.ask(|done| Command::Change(Change::Attach(link, netns), done)).await
    }

    /// The same for a forwarder.
    pub(crate) async fn forward(&self, link: TaskLink, server: Server) -> Result<(), KernelError> {
        self.ask(|done| Command::Change(Change::Forward(link, server), done)).await
    }

    /// Ends a forwarder's UDP sessions.
    pub(crate) async fn end_sessions(&self, task_id: String) -> Result<(), KernelError> {
        self.ask(|done| Command::EndSessions(task_id, done)).await
    }

    /// See [`Lower::host_shuts_down`].
    pub(crate) async fn host_shuts_down(&self) {
        // Without an owner, no port changes hands.
        let _ = self.commands.send(Command::HostShutsDown).await;
    }

    /// Takes a task's interfaces away, but for those with the numbers in `kept`.
    pub(crate) async fn detach(&self, task_id: String, kept: Vec<u8>) -> Result<(), KernelError> {
        self.ask(|done| Command::Change(Change::Detach(Detachment { task_id, kept }), done)).await
    }

    /// Lets the lower half go once everything before is done.
    pub(crate) async fn stop(&self) {
        // An owner that is gone already is what is asked for.
        let _ = self.ask(Command::Stop).await;
    }

    async fn ask<T>(&self, command: impl FnOnce(Answer<T>) -> Command) -> Result<T, KernelError> {
        let (done, answer) = oneshot::channel();
        self.commands.send(command(done)).await.map_err(|_| KernelError::Stopped)?;
        answer.await.map_err(|_| KernelError::Stopped)?
    }
}

fn lower_error(error: impl std::error::Error) -> KernelError {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        text.push_str(": ");
        text.push_str(&cause.to_string());
        source = cause.source();
    }
    KernelError::Lower(text)
}

#[cfg(test)]
mod tests {
    use std::os::fd::BorrowedFd;

    use shoal_routing::{Plan, TaskPort, Teller};
    use tokio::time::{Instant, timeout};

    use super::*;

    /// A kernel that only records what it was asked.
    #[derive(Clone, Default)]
    struct Recorder {
        repairs: watch::Sender<usize>,
        /// Traces are prepared once this is true.
        is_verified: watch::Sender<bool>,
        /// For each call of `trace`, whether it had a filter.
        traces: watch::Sender<Vec<bool>>,
    }

    impl Lower for Recorder {
        type Error = std::convert::Infallible;

        async fn apply(&mut self, _: &Plan) -> Result<usize, Self::Error> {
            Ok(0)
        }

        async fn resync(&mut self) -> Result<usize, Self::Error> {
            self.repairs.send_modify(|asked| *asked += 1);
            Ok(1)
        }

        fn attach(
            &mut self,
            _: &TaskLink,
            _: BorrowedFd<'_>,
        ) -> impl Future<Output = Result<TaskPort, Self::Error>> + Send + 'static {
            std::future::ready(Ok(TaskPort { ifindex: 1, host_mac: [0; 6] }))
        }

        fn detach(
            &mut self,
            _: Vec<Detachment>,
        ) -> impl Future<Output = Result<(), Self::Error>> + Send + 'static {
            std::future::ready(Ok(()))
        }

        fn counters(&self) -> Result<Counters, Self::Error> {
            Ok(Counters::new())
        }

        fn prepare_trace(&mut self) -> impl Future<Output = ()> + Send + 'static {
            let mut is_verified = self.is_verified.subscribe();
            async move { drop(is_verified.wait_for(|is| *is).await) }
        }

        async fn trace(&mut self, filter: Option<Filter>, _: &Teller) -> Result<(), Self::Error> {
            self.traces.send_modify(|traces| traces.push(filter.is_some()));
            Ok(())
        }

        fn choices(&self) -> Vec<(String, String)> {
            Vec::new()
        }
    }

    /// Far longer than a command takes.
    const BRIEFLY: Duration = Duration::from_millis(50);

    #[tokio::test]
    async fn plans_are_applied_while_traces_wait_for_the_verifier() {
        let (lower, dir) = (Recorder::default(), tempfile::tempdir().unwrap());
        let kernel = Kernel::start(lower.clone(), Setup::new("n1", dir.path()));
        let mut both =
            Box::pin(async { tokio::join!(kernel.trace(Filter::ALL), kernel.trace(Filter::ALL)) });
        timeout(BRIEFLY, &mut both).await.unwrap_err();
        let assign = kernel.assign(Arc::new(Assignments::default()));
        timeout(Duration::from_secs(10), assign).await.unwrap().unwrap();
        assert!(lower.traces.borrow().is_empty());

        lower.is_verified.send_replace(true);
        let (first, second) = both.await;
        assert!(first.is_ok() && second.is_ok());
        assert_eq!(*lower.traces.borrow(), [true]);
    }

    #[tokio::test]
    async fn a_trace_that_is_cancelled_in_the_verifier_never_starts() {
        let (lower, dir) = (Recorder::default(), tempfile::tempdir().unwrap());
        let kernel = Kernel::start(lower.clone(), Setup::new("n1", dir.path()));
        timeout(BRIEFLY, kernel.trace(Filter::ALL)).await.unwrap_err();
        lower.is_verified.send_replace(true);
        let mut traces = lower.traces.subscribe();
        assert!(!traces.wait_for(|traces| !traces.is_empty()).await.unwrap().contains(&true));
    }

    #[tokio::test]
    async fn a_stop_discards_a_trace_in_the_verifier_and_does_not_wait_for_it() {
        let (lower, dir) = (Recorder::default(), tempfile::tempdir().unwrap());
        let kernel = Kernel::start(lower.clone(), Setup::new("n1", dir.path()));
        let mut trace = Box::pin(kernel.trace(Filter::ALL));
        timeout(BRIEFLY, &mut trace).await.unwrap_err();
        timeout(Duration::from_secs(10), kernel.stop()).await.unwrap();
        assert!(matches!(trace.await, Err(KernelError::Stopped)));
        assert_eq!(*lower.traces.borrow(), [false]);
    }

    #[tokio::test]
    async fn a_kernel_that_holds_a_plan_is_repaired_in_turn_and_not_before() {
        let lower = Recorder::default();
        let mut seen = lower.repairs.subscribe();
        let every = Duration::from_millis(20);
        let dir = tempfile::tempdir().unwrap();
        let setup = Setup { resync_every: every, ..Setup::new("n1", dir.path()) };
        let kernel = Kernel::start(lower, setup);
        // Longer than some turns, and nothing is held.
        timeout(every * 5, seen.changed()).await.unwrap_err();
        let start = Instant::now();
        kernel.assign(Arc::new(Assignments::default())).await.unwrap();
        seen.wait_for(|asked| *asked == 3).await.unwrap();
        assert!(start.elapsed() >= every * 3, "{:?}", start.elapsed());
        let mut report = kernel.report();
        report.wait_for(|report| report.repairs >= 3).await.expect("repairs are told");
    }
}
