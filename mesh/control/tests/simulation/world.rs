//! A simulated cluster: the leader, its store and followers, the network between them, and time.

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_api::id::IdSource;
use shoal_api::time::Timestamp;
use shoal_api::{
    Batch, Cluster, CreateNetworkRequest, JoinRequest, JoinTokens, NetworkSpec, Node,
    NodeAvailability, NodeState, RootCa, SigningCa, Task, TaskState, UpdateNodeRequest, Write,
    token, write,
};
use shoal_control::{Control, Founding, Input, Refusal, Step, Store, stamp_orders};

use crate::agent::{Agent, Copied};
use crate::calls::{self, Effect};
use crate::calm::{self, Floors};
use crate::dice::Dice;
use crate::invariants::{self, Commit, Memory};
use crate::operator::{self, Certificate};
use crate::seen::Seen;
use crate::user::{self, NETWORK};
use crate::volumes;

const TICK: Duration = Duration::from_millis(100);
const NODES: u32 = 5;
/// More nodes find nothing more.
const NODES_MAX: usize = 7;

/// What a cluster is judged by.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Trial {
    /// All invariants.
    Promises,
    /// Only its data.
    Data,
    /// Only its data, while the scheduler places tasks as if they had no volumes.
    Misplaced,
}

/// A simulated cluster.
pub struct World {
    pub store: Store,
    pub control: Control,
    pub agents: Vec<Agent>,
    pub now: Timestamp,
    pub batches: Vec<Batch>,
    pub seen: Seen,
    pub memory: Memory,
    pub dice: Dice,
    pub ids: IdSource,
    trial: Trial,
    client: volumes::Client,
    /// The store of another manager that applies the same log. It is compared when the leader
    /// changes.
    follower: Store,
    quiet: u32,
    /// Number of steps that a deadline alone caused since the last batch.
    idle: u32,
    /// The least number of tasks of each service that must run.
    pub floors: Floors,
    /// Number of the newest node.
    newest: u32,
    /// The nodes run this release, and services have volumes. Otherwise they run the first one.
    has_volumes: bool,
}

impl World {
    pub fn new(seed: u64, trial: Trial) -> Self {
        let now = Timestamp(1_000_000_000_000);
        let store = Store::default();
        let control = Control::new(&store, IdSource::seeded(seed), now, &BTreeMap::new());
        let mut world = Self {
            store: store.clone(),
            control,
            agents: Vec::new(),
            now,
            batches: Vec::new(),
            seen: Seen::default(),
            memory: Memory::default(),
            dice: Dice::new(seed),
            ids: IdSource::seeded(!seed),
            trial,
            client: volumes::Client::default(),
            follower: store,
            quiet: 0,
            idle: 0,
            floors: Floors::new(),
            newest: NODES,
            has_volumes: seed % 4 >= 2 || trial != Trial::Promises,
        };
        // The subnet is so small that ended tasks must give their addresses back.
        let founding = Founding {
            node: request(1),
            root_ca: root(),
            address_pools: vec!["10.7.0.0/25".into()],
            subnet_size: 25,
            ..Founding::default()
        };
        world.step(vec![Input::Bootstrap { id: 0, founding: Box::new(founding) }], true);
        // In half of the clusters some services are on a network of their own.
        if seed % 2 == 1 {
            let subnet = "10.8.0.0/26".into();
            let spec = NetworkSpec { name: NETWORK.into(), subnet, ..NetworkSpec::default() };
            let request = CreateNetworkRequest { spec: Some(spec) };
            world.ask(write::Write::CreateNetwork(request));
        }
        for number in 2..=NODES {
            let join = world.join(number, number <= 3);
            world.ask(join);
        }
        world
    }

    /// Ticks since the last batch.
    pub fn quiet_ticks(&self) -> u32 {
        self.quiet
    }

    /// Number of steps that a deadline alone caused since the last batch.
    pub fn idle_steps(&self) -> u32 {
        self.idle
    }

    /// Whether a task waits for a node, or on its node for files that a user has deleted.
    pub fn waits(&self, task: &Task) -> bool {
        task.state() == TaskState::Pending || self.agents.iter().any(|it| it.lacks_files(&task.id))
    }

