//! The nodes as the scheduler sees them: what each has, and what its tasks use.
//!
//! What a task uses is remembered by the task's id. So when the task changes, the old share is
//! subtracted and the new one added. A task uses resources and host ports from `ASSIGNED` until it
//! has ended, and counts as one of the node's tasks as long as it is meant to run.
//!
//! Nodes have small numbers here ("rows"), which are used again when a node and all its tasks are
//! gone. A log notes every row that changed, so that each plan can look at just those.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_api::time::Timestamp;
use shoal_api::{
    GenericResource, Node, NodeAvailability, NodeState, PortConfig, Task, TaskState,
    generic_resource,
};

use super::failures::{Failure, Failures};
use super::hash::Map;
use crate::id::Id;
use crate::store::Store;

/// A port of a host: protocol, by its protobuf number, and port.
pub(super) type HostPort = (i32, u32);

/// All nodes, and what their tasks use.
#[doc(alias = "nodeSet")]
#[derive(Debug, Default)]
pub(super) struct NodeSet {
    nodes: Vec<NodeInfo>,
    by_id: Map<Id, u32>,
    /// Rows without a node.
    free: Vec<u32>,
    services: Services,
    shares: Map<Id, Share>,
    pub(super) failures: Failures,
    /// Rows that changed, in the order of the changes.
    log: Vec<u32>,
    /// Position of the log's first entry.
    log_start: u64,
}

/// One node, and what its tasks use.
#[derive(Debug, Default)]
pub(super) struct NodeInfo {
    pub(super) id: Id,
    /// `None` if the store has no such node. Tasks may still refer to it.
    pub(super) node: Option<Arc<Node>>,
    /// Tasks that are meant to run here.
    pub(super) tasks: u32,
    /// Tasks that use something of the node.
    shares: u32,
    nano_cpus: u64,
    memory_bytes: u64,
    /// What only few tasks use.
    rare: Option<Box<Rare>>,
}

#[derive(Debug, Default)]
struct Rare {
    ports: BTreeMap<HostPort, u32>,
    /// By kind: a number, or single names.
    discrete: BTreeMap<String, u64>,
    named: BTreeMap<(String, String), u32>,
}

/// What one task uses.
#[derive(Debug)]
struct Share {
    node: u32,
    service: u32,
    /// The task is meant to run.
    active: bool,
    /// `None` if the task reserves nothing.
    reserved: Option<Box<Reserved>>,
}

#[derive(Debug, Default)]
struct Reserved {
    nano_cpus: u64,
    memory_bytes: u64,
    generic: Vec<GenericResource>,
    ports: Vec<HostPort>,
}

/// How many tasks each service has on each node.
#[derive(Debug, Default)]
struct Services {
    rows: Vec<(Id, Map<u32, u32>, u32)>,
    by_id: Map<Id, u32>,
    free: Vec<u32>,
}

impl NodeSet {
    /// Reads the whole store.
    pub(super) fn of(store: &Store) -> Self {
        let mut nodes = Self::default();
        for node in store.nodes() {
            nodes.see_node(Id::of(&node.id), Some(node));
        }
        let mut failed = Vec::new();
        for task in store.tasks() {
            nodes.see_task(Id::of(&task.id), Some(task), Timestamp(0));
            if let Some(failure) = failure(task).filter(|_| !task.node_id.is_empty()) {
                // When the task was last written: the nearest time to its failure that the store
                // has.
                let at = task.meta.as_ref().map_or(0, |meta| meta.updated_at_ns);
                let at = Timestamp(at);
                let spec = (Id::of(&task.service_id), task.spec_version);
                failed.push((at, spec, Id::of(&task.node_id), failure));
            }
        }
        failed.sort_unstable();
        for (at, group, node, failure) in failed {
            nodes.failures.add(group, node, at, failure);
        }
        nodes
    }

    pub(super) fn rows(&self) -> impl Iterator<Item = (u32, &NodeInfo)> {
        (0..).zip(&self.nodes)
    }

    pub(super) fn info(&self, row: u32) -> &NodeInfo {
        &self.nodes[row as usize]
    }

    /// The row of a node, if the store has the node.
    pub(super) fn row_of(&self, node: &Id) -> Option<u32> {
        self.by_id.get(node).copied().filter(|row| self.info(*row).node.is_some())
    }

