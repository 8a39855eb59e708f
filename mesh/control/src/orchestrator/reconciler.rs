//! The reconciler: finds the services and slots that a change concerns, and passes over each.
//!
//! Each service mode has its own reconciler. Services that did not fit in the batch stay in a queue
//! and take turns, so that a large service does not keep the others waiting.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use shoal_api::id::IdSource;
use shoal_api::time::Timestamp;
use shoal_api::{NodeState, Service, ServiceMode, Task, TaskState};

use super::service_pass::ServicePass;
use super::service_slots::{Map, ServiceSlots, version_of};
use super::slot_key::{SlotKey, SlotState};
use super::task::{Fate, target_state};
use crate::draft::{Draft, Touched};
use crate::id::Id;
use crate::scheduler::CapacityCache;
use crate::store::Store;

/// The services of one mode, and which of them need a pass.
#[doc(alias = "reconcile")]
#[derive(Debug)]
pub(crate) struct Reconciler<K> {
    mode: ServiceMode,
    services: BTreeMap<Id, ServiceSlots<K>>,
    /// Services that need a pass, each once.
    queue: VecDeque<Id>,
    queued: BTreeSet<Id>,
    /// When services need a pass though nothing changes: by time, and by service.
    wakes: BTreeSet<(Timestamp, Id)>,
    wake_of: BTreeMap<Id, Timestamp>,
    /// What each node's tasks must expect, as of the last look.
    nodes: Map<Id, NodeView>,
}

/// The fate of a node's tasks; its state, which says whether they count as stopped; and whether it
/// is silent, and so may return, or has yet to report on its members.
type NodeView = (Fate, NodeState, bool);

/// The view of a node on which all is well.
const WELL: NodeView = (Fate::Stays, NodeState::Ready, false);

fn view_of(store: &Store, id: &str) -> NodeView {
    let node = store.node(id);
    let is_awaited =
        node.is_some_and(|it| it.silent_since().is_some() || it.has_unchecked_members());
    (Fate::of_node(store, id), node.map_or(NodeState::Down, |node| node.state()), is_awaited)
}

impl<K: SlotKey> Reconciler<K> {
    pub(crate) fn new(mode: ServiceMode) -> Self {
        Self {
            mode,
            services: BTreeMap::new(),
            queue: VecDeque::new(),
            queued: BTreeSet::new(),
            wakes: BTreeSet::new(),
            wake_of: BTreeMap::new(),
            nodes: Map::default(),
        }
    }

    /// Reads the whole store.
    pub(crate) fn reset(&mut self, store: &Store) {
        *self = Self::new(self.mode);
        for node in store.nodes() {
            self.nodes.insert(Id::of(&node.id), view_of(store, &node.id));
        }
        for service in store.services() {
            self.meet(service);
        }
        for task in store.tasks().filter(|task| !task.is_forwarder()) {
            if let Some(slots) = self.services.get_mut(&Id::of(&task.service_id)) {
                let slot = K::of_task(task);
                slots.insert(Id::of(&task.id), slot);
                slots.dirty.insert(slot);
            }
        }
    }

    pub(crate) fn deadline(&self) -> Option<Timestamp> {
        self.wakes.first().map(|(at, _)| *at)
    }