    /// From now on everything works, and all nodes take tasks.
    pub fn heal(&mut self) {
        self.dice.healed = true;
        for agent in &mut self.agents {
            agent.away_until = self.now;
        }
        while let Some(cancel) = volumes::cancel(&self.store) {
            self.ask(cancel);
        }
        let ids: Vec<_> = self.store.nodes().map(|node| node.id.clone()).collect();
        for id in ids {
            // Read anew, since the last request may have changed this node, too.
            let Some(node) = self.store.node(&id) else { continue };
            let mut spec = node.spec.clone().expect("nodes have specs");
            spec.set_availability(NodeAvailability::Active);
            let (node_id, version) = (node.id.clone(), node.version());
            let request = UpdateNodeRequest { node_id, version, spec: Some(spec) };
            self.ask(write::Write::UpdateNode(request));
        }
    }

    pub fn tick(&mut self) {
        self.now = self.now + TICK;
        self.quiet += 1;
        let mut inputs = Vec::new();
        for agent in &mut self.agents {
            if self.dice.one_in(150) {
                let away = self.dice.up_to(Duration::from_secs(8));
                agent.away_until = self.now + away;
                // The leader may hear that the stream broke, or only miss the heartbeats.
                if let Some(session_id) = agent.session.clone().filter(|_| self.dice.one_in(2)) {
                    inputs.push(Input::SessionClosed { session_id });
                }
                agent.disconnect(self.now, &mut self.dice);
                if self.dice.one_in(3) {
                    agent.lose_power(&mut self.ids);
                }
            }
            if agent.copy.is_none() && self.dice.one_in(400) {
                let instance = self.ids.next_id();
                agent.copy = Some(Copied { instance, session: None, retry_at: self.now });
            }
            inputs.extend(agent.tick(self.now, &mut self.dice, &mut self.ids));
        }
        invariants::data::write(
            &self.store,
            &mut self.agents,
            &mut self.memory.data,
            &mut self.seen,
        );
        inputs.extend(self.membership());
        if self.dice.one_in(9)
            && let Some(wish) = self.user_wish()
        {
            inputs.push(self.input(wish));
        } else if let Some(edit) = user::edit_paused(&self.store, &mut self.dice) {
            self.seen.edited_paused += 1;
            inputs.push(self.input(edit));
        }
        if self.has_volumes {
            let wish = self.dice.one_in(6).then(|| volumes::wish(&self.store, &mut self.dice));
            inputs.extend(wish.flatten().map(|wish| self.input(wish)));
        }
        let due = self.control.deadline().is_some_and(|at| at <= self.now);
        if !inputs.is_empty() || due {
            let commits = !self.dice.one_in(30);
            self.idle += u32::from(inputs.is_empty());
            self.step(inputs, commits);
        }
        if self.dice.one_in(120) {
            self.change_leader();
        }
        if self.dice.one_in(200) {
            self.force_new();
        }
    }

    fn user_wish(&mut self) -> Option<write::Write> {
        let mut wish = user::wish(&self.store, &mut self.dice)?;
        if self.has_volumes {
            volumes::mount(&mut wish, &mut self.dice);
        }
        Some(wish)
    }

    /// Nodes that join, requests of the operator, and messages of Raft.
    fn membership(&mut self) -> Vec<Input> {
        let mut inputs = operator::removed_members(&self.store, &mut self.dice);
        if self.dice.one_in(60) && self.store.nodes().count() < NODES_MAX {
            self.newest += 1;
            let manager = self.dice.one_in(2);
            let join = self.join(self.newest, manager);
            inputs.push(self.input(join));
        }
        if self.dice.one_in(8)
            && let Some(wish) = operator::wish(&self.store, &mut self.dice)
        {
            inputs.push(self.input(wish));
        }
        if !inputs.is_empty() {
            let here = self.agents.iter().filter(|agent| agent.away_until <= self.now);
            let node_ids = here.map(|agent| agent.node.clone()).collect();
            inputs.insert(0, Input::Reachable { node_ids });
        }
        inputs
    }

