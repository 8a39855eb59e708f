//! One leader with its store, a follower's store, and the agents, driven in simulated time.
//!
//! The leader's loop is the manager's (userspace/manager/src/leader/mod.rs) without Raft and wires:
//! take in, step, encode the batch, apply it, pass it to a follower. Time goes on by what each step
//! takes, so the agents' heartbeats are as many as they would be.

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use prost::Message as _;
use shoal_api::id::IdSource;
use shoal_api::time::Timestamp;
use shoal_api::{
    Batch, ContainerSpec, CreateServiceRequest, JoinRequest, Meta, Node, NodeDescription, NodeRole,
    NodeSpec, NodeState, NodeStatus, Object, ResourceRequirements, ResourceReservations,
    RestartPolicy, Service, ServiceSpec, Snapshot, Task, TaskSpec, TaskState, TaskStatus,
    UpdateConfig, UpdateServiceRequest, Write, write,
};
use shoal_control::{Control, Founding, Input, Store, WriteAnswer, schedule_alone};

use super::agents::Agents;
use super::follower::Follower;
use crate::bootstrap;

/// What one step takes in, as the manager's loop counts it: a report as many as it has tasks.
const TAKEN: usize = 1_000;
/// Nothing that is measured may take longer, by the wall or by the cluster's own time.
const LIMIT: Duration = Duration::from_secs(900);

/// Where the time goes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Spent {
    /// In `Control::step`: the leader decides.
    pub(super) step: Duration,
    /// The longest that it decided at a time.
    pub(super) longest_step: Duration,
    /// The leader encodes its batches and applies them.
    pub(super) store: Duration,
    /// In `Control::assignments`: what to send to whom.
    pub(super) dispatch: Duration,
    /// Messages to agents: encoded, decoded, acted on.
    pub(super) agents: Duration,
    pub(super) batches: u64,
    pub(super) batch_bytes: u64,
    pub(super) messages: u64,
    pub(super) message_bytes: u64,
    /// Tasks that the leader was told run, and committed.
    pub(super) running: usize,
}

/// The whole cluster.
pub(super) struct Cluster {
    pub(super) leader: Store,
    follower: Follower,
    pub(super) agents: Agents,
    pub(super) spent: Spent,
    control: Control,
    now: Timestamp,
    inputs: std::collections::VecDeque<Input>,
    /// Reports that are not committed yet: how many tasks each says run.
    reports: HashMap<u64, usize>,
    buffer: Vec<u8>,
}

impl Cluster {
    /// A cluster whose nodes are all ready and have their sessions.
    pub(super) fn new(nodes: usize) -> Result<Self> {
        let now = Timestamp(1_700_000_000_000_000_000);
        let mut ids = IdSource::seeded(11);
        let node_ids: Vec<String> = (0..nodes).map(|_| ids.next_id()).collect();
        let (agents, opened) = Agents::of(&node_ids, &description(), now);
        let store = Store::default();
        let control = Control::new(&store, IdSource::seeded(1), now, &BTreeMap::new());
        let mut cluster = Self {
            leader: store,
            follower: Follower::start(),
            agents,
            spent: Spent::default(),
            control,
            now,
            inputs: std::collections::VecDeque::new(),
            reports: HashMap::new(),
            buffer: Vec::new(),
        };
        let founding = Box::new(founding(&node_ids[0]));
        cluster.inputs.push_back(Input::Bootstrap { id: 0, founding });
        cluster.advance()?;
        for some in node_ids[1..].chunks(1_000) {
            let changes = some.iter().map(|id| node(id).put()).collect();
            cluster.apply(&Batch { changes, now_ns: now.nanos(), ..Batch::default() })?;
        }
        cluster.control = Control::new(&cluster.leader, IdSource::seeded(2), now, &BTreeMap::new());
        cluster.inputs.extend(opened);
        cluster.until("sessions open", |cluster| {
            let ready = cluster.leader.nodes().filter(|node| node.state() == NodeState::Ready);
            cluster.inputs.is_empty() && ready.count() == nodes
        })?;
        Ok(cluster)
    }

    /// A user creates a service.
    pub(super) fn create(&mut self, tasks: usize) {
        let request = CreateServiceRequest { spec: Some(service(tasks)) };
        let write = Write { write: Some(write::Write::CreateService(request)) };
        self.push(Input::Write { id: 0, write });
    }

