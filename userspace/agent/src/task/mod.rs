//! One task, from its assignment to its removal.
//!
//! `ACCEPTED`, `PREPARING`, `READY`, then at the managers' word `STARTING`, `RUNNING`, and an end.
//! States only grow. Each is written down before it is reported, and what really stands is asked
//! of the executor first, so a restarted daemon goes on where the last one was. The network is
//! there before the command runs and goes after it has ended.

mod copies;
mod forwarder;
mod leftovers;

use std::convert::Infallible;
use std::os::fd::OwnedFd;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use shoal_api::template::TemplateError;
use shoal_api::{ErrorReason, Obstacle, Predefined, Task, TaskCondition, TaskState, TaskStatus};
use shoal_routing::Condition;
use shoal_routing::encryption::TaskPaths;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use self::copies::Before;
use crate::backoff::Backoff;
use crate::executor::health::{Monitor, Unhealthy};
use crate::executor::host::Runtimes;
use crate::executor::{Controller, Executor, ExecutorError, Exit, RunState};
use crate::handshakes;
use crate::host::eviction::{DiskMonitor, DiskPressure, TaskData, Writer};
use crate::host::host_shutdown::{self, ShutdownSignal};
use crate::host::obstacle::Obstacles;
use crate::kernel::{Kernel, KernelError};
use crate::leader::reporter::Reporter;
use crate::name_server::{NameServer, Registration};
use crate::network::{self, NetworkError};
use crate::peers::Peers;
use crate::readiness;
use crate::resolver;
use crate::task_state::conditions::Conditions;
use crate::task_state::desired_state::{DesiredState, DesiredTask, reached, reconnected};
use crate::task_state::disk::TaskFiles;
use crate::task_state::observations::{Observations, now_ns};
use crate::task_state::secrets::Secrets;
use crate::task_state::volumes::{VolumeGuard, Volumes};
use crate::traffic::{Findings, Monitors};
use crate::usage::MeasuredTasks;

/// Tries to attach a new task's network before it is given up.
const ATTACH_TRIES: u32 = 4;
/// First and longest delay between tries of what must work in the end.
const RETRY: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(5));

/// Where a task's statuses go.
#[derive(Clone, Debug)]
pub(crate) struct Sinks {
    pub(crate) files: TaskFiles,
    pub(crate) reporter: Reporter,
    pub(crate) conditions: Conditions,
    pub(crate) observations: Observations,
    pub(crate) measured: MeasuredTasks,
}

/// The loop of one task.
pub(crate) struct TaskLoop {
    /// With its placeholders filled in.
    pub(crate) task: Task,
    /// Why they could not be.
    pub(crate) refusal: Option<TemplateError>,
    pub(crate) status: TaskStatus,
    pub(crate) desired: watch::Receiver<DesiredTask>,
    pub(crate) executor: Arc<dyn Executor>,
    pub(crate) controller: Box<dyn Controller>,
    pub(crate) kernel: Kernel,
    /// Seen as of the task's last attachment.
    pub(crate) paths: watch::Receiver<Option<TaskPaths>>,
    pub(crate) name_server: NameServer,
    pub(crate) peers: Option<Peers>,
    /// With the name server, to the task's end.
    pub(crate) registration: Option<Registration>,
    pub(crate) sinks: Sinks,
    pub(crate) secrets: Secrets,
    pub(crate) eviction: Arc<DiskMonitor>,
    pub(crate) obstacles: Arc<Obstacles>,
    pub(crate) volumes: Volumes,
    pub(crate) runtimes: Runtimes,
    /// It had ended before this daemon started.
    pub(crate) had_ended: bool,
    /// From before the command's start to its end.
    pub(crate) volume_guard: Option<VolumeGuard>,
    pub(crate) shutdown: ShutdownSignal,
    /// For the host's shutdown, which stops the task without the managers.
    pub(crate) set_desired: watch::Sender<DesiredTask>,
}

