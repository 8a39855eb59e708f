//! Convergence of a service: whether it matches its spec on every node. A pure function of the
//! managers' responses.
//!
//! Converged is more than "all tasks run": every ready node's kernel must hold the endpoints of
//! those tasks, so that a client may ask any node from then on. A job has converged when each of
//! its slots ran to its end once.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_api::balancing::percent;
use shoal_api::{
    Node, NodeState, Obstacle, RestartCondition, Service, ServiceMode, StatusResponse, Task,
    TaskState, Unschedulable, UpdateState,
};

use super::unschedulable;

/// What a task and its replacement have in common.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SlotId {
    /// Replica number.
    Slot(u64),
    /// Node id, where there is a task for each node.
    Node(String),
}

/// One slot, as the progress shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotState {
    /// The slot.
    pub slot: SlotId,
    /// Where its newest task is.
    pub state: TaskState,
    /// Why it waits or why the one before it ended; empty when all is well.
    pub err: String,
}

/// The managers' responses, taken together.
pub struct Snapshot<'a> {
    /// The service as it is now.
    pub service: &'a Service,
    /// All of its tasks.
    pub tasks: &'a [Task],
    /// All nodes.
    pub nodes: &'a [Node],
    /// How far every node's kernel is.
    pub status: &'a StatusResponse,
}

/// How far a service is.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Convergence {
    /// How its tasks are counted.
    pub mode: ServiceMode,
    /// Tasks that run; of a job, slots that are done.
    pub done: u64,
    /// Tasks that the spec wants; `None` while nobody knows how many nodes that means.
    pub desired: Option<u64>,
    /// Slots whose task has run to its end without an error.
    pub completed: u64,
    /// A job's tasks that have not ended.
    pub active: u64,
    /// How many of a job's tasks may be active at a time.
    pub at_once: u64,
    /// Each slot that the spec wants.
    pub slots: Vec<SlotState>,
    /// Ready nodes whose kernel does not hold the newest tasks yet.
    pub behind: usize,
    /// Why tasks of a slot end, where the last ones all ended alike.
    pub failing: Option<String>,
    /// Why nodes refuse a slot's tasks again and again. Others are tried after five times.
    pub refusing: Option<String>,
    /// Why a slot has no task that is on its way to run: no node fits, or none is to come.
    pub stuck: Option<String>,
    /// The scheduler's typed form of that reason, if no node fits.
    pub unschedulable: Option<Unschedulable>,
    /// The error of a task that runs, but on a port that no client reaches.
    pub wrong_port: Option<String>,
    /// Why a global service has no slot at all.
    pub nowhere: Option<String>,
    /// What the orchestrator says of the update, and why.
    pub update: (UpdateState, String),
    /// The unavailable members that the update waits for, and how the wait ends.
    pub member_wait: Option<String>,
    /// The version of the service's current spec.
    pub spec_version: u64,
    /// How long tasks are to be watched for failure.
    pub monitor: Duration,
    /// When the newest task was created, by the leader's clock.
    pub newest_task_ns: u64,
    /// What the user must do next, if the update waits as a canary.
    pub canary: Option<String>,
}

impl Convergence {
    /// Tasks run and every ready node knows; a job has ended.
    pub fn converged(&self) -> bool {
        self.desired == Some(self.done) && (self.mode.is_job() || self.behind == 0)
    }

    /// Counts completed tasks instead of running ones.
    pub fn until_complete(self) -> Self {
        if self.mode.is_job() {
            return self;
        }
        Self { done: self.completed, monitor: Duration::ZERO, ..self }
    }

    /// Monitors nothing if a write has started no task, and asks nothing new of those that run. A
    /// new port is monitored, because a node reports only later that the tasks do not listen on it.
    pub fn after(self, written: &Service) -> Self {
        let specs = written.spec.as_ref().zip(written.previous_spec.as_ref());
        let leaves_tasks_alone = written.update_status.is_none()
            && specs.is_some_and(|(now, before)| now.ports() == before.ports())
            && written.meta.as_ref().is_some_and(|it| self.newest_task_ns < it.updated_at_ns);
        Self { monitor: if leaves_tasks_alone { Duration::ZERO } else { self.monitor }, ..self }
    }