    /// A node joins. Its token is valid, or was so earlier.
    fn join(&mut self, number: u32, manager: bool) -> write::Write {
        let root = self.store.cluster().and_then(|cluster| cluster.root_ca.clone());
        let now = root.and_then(|root| root.tokens).expect("there are tokens");
        let first = root_tokens();
        let tokens = if self.dice.one_in(8) { first } else { now };
        let token = if manager { tokens.manager } else { tokens.worker };
        write::Write::Join(JoinRequest { token, ..request(number) })
    }

    fn input(&mut self, write: write::Write) -> Input {
        let write = Write { write: Some(write) };
        Input::Write { id: self.ids.next_u64(), write }
    }

    pub fn ask(&mut self, write: write::Write) {
        let input = self.input(write);
        self.step(vec![input], true);
    }

    /// The calls among the inputs, by ticket. Those whose client fails first are taken out.
    fn calls(&mut self, inputs: &mut Vec<Input>) -> BTreeMap<u64, write::Write> {
        let mut calls = BTreeMap::new();
        inputs.retain(|input| {
            let Input::Write { id, write: Write { write: Some(call) } } = input else {
                return true;
            };
            calls.insert(*id, call.clone());
            let write::Write::UpdateVolumeLocation(request) = call else { return true };
            let cluster = (&self.store, self.now);
            self.client.prepare(request, cluster, &mut self.agents, &mut self.memory.data)
        });
        calls
    }

    fn step(&mut self, mut inputs: Vec<Input>, commits: bool) {
        let edits = inputs.iter().filter_map(|input| match input {
            Input::Write {
                write: Write { write: Some(write::Write::UpdateService(it)) }, ..
            } => Some(it.clone()),
            _ => None,
        });
        self.memory.edits = edits.collect();
        if self.has_volumes {
            volumes::upgrade(&mut inputs, &self.store, &self.agents, self.now);
        }
        let (calls, before) = (self.calls(&mut inputs), self.store.clone());
        let listed = inputs.iter().filter_map(|input| match input {
            Input::Volumes { caller, .. } => Some(caller.clone()),
            _ => None,
        });
        let listed: Vec<_> = listed.collect();
        if self.trial == Trial::Misplaced {
            self.control.ignore_volumes();
        }
        let step = self.control.step(&self.store, inputs, self.now);
        if let Some(batch) = &step.batch {
            (self.quiet, self.idle) = (0, 0);
            self.seen.count(&self.store, batch);
            if commits {
                self.commit(batch.clone());
            } else {
                self.seen.lost += 1;
                self.control.lost();
            }
        }
        let stored = commits || step.batch.is_none();
        for (ticket, answer) in step.on_commit.iter().filter(|_| stored) {
            let Some(call) = calls.get(ticket) else { continue };
            let (kind, effect) = calls::classify(call);
            self.seen.calls.insert(kind);
            if let (Effect::Decides, write::Write::UpdateVolumeLocation(request)) = (effect, call) {
                let (stores, data) = ([&before, &self.store], &mut self.memory.data);
                self.client.granted((request, answer), stores, data, &mut self.seen);
            }
        }
        for agent in self.agents.iter_mut().filter(|agent| listed.contains(&agent.node)) {
            let mounted = agent.mounted();
            agent.disk.obey(stamp_orders(&self.store, &agent.node), &mounted);
        }
        self.answer(&step, stored);
        self.follow_members();
        for policy in self.control.certificate_policies(&self.store) {
            let session = Some(&policy.session_id);
            if let Some(agent) = self.agents.iter_mut().find(|a| a.session.as_ref() == session) {
                agent.wanted_issuer = Some(policy.issuer_digest);
            }
        }
        for (session_id, message) in self.control.assignments(&self.store) {
            let delay = self.dice.up_to(Duration::from_millis(400));
            let agent = self.agents.iter_mut().find(|a| a.session.as_deref() == Some(&session_id));
            if let Some(agent) = agent {
                let after = agent.inbox.back().map_or(self.now, |(at, _)| *at);
                agent.inbox.push_back(((self.now + delay).max(after), message));
            }
        }
    }

