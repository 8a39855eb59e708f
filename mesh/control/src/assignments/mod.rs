//! The assignments of each node: what it must run and know, and what its session was not sent yet.
//!
//! A node is assigned its own tasks, the secrets and configs that they refer to (`files.rs`), and
//! the routes: all nodes, services and backends of the cluster (`routes.rs`). A session is sent the
//! complete set first and then changes, in the order of the Raft log. All of this is kept up to
//! date from what each batch touched, so a batch costs what it changes and not what exists.
//!
//! A task that is to stop must not get new connections any more. Therefore its node is told to stop
//! it only when the kernels of all ready nodes hold routes without the task, or after
//! [`DRAIN_TIMEOUT`], and the [`RESTART_GRACE`] of a silent daemon. A task without an address gets
//! no connections and need not wait.

mod dnsrr;
mod drains;
mod files;
mod messages;
mod outages;
mod policies;
mod routes;
mod slow_start;
mod table;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt::Display;
use std::time::Duration;

use shoal_api::time::Timestamp;
use shoal_api::{
    AssignmentChange, Assignments, AssignmentsType, ExpectedCopy, RouteNode, Task, TaskState,
    assignment_change::Item,
};

use crate::draft::Touched;
use crate::id::{Hasher, Id};
use crate::log::LogLine;
use crate::nodes::sessions::{RESTART_GRACE, Sessions};
use crate::store::Store;
use crate::traffic::Steering;

use drains::Drains;
use files::{Files, is_assigned};
use messages::Changes;
use routes::Routes;

/// How long a task that is to stop waits for slow nodes. Nodes that are dead count as down before
/// that.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// The assignments of all nodes, and what each session was sent of them.
#[doc(alias = "assignmentSet")]
#[derive(Debug, Default)]
pub(crate) struct AssignmentSets {
    /// Index of the store that includes the news.
    index: u64,
    news: News,
    routes: Routes,
    /// The tasks that have a node.
    tasks: HashMap<Id, AssignedTask, Hasher>,
    files: Files,
    drains: Drains,
}

/// The objects that were touched since the last look.
#[derive(Debug)]
struct News {
    /// Everything must be looked at.
    everything: bool,
    /// Floating IPs or the deny list.
    ingress: bool,
    nodes: BTreeSet<Id>,
    services: BTreeSet<Id>,
    networks: BTreeSet<Id>,
    tasks: BTreeSet<Id>,
}

/// A task that has a node.
#[derive(Debug)]
struct AssignedTask {
    node: Id,
    /// Backend numbers of its routes, one for each network.
    routes: Vec<u32>,
    /// What its node was last told of it in the present session.
    told: Option<ToldTask>,
}

/// The parts of a task that an agent must hear of when they change. The status is the agent's own
/// report, and the spec changes only with the networks.
#[derive(Debug, PartialEq)]
struct ToldTask {
    desired: TaskState,
    /// The sum of its backend numbers: another one when a network comes or goes.
    backends: u32,
    /// The node filters those ports until it hears that the task has ended.
    holds_host_network_ports: bool,
    expected_copies: Box<[ExpectedCopy]>,
}

/// The changes to send to one node. Files are sent before the first task that needs them, and are
/// removed after the last one.
#[derive(Debug, Default)]
struct NodeChanges {
    files: Changes,
    removed: Changes,
    put: Changes,
    released: Changes,
}

impl Default for News {
    /// A new leader has looked at nothing.
    fn default() -> Self {
        Self {
            everything: true,
            ingress: false,
            nodes: BTreeSet::new(),
            services: BTreeSet::new(),
            networks: BTreeSet::new(),
            tasks: BTreeSet::new(),
        }
    }
}

impl AssignmentSets {
    /// The next look is at everything.
    pub(crate) fn reset(&mut self) {
        self.news.everything = true;
    }