    /// Whether tasks are replaced at this time, or watched after that.
    pub fn updating(&self) -> bool {
        matches!(self.update.0, UpdateState::Updating | UpdateState::RollbackStarted)
            && self.canary.is_none()
    }

    /// Whether an update has ended well: its tasks were watched.
    pub fn updated(&self) -> bool {
        matches!(self.update.0, UpdateState::Completed | UpdateState::RollbackCompleted)
    }

    /// What keeps it from converging, as far as anybody knows.
    pub fn blocker(&self) -> Option<&str> {
        let known = [&self.member_wait, &self.failing, &self.refusing, &self.stuck, &self.nowhere]
            .into_iter()
            .flatten();
        let told = self.slots.iter().map(|slot| &slot.err).filter(|err| !err.is_empty());
        known.chain(told).next().map(String::as_str)
    }

    /// `converged`, with what a task lacks that runs and yet does not listen where it is asked.
    pub fn verdict(&self) -> String {
        let but = self.lack().map(|lack| format!(", but {}", lack.replace('\n', " ")));
        let canary = self.canary.as_ref().map(|next| format!(" {next}"));
        format!("converged{}{}", canary.unwrap_or_default(), but.unwrap_or_default())
    }

    /// The error of a task that runs.
    pub fn lack(&self) -> Option<&str> {
        let running = self.slots.iter().filter(|slot| slot.state == TaskState::Running);
        running.map(|slot| slot.err.as_str()).find(|err| !err.is_empty())
    }

    /// Whether tasks go back, or went back, to the spec before.
    pub fn rolls_back(&self) -> bool {
        matches!(
            self.update.0,
            UpdateState::RollbackStarted
                | UpdateState::RollbackPaused
                | UpdateState::RollbackCompleted
        )
    }
}

/// Whether the task counts as one of the replicas that run.
pub fn runs(task: &Task) -> bool {
    task.state() == TaskState::Running && task.desired_state() <= TaskState::Running
}

/// So many tasks that end alike tell that the next one will, too.
const ALIKE: usize = 3;

/// Tasks of each slot, the newest first.
type BySlot<'a> = BTreeMap<SlotId, Vec<&'a Task>>;