/// How a task ends.
#[derive(Clone, Default)]
struct End {
    state: TaskState,
    message: Option<&'static str>,
    err: String,
    exit_code: Option<i32>,
    /// What kept the node from running it.
    obstacle: Obstacle,
    reason: ErrorReason,
}

impl TaskLoop {
    /// Runs until the task is removed.
    pub(crate) async fn run(mut self) {
        let (id, conditions) = (self.task.id.clone(), self.sinks.conditions.clone());
        let shutdown = self.shutdown.clone().follow(id, self.set_desired.clone(), conditions);
        tokio::select! {
            // Boxed, so that a task in the history does not keep the memory of a running one.
            () = Box::pin(self.run_to_end()) => {}
            never = shutdown => match never {},
        }
        self.stay_in_history().await;
        self.forget().await;
        if let Err(error) = self.sinks.files.remove(&self.task.id) {
            tracing::warn!(task.id = %self.task.id, %error, "failed to delete a removed task's files");
        }
        self.sinks.reporter.forget(&self.task.id);
        self.sinks.observations.forget(&self.task.id);
        self.sinks.conditions.set(&self.task.id, None);
        tracing::debug!(task.id = %self.task.id, "task removed");
    }

    /// Runs until the task has ended and is cleaned up.
    async fn run_to_end(&mut self) {
        if self.status.state() >= TaskState::Starting {
            self.volume_guard = Some(self.volumes.keep(&self.task, &self.desired));
        } else if self.status.state() < TaskState::Accepted {
            self.settle();
        }
        if !self.status.state().is_terminal() {
            let end =
                if self.task.is_forwarder() { self.forward().await } else { self.live().await };
            self.sinks.measured.end(&self.task.id);
            self.sinks.conditions.set(&self.task.id, Some(Condition::Ended));
            // Before the managers learn of the end, and let the volume be moved. Repeated below.
            let _ = self.try_rescue().await;
            self.end(end);
        }
        self.sinks.conditions.set(&self.task.id, Some(Condition::Ended));
        self.rescue().await;
        self.volume_guard = None;
        self.clean().await;
    }

    async fn live(&mut self) -> End {
        self.advance(TaskState::Accepted, "accepted", 0);
        let run_state = self.run_state().await;
        if matches!(run_state, RunState::Running { .. } | RunState::Created { .. }) {
            self.sinks.reporter.set_in_doubt(&self.task.id, false);
        }
        let is_prepared = match run_state {
            RunState::Ended(exit) => return End::exited(exit),
            RunState::Running { pid } if self.status.state() >= TaskState::Running => {
                self.advance(TaskState::Running, "started", pid);
                self.sinks.measured.begin(&self.task, pid, true);
                let health = self.health(true);
                return self.running(true, health, Findings::recall(&self.status)).await;
            }
            // Whether it can serve was not known yet.
            RunState::Running { pid } => return self.started(pid, true).await,
            RunState::Absent if self.status.state() >= TaskState::Starting => {
                return End::failed("the task was lost: the host or its shim stopped".into());
            }
            RunState::Absent => false,
            RunState::Created { .. } => true,
        };
        if self.desired.borrow().state >= DesiredState::Stop {
            return self.stop_unstarted().await;
        }
        self.advance(TaskState::Preparing, "preparing", 0);
        if let Some(refusal) = &self.refusal {
            return End::rejected(refusal.to_string());
        }
        if !is_prepared {
            if !self.await_copies(Before::Preparing).await {
                return self.stop_unstarted().await;
            }
            let mut desired = self.desired.clone();
            let fetched = tokio::select! {
                fetched = self.fetch() => fetched,
                () = reached(&mut desired, DesiredState::Stop) => {
                    return self.stop_unstarted().await;
                }
            };
            if let Err(error) = fetched {
                return self.rejected(&error).await;
            }
        }
        // A daemon that has just started waits for a manager to send them anew.
        let mut desired = self.desired.clone();
        let files = tokio::select! {
            files = self.secrets.files(&self.task) => files,
            () = reached(&mut desired, DesiredState::Stop) => return self.stop_unstarted().await,
        };
        let files = match files {
            Ok(files) => files,
            Err(error) => return End::rejected(error.to_string()),
        };
        self.predecessor_settled().await;
        if let Err(error) = self.controller.prepare(&files).await {
            return self.rejected(&error).await;
        }
        drop(files);
        if let Err(error) = self.attach_new().await {
            return End::rejected(format!("attaching the network failed: {error}"));
        }
        if !self.await_copies(Before::Ready).await {
            return self.stop_unstarted().await;
        }
        self.advance(TaskState::Ready, "prepared", 0);
        self.reached(DesiredState::Run).await;
        let mut desired = self.desired.clone();
        tokio::select! {
            volume_guard = self.volumes.take(&self.task, &self.desired) => self.volume_guard = Some(volume_guard),
            () = reached(&mut desired, DesiredState::Stop) => return self.stop_unstarted().await,
        }
        if !self.await_copies(Before::Starting).await {
            return self.stop_unstarted().await;
        }
        self.advance(TaskState::Starting, "starting", 0);
        match self.controller.start().await {
            Ok(pid) => self.started(pid, false).await,
            Err(error) => End::failed(error.to_string()),
        }
    }

