//! A node's agent: its session may break, and its tasks start, fail and stop at random times.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use shoal_api::assignment_change::Item;
use shoal_api::id::IdSource;
use shoal_api::time::Timestamp;
use shoal_api::{
    Assignments, AssignmentsType, GenericResource, NodeDescription, RenewWrite, RouteBackend,
    RouteNetwork, RouteNode, RouteService, RouteVirtualIp, SessionRequest, Task, TaskState,
    TaskStatus, TaskStatusUpdate, Write, generic_resource, write,
};
use shoal_control::Input;

use crate::conduct;
use crate::dice::Dice;
use crate::disk::{Disk, Runtime};
use crate::operator::Certificate;
use crate::oracle;

const MEMORY: u64 = 4 << 30;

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

/// One node's agent.
#[derive(Debug)]
pub struct Agent {
    pub node: String,
    pub certificate: Certificate,
    /// The root that the leader wants to have issued its certificate.
    pub wanted_issuer: Option<String>,
    /// Ticket of a renewal that is not answered yet.
    pub renewing: Option<u64>,
    pub session: Option<String>,
    pub held: u64,
    pub runs: BTreeMap<String, Run>,
    pub disk: Disk,
    pub nodes: BTreeMap<u32, RouteNode>,
    pub services: BTreeMap<u32, RouteService>,
    pub backends: BTreeMap<u32, RouteBackend>,
    pub networks: BTreeMap<u32, RouteNetwork>,
    pub virtual_ips: BTreeMap<u32, RouteVirtualIp>,
    /// Ids of the secrets that it holds.
    pub secrets: BTreeSet<String>,
    /// It was marked down or silent, and was not sent its complete set since.
    pub was_down: bool,
    /// Instance id of this start of its daemon.
    pub instance: String,
    memory_bytes: u64,
    /// Another daemon that runs on a copy of the node's state.
    pub copy: Option<Copied>,
    /// It is cut off or crashed until then.
    pub away_until: Timestamp,
    /// Messages on their way, with the time when they arrive.
    pub inbox: VecDeque<(Timestamp, Assignments)>,
    /// The report that is not answered yet: its ticket and statuses.
    in_flight: Option<(u64, Vec<(String, TaskState)>)>,
    retry_at: Timestamp,
    beat_at: Timestamp,
}

/// A daemon on a copy of a node's state. It only tries to open the node's session.
#[derive(Debug)]
pub struct Copied {
    pub instance: String,
    pub session: Option<String>,
    pub retry_at: Timestamp,
}

impl Copied {
    fn tick(&mut self, node: &str, now: Timestamp, ids: &mut IdSource) -> Option<Input> {
        if self.session.is_some() || now < self.retry_at {
            return None;
        }
        let session_id = ids.next_id();
        self.session = Some(session_id.clone());
        Some(open(session_id, node, &self.instance, MEMORY))
    }
}

/// * `memory_bytes` - the memory that the node has now.
fn open(session_id: String, node: &str, instance: &str, memory_bytes: u64) -> Input {
    let (node_id, instance) = (node.to_owned(), instance.to_owned());
    let number = node.trim_start_matches('n');
    let odd = number.ends_with(['1', '3', '5', '7', '9']);
    let ssd =
        GenericResource { kind: "SSD".into(), value: Some(generic_resource::Value::Discrete(3)) };
    let description = NodeDescription {
        hostname: format!("h{number}"),
        os: "linux".into(),
        arch: "amd64".into(),
        nano_cpus: 4_000_000_000,
        memory_bytes,
        labels: [("disk".to_owned(), if odd { "ssd" } else { "hdd" }.to_owned())].into(),
        generic: if odd { vec![ssd] } else { Vec::new() },
        ..NodeDescription::default()
    };
    let description = Some(description);
    let request = SessionRequest { node_id, instance, description, ..SessionRequest::default() };
    Input::SessionOpened { session_id, caller: node.to_owned(), request }
}

impl Agent {
    /// The copies that its running tasks use.
    pub fn mounted(&self) -> Vec<(String, Runtime)> {
        let copies = |run: &Run| {
            Vec::from_iter(oracle::volumes(&run.task).into_iter().map(|name| (name, run.runtime)))
        };
        self.runs.values().filter(|run| run.writes()).flat_map(copies).collect()
    }

