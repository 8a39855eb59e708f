//! A node's agent without I/O: it applies assignments, and its tasks start, fail and stop at random
//! times. Each simulation carries its messages in its own way.

mod behavior;
mod disk;
mod protocol;

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail, ensure};
use shoal_api::assignment_change::Item;
use shoal_api::time::Timestamp;
use shoal_api::{
    Assignments, AssignmentsType, RouteBackend, RouteNetwork, RouteNode, RouteService,
    RouteVirtualIp, Task, TaskState, TaskStatusUpdate,
};

pub use self::behavior::Behavior;
pub use self::disk::{Disk, Runtime};
pub use self::protocol::{Stream, status_update};
use crate::oracle;
use crate::rng::Rng;

/// A task as the node runs it.
#[derive(Clone, Debug)]
pub struct Run {
    pub task: Task,
    pub state: TaskState,
    /// What has prepared it.
    pub runtime: Runtime,
    /// When it takes its next step.
    next: Timestamp,
    /// The last state that the leader has confirmed.
    confirmed: TaskState,
}

impl Run {
    /// Whether its program runs.
    pub fn writes(&self) -> bool {
        matches!(self.state, TaskState::Starting | TaskState::Running)
    }
}

/// What a node would put into its kernel, each by its number.
#[derive(Debug, Default)]
pub struct Routes {
    pub nodes: BTreeMap<u32, RouteNode>,
    pub services: BTreeMap<u32, RouteService>,
    pub backends: BTreeMap<u32, RouteBackend>,
    pub networks: BTreeMap<u32, RouteNetwork>,
    pub virtual_ips: BTreeMap<u32, RouteVirtualIp>,
}

/// One node's agent.
#[derive(Debug, Default)]
pub struct Agent {
    pub node: String,
    pub stream: Stream,
    pub runs: BTreeMap<String, Run>,
    pub routes: Routes,
    pub disk: Disk,
    /// Ids of the secrets that it holds.
    pub secrets: BTreeSet<String>,
    /// It was marked down or silent, and was not sent its complete set since.
    pub was_down: bool,
    behavior: Behavior,
}

impl Agent {
    pub fn new(node: String, behavior: Behavior) -> Self {
        Self { node, behavior, ..Self::default() }
    }

    /// The ids of its tasks that have not ended, each after the id of its node.
    pub fn live_tasks(&self) -> impl Iterator<Item = (String, String)> {
        let live = self.runs.values().filter(|run| !run.state.is_terminal());
        live.map(|run| (self.node.clone(), run.task.id.clone()))
    }

    /// The copies that its running tasks use.
    pub fn mounted(&self) -> Vec<(String, Runtime)> {
        let copies = |run: &Run| {
            Vec::from_iter(oracle::volumes(&run.task).into_iter().map(|name| (name, run.runtime)))
        };
        self.runs.values().filter(|run| run.writes()).flat_map(copies).collect()
    }

    /// The node loses its power, so all its tasks end.
    pub fn lose_power(&mut self) {
        for run in self.runs.values_mut().filter(|run| !run.state.is_terminal()) {
            run.state = TaskState::Failed;
        }
    }

    /// The managers have gone back to a backup, and are told everything again.
    pub fn start_over(&mut self) {
        self.stream.held = 0;
        self.runs.values_mut().for_each(|run| run.confirmed = TaskState::Assigned);
    }

    /// Whether a task waits because a user has deleted its files.
    pub fn lacks_files(&self, task_id: &str) -> bool {
        self.runs.get(task_id).is_some_and(|run| {
            run.state == TaskState::Preparing && self.disk.lacks_files(&run.task)
        })
    }

    /// Whether a task waits for the right copy of a volume.
    pub fn holds_a_task_back(&self) -> bool {
        let is_held = |run: &Run| run.task.expected_copies.iter().any(|it| it.stamp.is_none());
        self.runs.values().any(|run| run.state == TaskState::Preparing && is_held(run))
    }

    /// Whether a task has this volume mounted.
    pub fn mounts(&self, volume: &str) -> bool {
        let mut runs = self.runs.values().filter(|it| it.writes() || it.state == TaskState::Ready);
        runs.any(|run| oracle::volumes(&run.task).iter().any(|it| it == volume))
    }

    /// The states that the leader has not confirmed yet.
    pub fn updates(&self) -> Vec<TaskStatusUpdate> {
        let changed = self.runs.values().filter(|run| run.state > run.confirmed);
        changed.map(|run| status_update(run.task.id.clone(), run.state)).collect()
    }