    /// The task cannot be made ready here. The managers are told if that is this node's fault.
    async fn rejected(&mut self, error: &ExecutorError) -> End {
        let container = self.task.spec.as_ref().and_then(|spec| spec.container.as_ref());
        let image = container.map_or("", |container| &container.image);
        let obstacle = self.obstacles.to_image(image).await;
        End { obstacle, ..End::rejected(error.to_string()) }
    }

    /// Gets what the task runs from, with the login that its registry wants to see: a daemon that
    /// has just started waits for a manager to tell it anew.
    async fn fetch(&mut self) -> Result<(), ExecutorError> {
        let login = self.secrets.login(&self.task).await;
        let container = self.task.spec.as_mut().and_then(|spec| spec.container.as_mut());
        if let Some(container) = container.filter(|it| it.pull_options != login) {
            container.pull_options = login;
            self.controller = self.executor.controller(&self.task);
        }
        self.controller.fetch().await
    }

    /// From the command's start on: the task runs for others once it can serve.
    async fn started(&mut self, pid: u32, adopted: bool) -> End {
        self.sinks.observations.observer(&self.task.id).started(pid);
        self.sinks.measured.begin(&self.task, pid, adopted);
        let mut health = self.health(false);
        let mut desired = self.desired.clone();
        let evicted = self.evicted();
        let netns = if adopted { self.controller.netns().await.ok() } else { None };
        let attached = self.attach_again(netns, pid);
        // Its health check may need names that the former name server does not know.
        let registers = async {
            if let Some(registration) = attached.await {
                self.registration = Some(registration);
            }
            std::future::pending::<Infallible>().await
        };
        let first_failure = std::sync::Once::new();
        let failing = |err| {
            first_failure.call_once(|| {
                self.sinks
                    .reporter
                    .report(&self.task.id, TaskStatus { err, ..self.status.clone() });
            });
        };
        let serves = async {
            // Only where nothing else tells: Traefik's own service often names a dummy port.
            if health.is_none() && self.task.ports.is_empty() {
                readiness::wait(pid, &readiness::proxied(&self.task.service_labels)).await;
            }
            let missing = readiness::wait(pid, &self.task.ports).await;
            match &mut health {
                Some(health) => health.healthy(failing).await.map(|()| missing),
                None => Ok(missing),
            }
        };
        let missing = tokio::select! {
            never = registers => match never {},
            serves = serves => match serves {
                Ok(missing) => missing,
                Err(unhealthy) => return self.stop_unhealthy(unhealthy).await,
            },
            () = reached(&mut desired, DesiredState::Stop) => return self.stop().await,
            (pressure, writer) = evicted => return self.evict(pressure, writer).await,
            exit = wait(&mut *self.controller, &self.task.id) => return End::exited(exit),
        };
        let findings = Findings {
            has_wrong_port: health.is_none()
                && self.task.readiness().is_none()
                && missing.as_ref().is_some_and(|it| it.is_wrong_port),
            unopened: missing.map(|missing| missing.to_string()),
            is_unchecked: self.task.readiness().is_some(),
            ..Findings::recall(&self.status)
        };
        self.status.pid = pid;
        self.running(adopted, health, findings).await
    }