    /// Starts the agents of new members, and stops those of removed ones.
    fn follow_members(&mut self) {
        let before = self.agents.len();
        self.agents.retain(|agent| self.store.node(&agent.node).is_some());
        self.seen.removed += u32::try_from(before - self.agents.len()).expect("few nodes");
        for node in self.store.nodes() {
            if self.agents.iter().all(|agent| agent.node != node.id) {
                self.seen.joined += 1;
                let certificate = Certificate::issue(&self.store);
                self.agents.push(Agent::new(node.id.clone(), certificate));
            }
        }
        // Sorted, so that the same seed gives the same run.
        self.agents.sort_by(|a, b| a.node.cmp(&b.node));
    }

    /// The leader signs certificates once the write is stored. Its answers may be lost.
    fn answer_renewals(&mut self, step: &Step, stored: bool) {
        for agent in &mut self.agents {
            let done = step.on_commit.iter().map(|(ticket, _)| *ticket);
            let refused = step.refused.iter().map(|(ticket, _)| *ticket);
            let mine = |ticket: u64| agent.renewing == Some(ticket);
            let (done, refused) = (done.into_iter().any(mine), refused.into_iter().any(mine));
            if !done && !refused {
                continue;
            }
            agent.renewing = None;
            if done && stored && self.dice.one_in(3) {
                self.seen.unanswered += 1;
            } else if done && stored {
                agent.certificate = Certificate::issue(&self.store);
            }
        }
    }

    fn answer(&mut self, step: &Step, stored: bool) {
        self.answer_renewals(step, stored);
        for (session_id, refusal) in &step.closed {
            self.seen.replaced += u32::from(matches!(refusal, Refusal::Replaced { .. }));
            self.close(session_id, matches!(refusal, Refusal::Copy { .. }));
        }
        for agent in &mut self.agents {
            let node = self.store.node(&agent.node);
            agent.was_down |= node.is_some_and(|node| {
                node.state() == NodeState::Down || node.silent_since().is_some()
            });
        }
        for agent in &mut self.agents {
            for (ticket, _) in &step.on_commit {
                agent.answered(*ticket, stored);
            }
            for (ticket, _) in &step.refused {
                agent.answered(*ticket, false);
            }
        }
        self.seen.refused += u32::try_from(step.refused.len()).expect("few are refused");
    }

    /// The leader ends the session of a node, or of a copy of it.
    fn close(&mut self, session_id: &str, as_copy: bool) {
        self.seen.copied += u32::from(as_copy);
        for agent in &mut self.agents {
            let own = agent.session.as_deref() == Some(session_id);
            let copy = agent.copy.as_mut();
            let copy = copy.filter(|copy| copy.session.as_deref() == Some(session_id));
            if own {
                agent.disconnect(self.now, &mut self.dice);
            } else if let Some(copy) = copy {
                copy.session = None;
                copy.retry_at = self.now + self.dice.up_to(Duration::from_secs(1));
            } else {
                continue;
            }
            if as_copy {
                // The daemon that was told so stops. The other one is the node from now on.
                let copy = agent.copy.take().expect("a node that runs once is no copy");
                if own {
                    agent.instance = copy.instance;
                }
            }
        }
    }

    fn commit(&mut self, batch: Batch) {
        let index = self.store.index() + 1 + self.dice.up_to_number(2);
        let before = self.store.clone();
        self.store.apply(index, &batch).expect("a leader's own batch holds");
        self.follower.apply(index, &batch).expect("it holds on every manager");
        let commit = Commit::of(&before, &self.store, &batch, self.now);
        if self.trial == Trial::Promises {
            invariants::committed(&commit, &self.agents, &mut self.memory);
        }
        invariants::data::committed(&commit, &mut self.memory.data);
        calm::keeps(&self.store, &self.floors);
        self.batches.push(batch);
        self.control.committed(index);
    }

    /// Another leader takes over. It knows only the store, and all sessions break. The old leader's
    /// last proposal may still be committed.
    fn change_leader(&mut self) {
        self.seen.leaders += 1;
        self.memory.edits.clear();
        let wish = self.user_wish();
        let inputs = wish.map(|wish| self.input(wish)).into_iter().collect();
        let step = self.control.step(&self.store, inputs, self.now);
        if let Some(batch) = step.batch.filter(|_| self.dice.one_in(2)) {
            self.commit(batch);
        }
        self.elect();
    }