    /// Number of the service's tasks, by row.
    pub(super) fn tasks_of(&self, service: &Id) -> Option<&Map<u32, u32>> {
        self.services.by_id.get(service).map(|row| &self.services.rows[*row as usize].1)
    }

    /// Position of the log's end.
    pub(super) fn position(&self) -> u64 {
        self.log_start + self.log.len() as u64
    }

    /// The rows that changed after a position; `None` if the log does not reach back so far.
    pub(super) fn changed_since(&self, position: u64) -> Option<&[u32]> {
        let skip = usize::try_from(position.checked_sub(self.log_start)?).ok()?;
        self.log.get(skip..)
    }

    /// Drops entries that all plans have read. If a plan is so far behind that reading all rows
    /// would cost less, the log is dropped, too.
    ///
    /// * `read` - the lowest position that a plan has read up to.
    pub(super) fn trim_log(&mut self, read: Option<u64>) {
        let keep_at_most = 4 * self.nodes.len() + 4_096;
        let unread = read.map_or(0, |read| self.position().saturating_sub(read));
        let keep = usize::try_from(unread).unwrap_or(usize::MAX);
        let keep = if keep > keep_at_most { 0 } else { keep };
        let drop = self.log.len().saturating_sub(keep);
        // Not for a few entries, since the rest must be moved each time.
        if drop > 0 && (keep == 0 || drop >= keep) {
            self.log.drain(..drop);
            self.log_start += drop as u64;
        }
    }

    /// Forgets old failures.
    pub(super) fn expire_failures(&mut self, now: Timestamp) {
        for node in self.failures.expire(now) {
            if let Some(row) = self.by_id.get(&node) {
                self.log.push(*row);
            }
        }
    }

    pub(super) fn see_node(&mut self, id: Id, node: Option<&Arc<Node>>) {
        match node {
            Some(node) => {
                let row = self.intern(id);
                let old = self.nodes[row as usize].node.replace(node.clone());
                if old.is_none_or(|old| !is_alike(&old, node)) {
                    self.changed(row);
                }
            }
            None => {
                if let Some(&row) = self.by_id.get(&id) {
                    self.nodes[row as usize].node = None;
                    self.changed(row);
                    self.release(row);
                }
            }
        }
    }

    /// A task was created, changed or removed.
    pub(super) fn see_task(&mut self, id: Id, task: Option<&Arc<Task>>, now: Timestamp) {
        let holds = task.filter(|task| has_share(task));
        if let Some(old) = self.shares.get(&id) {
            let same = holds.is_some_and(|task| {
                old.active == is_active(task) && *self.info(old.node).id == *task.node_id
            });
            if same {
                return;
            }
            if let Some((task, failure)) = task.and_then(|task| Some((task, failure(task)?))) {
                let spec = (Id::of(&task.service_id), task.spec_version);
                self.failures.add(spec, Id::of(&task.node_id), now, failure);
            }
            if let Some(old) = self.shares.remove(&id) {
                self.take(&old);
            }
        }
        if let Some(task) = holds {
            let node = self.intern(Id::of(&task.node_id));
            let service = self.services.intern(Id::of(&task.service_id));
            let share = Share { node, service, active: is_active(task), reserved: reserved(task) };
            self.add(&share);
            self.shares.insert(id, share);
        }
    }

    fn add(&mut self, share: &Share) {
        let row = &mut self.nodes[share.node as usize];
        row.shares += 1;
        let (_, tasks, shares) = &mut self.services.rows[share.service as usize];
        *shares += 1;
        if share.active {
            row.tasks += 1;
            *tasks.entry(share.node).or_default() += 1;
        }
        if let Some(reserved) = &share.reserved {
            row.nano_cpus = row.nano_cpus.saturating_add(reserved.nano_cpus);
            row.memory_bytes = row.memory_bytes.saturating_add(reserved.memory_bytes);
            if !reserved.generic.is_empty() || !reserved.ports.is_empty() {
                row.rare.get_or_insert_default().add(reserved);
            }
        }
        self.changed(share.node);
    }

