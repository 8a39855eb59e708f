//! The one owner of the driver: everything that touches the kernel's tables goes through here.
//! Plans are applied one at a time, and never wait for the changes to tasks' [interfaces].
//!
//! Assignments become a plan, and the plan is applied; when that fails it is tried again with
//! growing delays, and newer assignments take the failed plan's place. The plan also follows what
//! the node finds out by itself about its tasks and its peers. Before the first full set, only
//! [saved] routes that match the kernel's tables are used: what an earlier daemon left pinned goes
//! on forwarding. What drifts from the plan (another program's doing, an interface made anew) is
//! repaired in turn.

mod bypass;
mod command;
mod frontends;
mod interfaces;
mod outputs;
mod owner;
mod policy;
mod routes;
mod saved;

use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use shoal_api::{
    Assignments, BypassInfo, BypassReport, CallReport, DataplaneStatus, KernelReport, NicReport,
    WireguardInfo,
};
use shoal_loops::supervise;
use shoal_routing::driver::{Filter, ForwardTo};
use shoal_routing::encryption::{TaskPaths, Wireguard};
use shoal_routing::plan::Gap;
use shoal_routing::{DataplaneDriver, Detachment, Directory, Names, TaskLink};
use tokio::sync::{mpsc, oneshot, watch};

use self::command::{Change, Command, Reply};
pub use self::command::{Counters, DataplaneError};
pub(crate) use self::command::{Nodes, RingOwners};
pub use self::outputs::Health;
use self::outputs::Outputs;
use self::owner::Owner;
pub(crate) use self::owner::Setup;
pub(crate) use self::routes::{Forwarding, Routes};
use crate::traces::{self, TraceItem};

/// Commands that may wait; more senders than that wait themselves.
const QUEUE: usize = 64;

/// Sends commands to the owner of the driver, and reads what it publishes.
#[derive(Clone, Debug)]
pub struct DataplaneClient {
    commands: mpsc::Sender<Command>,
    /// The Raft index of the applied plan.
    pub(crate) held: watch::Receiver<u64>,
    /// The names on the networks, as of the applied plan.
    pub(crate) names: watch::Receiver<Names>,
    /// The other nodes that may be reached without encryption, as of the applied plan.
    pub(crate) nodes: watch::Receiver<Nodes>,
    /// The report for the managers.
    pub(crate) report: watch::Receiver<KernelReport>,
    /// The routes of the applied plan, as far as probes need them.
    pub(crate) routes: watch::Receiver<Arc<Routes>>,
    /// See [`State::checks_digest`](shoal_routing::State::checks_digest); 0 before the first plan.
    pub(crate) checks: watch::Receiver<u32>,
    /// How this node responds to health checks.
    pub(crate) health: watch::Receiver<Health>,
    /// It changes when running tasks must be attached again, for another MTU.
    pub(crate) task_paths: watch::Receiver<Option<TaskPaths>>,
    wireguard: Option<Arc<dyn Wireguard>>,
    /// See [`DataplaneDriver::wants_probe`].
    pub(crate) wants_probe: bool,
}

impl DataplaneClient {
    /// Gives the driver to its owner, a task of the current runtime.
    pub(crate) fn start(driver: Box<dyn DataplaneDriver>, setup: Setup) -> Self {
        let (commands, inbox) = mpsc::channel(QUEUE);
        let (wants_probe, outputs) = (driver.wants_probe(), Outputs::default());
        let dataplane = Self {
            commands,
            held: outputs.held.subscribe(),
            names: outputs.names.subscribe(),
            nodes: outputs.nodes.subscribe(),
            report: outputs.report.subscribe(),
            routes: outputs.routes.subscribe(),
            checks: outputs.checks.subscribe(),
            health: outputs.health.subscribe(),
            task_paths: outputs.task_paths.subscribe(),
            wireguard: driver.handles().wireguard,
            wants_probe,
        };
        tokio::spawn(supervise("kernel", Owner::new(driver, setup, outputs).run(inbox)));
        dataplane
    }

    /// How this node's WireGuard and its peers are. `None` while nothing is encrypted.
    #[must_use]
    pub fn wireguard(&self) -> Option<WireguardInfo> {
        self.wireguard.as_ref()?.info()
    }