    /// The new leader begins.
    fn elect(&mut self) {
        assert_eq!(self.store, self.follower, "managers agree");
        self.store = Store::restore(self.store.snapshot());
        assert_eq!(self.store, self.follower, "a snapshot loses nothing");
        let mut last_seen = BTreeMap::new();
        if self.dice.one_in(2) {
            last_seen.insert("n1".to_owned(), self.now - Duration::from_millis(500));
        }
        let seed = self.ids.next_u64();
        self.control = Control::new(&self.store, IdSource::seeded(seed), self.now, &last_seen);
        for agent in &mut self.agents {
            agent.disconnect(self.now, &mut self.dice);
            if let Some(copy) = &mut agent.copy {
                copy.session = None;
            }
        }
    }

    /// All managers are lost, and one starts from a backup.
    pub fn restore(&mut self, backup: &Store) {
        self.seen.restored += 1;
        self.store = backup.clone();
        let cluster = Cluster::clone(backup.cluster().expect("it was founded"));
        let changes = vec![Cluster { recovery_pem: "PEM".into(), ..cluster }.put()];
        let batch = Batch { changes, now_ns: self.now.nanos(), ..Batch::default() };
        self.store.apply(backup.index() + 1, &batch).expect("it is of this store");
        self.follower = self.store.clone();
        self.client = volumes::Client::default();
        self.memory.data.restored(backup);
        self.agents.iter_mut().for_each(Agent::start_over);
        self.elect();
        self.recover();
    }

    /// All managers but one are lost for good, and that one starts with `--force-new-cluster`.
    fn force_new(&mut self) {
        self.change_leader();
        self.recover();
    }

    /// Any of the managers starts with `--force-new-cluster`.
    fn recover(&mut self) {
        let managers: Vec<_> = self.store.nodes().filter(|node| node.is_manager()).collect();
        let node = Node::clone(managers[self.dice.below(managers.len())]);
        let last = self.store.cluster().and_then(|cluster| cluster.last).unwrap_or_default();
        let raft_id = last.raft_id + 1;
        let number = node.id.trim_start_matches('n').parse().expect("it has a number");
        let addr = node.manager.map(|manager| manager.addr).unwrap_or_default();
        let node = JoinRequest { addr, ..request(number) };
        let before = self.store.clone();
        // The first attempt may be lost with its leader.
        for commits in [self.dice.one_in(2), true] {
            let (id, node) = (self.ids.next_u64(), node.clone());
            self.step(vec![Input::ForceNew { id, node, raft_id }], commits);
        }
        self.seen.forced += 1;
        let left = self.store.nodes().filter_map(|node| node.manager.as_ref());
        let left: Vec<_> = left.map(|manager| manager.raft_id).collect();
        assert_eq!(left, [raft_id], "it is the only manager");
        assert_eq!(self.store.nodes().count(), before.nodes().count(), "all nodes stay");
        let services = |store: &Store| -> Vec<_> {
            let services = store.services().filter(|service| !service.pending_delete);
            services.map(|service| (service.id.clone(), service.ports.clone())).collect()
        };
        assert_eq!(services(&self.store), services(&before));
        for task in before.tasks().filter(|task| !task.state().is_terminal()) {
            let now = self.store.task(&task.id).filter(|_| !task.attachments.is_empty());
            assert!(now.is_none_or(|now| now.attachments == task.attachments), "{}", task.name());
        }
    }
}

/// The tokens that the cluster starts with.
fn root_tokens() -> JoinTokens {
    root().tokens.unwrap_or_default()
}

/// The root that the cluster starts with.
fn root() -> RootCa {
    let digest = format!("{:064x}", 1);
    let token = |secret| token::compose(&digest, secret).expect("it is a digest");
    let tokens = JoinTokens { worker: token("w"), manager: token("m") };
    let signing = SigningCa { cert_pem: "CERT".into(), key_pem: "KEY".into() };
    RootCa { signing: Some(signing), tokens: Some(tokens), digest, ..RootCa::default() }
}

pub fn request(number: u32) -> JoinRequest {
    JoinRequest {
        node_id: format!("n{number}"),
        addr: format!("10.88.0.{number}:2377"),
        data_path_addr: format!("10.88.0.{number}"),
        ..JoinRequest::default()
    }
}