    /// The task's checks, if it has any.
    fn health(&self, adopted: bool) -> Option<Monitor> {
        let observer = self.sinks.observations.observer(&self.task.id);
        Monitor::of(&self.controller.healthcheck()?, self.controller.runner()?, observer, adopted)
    }

    /// From the command's start to its end. An adopted task's networks are looked after meanwhile:
    /// whatever is wrong with them, the task runs on.
    async fn running(
        &mut self,
        adopted: bool,
        mut health: Option<Monitor>,
        findings: Findings,
    ) -> End {
        let findings =
            Findings { opened: self.sinks.files.opened_ports(&self.task.id), ..findings };
        self.found(&findings);
        let netns = if adopted { self.controller.netns().await.ok() } else { None };
        let mut attaching = netns.is_some();
        let mut attached = pin!(self.attach_again(netns, self.status.pid));
        let mut desired = self.desired.clone();
        let mut evicted = pin!(self.evicted());
        let pid = self.status.pid;
        let mut unhealthy = pin!(async {
            match &mut health {
                Some(health) => health.unhealthy().await,
                None => std::future::pending().await,
            }
        });
        let mut monitors = Monitors::new(&self.task, pid, findings);
        loop {
            if monitors.needs_netns()
                && let Ok(netns) = self.controller.netns().await
            {
                let (measured, routes) = (&self.sinks.measured, self.kernel.routes());
                monitors.start(&self.task, netns, self.peers.as_ref(), measured, routes);
            }
            tokio::select! {
                exit = wait(&mut *self.controller, &self.task.id) => return End::exited(exit),
                () = sleep(RETRY.1), if monitors.needs_netns() => {}
                findings = monitors.changed() => self.found(&findings),
                () = reached(&mut desired, DesiredState::Stop) => {
                    self.finish_handshakes().await;
                    return self.stop().await;
                }
                unhealthy = &mut unhealthy => return self.stop_unhealthy(unhealthy).await,
                (pressure, writer) = &mut evicted => {
                    return self.evict(pressure, writer).await;
                }
                registration = &mut attached, if attaching => {
                    self.attached(registration);
                    attaching = false;
                }
                Ok(()) = self.paths.changed(), if !attaching => {
                    let netns = self.controller.netns().await.ok();
                    attaching = netns.is_some();
                    attached.set(self.attach_again(netns, pid));
                }
                attachments = reconnected(self.desired.clone(), &self.task) => {
                    if let Ok(netns) = self.controller.netns().await {
                        self.task.attachments = attachments;
                        attached.set(self.attach_again(Some(netns), pid));
                        attaching = true;
                    } else if let RunState::Ended(exit) = self.run_state().await {
                        return End::exited(exit);
                    } else {
                        sleep(RETRY.0).await;
                    }
                }
            }
        }
    }

    /// Tells the rings and the managers. The task counts as running once it has been ready.
    fn found(&mut self, findings: &Findings) {
        self.sinks.conditions.observe(&self.task.id, findings.condition());
        if let Err(error) = self.sinks.files.put_opened_ports(&self.task.id, &findings.opened) {
            tracing::warn!(task.id = %self.task.id, %error, "cannot record the task's open ports");
        }
        let (condition, err) = findings.status();
        if !findings.is_unchecked && condition != TaskCondition::NotReady {
            self.advance_with(
                TaskState::Running,
                "started",
                self.status.pid,
                findings.reason().error(&err),
            );
        }
        if (condition, &err) == (self.status.condition(), &self.status.err) {
            return;
        }
        let name = self.task.name();
        match condition {
            _ if !err.is_empty() => tracing::warn!("task {name}: {err}"),
            TaskCondition::Recovering => tracing::info!("task {name} is readmitted gradually"),
            _ => tracing::info!("task {name} is back at full weight"),
        }
        let closed_port = findings.closed.or(findings.stalled).unwrap_or(0).into();
        self.observe(TaskStatus {
            condition: condition.into(),
            err,
            closed_port,
            reason: findings.reason().into(),
            ..self.status.clone()
        });
    }

