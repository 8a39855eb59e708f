//! The allocator: gives out numbers, ports and addresses, each to one object at a time.
//!
//! What is in use is read from the store's claims, so a new leader knows all of it. The search for
//! a free number or address goes on after the last one given, so a packet that is still under way
//! to an ended task does not reach another task at the same address.
//!
//! * A task gets an address on each of its networks, and on the ingress network if its service
//!   publishes ports. A task without networks, or on its node's own, needs none and goes on at
//!   once.
//! * A task keeps its addresses as long as its object exists. When a subnet is full, the addresses
//!   of ended tasks are taken back early, once every ready node's kernel knows that the tasks
//!   ended.
//! * The ingress network [grows](crate::ipam::subnets::grown) if that frees none.
//! * A task that cannot have all its addresses stays `NEW` and says why. When something becomes
//!   free, the tasks that wait for the same networks are served oldest first.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use shoal_api::limits::{MOST_BACKENDS, MOST_NODES, MOST_RINGS};
use shoal_api::{Attachment, Cursors, Protocol, Task, TaskState, TaskStatus};

use crate::draft::{Draft, Touched};
use crate::id::Id;
use crate::ipam::pool::{Pools, Shortage};
use crate::ipam::subnets::grown;
use crate::ipam::taken_numbers::next_free;
use crate::refusal::Refusal;
use crate::role::{Role, StepContext};
use crate::store::{Claim, Store};

/// How far ahead the store counts backend numbers as given. The last number given is stored in the
/// cluster's object, which grows with the removed nodes, so it should not be written for every new
/// task.
const AHEAD: u32 = 4_096;

pub(crate) const GROWTH_ADVICE: &str = "once all managers run 0.3.0, it expands to up to half of \
                                        the address pools, which `shoal update \
                                        --default-addr-pool` replaces";

/// The allocator: gives new tasks their addresses and backend numbers, and moves them from `NEW` to
/// `PENDING`.
#[derive(Debug, Default)]
pub(crate) struct Allocator {
    /// New tasks that need no address.
    plain: VecDeque<Id>,
    /// New tasks that need addresses, by their networks.
    wanting: BTreeMap<Vec<Id>, Queue>,
    /// All tasks in one of the two.
    queued: BTreeSet<Id>,
    /// Tasks of running containers that were connected with more networks.
    connected: BTreeSet<Id>,
    pools: Pools,
    /// `None` until the first number is given.
    backends: Option<Backends>,
    /// Something was freed, so the waiting tasks may be served now.
    retry: bool,
    held_by_all: u64,
}

/// The backend numbers given so far.
#[derive(Clone, Copy, Debug)]
struct Backends {
    last: u32,
    /// Last number that the store counts as given. A new leader goes on after it.
    counted: u32,
}

/// New tasks that wait for addresses on the same networks.
#[derive(Debug, Default)]
struct Queue {
    /// Oldest first.
    tasks: VecDeque<Id>,
    /// How many tasks at the front were already told why they wait.
    told: usize,
}

impl Role for Allocator {
    fn reset(&mut self, store: &Store) {
        *self = Self { pools: Pools::of(store), retry: true, ..Self::default() };
        let mut new: Vec<_> = store.tasks().filter(|task| task.state() == TaskState::New).collect();
        new.sort_by_cached_key(|task| {
            let created = task.meta.as_ref().map_or(u64::MAX, |meta| meta.created_at_ns);
            (created, Id::of(&task.service_id), task.slot, Id::of(&task.id))
        });
        for task in new {
            self.queue(store, task);
        }
        let connected = store.tasks().filter(|task| !added_networks(store, task).is_empty());
        self.connected = connected.map(|task| Id::of(&task.id)).collect();
    }

    fn step(
        &mut self,
        draft: &mut Draft<'_>,
        news: &BTreeSet<Touched>,
        context: &mut StepContext<'_>,
    ) {
        self.retry |= context.held_by_all > self.held_by_all;
        self.held_by_all = context.held_by_all;
        self.look_at(draft, news);
        self.pass_plain(draft);
        if std::mem::take(&mut self.retry) && self.has_waiting() {
            self.serve(draft);
        }
    }

    fn has_more(&self) -> bool {
        !self.plain.is_empty() || (self.retry && self.has_waiting())
    }
}

impl Allocator {
    fn has_waiting(&self) -> bool {
        !self.wanting.is_empty() || !self.connected.is_empty()
    }