    fn take(&mut self, share: &Share) {
        let row = &mut self.nodes[share.node as usize];
        row.shares -= 1;
        let (_, tasks, shares) = &mut self.services.rows[share.service as usize];
        *shares -= 1;
        if share.active {
            row.tasks -= 1;
            if let Some(count) = tasks.get_mut(&share.node) {
                *count -= 1;
                if *count == 0 {
                    tasks.remove(&share.node);
                }
            }
        }
        if let Some(reserved) = &share.reserved {
            row.nano_cpus = row.nano_cpus.saturating_sub(reserved.nano_cpus);
            row.memory_bytes = row.memory_bytes.saturating_sub(reserved.memory_bytes);
            if let Some(rare) = &mut row.rare {
                rare.take(reserved);
                if rare.is_empty() {
                    row.rare = None;
                }
            }
        }
        self.changed(share.node);
        self.release(share.node);
        self.services.release(share.service);
    }

    fn changed(&mut self, row: u32) {
        self.log.push(row);
    }

    fn intern(&mut self, id: Id) -> u32 {
        if let Some(row) = self.by_id.get(&id) {
            return *row;
        }
        let row = self.free.pop().unwrap_or_else(|| {
            self.nodes.push(NodeInfo::default());
            u32::try_from(self.nodes.len() - 1).expect("there are fewer nodes than memory")
        });
        self.nodes[row as usize] = NodeInfo { id, ..NodeInfo::default() };
        self.by_id.insert(id, row);
        row
    }

    /// Frees a row that neither the store nor a task refers to.
    fn release(&mut self, row: u32) {
        let it = &mut self.nodes[row as usize];
        if it.node.is_none() && it.shares == 0 && it.id != Id::default() {
            self.by_id.remove(&it.id);
            *it = NodeInfo::default();
            self.free.push(row);
        }
    }
}

impl NodeInfo {
    /// Whether the node takes new tasks.
    pub(super) fn is_available(&self) -> bool {
        self.node.as_ref().is_some_and(|node| {
            node.state() == NodeState::Ready && node.availability() == NodeAvailability::Active
        })
    }

    /// CPUs in billionths, and bytes of memory, that are not reserved.
    pub(super) fn free(&self) -> (u64, u64) {
        let description = self.node.as_ref().and_then(|node| node.description.as_ref());
        let (cpus, memory) = description.map_or((0, 0), |it| (it.nano_cpus, it.memory_bytes));
        (cpus.saturating_sub(self.nano_cpus), memory.saturating_sub(self.memory_bytes))
    }

    /// Whether a task on the node, or the node itself, uses the port.
    pub(super) fn uses_port(&self, port: HostPort) -> bool {
        let own = self.node.as_ref().is_some_and(|node| {
            let tcp = i32::from(shoal_api::Protocol::Tcp);
            let (manager, data_path) = (node.manager_port(), node.data_path_port());
            if port.0 == tcp { manager == Some(port.1) } else { data_path == port.1 }
        });
        own || self.rare.as_ref().is_some_and(|rare| rare.ports.contains_key(&port))
    }

    /// What is free of one kind of generic resource.
    pub(super) fn free_generic(&self, kind: &str) -> FreeGeneric {
        let description = self.node.as_ref().and_then(|node| node.description.as_ref());
        let offered = description.map_or(&[][..], |it| &it.generic);
        let mut free = FreeGeneric::default();
        for resource in offered.iter().filter(|resource| resource.kind == kind) {
            match &resource.value {
                Some(generic_resource::Value::Discrete(count)) => {
                    free.discrete = free.discrete.saturating_add(*count);
                }
                Some(generic_resource::Value::Named(name)) => {
                    let key = (kind.to_owned(), name.clone());
                    let taken = self.rare.as_ref().is_some_and(|it| it.named.contains_key(&key));
                    if !taken && !free.named.contains(name) {
                        free.named.push(name.clone());
                    }
                }
                None => {}
            }
        }
        let taken = self.rare.as_ref().and_then(|it| it.discrete.get(kind)).copied().unwrap_or(0);
        free.discrete = free.discrete.saturating_sub(taken);
        free.named.sort_unstable();
        free
    }
}

/// Free generic resources of one kind. A node offers either a number of them or names.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct FreeGeneric {
    pub(super) discrete: u64,
    /// Sorted.
    pub(super) named: Vec<String>,
}

