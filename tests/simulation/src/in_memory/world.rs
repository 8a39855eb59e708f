//! A simulated cluster: the leader, its store and followers, the network between them, and time.

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_api::id::IdSource;
use shoal_api::time::Timestamp;
use shoal_api::{
    Batch, Cluster, CreateNetworkRequest, JoinRequest, NetworkSpec, Node, NodeAvailability,
    NodeState, Task, UpdateNodeRequest, Write, write,
};
use shoal_control::{Control, Founding, Input, Refusal, Step, Store, stamp_orders};

use super::calls::{self, Effect};
use super::counters::Counters;
use super::daemon::{Copied, Daemon, join_request};
use super::user::{self, NETWORK};
use super::{operator, volumes};
use crate::agent::Agent;
use crate::bootstrap::{self, Certificate};
use crate::invariants::{self, Commit, Memory};
use crate::rng::Rng;

const TICK: Duration = Duration::from_millis(100);
const NODES: u32 = 5;
/// More nodes find nothing more.
const NODES_MAX: usize = 7;

/// What a cluster is judged by.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Scenario {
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
    pub daemons: Vec<Daemon>,
    pub now: Timestamp,
    pub batches: Vec<Batch>,
    pub counters: Counters,
    pub memory: Memory,
    pub rng: Rng,
    pub ids: IdSource,
    scenario: Scenario,
    client: volumes::Client,
    /// The store of another manager that applies the same log. It is compared when the leader
    /// changes.
    follower: Store,
    quiet: u32,
    /// Number of steps that a deadline alone caused since the last batch.
    idle: u32,
    /// Number of the newest node.
    newest: u32,
    /// Some services have volumes.
    has_volumes: bool,
}