    /// No node sends the task new connections any more, but some may be half-open.
    async fn finish_handshakes(&mut self) {
        let is_on_host = self.task.predefined_network() == Some(Predefined::Host);
        if is_on_host || self.task.attachments.is_empty() {
            return;
        }
        if let Ok(netns) = self.controller.netns().await
            && let Err(error) = handshakes::completed(netns).await
        {
            tracing::debug!(task.id = %self.task.id, %error, "cannot wait for handshakes");
        }
    }

    /// Asks the task to stop, and makes it when it has not within its grace period.
    async fn stop(&mut self) -> End {
        let id = &self.task.id;
        if let Err(error) = self.controller.shutdown().await {
            tracing::warn!(task.id = %id, %error, "failed to send the stop signal to the task");
        }
        let grace = self.desired.borrow().grace;
        let exit = match timeout(grace, wait(&mut *self.controller, id)).await {
            Ok(exit) => exit,
            Err(_) => {
                if let Err(error) = self.controller.terminate().await {
                    tracing::warn!(task.id = %id, %error, "cannot stop the task");
                }
                wait(&mut *self.controller, id).await
            }
        };
        let end = End::shutdown(exit.code);
        let cause = self.shutdown.has_begun().then_some(host_shutdown::MESSAGE);
        End { message: cause.or(end.message), ..end }
    }

    /// Tells that a task is unhealthy, which takes it out of the rings, and stops it.
    async fn stop_unhealthy(&mut self, unhealthy: Unhealthy) -> End {
        let end = End::failed(unhealthy.to_string());
        self.end(end.clone());
        self.stop().await;
        end
    }

    /// Waits until the running task has to end, since its host has no room for others.
    fn evicted(&self) -> impl Future<Output = (DiskPressure, Writer)> + use<> {
        let (eviction, id) = (Arc::clone(&self.eviction), self.task.id.clone());
        let runner = self.controller.runner();
        async move {
            let data = async {
                let Some(runner) = runner else { return Ok(TaskData::default()) };
                let has_volumes = !runner.anonymous_volumes().await?.is_empty();
                runner.writes_to().await.map(|directories| TaskData { directories, has_volumes })
            };
            let data = data.await.unwrap_or_else(|error| {
                tracing::warn!(task.id = %id, %error, "cannot find the task's writable layer");
                TaskData::default()
            });
            eviction.evicted(&id, data).await
        }
    }

    /// Ends a task at once, and takes away what it wrote: its output, too, where an engine keeps
    /// that with the rest.
    async fn evict(&mut self, pressure: DiskPressure, writer: Writer) -> End {
        let end = End::failed(pressure.to_string());
        self.end(end.clone());
        let mut backoff = Backoff::new(RETRY.0, RETRY.1);
        while let Err(error) = self.controller.terminate().await {
            tracing::warn!(task.id = %self.task.id, %error, "cannot stop the task");
            sleep(backoff.next_delay()).await;
        }
        wait(&mut *self.controller, &self.task.id).await;
        // If this fails, the data stays, and the move is repeated after the task's end.
        let _ = self.try_rescue().await;
        self.free_disk(pressure).await;
        drop(writer);
        end
    }

    /// Stops a task whose command never ran.
    async fn stop_unstarted(&mut self) -> End {
        if let Err(error) = self.controller.terminate().await {
            tracing::warn!(task.id = %self.task.id, %error, "cannot stop the task");
        }
        End::shutdown(None)
    }

    async fn run_state(&mut self) -> RunState {
        let mut backoff = Backoff::new(RETRY.0, RETRY.1);
        loop {
            match self.controller.inspect().await {
                Ok(run_state) => return run_state,
                Err(error) => {
                    tracing::warn!(task.id = %self.task.id, %error, "failed to inspect the task");
                    sleep(backoff.next_delay()).await;
                }
            }
        }
    }