    fn look_at(&mut self, draft: &Draft<'_>, news: &BTreeSet<Touched>) {
        let mut new = Vec::new();
        // Networks first, since a task may hold an address of a network that is new as well.
        for touched in news {
            if let Touched::Network(id) = touched {
                self.pools.see_network(*id, draft.network(id));
                self.retry = true;
            }
        }
        for touched in news {
            match touched {
                Touched::Task { id, .. } => {
                    let task = draft.task(id);
                    self.retry |= self.pools.see_task(*id, task.map(|task| &**task));
                    // A removed task makes room for another one.
                    self.retry |= task.is_none();
                    if task.is_some_and(|task| !added_networks(draft, task).is_empty()) {
                        self.connected.insert(*id);
                        self.retry = true;
                    }
                    let is_new = |task: &&std::sync::Arc<Task>| task.state() == TaskState::New;
                    if let Some(task) = task.filter(is_new)
                        && !self.queued.contains(id)
                    {
                        new.push(task);
                    }
                }
                Touched::Service(id) => {
                    let service = draft.service(id).map(|service| &**service);
                    self.retry |= self.pools.see_service(*id, service);
                }
                // A new pool, or the last manager's upgrade, lets the ingress network grow.
                Touched::Cluster | Touched::Node(_) => self.retry = true,
                Touched::Network(_) | Touched::Ingress | Touched::Volume(_) => {}
            }
        }
        new.sort_by_cached_key(|task| (Id::of(&task.service_id), task.slot, Id::of(&task.id)));
        for task in new {
            self.queue(draft, task);
        }
    }

    fn queue(&mut self, store: &Store, task: &Task) {
        let id = Id::of(&task.id);
        self.queued.insert(id);
        let networks = networks_of(store, task);
        if networks.is_empty() {
            self.plain.push_back(id);
        } else {
            self.retry = true;
            self.wanting.entry(networks).or_default().tasks.push_back(id);
        }
    }

    /// Moves tasks on that need no address.
    fn pass_plain(&mut self, draft: &mut Draft<'_>) {
        while let Some(id) = self.plain.pop_front() {
            if is_waiting(draft, &id) {
                if !draft.has_room_for(&id) {
                    self.plain.push_front(id);
                    return;
                }
                go_on(draft, &id, Vec::new());
            }
            self.queued.remove(&id);
        }
    }

    /// Gives waiting tasks their addresses.
    fn serve(&mut self, draft: &mut Draft<'_>) {
        let stored = || {
            let last = cursors(draft).backend;
            Backends { last, counted: last }
        };
        let mut backends = self.backends.unwrap_or_else(stored);
        let mut last = backends.last;
        let mut released = false;
        let mut wanting = std::mem::take(&mut self.wanting);
        for (networks, queue) in &mut wanting {
            while let Some(id) = queue.tasks.front().copied() {
                if is_waiting(draft, &id) {
                    if !draft.has_room_for(&id) {
                        self.retry = true;
                        break;
                    }
                    if self.pools.is_scarce(networks) && !std::mem::replace(&mut released, true) {
                        self.release_ended(draft);
                    }
                    let mut given = self.pools.attachments(draft, networks, &mut last);
                    if given.is_err() && !std::mem::replace(&mut released, true) {
                        self.release_ended(draft);
                        given = self.pools.attachments(draft, networks, &mut last);
                    }
                    match given {
                        Ok(attachments) => go_on(draft, &id, attachments),
                        Err(shortage) => {
                            let Err(why) = self.relieve(draft, &shortage) else { continue };
                            self.retry |= !queue.tell(draft, &why);
                            break;
                        }
                    }
                    self.pools.see_task(id, draft.task(&id).map(|task| &**task));
                }
                queue.tasks.pop_front();
                queue.told = queue.told.saturating_sub(1);
                self.queued.remove(&id);
            }
        }
        wanting.retain(|_, queue| !queue.tasks.is_empty());
        self.wanting = wanting;
        self.serve_connected(draft, &mut last);
        if last != backends.last {
            self.pools.moved(draft).into_iter().for_each(|network| draft.put(network));
            if backends.give(last) {
                move_cursors(draft, |cursors| cursors.backend = backends.counted);
            }
            self.backends = Some(backends);
        }
    }

    /// Grows the ingress network if that is full, or says why tasks must wait.
    fn relieve(&mut self, draft: &mut Draft<'_>, shortage: &Shortage) -> Result<(), String> {
        let ingress = draft.ingress_network().filter(|ingress| {
            matches!(shortage, Shortage::Addresses { name, .. } if name == ingress.name())
        });
        let ingress = ingress.ok_or_else(|| shortage.to_string())?;
        let network =
            grown(draft, ingress).ok_or_else(|| format!("{shortage}; {GROWTH_ADVICE}"))?;
        let id = Id::of(&network.id);
        draft.put(network);
        self.pools.see_network(id, draft.network(&id));
        Ok(())
    }