    /// The tunnel bypass and each peer's state, without the port. `None` if the data plane has no
    /// bypass, or the agent was shut down.
    pub async fn bypass(&self) -> Option<BypassInfo> {
        self.request(Command::Bypass).await.ok()?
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

    /// See [`DataplaneDriver::start_xdp`].
    ///
    /// # Errors
    /// When the uplinks cannot be read, or the agent was shut down.
    pub async fn start_xdp(&self) -> Result<(), DataplaneError> {
        self.request(Command::StartXdp).await
    }

    /// How this node answers health checks.
    #[must_use]
    pub fn health(&self) -> Health {
        *self.health.borrow()
    }

    /// Raft index of the plan that the kernel holds; 0 before the first one.
    #[must_use]
    pub fn held_index(&self) -> u64 {
        *self.held.borrow()
    }

    /// See [`DataplaneDriver::probed`].
    pub(crate) async fn probed(&self, carries_foreign: bool) -> Result<(), DataplaneError> {
        self.request(|done| Command::Probed(carries_foreign, done)).await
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
    pub async fn counters(&self) -> Result<Counters, DataplaneError> {
        self.request(Command::Counters).await
    }

    /// Returns how the data plane is set up now.
    ///
    /// # Errors
    /// When the agent was shut down.
    pub async fn status(&self) -> Result<Option<DataplaneStatus>, DataplaneError> {
        self.request(Command::Status).await
    }

    /// Who stands behind the numbers of the tables.
    ///
    /// # Errors
    /// When the agent was shut down.
    pub async fn directory(&self) -> Result<Directory, DataplaneError> {
        self.request(Command::Directory).await
    }

    /// The records of calls that have changed after a version, and their present version.
    pub(crate) async fn calls(&self, seen: Option<u64>) -> Option<(CallReport, u64)> {
        self.request(|done| Command::Calls(seen, done)).await.ok()?
    }

    /// Whose the rings are.
    pub(crate) async fn ring_owners(&self) -> Result<Arc<RingOwners>, DataplaneError> {
        self.request(Command::RingOwners).await
    }

    /// Has the kernel tell of the packets that the filter takes, until what is returned is dropped.
    ///
    /// # Errors
    /// When its programs cannot be exchanged, or the agent was shut down.
    pub async fn trace(&self, filter: Filter) -> Result<mpsc::Receiver<TraceItem>, DataplaneError> {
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
        self.request(|done| Command::Trace(filter, to, done)).await?;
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
    pub(crate) async fn attach(
        &self,
        link: TaskLink,
        netns: OwnedFd,
    ) -> Result<(), DataplaneError> {
        self.request(|done| Command::Change(Change::Attach(link, netns), done)).await
    }

    /// Gives a forwarder one of its networks.
    pub(crate) async fn forward(
        &self,
        link: TaskLink,
        to: ForwardTo,
    ) -> Result<(), DataplaneError> {
        self.request(|done| Command::Change(Change::Forward(link, to), done)).await
    }

    /// Ends a forwarder's UDP sessions.
    pub(crate) async fn end_sessions(&self, task_id: String) -> Result<(), DataplaneError> {
        self.request(|done| Command::EndSessions(task_id, done)).await
    }

    /// See [`DataplaneDriver::host_shuts_down`].
    pub(crate) async fn host_shuts_down(&self) {
        // Without an owner, no port changes hands.
        let _ = self.commands.send(Command::HostShutsDown).await;
    }

    /// Takes a task's interfaces away, but for those with the numbers in `kept`.
    pub(crate) async fn detach(
        &self,
        task_id: String,
        kept: Vec<u8>,
    ) -> Result<(), DataplaneError> {
        self.request(|done| Command::Change(Change::Detach(Detachment { task_id, kept }), done))
            .await
    }

    /// Lets the driver go once everything before is done.
    pub(crate) async fn stop(&self) {
        // An owner that is gone already is what is asked for.
        let _ = self.request(Command::Stop).await;
    }

    async fn request<T>(
        &self,
        command: impl FnOnce(Reply<T>) -> Command,
    ) -> Result<T, DataplaneError> {
        let (done, answer) = oneshot::channel();
        self.commands.send(command(done)).await.map_err(|_| DataplaneError::Stopped)?;
        answer.await.map_err(|_| DataplaneError::Stopped)?
    }
}

#[cfg(test)]
pub(crate) mod tests;