    /// Its owner asks for more memory than any node has, for all tasks at once.
    pub(super) fn ask_for_too_much(&mut self) -> Result<()> {
        let service = self.leader.services().next().context("there is one")?;
        let mut spec = service.spec.clone().unwrap_or_default();
        spec.update = Some(UpdateConfig { parallelism: Some(0), ..UpdateConfig::default() });
        let mut task = spec.task.as_deref().cloned().unwrap_or_default();
        let wish = ResourceReservations { memory_bytes: 1 << 40, ..<_>::default() };
        task.resources = Some(ResourceRequirements { reservations: Some(wish), ..<_>::default() });
        spec.task = Some(task.into());
        let request = UpdateServiceRequest {
            service_id: service.id.clone(),
            version: service.version(),
            spec: Some(spec),
            ..UpdateServiceRequest::default()
        };
        self.push(Input::Write {
            id: 0,
            write: Write { write: Some(write::Write::UpdateService(request)) },
        });
        Ok(())
    }

    /// Lets so much time pass.
    pub(super) fn pass(&mut self, time: Duration) -> Result<()> {
        let end = self.now + time;
        while self.now < end {
            self.advance()?;
        }
        Ok(())
    }

    /// Something happens.
    pub(super) fn push(&mut self, input: Input) {
        self.inputs.push_back(input);
    }

    /// Steps until it is so.
    pub(super) fn until(&mut self, what: &str, done: impl Fn(&Self) -> bool) -> Result<()> {
        let (started, from) = (Instant::now(), self.now);
        while !done(self) {
            self.advance()?;
            if started.elapsed() > LIMIT || self.now.since(from) > LIMIT {
                bail!("{what}: not within {LIMIT:?}: {:?}: {:?}", self.states(), self.spent);
            }
        }
        Ok(())
    }

    /// Ends it: the leader's store, the follower's, and how long the follower has worked.
    pub(super) fn end(self) -> Result<(Store, Store, Duration)> {
        let (store, took) = self.follower.end()?;
        Ok((self.leader, store, took))
    }

    /// How many tasks are in which state, wanted state and trouble.
    fn states(&self) -> BTreeMap<(&str, &str, &str), usize> {
        let mut states = BTreeMap::new();
        for task in self.leader.tasks() {
            let err = task.status.as_ref().map_or("", |status| &status.err);
            let state = (task.state().word(), task.desired_state().word(), err);
            *states.entry(state).or_default() += 1;
        }
        states
    }

    /// One step of the leader and what follows from it.
    pub(super) fn advance(&mut self) -> Result<()> {
        let started = Instant::now();
        let mut inputs = Vec::new();
        self.agents.beats(self.now, &mut inputs);
        let mut taken = 0;
        while taken < TAKEN
            && let Some(input) = self.inputs.pop_front()
        {
            taken += match &input {
                Input::TaskStatuses { updates, .. } => updates.len(),
                Input::Heartbeat { .. } => 0,
                _ => 1,
            };
            inputs.push(input);
        }
        let at = Instant::now();
        let step = self.control.step(&self.leader, inputs, self.now);
        let took = at.elapsed();
        self.spent.step += took;
        self.spent.longest_step = self.spent.longest_step.max(took);
        if let Some((_, refusal)) = step.refused.first() {
            bail!("the leader refuses what it is asked: {refusal}");
        }
        if let Some(batch) = &step.batch {
            let index = self.apply(batch)?;
            self.control.committed(index);
        }
        for (id, answer) in &step.on_commit {
            if *answer == WriteAnswer::Stored {
                self.spent.running += self.reports.remove(id).unwrap_or_default();
            }
        }
        let at = Instant::now();
        let messages = self.control.assignments(&self.leader);
        drop(self.control.certificate_policies(&self.leader));
        self.spent.dispatch += at.elapsed();
        let at = Instant::now();
        for (session_id, message) in messages {
            self.buffer.clear();
            message.encode(&mut self.buffer)?;
            self.spent.messages += 1;
            self.spent.message_bytes += self.buffer.len() as u64;
            let said = self.agents.receive(&session_id, &self.buffer)?;
            self.inputs.extend(said.inputs);
            self.reports.extend(said.report);
        }
        self.spent.agents += at.elapsed();
        self.now = self.now + started.elapsed().max(Duration::from_millis(1));
        self.wait();
        Ok(())
    }