    /// Gives running containers addresses on their new networks. One for which there is none waits,
    /// until its node gives up.
    fn serve_connected(&mut self, draft: &mut Draft<'_>, last: &mut u32) {
        for id in std::mem::take(&mut self.connected) {
            let networks = draft.task(&id).map(|task| added_networks(draft, task));
            let Some(networks) = networks.filter(|networks| !networks.is_empty()) else { continue };
            if self.pools.is_scarce(&networks) {
                self.release_ended(draft);
            }
            if !draft.has_room_for(&id) {
                self.retry = true;
            } else if let Ok(given) = self.pools.attachments(draft, &networks, last) {
                draft.edit_task(&id, |task| add_numbered(task, given));
                self.pools.see_task(id, draft.task(&id).map(|task| &**task));
                continue;
            }
            self.connected.insert(id);
        }
    }

    /// Takes back the addresses of ended tasks, where every ready node's kernel knows that they
    /// ended.
    fn release_ended(&mut self, draft: &mut Draft<'_>) {
        for id in self.pools.ended(draft.committed(), self.held_by_all) {
            if !draft.has_room() {
                return;
            }
            draft.edit_task(&id, |task| task.attachments.clear());
            self.pools.see_task(id, draft.task(&id).map(|task| &**task));
        }
    }
}

impl Backends {
    /// Notes that the numbers up to this one are given. Returns whether the store must count more
    /// of them as given.
    fn give(&mut self, last: u32) -> bool {
        // Distance from the last number; after the highest number comes 1.
        let way = |to: u32| (to + MOST_BACKENDS - self.last) % MOST_BACKENDS;
        let is_news = way(last) > way(self.counted);
        if is_news {
            self.counted = (last + AHEAD).min(MOST_BACKENDS);
        }
        self.last = last;
        is_news
    }
}

impl Queue {
    /// Tells waiting tasks why they wait, those that do not know it yet. Returns whether the batch
    /// had room for all.
    fn tell(&mut self, draft: &mut Draft<'_>, err: &str) -> bool {
        while let Some(id) = self.tasks.get(self.told) {
            if !draft.has_room_for(id) {
                return false;
            }
            if is_waiting(draft, id) {
                let told = |task: &mut Task| task.status.get_or_insert_default().err = err.into();
                draft.edit_task(id, told);
            }
            self.told += 1;
        }
        true
    }
}

/// The networks on which a task needs an address. The ingress network comes first, if the service
/// publishes ports. A network that does not exist is the empty id, for which there is no address.
fn networks_of(store: &Store, task: &Task) -> Vec<Id> {
    if task.predefined_network().is_some() {
        return Vec::new();
    }
    let id = |network: Option<&std::sync::Arc<shoal_api::Network>>| {
        network.map_or_else(Id::default, |network| Id::of(&network.id))
    };
    let ingress = (!task.ports.is_empty()).then(|| id(store.ingress_network()));
    let others = task.spec.as_ref().map_or(&[][..], |spec| &spec.networks);
    let others = others.iter().filter(|it| !it.is_bridge());
    ingress.into_iter().chain(others.map(|it| id(store.network_named(&it.target)))).collect()
}

/// Whether a task is that of a container which has got its first networks, and has not ended.
pub(crate) fn may_change_networks(task: &Task) -> bool {
    task.attached_container().is_some()
        && (TaskState::Assigned..=TaskState::Running).contains(&task.state())
}

/// Gives a container's task more attachments, each with the lowest free ordinal.
fn add_numbered(task: &mut Task, attachments: Vec<Attachment>) {
    for mut attachment in attachments {
        while task.attachments.iter().any(|other| other.ordinal == attachment.ordinal) {
            attachment.ordinal += 1;
        }
        task.attachments.push(attachment);
    }
}

/// The networks that a running container was connected with, and on which it has no address yet.
fn added_networks(store: &Store, task: &Task) -> Vec<Id> {
    if !may_change_networks(task) {
        return Vec::new();
    }
    let mut networks = networks_of(store, task);
    networks.retain(|id| task.attachments.iter().all(|held| Id::of(&held.network_id) != *id));
    networks
}