    /// The leader has stored these updates.
    pub fn confirm(&mut self, updates: &[TaskStatusUpdate]) {
        for update in updates {
            if let Some((run, status)) =
                self.runs.get_mut(&update.task_id).zip(update.status.as_ref())
            {
                run.confirmed = status.state();
            }
        }
    }

    /// Applies a message of the leader.
    ///
    /// # Errors
    /// The leader must not have sent it.
    pub fn receive(&mut self, piece: Assignments, now: Timestamp, rng: &Rng) -> Result<()> {
        let Some(message) = self.stream.add(piece)? else { return Ok(()) };
        let mut kept = BTreeMap::new();
        if message.r#type() == AssignmentsType::Complete {
            kept = std::mem::take(&mut self.runs);
            self.was_down = false;
            self.routes = Routes::default();
            self.secrets.clear();
        }
        for change in message.changes {
            match change.item.expect("a change names an item") {
                Item::Task(task) if change.remove => drop(self.runs.remove(&task.id)),
                Item::Task(task) => self.put_task(task, &mut kept, now, rng),
                Item::Node(node) => put(&mut self.routes.nodes, node.number, node, change.remove),
                Item::Service(service) => {
                    put(&mut self.routes.services, service.number, service, change.remove);
                }
                Item::Backend(backend) => {
                    put(&mut self.routes.backends, backend.number, backend, change.remove);
                }
                Item::Network(network) => {
                    put(&mut self.routes.networks, network.vni, network, change.remove);
                }
                Item::VirtualIp(virtual_ip) => {
                    put(&mut self.routes.virtual_ips, virtual_ip.number, virtual_ip, change.remove);
                }
                Item::Secret(secret) if change.remove => {
                    ensure!(self.secrets.remove(&secret.id), "it has no secret {}", secret.id);
                }
                Item::Secret(secret) => drop(self.secrets.insert(secret.id)),
                Item::Addresses(_) | Item::DenyList(_) | Item::Policy(_) => {}
                Item::Config(_) | Item::Encryption(_) => bail!("no task needs a config or a key"),
            }
        }
        Ok(())
    }

    fn put_task(
        &mut self,
        mut task: Task,
        kept: &mut BTreeMap<String, Run>,
        now: Timestamp,
        rng: &Rng,
    ) {
        let known = self.runs.remove(&task.id).or_else(|| kept.remove(&task.id));
        if let Some(run) = known.as_ref().filter(|run| run.state >= TaskState::Starting) {
            task.expected_copies.clone_from(&run.task.expected_copies);
        }
        let runtime = known.as_ref().map(|run| run.runtime).unwrap_or_default();
        let (state, confirmed) = known
            .map_or((TaskState::Assigned, TaskState::Assigned), |run| (run.state, run.confirmed));
        // After a crash the node may know an earlier state than the leader: the task ran and does
        // not any more.
        let state = if task.state() > state { TaskState::Failed } else { state };
        let next = now + rng.up_to(self.behavior.step);
        self.runs.insert(task.id.clone(), Run { task, state, runtime, next, confirmed });
    }

    /// As in the agent, a task waits for the one that it replaces to leave their volumes.
    fn waits_for_writer(&self, run: &Run) -> bool {
        let task = &run.task;
        let others = self.runs.values().filter(|it| run.state == TaskState::Ready && it.writes());
        others.map(|it| &it.task).filter(|other| other.name() == task.name()).any(|other| {
            task.excludes(other) || !oracle::is_wanted(other) && !oracle::volumes(other).is_empty()
        })
    }

    /// Tasks go on even while the agent is away.
    pub fn step_tasks(&mut self, now: Timestamp, rng: &Rng) {
        for id in Vec::from_iter(self.runs.keys().cloned()) {
            let is_held = self.waits_for_writer(&self.runs[&id]);
            let run = self.runs.get_mut(&id).expect("it was listed");
            if now < run.next || run.state.is_terminal() {
                continue;
            }
            run.next = now + rng.up_to(self.behavior.step);
            let next = self.behavior.next(&run.task, run.state, rng);
            let goes_on = match (run.state, next) {
                (TaskState::Preparing, TaskState::Ready) => {
                    run.runtime = self.disk.runtime_for(&run.task);
                    self.disk.prepare(&run.task, run.runtime)
                }
                (TaskState::Ready, TaskState::Starting) => {
                    self.disk.may_start(&run.task, run.runtime) && !is_held
                }
                _ => true,
            };
            if goes_on {
                run.state = next;
            }
        }
    }
}

fn put<T>(map: &mut BTreeMap<u32, T>, number: u32, item: T, remove: bool) {
    if remove {
        map.remove(&number);
    } else {
        map.insert(number, item);
    }
}