    pub(crate) fn has_more(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Whether a service waits for a pass.
    pub(crate) fn is_behind(&self, service: Id) -> bool {
        self.queued.contains(&service)
    }

    /// Marks a service's slots to be checked, for modes with one task per node.
    pub(crate) fn check(&mut self, service: Id, unchecked: impl IntoIterator<Item = K>) {
        if let Some(slots) = self.services.get_mut(&service) {
            slots.unchecked.extend(unchecked);
            self.enqueue(service);
        }
    }

    /// Makes a pass over every service that needs one.
    ///
    /// * `fill` - creates and ends slots until the service has those that it should have.
    pub(crate) fn step(
        &mut self,
        draft: &mut Draft<'_>,
        news: &BTreeSet<Touched>,
        ids: &mut IdSource,
        fill: impl Fn(&mut ServicePass<'_, '_, K>),
    ) {
        for touched in news {
            match touched {
                Touched::Node(id) => self.hear_of_node(draft, *id),
                Touched::Service(id) => match draft.service(id) {
                    Some(service) => self.meet(service),
                    None => self.enqueue(*id),
                },
                Touched::Task { id, service_id } => self.hear_of_task(draft, *id, *service_id),
                Touched::Network(_) | Touched::Cluster | Touched::Ingress | Touched::Volume(_) => {}
            }
        }
        let now = draft.now();
        while let Some((at, id)) = self.wakes.first().copied().filter(|(at, _)| *at <= now) {
            self.wakes.remove(&(at, id));
            self.wake_of.remove(&id);
            if let Some(slots) = self.services.get_mut(&id) {
                slots.wake(now);
            }
            self.enqueue(id);
        }
        for _ in 0..self.queue.len() {
            let Some(id) = self.queue.pop_front() else { break };
            self.queued.remove(&id);
            let urgent = self.services.get(&id).is_some_and(ServiceSlots::has_urgent);
            if !draft.has_room() && !urgent {
                self.enqueue(id);
                continue;
            }
            let next = self.look_at(draft, ids, id, &fill);
            self.set_wake(id, next);
        }
    }

    /// Makes a pass over one service. Returns when the next one is due.
    fn look_at(
        &mut self,
        draft: &mut Draft<'_>,
        ids: &mut IdSource,
        id: Id,
        fill: &impl Fn(&mut ServicePass<'_, '_, K>),
    ) -> Option<Timestamp> {
        let Some(service) = draft.service(&id).cloned() else {
            self.services.remove(&id);
            return None;
        };
        let slots = self.services.get_mut(&id)?;
        let capacities = CapacityCache::default();
        let mut pass = ServicePass { draft, ids, service, slots, capacities, cut: false };
        pass.run(fill);
        let cut = pass.cut;
        let next = slots.next_due();
        if cut {
            self.enqueue(id);
        }
        next
    }

    pub(crate) fn meet(&mut self, service: &Service) {
        if service.mode() == self.mode {
            let id = Id::of(&service.id);
            self.services.entry(id).or_default();
            self.enqueue(id);
        }
    }

    fn hear_of_node(&mut self, store: &Store, id: Id) {
        let view = view_of(store, &id);
        if self.nodes.insert(id, view).unwrap_or(WELL) == view {
            return;
        }
        let tasks = store.tasks_of_node(&id);
        let tasks: Vec<_> =
            tasks.map(|task| (Id::of(&task.id), Id::of(&task.service_id))).collect();
        for (task, service) in tasks {
            let Some(slots) = self.services.get_mut(&service) else { continue };
            if let Some(slot) = slots.slot_of(task) {
                slots.dirty.insert(slot);
                self.enqueue(service);
            }
        }
    }

    fn hear_of_task(&mut self, store: &Store, id: Id, service_id: Id) {
        let Some(slots) = self.services.get_mut(&service_id) else { return };
        let Some(task) = store.task(&id).filter(|task| !task.is_forwarder()) else {
            if let Some(slot) = slots.forget(id) {
                slots.dirty.insert(slot);
                self.enqueue(service_id);
            }
            return;
        };
        let slot = K::of_task(task);
        let target_state = store.service(&service_id).map(|service| target_state(service));
        if is_quiet(&self.nodes, slots, slot, task, target_state) {
            return slots.advance(slot, SlotState::of(task), Id::of(&task.node_id));
        }
        slots.insert(id, slot);
        let replaces = task.state() == TaskState::Running && slots.tasks(slot).nth(1).is_some();
        if replaces {
            slots.urgent.insert(slot)
        } else {
            slots.dirty.insert(slot)
        };
        self.enqueue(service_id);
    }

    fn enqueue(&mut self, id: Id) {
        if self.queued.insert(id) {
            self.queue.push_back(id);
        }
    }

    fn set_wake(&mut self, id: Id, at: Option<Timestamp>) {
        let before = match at {
            Some(at) => self.wake_of.insert(id, at),
            None => self.wake_of.remove(&id),
        };
        if let Some(before) = before {
            self.wakes.remove(&(before, id));
        }
        if let Some(at) = at {
            self.wakes.insert((at, id));
        }
    }
}

/// Whether a changed task needs no pass, since it is the only one of its slot and does what it
/// should. Nearly all changes are like this.
fn is_quiet<K: SlotKey>(
    nodes: &Map<Id, NodeView>,
    slots: &ServiceSlots<K>,
    slot: K,
    task: &Task,
    target_state: Option<TaskState>,
) -> bool {
    let node = Id::of(&task.node_id);
    target_state == Some(task.desired_state())
        && !task.state().is_terminal()
        && !task.by_update
        && task.misplaced.is_empty()
        && task.evicted.is_empty()
        && !task.surplus
        && !task.displaced
        && task.traffic().is_none()
        && !slots.sidelined.contains(&slot)
        && slots.checked_for.is_none()
        && !slots.awaits_members
        && (node.is_empty() || nodes.get(&node) == Some(&WELL))
        && slots.holder(slot).is_some_and(|holder| {
            holder.alone && holder.task == Id::of(&task.id) && holder.version == version_of(task)
        })
}