impl Rare {
    fn add(&mut self, reserved: &Reserved) {
        for port in &reserved.ports {
            *self.ports.entry(*port).or_default() += 1;
        }
        for resource in &reserved.generic {
            match &resource.value {
                Some(generic_resource::Value::Discrete(count)) => {
                    let taken = self.discrete.entry(resource.kind.clone()).or_default();
                    *taken = taken.saturating_add(*count);
                }
                Some(generic_resource::Value::Named(name)) => {
                    *self.named.entry((resource.kind.clone(), name.clone())).or_default() += 1;
                }
                None => {}
            }
        }
    }

    fn take(&mut self, reserved: &Reserved) {
        for port in &reserved.ports {
            take_one(&mut self.ports, port);
        }
        for resource in &reserved.generic {
            match &resource.value {
                Some(generic_resource::Value::Discrete(count)) => {
                    if let Some(taken) = self.discrete.get_mut(&resource.kind) {
                        *taken = taken.saturating_sub(*count);
                        if *taken == 0 {
                            self.discrete.remove(&resource.kind);
                        }
                    }
                }
                Some(generic_resource::Value::Named(name)) => {
                    take_one(&mut self.named, &(resource.kind.clone(), name.clone()));
                }
                None => {}
            }
        }
    }

    fn is_empty(&self) -> bool {
        self.ports.is_empty() && self.discrete.is_empty() && self.named.is_empty()
    }
}

impl Services {
    fn intern(&mut self, id: Id) -> u32 {
        if let Some(row) = self.by_id.get(&id) {
            return *row;
        }
        let row = self.free.pop().unwrap_or_else(|| {
            self.rows.push(Default::default());
            u32::try_from(self.rows.len() - 1).expect("there are fewer services than memory")
        });
        self.rows[row as usize].0 = id;
        self.by_id.insert(id, row);
        row
    }

    fn release(&mut self, row: u32) {
        let (id, tasks, shares) = &mut self.rows[row as usize];
        if *shares == 0 {
            self.by_id.remove(id);
            *tasks = Map::default();
            self.free.push(row);
        }
    }
}

/// Whether the task uses something of its node.
fn has_share(task: &Task) -> bool {
    task.state() >= TaskState::Assigned
        && !task.state().is_terminal()
        && !task.node_id.is_empty()
        && !task.is_forwarder()
}

/// Whether the task is meant to run, or to complete.
pub(super) fn is_active(task: &Task) -> bool {
    task.desired_state() <= TaskState::Complete
}

fn failure(task: &Task) -> Option<Failure> {
    match task.state() {
        TaskState::Failed => Some(Failure::Failed),
        TaskState::Rejected => Some(Failure::Rejected),
        _ => None,
    }
}

fn reserved(task: &Task) -> Option<Box<Reserved>> {
    let reservations = task.spec.as_ref().and_then(|spec| spec.reservations());
    let ports = task.ports.iter().filter(|port| port.is_host() && port.published_port != 0);
    let ports = ports.flat_map(|port| port.each());
    let reserved = Reserved {
        nano_cpus: reservations.map_or(0, |reservations| reservations.nano_cpus),
        memory_bytes: reservations.map_or(0, |reservations| reservations.memory_bytes),
        generic: task.generic.clone(),
        ports: ports.map(|port| host_port(&port)).collect(),
    };
    let nothing = reserved.nano_cpus == 0
        && reserved.memory_bytes == 0
        && reserved.generic.is_empty()
        && reserved.ports.is_empty();
    (!nothing).then(|| Box::new(reserved))
}

pub(super) fn host_port(port: &PortConfig) -> HostPort {
    (port.protocol, port.published_port)
}

/// Whether nothing changed that the scheduler depends on.
fn is_alike(old: &Node, new: &Node) -> bool {
    old.spec == new.spec
        && old.description == new.description
        && old.status == new.status
        && old.manager == new.manager
        && old.data_path_port == new.data_path_port
}

fn take_one<K: Ord>(counts: &mut BTreeMap<K, u32>, key: &K) {
    if let Some(count) = counts.get_mut(key) {
        *count -= 1;
        if *count == 0 {
            counts.remove(key);
        }
    }
}