    pub fn new(node: String, certificate: Certificate) -> Self {
        Self {
            node,
            certificate,
            wanted_issuer: None,
            renewing: None,
            session: None,
            held: 0,
            runs: BTreeMap::new(),
            disk: Disk::default(),
            nodes: BTreeMap::new(),
            services: BTreeMap::new(),
            backends: BTreeMap::new(),
            networks: BTreeMap::new(),
            virtual_ips: BTreeMap::new(),
            secrets: BTreeSet::new(),
            was_down: false,
            instance: "first".into(),
            memory_bytes: MEMORY,
            copy: None,
            away_until: Timestamp(0),
            inbox: VecDeque::new(),
            in_flight: None,
            retry_at: Timestamp(0),
            beat_at: Timestamp(0),
        }
    }

    /// The agent takes its session for broken.
    pub fn disconnect(&mut self, now: Timestamp, dice: &mut Dice) {
        self.session = None;
        self.inbox.clear();
        self.in_flight = None;
        self.wanted_issuer = None;
        self.renewing = None;
        self.retry_at = now + dice.up_to(Duration::from_secs(1));
    }

    /// The node loses its power: all its tasks end, and its daemon starts anew.
    pub fn lose_power(&mut self, ids: &mut IdSource) {
        self.instance = ids.next_id();
        for run in self.runs.values_mut().filter(|run| !run.state.is_terminal()) {
            run.state = TaskState::Failed;
        }
    }

    /// The managers have gone back to a backup, and are told everything again.
    pub fn start_over(&mut self) {
        self.held = 0;
        self.runs.values_mut().for_each(|run| run.confirmed = TaskState::Assigned);
    }

    /// Whether a task waits because a user has deleted its files.
    pub fn lacks_files(&self, task_id: &str) -> bool {
        self.runs.get(task_id).is_some_and(|run| {
            run.state == TaskState::Preparing && self.disk.lacks_files(&run.task)
        })
    }

    /// Whether a task has this volume mounted.
    pub fn mounts(&self, volume: &str) -> bool {
        let mut runs = self.runs.values().filter(|it| it.writes() || it.state == TaskState::Ready);
        runs.any(|run| oracle::volumes(&run.task).iter().any(|it| it == volume))
    }

    /// One tick: what the node does, and what it tells the leader.
    pub fn tick(&mut self, now: Timestamp, dice: &mut Dice, ids: &mut IdSource) -> Vec<Input> {
        self.step_tasks(now, dice);
        let copied = self.copy.as_mut().and_then(|copy| copy.tick(&self.node, now, ids));
        let mut inputs = self.tick_session(now, dice, ids);
        inputs.extend(copied);
        inputs
    }

    fn tick_session(&mut self, now: Timestamp, dice: &mut Dice, ids: &mut IdSource) -> Vec<Input> {
        if now < self.away_until {
            return Vec::new();
        }
        let Some(session_id) = self.session.clone() else {
            if now < self.retry_at {
                return Vec::new();
            }
            let session_id = ids.next_id();
            self.session = Some(session_id.clone());
            self.beat_at = now + Duration::from_secs(1);
            // The host may have another amount of memory by now.
            if dice.one_in(8) {
                self.memory_bytes = if self.memory_bytes == MEMORY { MEMORY / 4 } else { MEMORY };
            }
            return vec![open(session_id, &self.node, &self.instance, self.memory_bytes)];
        };
        while self.inbox.front().is_some_and(|(at, _)| *at <= now) {
            let (_, message) = self.inbox.pop_front().expect("it was looked at");
            self.apply(message, now, dice);
        }
        let mut inputs = Vec::new();
        if now >= self.beat_at {
            self.beat_at = now + Duration::from_secs(1);
            let held_index = self.held;
            inputs.push(Input::Heartbeat {
                session_id: session_id.clone(),
                caller: self.node.clone(),
                held_index,
                issuer_digest: self.certificate.issuer.clone(),
            });
        }
        inputs.extend(self.renew(ids));
        inputs.extend(self.report(session_id, ids));
        inputs
    }