/// Evaluates one snapshot.
pub fn evaluate(snapshot: &Snapshot<'_>) -> Convergence {
    let Snapshot { service, tasks, nodes, .. } = snapshot;
    let (mode, iteration) = (service.mode(), service.job_iteration());
    let down: BTreeSet<&str> = nodes
        .iter()
        .filter(|node| node.state() == NodeState::Down)
        .map(|node| node.id.as_str())
        .collect();
    let silent = nodes.iter().filter(|node| node.silent_since().is_some());
    let silent: BTreeSet<&str> = silent.map(|node| node.id.as_str()).collect();
    let mut slots = BySlot::new();
    for task in tasks.iter().filter(|task| task.service_id == service.id) {
        let is_lost = down.contains(&*task.node_id) || silent.contains(&*task.node_id);
        // A slot on a lost node is none, and what an earlier run of a job did does not count. Nor
        // does a slot that a user has stopped.
        if (mode.is_global() && is_lost)
            || (mode.is_job() && task.job_iteration != iteration)
            || service.is_slot_stopped(task.slot)
        {
            continue;
        }
        slots.entry(slot(mode, task)).or_default().push(task);
    }
    for tasks in slots.values_mut() {
        tasks.sort_by_key(|task| std::cmp::Reverse((created_at(task), task.version())));
    }
    let counted = with_canaries(service, &slots, count(service, &slots, &down));
    let spec = service.spec.clone().unwrap_or_default();
    let status = service.update_status.clone().unwrap_or_default();
    let stuck = slots
        .values()
        .filter(|_| !is_updating(service) || !slots.values().flatten().any(|it| stops(it)))
        .find_map(|tasks| stuck(service, tasks).filter(|task| !err(task).is_empty()));
    let mut convergence = Convergence {
        mode,
        completed: slots.values().filter(|tasks| has_completed(service, tasks)).count() as u64,
        behind: behind(snapshot),
        failing: slots
            .values()
            .find_map(|tasks| alike(service, tasks, false))
            .or_else(|| refused(snapshot, &slots)),
        refusing: slots.values().find_map(|tasks| alike(service, tasks, true)),
        stuck: stuck.map(|task| err(task).to_owned()),
        unschedulable: stuck.and_then(Task::unschedulable).cloned(),
        nowhere: counted
            .desired
            .is_none()
            .then(|| unschedulable::no_suitable_node(service, nodes))
            .flatten(),
        wrong_port: slots.values().find_map(|tasks| {
            let status = tasks[0].status.as_ref().filter(|_| runs(tasks[0]))?;
            (status.reason() == shoal_api::ErrorReason::WrongTargetPort).then(|| status.err.clone())
        }),
        slots: shown(mode, &slots),
        spec_version: service.spec_version,
        newest_task_ns: slots.values().map(|tasks| created_at(tasks[0])).max().unwrap_or(0),
        update: (status.state(), status.message),
        member_wait: service.member_wait(),
        ..counted
    };
    let config =
        if convergence.rolls_back() { spec.rollback_config() } else { spec.update_config() };
    convergence.monitor = if mode.is_job() { Duration::ZERO } else { config.monitor() };
    convergence
}

fn slot(mode: ServiceMode, task: &Task) -> SlotId {
    if mode.is_global() { SlotId::Node(task.node_id.clone()) } else { SlotId::Slot(task.slot) }
}

fn is_updating(service: &Service) -> bool {
    let update = service.update_status.clone().unwrap_or_default().state();
    matches!(update, UpdateState::Updating | UpdateState::RollbackStarted)
        && service.stable_version().is_none()
}

/// Slots that are going away, as after scaling down, are not shown and not waited for.
fn is_live(tasks: &[&Task]) -> bool {
    tasks.iter().any(|task| task.desired_state() <= TaskState::Running)
}

fn is_done(task: &Task) -> bool {
    task.state() == TaskState::Complete
}

/// Whether what a slot is to run now has ended well once, though it may have been started again.
fn has_completed(service: &Service, tasks: &[&Task]) -> bool {
    let version = if is_updating(service) { service.spec_version } else { tasks[0].spec_version };
    tasks.iter().any(|task| is_done(task) && task.spec_version == version)
}