    /// The batch that touched these objects is committed, and the store has it at this index.
    pub(crate) fn committed(&mut self, index: u64, journal: &[Touched]) {
        self.index = index;
        for touched in journal {
            match touched {
                Touched::Node(id) => drop(self.news.nodes.insert(*id)),
                Touched::Service(id) => drop(self.news.services.insert(*id)),
                Touched::Task { id, .. } => drop(self.news.tasks.insert(*id)),
                Touched::Network(id) => drop(self.news.networks.insert(*id)),
                Touched::Ingress => self.news.ingress = true,
                Touched::Volume(_) => {}
                Touched::Cluster => {}
            }
        }
    }

    /// The routes of these tasks change without a write.
    pub(crate) fn steer(&mut self, changes: Vec<(Id, Steering)>) {
        for (task, steering) in changes {
            self.routes.steering.remove(&task);
            self.routes
                .steering
                .extend((steering != Steering::default()).then_some((task, steering)));
            self.news.tasks.insert(task);
        }
    }

    pub(crate) fn deadline(&self) -> Option<Timestamp> {
        let Routes { slow_starts, outages, .. } = &self.routes;
        [self.drains.deadline(), slow_starts.deadline(), outages.deadline()]
            .into_iter()
            .flatten()
            .min()
    }

    /// Names the tasks that the next look stops although a node may still route to them. One line
    /// for all of them, however many tasks and nodes there are.
    pub(crate) fn drain_timeouts(
        &self,
        store: &Store,
        sessions: &Sessions,
        now: Timestamp,
    ) -> Option<LogLine> {
        if sessions.grace_until(now).is_some() {
            return None;
        }
        let late = || self.drains.timed_out(sessions.held_by_all(store.index()), now);
        let index = late().map(|(_, index)| index).max()?;
        let tasks = late().filter_map(|(id, _)| store.task(&id)).map(|task| task.name());
        let nodes = sessions.behind(index).filter_map(|id| store.node(&id));
        Some(LogLine::warning(format!(
            "node {} did not apply new routes within {} s: task {} is stopped regardless, and \
             connections through that node may fail",
            first_and_count(nodes.map(|node| node.hostname()))?,
            DRAIN_TIMEOUT.as_secs(),
            first_and_count(tasks)?,
        )))
    }

    /// What to send on each session now.
    pub(crate) fn assignments(
        &mut self,
        store: &Store,
        sessions: &mut Sessions,
        now: Timestamp,
    ) -> Vec<(String, Assignments)> {
        let index = store.index();
        let grace_until = sessions.grace_until(now);
        let held_by_all = if grace_until.is_some() { 0 } else { sessions.held_by_all(index) };
        // Somebody else wrote to the store.
        self.news.everything |= index != self.index;
        self.index = index;
        let mut news =
            std::mem::replace(&mut self.news, News { everything: false, ..News::default() });
        if news.everything {
            self.add_everything(store, &mut news);
        }
        while let Some(task) = self.drains.pop_over(held_by_all, now) {
            news.tasks.insert(task);
        }
        news.tasks.extend(std::iter::from_fn(|| self.routes.slow_starts.pop_due(now)));
        self.update_routes(store, &mut news);
        for node in self.routes.outages.settle(now) {
            news.tasks.extend(store.tasks_of_node(&node).filter(has_address).map(id_of));
        }
        let pass = StorePass { store, held_by_all, grace_until, now };
        let mut by_node: BTreeMap<Id, NodeChanges> = BTreeMap::new();
        for id in &news.tasks {
            self.update_task(&pass, id, sessions, &mut by_node);
        }
        for (node, change) in self.files.changes(store, |node| sessions.is_served(node)) {
            let node = by_node.entry(node).or_default();
            if change.remove { &mut node.released } else { &mut node.files }.push(change);
        }
        let mut messages = Vec::new();
        let changes = self.routes.changes();
        let fresh: Vec<Id> = sessions.fresh().iter().copied().collect();
        let served: Vec<Id> = if changes.is_empty() {
            by_node.keys().copied().collect()
        } else {
            sessions.nodes().filter(|node| sessions.is_served(node)).collect()
        };
        for node in served {
            let (Some(applies_to), Some(session_id)) = (sessions.sent(&node), sessions.of(&node))
            else {
                continue;
            };
            let mut all = changes.clone();
            if let Some(NodeChanges { files, removed, put, released }) = by_node.remove(&node) {
                [files, removed, put, released].into_iter().for_each(|part| all.append(part));
            }
            let kind = AssignmentsType::Changes;
            let all = all.messages(kind, applies_to, index).into_iter();
            messages.extend(all.map(|message| (session_id.clone(), message)));
            sessions.was_sent(&node, index);
        }
        for node in fresh {
            let Some(session_id) = sessions.of(&node) else { continue };
            let mut all = self.routes.all();
            all.append(self.files.all(store, &node));
            all.append(self.complete(&pass, &node));
            let all = all.messages(AssignmentsType::Complete, 0, index).into_iter();
            messages.extend(all.map(|message| (session_id.clone(), message)));
            sessions.was_sent(&node, index);
        }
        sessions.looked(index);
        messages
    }