    /// Asks for a certificate from the present issuer.
    fn renew(&mut self, ids: &mut IdSource) -> Option<Input> {
        let wanted = self.wanted_issuer.as_ref()?;
        if self.renewing.is_some() || *wanted == self.certificate.issuer {
            return None;
        }
        let id = ids.next_u64();
        self.renewing = Some(id);
        let node_id = self.node.clone();
        let write = write::Write::Renew(RenewWrite { node_id, ..RenewWrite::default() });
        let write = Write { write: Some(write) };
        Some(Input::Write { id, write })
    }

    /// A report was answered. If it was not stored, the agent sends it again.
    pub fn answered(&mut self, ticket: u64, stored: bool) {
        let Some((_, told)) = self.in_flight.take_if(|(open, _)| *open == ticket) else { return };
        for (id, state) in told.into_iter().filter(|_| stored) {
            if let Some(run) = self.runs.get_mut(&id) {
                run.confirmed = state;
            }
        }
    }

    fn report(&mut self, session_id: String, ids: &mut IdSource) -> Option<Input> {
        if self.in_flight.is_some() {
            return None;
        }
        let news = self.runs.values().filter(|run| run.state > run.confirmed);
        let told: Vec<_> = news.map(|run| (run.task.id.clone(), run.state)).collect();
        if told.is_empty() {
            return None;
        }
        let updates = told.iter().map(|(task_id, state)| {
            let status = TaskStatus { state: (*state).into(), ..TaskStatus::default() };
            TaskStatusUpdate { task_id: task_id.clone(), status: Some(status) }
        });
        let updates = updates.collect();
        let id = ids.next_u64();
        self.in_flight = Some((id, told));
        let caller = self.node.clone();
        Some(Input::TaskStatuses { id, session_id, caller, updates })
    }

    fn apply(&mut self, message: Assignments, now: Timestamp, dice: &mut Dice) {
        let mut kept = BTreeMap::new();
        if message.r#type() == AssignmentsType::Complete {
            kept = std::mem::take(&mut self.runs);
            self.was_down = false;
            self.nodes.clear();
            self.services.clear();
            self.backends.clear();
            self.networks.clear();
            self.virtual_ips.clear();
            self.secrets.clear();
        } else {
            assert_eq!(message.applies_to, self.held, "changes apply to what the node holds");
        }
        for change in message.changes {
            match change.item.expect("a change names an item") {
                Item::Task(task) if change.remove => drop(self.runs.remove(&task.id)),
                Item::Task(task) => self.put_task(task, &mut kept, now, dice),
                Item::Node(node) => put(&mut self.nodes, node.number, node, change.remove),
                Item::Service(service) => {
                    put(&mut self.services, service.number, service, change.remove);
                }
                Item::Backend(backend) => {
                    put(&mut self.backends, backend.number, backend, change.remove);
                }
                Item::Network(network) => {
                    put(&mut self.networks, network.vni, network, change.remove);
                }
                Item::VirtualIp(virtual_ip) => {
                    put(&mut self.virtual_ips, virtual_ip.number, virtual_ip, change.remove);
                }
                Item::Secret(secret) if change.remove => {
                    assert!(self.secrets.remove(&secret.id), "only what it has is taken away");
                }
                Item::Secret(secret) => drop(self.secrets.insert(secret.id)),
                Item::Addresses(_) | Item::DenyList(_) => {}
                Item::Config(_) | Item::Encryption(_) => panic!("no task needs one"),
            }
        }
        assert!(message.results_in >= self.held, "the index only grows");
        self.held = message.results_in;
    }

    fn put_task(
        &mut self,
        mut task: Task,
        kept: &mut BTreeMap<String, Run>,
        now: Timestamp,
        dice: &mut Dice,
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
        let next = now + dice.up_to(Duration::from_millis(600));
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
    fn step_tasks(&mut self, now: Timestamp, dice: &mut Dice) {
        for id in Vec::from_iter(self.runs.keys().cloned()) {
            let is_held = self.waits_for_writer(&self.runs[&id]);
            let run = self.runs.get_mut(&id).expect("it was listed");
            if now < run.next || run.state.is_terminal() {
                continue;
            }
            run.next = now + dice.up_to(Duration::from_millis(600));
            let next = conduct::next(&run.task, run.state, dice);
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