/// How many tasks there are of those that there should be.
fn count(service: &Service, slots: &BySlot<'_>, down: &BTreeSet<&str>) -> Convergence {
    let spec = service.spec.clone().unwrap_or_default();
    let mode = service.mode();
    let number =
        |test: &dyn Fn(&[&Task]) -> bool| slots.values().filter(|tasks| test(tasks)).count() as u64;
    let any = |tasks: &[&Task], test: &dyn Fn(&Task) -> bool| tasks.iter().any(|task| test(task));
    if mode.is_job() {
        let done = number(&|tasks| any(tasks, &is_done));
        let active = number(&|tasks| {
            !any(tasks, &is_done) && any(tasks, &|task| !task.state().is_terminal())
        });
        let all = slots.len() as u64;
        let (desired, at_once) = match mode {
            ServiceMode::GlobalJob => ((all != 0).then_some(all), all),
            _ => (Some(spec.replicas), spec.tasks_at_once()),
        };
        return Convergence { done, desired, active, at_once, ..Convergence::default() };
    }
    // Tasks of an older version that stand for the spec as it is, as after a rollback to theirs,
    // stay as they are: when the orchestrator has ended its update, no other is to come.
    let replaces = is_updating(service);
    let current = |task: &Task| {
        runs(task)
            && (task.spec_version == service.spec_version || !replaces)
            && !down.contains(task.node_id.as_str())
    };
    // A task that has done its work is not started again, unless its service says so.
    let restarts = service.restart_policy().condition() == RestartCondition::Any;
    let is_final = |task: &Task| !restarts && task.spec_version == service.spec_version;
    let is_over = |tasks: &[&Task]| is_final(tasks[0]) && is_done(tasks[0]);
    // A successor that waits is told by its slot, and not by its spec: that may be the same.
    let is_replaced = |tasks: &[&Task]| !replaces || newest(tasks).is_none_or(runs);
    let running = number(&|tasks| any(tasks, &current) && is_replaced(tasks) || is_over(tasks));
    let live = number(&is_live);
    if mode.is_global() {
        let has_failed =
            |tasks: &[&Task]| is_final(tasks[0]) && tasks[0].state() == TaskState::Failed;
        let all = number(&|tasks| is_live(tasks) || is_over(tasks) || has_failed(tasks));
        let desired = (all != 0).then_some(all);
        return Convergence { done: running, desired, at_once: u64::MAX, ..Convergence::default() };
    }
    let desired = spec.replicas.saturating_sub(service.stopped_slots.len() as u64);
    // More than desired is not there yet either.
    let done = if live > desired { running.min(desired.saturating_sub(1)) } else { running };
    Convergence { done, desired: Some(desired), at_once: u64::MAX, ..Convergence::default() }
}

/// Canaries count on top of the other tasks.
fn with_canaries(service: &Service, slots: &BySlot<'_>, counted: Convergence) -> Convergence {
    let Some(tasks) = counted.desired.filter(|_| service.stable_version().is_some()) else {
        return counted;
    };
    let (policy, name) = (service.balancing(), service.name());
    let desired = policy.canaries(tasks);
    let is_up = |task: &&&Task| runs(task) && task.spec_version == service.spec_version;
    let running = slots.values().flatten().filter(is_up).count() as u64;
    let next = format!(
        "with a canary on {} of new connections: continue with `shoal service promote {name}` or \
         `shoal service rollback {name}`",
        percent(policy.canary)
    );
    let done = counted.done + running.min(desired);
    Convergence { done, desired: Some(tasks + desired), canary: Some(next), ..counted }
}

fn shown(mode: ServiceMode, slots: &BySlot<'_>) -> Vec<SlotState> {
    let desired = |tasks: &[&Task]| mode.is_job() || is_live(tasks);
    let state = |(slot, tasks): (&SlotId, &Vec<&Task>)| {
        let done = tasks.iter().find(|task| mode.is_job() && is_done(task));
        let newest = done.unwrap_or(&tasks[0]);
        let errs = tasks.iter().filter_map(|task| task.status.as_ref()).map(|status| &status.err);
        let err = match newest.state() {
            TaskState::Complete => String::new(),
            // It has what its own task still lacks.
            TaskState::Running => err(newest).to_owned(),
            _ => errs.into_iter().find(|err| !err.is_empty()).cloned().unwrap_or_default(),
        };
        SlotState { slot: slot.clone(), state: newest.state(), err }
    };
    slots.iter().filter(|(_, tasks)| desired(tasks)).map(state).collect()
}

/// Ready nodes whose kernel does not hold what concerns them of the service's newest change.
///
/// A node is done when it holds that index, or, where nothing of the change concerned it, all that
/// does concern it.
fn behind(snapshot: &Snapshot<'_>) -> usize {
    let Snapshot { service, tasks, nodes, status } = snapshot;
    let versions = tasks.iter().filter(|task| task.service_id == service.id).map(Task::version);
    let index = versions.chain([service.version()]).max().unwrap_or(0);
    let ready = nodes.iter().filter(|node| node.state() == NodeState::Ready);
    let done = |node: &&Node| {
        let progress = status.nodes.iter().find(|progress| progress.node_id == node.id);
        progress.is_some_and(|progress| {
            let all = progress.held_index >= progress.wanted_index;
            progress.held_index >= index || (all && status.applied_index >= index)
        })
    };
    ready.filter(|node| !done(node)).count()
}