    /// Goes on to the next event where there is nothing to do before it.
    fn wait(&mut self) {
        let due = self.control.deadline().into_iter().chain(self.agents.next_beat()).min();
        if let Some(due) = due.filter(|due| *due > self.now)
            && self.inputs.is_empty()
        {
            self.now = due;
        }
    }

    /// Commits a batch: the leader applies it, and a follower what it decodes.
    fn apply(&mut self, batch: &Batch) -> Result<u64> {
        let at = Instant::now();
        let bytes = batch.encode_to_vec();
        let index = self.leader.index() + 1;
        self.leader.apply(index, batch)?;
        self.spent.store += at.elapsed();
        self.spent.batches += 1;
        self.spent.batch_bytes += bytes.len() as u64;
        ensure!(bytes.len() < 4 << 20, "a batch of {} bytes fits in no message", bytes.len());
        self.follower.commit(index, bytes)?;
        Ok(index)
    }
}

/// How long the scheduler alone takes for so many pending tasks: its steps, and applying them.
pub(super) fn schedule(nodes: usize, tasks: usize) -> Result<Duration> {
    let mut ids = IdSource::seeded(12);
    let spec = service(tasks);
    let mut made = Service {
        id: ids.next_id(),
        spec: Some(spec.clone()),
        spec_version: 1,
        ..Service::default()
    };
    let meta = Meta { version: 1, created_at_ns: 1, updated_at_ns: 1 };
    made.meta = Some(meta);
    let service_id = made.id.clone();
    let mut objects: Vec<Object> = vec![made.into()];
    for _ in 0..nodes {
        let mut node = node(&ids.next_id());
        node.meta = Some(meta);
        objects.push(node.into());
    }
    for slot in 1..=tasks {
        let status = TaskStatus { state: TaskState::Pending.into(), ..TaskStatus::default() };
        objects.push(
            Task {
                id: ids.next_id(),
                meta: Some(meta),
                spec: spec.task.clone(),
                service_id: service_id.clone(),
                service_name: spec.name.clone(),
                slot: slot as u64,
                status: Some(status),
                desired_state: TaskState::Running.into(),
                spec_version: 1,
                ..Task::default()
            }
            .into(),
        );
    }
    let mut store = Store::restore(Snapshot { index: 1, objects, required_level: 0 });
    let at = Instant::now();
    schedule_alone(&mut store, Timestamp(2))?;
    let took = at.elapsed();
    let placed = store.tasks().filter(|task| task.state() == TaskState::Assigned).count();
    ensure!(placed == tasks, "{placed} of {tasks} tasks were placed");
    Ok(took)
}

fn founding(node_id: &str) -> Founding {
    let node = JoinRequest {
        spec: Some(NodeSpec { role: NodeRole::Manager.into(), ..NodeSpec::default() }),
        description: Some(description()),
        ..bootstrap::join_request(node_id, 1)
    };
    bootstrap::founding(node)
}

fn description() -> NodeDescription {
    NodeDescription {
        hostname: "a-host-of-many".into(),
        os: "linux".into(),
        arch: "amd64".into(),
        nano_cpus: 64_000_000_000,
        memory_bytes: 256 << 30,
        ..bootstrap::description()
    }
}

/// A worker without a number and an address in the data plane, of which there are only so many.
fn node(id: &str) -> Node {
    Node {
        id: id.to_owned(),
        spec: Some(NodeSpec::default()),
        description: Some(description()),
        status: Some(NodeStatus { state: NodeState::Ready.into(), ..NodeStatus::default() }),
        addr: "10.88.1.1:2377".into(),
        ..Node::default()
    }
}

/// A plain service, whose tasks are restarted at once: a delay is not what is measured.
fn service(tasks: usize) -> ServiceSpec {
    let container = ContainerSpec {
        image: "rootfs:/srv/images/web".into(),
        args: vec!["/bin/serve".into(), "--port=80".into()],
        env: vec!["LEVEL=info".into()],
        ..ContainerSpec::default()
    };
    let restart = RestartPolicy { delay_ns: Some(0), ..RestartPolicy::default() };
    let task =
        TaskSpec { container: Some(container), restart: Some(restart), ..TaskSpec::default() };
    ServiceSpec {
        name: "web".into(),
        task: Some(task.into()),
        replicas: tasks as u64,
        ..ServiceSpec::default()
    }
}