    fn add_everything(&self, store: &Store, news: &mut News) {
        let [nodes, services, networks] = self.routes.known();
        news.nodes.extend(store.nodes().map(|node| Id::of(&node.id)).chain(nodes));
        news.services.extend(store.services().map(|it| Id::of(&it.id)).chain(services));
        news.networks.extend(store.networks().map(|it| Id::of(&it.id)).chain(networks));
        let tasks = store.tasks().map(|task| Id::of(&task.id));
        news.tasks.extend(self.tasks.keys().copied().chain(tasks));
    }

    /// Follows changes of nodes, networks and services. If the routes of tasks depend on such a
    /// change, adds these tasks to the news.
    fn update_routes(&mut self, store: &Store, news: &mut News) {
        for id in &news.networks {
            self.routes.network(id, store.network(id).map(|network| &**network));
        }
        self.routes.encryption(store);
        let spec = store.cluster().and_then(|cluster| cluster.spec.as_ref());
        let settings = spec.map_or_else(RouteNode::default, |spec| RouteNode {
            health_port: spec.health_port,
            tunnel_bypass: spec.tunnel_bypass(),
            shutdown_delay_ns: spec.shutdown_delay_ns,
            healthy_when_drained: spec.healthy_when_drained(),
            ..RouteNode::default()
        });
        let has_other_labels = self.routes.follow_preferences(store, &news.services);
        if self.routes.settings != settings || has_other_labels {
            self.routes.settings = settings;
            news.nodes.extend(store.nodes().map(|node| Id::of(&node.id)));
        }
        for id in &news.nodes {
            if self.routes.node(id, store.node(id).map(|node| &**node)) {
                news.tasks.extend(store.tasks_of_node(id).filter(has_address).map(id_of));
            }
        }
        if news.everything || news.ingress {
            self.routes.deny_lists(store);
        }
        if news.everything || news.ingress || !news.nodes.is_empty() {
            self.routes.addresses(store);
        }
        for id in &news.services {
            if self.routes.service(id, store.service(id).map(|service| &**service)) {
                news.tasks.extend(store.tasks_and_forwarders(id).filter(has_address).map(id_of));
            }
        }
        self.routes.dnsrr_names();
        self.routes.policies.follow(store, &news.services);
    }