impl World {
    pub fn new(seed: u64, scenario: Scenario, counters: Counters) -> Self {
        let now = Timestamp(1_000_000_000_000);
        let store = Store::default();
        let control = Control::new(&store, IdSource::seeded(seed), now, &BTreeMap::new());
        let mut world = Self {
            store: store.clone(),
            control,
            daemons: Vec::new(),
            now,
            batches: Vec::new(),
            counters,
            memory: Memory::default(),
            rng: Rng::new(seed),
            ids: IdSource::seeded(!seed),
            scenario,
            client: volumes::Client::default(),
            follower: store,
            quiet: 0,
            idle: 0,
            newest: NODES,
            has_volumes: seed % 4 >= 2 || scenario != Scenario::Promises,
        };
        // The subnet is so small that ended tasks must give their addresses back.
        let founding = Founding {
            address_pools: vec!["10.7.0.0/25".into()],
            subnet_size: 25,
            ..bootstrap::founding(join_request(1))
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

    fn agents(&self) -> Vec<&Agent> {
        self.daemons.iter().map(|daemon| &daemon.agent).collect()
    }

    /// Whether a task waits for a node, or on its node for files that a user has deleted.
    pub fn waits(&self, task: &Task) -> bool {
        invariants::converged::waits(&self.agents(), task)
    }

    /// Checks what must hold after every tick.
    pub fn check(&self) {
        let progress = self.control.progress(&self.store);
        let mut up_to_date = Vec::new();
        for Daemon { agent, certificate, session, inbox, .. } in &self.daemons {
            invariants::trusted::check(&self.store, &agent.node, certificate);
            // Both sides know the session, and no message is under way.
            let held = agent.stream.held;
            let has_all =
                progress.iter().any(|it| it.node_id == agent.node && it.wanted_index == held);
            if session.is_some() && inbox.is_empty() && held > 0 && has_all {
                up_to_date.push(agent);
            }
        }
        invariants::agents_know::check(&self.store, &up_to_date, self.now);
        invariants::not_misled::check(&self.store, &self.agents());
        invariants::bounded::check(&self.store, self.now - invariants::bounded::REAP_TIMEOUT);
    }

    /// Checks that the healed cluster has come to rest, as its specs say.
    pub fn check_at_rest(&self) {
        assert!(self.quiet > 60, "the leader still writes");
        assert!(self.idle < 30, "it steps for nothing: {}", self.idle);
        for progress in self.control.progress(&self.store) {
            assert_eq!(progress.held_index, progress.wanted_index, "{}", progress.node_id);
        }
        invariants::at_rest(&self.store, &self.agents(), self.now);
    }

    /// From now on everything works, and all nodes take tasks.
    pub fn heal(&mut self) {
        self.rng.heal();
        for daemon in &mut self.daemons {
            daemon.away_until = self.now;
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
        for daemon in &mut self.daemons {
            if self.rng.one_in(150) {
                let away = self.rng.up_to(Duration::from_secs(8));
                daemon.away_until = self.now + away;
                // The leader may hear that the stream broke, or only miss the heartbeats.
                if let Some(session_id) = daemon.session.clone().filter(|_| self.rng.one_in(2)) {
                    inputs.push(Input::SessionClosed { session_id });
                }
                daemon.disconnect(self.now, &self.rng);
                if self.rng.one_in(3) {
                    daemon.lose_power(&mut self.ids);
                }
            }
            if daemon.copy.is_none() && self.rng.one_in(400) {
                let instance = self.ids.next_id();
                daemon.copy = Some(Copied { instance, session: None, retry_at: self.now });
            }
            inputs.extend(daemon.tick(self.now, &self.rng, &mut self.ids));
        }
        self.write_volumes();
        inputs.extend(self.membership());
        if self.rng.one_in(9)
            && let Some(wish) = self.user_wish()
        {
            inputs.push(self.input(wish));
        } else if let Some(edit) = user::edit_paused(&self.store, &self.rng) {
            self.counters.edited_paused += 1;
            inputs.push(self.input(edit));
        }
        if self.has_volumes {
            let wish = self.rng.one_in(6).then(|| volumes::wish(&self.store, &self.rng));
            inputs.extend(wish.flatten().map(|wish| self.input(wish)));
        }
        let due = self.control.deadline().is_some_and(|at| at <= self.now);
        if !inputs.is_empty() || due {
            let commits = !self.rng.one_in(30);
            self.idle += u32::from(inputs.is_empty());
            self.step(inputs, commits);
        }
        if self.rng.one_in(120) {
            self.change_leader();
        }
        if self.rng.one_in(200) {
            self.force_new();
        }
    }

    /// Running tasks read and write their volumes.
    fn write_volumes(&mut self) {
        let mut agents = Vec::from_iter(self.daemons.iter_mut().map(|daemon| &mut daemon.agent));
        self.counters.held_back +=
            agents.iter().map(|it| u32::from(it.holds_a_task_back())).sum::<u32>();
        self.counters.rebound +=
            invariants::data::write(&self.store, &mut agents, &mut self.memory.data);
    }

    fn user_wish(&mut self) -> Option<write::Write> {
        let mut wish = user::wish(&self.store, &self.rng)?;
        if self.has_volumes {
            volumes::mount(&mut wish, &self.rng);
        }
        Some(wish)
    }

    /// Nodes that join, requests of the operator, and messages of Raft.
    fn membership(&mut self) -> Vec<Input> {
        let mut inputs = operator::removed_members(&self.store, &self.rng);
        if self.rng.one_in(60) && self.store.nodes().count() < NODES_MAX {
            self.newest += 1;
            let manager = self.rng.one_in(2);
            let join = self.join(self.newest, manager);
            inputs.push(self.input(join));
        }
        if self.rng.one_in(8)
            && let Some(wish) = operator::wish(&self.store, &self.rng)
        {
            inputs.push(self.input(wish));
        }
        if !inputs.is_empty() {
            let here = self.daemons.iter().filter(|daemon| daemon.away_until <= self.now);
            let node_ids = here.map(|daemon| daemon.agent.node.clone()).collect();
            inputs.insert(0, Input::Reachable { node_ids });
        }
        inputs
    }

    /// A node joins. Its token is valid, or was so earlier.
    fn join(&mut self, number: u32, manager: bool) -> write::Write {
        let root = self.store.cluster().and_then(|cluster| cluster.root_ca.clone());
        let now = root.and_then(|root| root.tokens).expect("there are tokens");
        let first = bootstrap::tokens();
        let tokens = if self.rng.one_in(8) { first } else { now };
        let token = if manager { tokens.manager } else { tokens.worker };
        write::Write::Join(JoinRequest { token, ..join_request(number) })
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
            self.client.prepare(request, cluster, &mut self.daemons, &mut self.memory.data)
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
        volumes::add_reports(&mut inputs, &self.store, &self.daemons, self.now);
        let (calls, before) = (self.calls(&mut inputs), self.store.clone());
        let listed = inputs.iter().filter_map(|input| match input {
            Input::Volumes { caller, .. } => Some(caller.clone()),
            _ => None,
        });
        let listed: Vec<_> = listed.collect();
        if self.scenario == Scenario::Misplaced {
            self.control.ignore_volumes();
        }
        let step = self.control.step(&self.store, inputs, self.now);
        if let Some(batch) = &step.batch {
            (self.quiet, self.idle) = (0, 0);
            self.counters.count(&self.store, batch);
            if commits {
                self.commit(batch.clone());
            } else {
                self.counters.lost += 1;
                self.control.lost();
            }
        }
        let stored = commits || step.batch.is_none();
        for (ticket, answer) in step.on_commit.iter().filter(|_| stored) {
            let Some(call) = calls.get(ticket) else { continue };
            let (kind, effect) = calls::classify(call);
            self.counters.calls.insert(kind);
            if let (Effect::Decides, write::Write::UpdateVolumeLocation(request)) = (effect, call) {
                let (stores, data) = ([&before, &self.store], &mut self.memory.data);
                self.client.granted((request, answer), stores, data, &mut self.counters);
            }
        }
        for daemon in self.daemons.iter_mut().filter(|daemon| listed.contains(&daemon.agent.node)) {
            let mounted = daemon.agent.mounted();
            daemon.agent.disk.obey(stamp_orders(&self.store, &daemon.agent.node), &mounted);
        }
        self.answer(&step, stored);
        self.follow_members();
        for policy in self.control.certificate_policies(&self.store) {
            let session = Some(&policy.session_id);
            if let Some(daemon) = self.daemons.iter_mut().find(|a| a.session.as_ref() == session) {
                daemon.wanted_issuer = Some(policy.issuer_digest);
            }
        }
        for (session_id, message) in self.control.assignments(&self.store) {
            let delay = self.rng.up_to(Duration::from_millis(400));
            let daemon =
                self.daemons.iter_mut().find(|a| a.session.as_deref() == Some(&session_id));
            if let Some(daemon) = daemon {
                let after = daemon.inbox.back().map_or(self.now, |(at, _)| *at);
                daemon.inbox.push_back(((self.now + delay).max(after), message));
            }
        }
    }

    /// Starts the agents of new members, and stops those of removed ones.
    fn follow_members(&mut self) {
        let before = self.daemons.len();
        self.daemons.retain(|daemon| self.store.node(&daemon.agent.node).is_some());
        self.counters.removed += u32::try_from(before - self.daemons.len()).expect("few nodes");
        for node in self.store.nodes() {
            if self.daemons.iter().all(|daemon| daemon.agent.node != node.id) {
                self.counters.joined += 1;
                let certificate = Certificate::issue(&self.store);
                self.daemons.push(Daemon::new(node.id.clone(), certificate));
            }
        }
        // Sorted, so that the same seed gives the same run.
        self.daemons.sort_by(|a, b| a.agent.node.cmp(&b.agent.node));
    }

    /// The leader signs certificates once the write is stored. Its answers may be lost.
    fn answer_renewals(&mut self, step: &Step, stored: bool) {
        for daemon in &mut self.daemons {
            let done = step.on_commit.iter().map(|(ticket, _)| *ticket);
            let refused = step.refused.iter().map(|(ticket, _)| *ticket);
            let mine = |ticket: u64| daemon.renewing == Some(ticket);
            let (done, refused) = (done.into_iter().any(mine), refused.into_iter().any(mine));
            if !done && !refused {
                continue;
            }
            daemon.renewing = None;
            if done && stored && self.rng.one_in(3) {
                self.counters.unanswered += 1;
            } else if done && stored {
                daemon.certificate = Certificate::issue(&self.store);
            }
        }
    }

    fn answer(&mut self, step: &Step, stored: bool) {
        self.answer_renewals(step, stored);
        for (session_id, refusal) in &step.closed {
            self.counters.replaced += u32::from(matches!(refusal, Refusal::Replaced { .. }));
            self.close(session_id, matches!(refusal, Refusal::Copy { .. }));
        }
        for daemon in &mut self.daemons {
            let node = self.store.node(&daemon.agent.node);
            daemon.agent.was_down |= node.is_some_and(|node| {
                node.state() == NodeState::Down || node.silent_since().is_some()
            });
        }
        for daemon in &mut self.daemons {
            for (ticket, _) in &step.on_commit {
                daemon.answered(*ticket, stored);
            }
            for (ticket, _) in &step.refused {
                daemon.answered(*ticket, false);
            }
        }
        self.counters.refused += u32::try_from(step.refused.len()).expect("few are refused");
    }

    /// The leader ends the session of a node, or of a copy of it.
    fn close(&mut self, session_id: &str, as_copy: bool) {
        self.counters.copied += u32::from(as_copy);
        for daemon in &mut self.daemons {
            let own = daemon.session.as_deref() == Some(session_id);
            let copy = daemon.copy.as_mut();
            let copy = copy.filter(|copy| copy.session.as_deref() == Some(session_id));
            if own {
                daemon.disconnect(self.now, &self.rng);
            } else if let Some(copy) = copy {
                copy.session = None;
                copy.retry_at = self.now + self.rng.up_to(Duration::from_secs(1));
            } else {
                continue;
            }
            if as_copy {
                // The daemon that was told so stops. The other one is the node from now on.
                let copy = daemon.copy.take().expect("a node that runs once is no copy");
                if own {
                    daemon.instance = copy.instance;
                }
            }
        }
    }

    fn commit(&mut self, batch: Batch) {
        let index = self.store.index() + 1 + self.rng.below(3);
        let before = self.store.clone();
        self.store.apply(index, &batch).expect("a leader's own batch holds");
        self.follower.apply(index, &batch).expect("it holds on every manager");
        let commit = Commit::of(&before, &self.store, &batch, self.now);
        if self.scenario == Scenario::Promises {
            invariants::ownership::check(&commit, &self.agents());
            invariants::committed(&commit, &mut self.memory);
        }
        invariants::data::committed(&commit, &mut self.memory.data);
        self.batches.push(batch);
        self.control.committed(index);
    }

    /// Another leader takes over. It knows only the store, and all sessions break. The old leader's
    /// last proposal may still be committed.
    fn change_leader(&mut self) {
        self.counters.leaders += 1;
        self.memory.edits.clear();
        let wish = self.user_wish();
        let inputs = wish.map(|wish| self.input(wish)).into_iter().collect();
        let step = self.control.step(&self.store, inputs, self.now);
        if let Some(batch) = step.batch.filter(|_| self.rng.one_in(2)) {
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
        if self.rng.one_in(2) {
            last_seen.insert("n1".to_owned(), self.now - Duration::from_millis(500));
        }
        let seed = self.ids.next_u64();
        self.control = Control::new(&self.store, IdSource::seeded(seed), self.now, &last_seen);
        for daemon in &mut self.daemons {
            daemon.disconnect(self.now, &self.rng);
            if let Some(copy) = &mut daemon.copy {
                copy.session = None;
            }
        }
    }

    /// All managers are lost, and one starts from a backup.
    pub fn restore(&mut self, backup: &Store) {
        self.counters.restored += 1;
        self.store = backup.clone();
        let cluster = Cluster::clone(backup.cluster().expect("it was founded"));
        let changes = vec![Cluster { recovery_pem: "PEM".into(), ..cluster }.put()];
        let batch = Batch { changes, now_ns: self.now.nanos(), ..Batch::default() };
        self.store.apply(backup.index() + 1, &batch).expect("it is of this store");
        self.follower = self.store.clone();
        self.client = volumes::Client::default();
        self.memory.data.restored(backup);
        self.daemons.iter_mut().for_each(|it| it.agent.start_over());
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
        let node = Node::clone(managers[self.rng.below(managers.len())]);
        let last = self.store.cluster().and_then(|cluster| cluster.last).unwrap_or_default();
        let raft_id = last.raft_id + 1;
        let number = node.id.trim_start_matches('n').parse().expect("it has a number");
        let description = node.description;
        let addr = node.manager.map(|manager| manager.addr).unwrap_or_default();
        let node = JoinRequest { addr, description, ..join_request(number) };
        let before = self.store.clone();
        // The first attempt may be lost with its leader.
        for commits in [self.rng.one_in(2), true] {
            let (id, node) = (self.ids.next_u64(), node.clone());
            self.step(vec![Input::ForceNew { id, node, raft_id }], commits);
        }
        self.counters.forced += 1;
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