/// Why the last tasks of a slot ended, if all of them did for one reason.
///
/// * `refused` - looks at those that a node could not prepare, and else at those that ran.
fn alike(service: &Service, tasks: &[&Task], refused: bool) -> Option<String> {
    let is_job = service.mode().is_job();
    let current = tasks.iter().filter(|task| task.spec_version == service.spec_version);
    let mut reasons = current.filter_map(|task| match task.state() {
        TaskState::Rejected if refused => Some(err(task)),
        TaskState::Failed if !refused => Some(err(task)),
        TaskState::Complete if !refused && !is_job => Some("the task exited with code 0"),
        _ => None,
    });
    let first = reasons.next()?;
    let alike = 1 + reasons.take(ALIKE - 1).filter(|reason| *reason == first).count();
    let serves = tasks.iter().any(|task| runs(task) || (is_done(task) && is_job));
    (alike == ALIKE && !serves).then(|| first.to_owned())
}

/// Why no node can even prepare a task, where all have tried.
fn refused(snapshot: &Snapshot<'_>, slots: &BySlot<'_>) -> Option<String> {
    let current = |task: &&&Task| task.spec_version == snapshot.service.spec_version;
    let tasks: Vec<&Task> = slots.values().flatten().filter(current).copied().collect();
    let refused = |task: &&&Task| task.state() == TaskState::Rejected;
    let by: BTreeSet<&str> =
        tasks.iter().filter(refused).map(|task| task.node_id.as_str()).collect();
    let tries =
        |node: &&Node| node.state() == NodeState::Ready && node.obstacle() == Obstacle::None;
    let mut ready = snapshot.nodes.iter().filter(tries);
    let started = |task: &&Task| task.state() >= TaskState::Starting && !refused(&task);
    if by.is_empty()
        || !ready.all(|node| by.contains(node.id.as_str()))
        || tasks.iter().any(started)
    {
        return None;
    }
    tasks.iter().find(refused).map(|task| err(task).to_owned())
}

/// The task that tells why nothing is on its way to run in a slot.
fn stuck<'t>(service: &Service, tasks: &[&'t Task]) -> Option<&'t Task> {
    // A job may wait for other tasks to end. So may a task that has no reason yet.
    let may_wait = |task: &Task| {
        service.mode().is_job() && task.unschedulable().is_none_or(|it| it.awaits_capacity)
    };
    let waits = |task: &Task| task.state() <= TaskState::Pending && !may_wait(task);
    if is_updating(service) {
        // The old task may serve for as long as it takes. What becomes of tasks that fail, the
        // orchestrator says itself.
        return newest(tasks).filter(|task| waits(task));
    }
    let newest = *tasks.first()?;
    let is_over = matches!(newest.state(), TaskState::Failed | TaskState::Rejected);
    let serves = tasks.iter().any(|task| runs(task)) || has_completed(service, tasks);
    ((waits(newest) || is_over || newest.readiness_overdue) && !serves).then_some(newest)
}

/// The newest task of a slot that is to run.
fn newest<'t>(tasks: &[&'t Task]) -> Option<&'t Task> {
    tasks.iter().find(|task| task.desired_state() <= TaskState::Running).copied()
}

/// Whether a task still stops, which may make room for another.
fn stops(task: &Task) -> bool {
    task.desired_state() > TaskState::Complete
        && task.state() >= TaskState::Assigned
        && !task.state().is_terminal()
}

fn err(task: &Task) -> &str {
    task.status.as_ref().map_or("", |status| &status.err)
}

fn created_at(task: &Task) -> u64 {
    task.meta.as_ref().map_or(0, |meta| meta.created_at_ns)
}

#[cfg(test)]
#[path = "convergence_tests.rs"]
mod tests;