    /// Follows a change of a task, and notes what its node must be told.
    fn update_task(
        &mut self,
        pass: &StorePass<'_>,
        id: &Id,
        sessions: &Sessions,
        by_node: &mut BTreeMap<Id, NodeChanges>,
    ) {
        let task = pass.store.task(id).map(|task| &**task);
        self.files.task(id, task);
        let Some(task) = task.filter(|task| is_assigned(task)) else {
            let Some(assigned) = self.tasks.remove(id) else { return };
            self.routes.task((pass.store, pass.now), id, &assigned.routes, None);
            self.drains.remove(id);
            if assigned.told.is_some() && sessions.is_served(&assigned.node) {
                let task = Task { id: id.to_string(), ..Task::default() };
                let change = AssignmentChange { remove: true, item: Some(Item::Task(task)) };
                by_node.entry(assigned.node).or_default().removed.push(change);
            }
            return;
        };
        let assigned = self.tasks.entry(*id).or_insert_with(|| {
            let node = Id::of(&task.node_id);
            AssignedTask { node, routes: Vec::new(), told: None }
        });
        assigned.routes =
            self.routes.task((pass.store, pass.now), id, &assigned.routes, Some(task));
        if !sessions.is_served(&assigned.node) {
            return;
        }
        let told = pass.told(id, task, &mut self.drains);
        if assigned.told.as_ref() != Some(&told) {
            by_node.entry(assigned.node).or_default().put.push(telling(task, &told));
            assigned.told = Some(told);
        }
    }

    /// All tasks of a node with a new session.
    fn complete(&mut self, pass: &StorePass<'_>, node: &Id) -> Changes {
        let mut changes = Changes::default();
        for task in pass.store.tasks_of_node(node).filter(|task| is_assigned(task)) {
            let id = Id::of(&task.id);
            let told = pass.told(&id, task, &mut self.drains);
            let assigned = self.tasks.entry(id);
            let fresh = AssignedTask { node: *node, routes: Vec::new(), told: None };
            changes.push(telling(task, &told));
            assigned.or_insert(fresh).told = Some(told);
        }
        changes
    }
}

/// One pass over the store.
struct StorePass<'a> {
    store: &'a Store,
    held_by_all: u64,
    grace_until: Option<Timestamp>,
    now: Timestamp,
}

impl StorePass<'_> {
    /// What the task's node must be told of it now. A task that is to stop may have to wait.
    fn told(&self, id: &Id, task: &Task, drains: &mut Drains) -> ToldTask {
        let mut told = ToldTask {
            desired: task.desired_state(),
            backends: task.attachments.iter().map(|it| it.backend).fold(0, u32::wrapping_add),
            holds_host_network_ports: task.holds_host_network_ports(),
            expected_copies: task.expected_copies.as_slice().into(),
        };
        let is_in_rings = task.is_up() && !task.attachments.is_empty();
        let asked = task.meta.as_ref().map_or(self.now, |meta| Timestamp(meta.updated_at_ns));
        let timeout = asked + DRAIN_TIMEOUT;
        let until = self.grace_until.unwrap_or(timeout).clamp(timeout, timeout + RESTART_GRACE);
        let waits = is_in_rings
            && told.desired > TaskState::Complete
            && task.version() > self.held_by_all
            && until > self.now;
        if waits {
            drains.insert(*id, task.version(), until);
            told.desired =
                if task.job_iteration == 0 { TaskState::Running } else { TaskState::Complete };
        } else {
            drains.remove(id);
        }
        told
    }
}

/// `n2`, or `n2 (and 3 more)`.
fn first_and_count(mut names: impl Iterator<Item = impl Display>) -> Option<String> {
    let first = names.next()?;
    Some(match names.count() {
        0 => first.to_string(),
        more => format!("{first} (and {more} more)"),
    })
}

fn telling(task: &Task, told: &ToldTask) -> AssignmentChange {
    let task = Task { desired_state: told.desired.into(), ..task.clone() };
    AssignmentChange { remove: false, item: Some(Item::Task(task)) }
}

fn has_address(task: &&std::sync::Arc<Task>) -> bool {
    !task.attachments.is_empty()
}

fn id_of(task: &std::sync::Arc<Task>) -> Id {
    Id::of(&task.id)
}