    /// The task's first process; 0 if it is not known.
    async fn pid(&mut self) -> u32 {
        match self.controller.inspect().await {
            Ok(RunState::Created { pid } | RunState::Running { pid }) => pid,
            _ => 0,
        }
    }

    /// Gives the prepared task its networks.
    async fn attach_new(&mut self) -> Result<(), String> {
        let mut backoff = Backoff::new(RETRY.0, RETRY.1);
        let mut tries = 1;
        let pid = if resolver::is_needed(&self.task) { Some(self.pid().await) } else { None };
        loop {
            let netns = self.controller.netns().await.map_err(|error| error.to_string())?;
            self.paths.mark_unchanged();
            let name_server = pid.map(|pid| (&self.name_server, pid));
            match network::attach(&self.kernel, &self.task, &netns, name_server).await {
                Ok(registration) => {
                    self.attached(registration);
                    return Ok(());
                }
                Err(error) if tries == ATTACH_TRIES => return Err(error.to_string()),
                Err(_) => tries += 1,
            }
            sleep(backoff.next_delay()).await;
        }
    }

    /// Sees to it that a running task has its networks, however long that takes. Registers it
    /// with the name server, if it was not.
    fn attach_again(
        &self,
        netns: Option<OwnedFd>,
        pid: u32,
    ) -> impl Future<Output = Option<Registration>> + use<> {
        let (kernel, task) = (self.kernel.clone(), self.task.clone());
        // The task was told whom to ask when it began, and its host may ask others by now.
        let is_new = self.registration.is_none() && task.predefined_network().is_none();
        let name_server = self.name_server.clone();
        async move {
            let (netns, name_server) = (netns?, is_new.then_some((&name_server, pid)));
            let mut backoff = Backoff::new(RETRY.0, RETRY.1);
            loop {
                match network::attach(&kernel, &task, &netns, name_server).await {
                    Ok(registration) => return registration,
                    Err(NetworkError::Kernel(KernelError::Stopped)) => return None,
                    Err(error) => {
                        tracing::warn!(task.id = %task.id, %error, "failed to reattach the task's network");
                        sleep(backoff.next_delay()).await;
                    }
                }
            }
        }
    }

    /// The task has its interfaces: names follow them.
    fn attached(&mut self, registration: Option<Registration>) {
        match &self.registration {
            Some(known) => known.set_networks(network::overlays(&self.task)),
            None => self.registration = registration,
        }
        self.controller.attached(&self.task);
    }

    /// Takes away what an ended task left in the kernel; does not give up.
    async fn clean(&mut self) {
        // Its sockets would keep the task's namespace.
        self.registration = None;
        self.name_server.release(&self.task.id).await;
        let mut backoff = Backoff::new(RETRY.0, RETRY.1);
        loop {
            let removed = self.controller.remove().await.map_err(|error| error.to_string());
            let detached = self.kernel.detach(self.task.id.clone(), Vec::new()).await;
            // The one is tried also when the other failed.
            match (removed, detached) {
                (Ok(()), Ok(())) => return,
                (removed, detached) => tracing::warn!(
                    task.id = %self.task.id, ?removed, ?detached,
                    "failed to clean up the task; retrying"
                ),
            }
            sleep(backoff.next_delay()).await;
        }
    }

    /// Takes away what people could still read of the task; does not give up.
    async fn forget(&mut self) {
        let mut backoff = Backoff::new(RETRY.0, RETRY.1);
        while let Err(error) = self.controller.forget().await {
            tracing::warn!(task.id = %self.task.id, %error, "failed to delete the task's state; retrying");
            sleep(backoff.next_delay()).await;
        }
    }

    async fn reached(&mut self, state: DesiredState) {
        reached(&mut self.desired, state).await;
    }

    /// Takes the next state, if it is one.
    fn advance(&mut self, state: TaskState, message: &str, pid: u32) {
        self.advance_with(state, message, pid, ErrorReason::default().error(""));
    }