fn is_waiting(draft: &Draft<'_>, id: &Id) -> bool {
    draft.task(id).is_some_and(|task| {
        task.state() == TaskState::New && task.desired_state() <= TaskState::Complete
    })
}

/// Moves a task on to the scheduler.
fn go_on(draft: &mut Draft<'_>, id: &Id, attachments: Vec<Attachment>) {
    let timestamp_ns = draft.now().nanos();
    draft.edit_task(id, |task| {
        if task.attached_container().is_some() {
            add_numbered(task, attachments);
        } else {
            task.attachments = attachments;
        }
        task.status = Some(TaskStatus {
            state: TaskState::Pending.into(),
            timestamp_ns,
            message: "pending task scheduling".into(),
            ..TaskStatus::default()
        });
    });
}

pub(crate) fn cursors(store: &Store) -> Cursors {
    store.cluster().and_then(|cluster| cluster.last).unwrap_or_default()
}

pub(crate) fn move_cursors(draft: &mut Draft<'_>, edit: impl FnOnce(&mut Cursors)) {
    let Some(cluster) = draft.cluster() else { return };
    let mut cluster = (**cluster).clone();
    edit(cluster.last.get_or_insert_default());
    draft.put(cluster);
}

/// Chooses a number for a new node.
pub(crate) fn number_node(draft: &mut Draft<'_>) -> Result<u32, Refusal> {
    let free = |number| draft.holder(&Claim::NodeNumber(number)).is_none();
    let number = next_free(cursors(draft).node, 1, MOST_NODES, free)
        .ok_or(Refusal::Full { what: "nodes", most: MOST_NODES })?;
    move_cursors(draft, |last| last.node = number);
    Ok(number)
}

/// Chooses a Raft id for a new manager. It was never given before.
pub(crate) fn raft_id(draft: &mut Draft<'_>) -> u64 {
    let id = cursors(draft).raft_id + 1;
    move_cursors(draft, |last| last.raft_id = id);
    id
}

/// Chooses numbers for the rings of a new service and of its virtual IPs.
pub(crate) fn number_rings(draft: &mut Draft<'_>, count: usize) -> Result<Vec<u32>, Refusal> {
    let mut last = cursors(draft).service;
    let mut numbers = Vec::with_capacity(count);
    for _ in 0..count {
        let free = |number| {
            !numbers.contains(&number) && draft.holder(&Claim::ServiceNumber(number)).is_none()
        };
        last = next_free(last, 1, MOST_RINGS, free)
            .ok_or(Refusal::Full { what: "services", most: MOST_RINGS })?;
        numbers.push(last);
    }
    if count > 0 {
        move_cursors(draft, |cursors| cursors.service = last);
    }
    Ok(numbers)
}

/// Checks that a node's own ports are not published by a service, and that its data-path port is
/// the cluster's.
///
/// * `manager` - TCP port of the manager's gRPC server, if the node is one.
/// * `data_path` - UDP port of the overlay.
pub(crate) fn check_own_ports(
    store: &Store,
    node_id: &str,
    manager: Option<u32>,
    data_path: u32,
) -> Result<(), Refusal> {
    let manager = manager.map(|port| (Protocol::Tcp, port));
    for (protocol, port) in manager.into_iter().chain([(Protocol::Udp, data_path)]) {
        let holder = store.publisher(protocol.into(), port);
        if let Some(service) = holder.and_then(|id| store.service(id)) {
            let service = service.name().to_owned();
            return Err(Refusal::PortPublished { port, protocol: protocol.word(), service });
        }
    }
    let other = store.nodes().find(|other| other.id != node_id);
    match other.map(|other| other.data_path_port()) {
        Some(cluster) if cluster != data_path => {
            Err(Refusal::DataPathPort { port: data_path, cluster })
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whoever_goes_on_from_the_store_gives_no_number_again_that_was_just_given() {
        let mut backends = Backends { last: 0, counted: 0 };
        let mut written = 0;
        let mut stored = 0;
        for number in (1..=MOST_BACKENDS).chain(1..=9) {
            if backends.give(number) {
                (stored, written) = (backends.counted, written + 1);
            }
            let is_before = number <= stored && stored - number <= AHEAD;
            assert!(is_before, "{number} is given, and the store says {stored}");
        }
        assert_eq!(written, MOST_BACKENDS / (AHEAD + 1) + 2);
        // Where few are in use they begin anew early.
        let mut backends = Backends { last: 65_000, counted: 66_000 };
        assert!(backends.give(3) && backends.counted == 3 + AHEAD);
    }
}