    /// * `failure` - what is wrong with it though it came so far.
    fn advance_with(
        &mut self,
        state: TaskState,
        message: &str,
        pid: u32,
        failure: shoal_api::Failure,
    ) {
        if state <= self.status.state() {
            return;
        }
        self.observe(TaskStatus {
            state: state.into(),
            timestamp_ns: now_ns(),
            message: message.into(),
            pid,
            container_id: self.container_id(state),
            err: failure.message,
            reason: failure.reason.into(),
            ..TaskStatus::default()
        });
    }

    /// The executor's name for what runs, from the state on in which it is there.
    fn container_id(&self, state: TaskState) -> String {
        if state >= TaskState::Ready { self.controller.container_id() } else { String::new() }
    }

    fn end(&mut self, end: End) {
        if self.status.state().is_terminal() {
            return;
        }
        self.sinks.conditions.set(&self.task.id, Some(Condition::Ended));
        tracing::info!(
            task.id = %self.task.id, task.name = %self.task.name(), state = end.state.word(),
            err = %end.err, exit_code = end.exit_code, "task ended"
        );
        self.observe(TaskStatus {
            state: end.state.into(),
            timestamp_ns: now_ns(),
            // What it was at when it failed stays readable, as in Docker.
            message: end.message.map_or_else(|| self.status.message.clone(), str::to_owned),
            err: end.err,
            exit_code: end.exit_code,
            pid: self.status.pid,
            container_id: self.status.container_id.clone(),
            obstacle: end.obstacle.into(),
            reason: end.reason.into(),
            ..TaskStatus::default()
        });
    }

    fn observe(&mut self, status: TaskStatus) {
        tracing::debug!(task.id = %self.task.id, state = status.state().word(), "task");
        if let Err(error) = self.sinks.files.put_status(&self.task.id, &status) {
            tracing::warn!(task.id = %self.task.id, %error, "cannot write the task's status");
        }
        self.sinks.reporter.report(&self.task.id, status.clone());
        self.status = status;
    }
}

impl End {
    /// The command ended by itself.
    fn exited(exit: Exit) -> Self {
        let Exit { code: exit_code, error, is_oom } = exit;
        if (exit_code, &error) == (Some(0), &None) {
            let message = Some("finished");
            return Self { state: TaskState::Complete, message, exit_code, ..Self::default() };
        }
        let (reason, cause) =
            if is_oom { (ErrorReason::OutOfMemory, ": out of memory") } else { Default::default() };
        let code = exit_code.unwrap_or_default();
        let err = error.unwrap_or_else(|| format!("task: non-zero exit ({code}){cause}"));
        Self { exit_code, reason, ..Self::failed(err) }
    }

    /// The task was stopped as wanted.
    fn shutdown(exit_code: Option<i32>) -> Self {
        Self { state: TaskState::Shutdown, message: Some("shutdown"), exit_code, ..Self::default() }
    }

    /// It did not run, or not to a good end.
    fn failed(err: String) -> Self {
        Self { state: TaskState::Failed, err, ..Self::default() }
    }

    /// It could not be made ready here.
    fn rejected(err: String) -> Self {
        Self { state: TaskState::Rejected, ..Self::failed(err) }
    }
}

/// Waits for the task's end, whatever goes wrong with the waiting.
async fn wait(controller: &mut dyn Controller, task_id: &str) -> Exit {
    let mut backoff = Backoff::new(RETRY.0, RETRY.1);
    loop {
        match controller.wait().await {
            Ok(exit) => return exit,
            Err(error) => {
                tracing::warn!(task.id = %task_id, %error, "cannot wait for the task");
                sleep(backoff.next_delay()).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_in_the_history_does_not_keep_the_memory_of_a_running_one() {
        fn size_of_future<A, F>(_: impl FnOnce(A) -> F) -> usize {
            size_of::<F>()
        }
        let (kept, running) = (size_of_future(TaskLoop::run), size_of_future(TaskLoop::run_to_end));
        assert!(kept < running, "{kept} bytes are kept, and a running task needs {running}");
    }
}
