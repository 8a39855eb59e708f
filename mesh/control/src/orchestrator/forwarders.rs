//! The orchestrator of forwarders: one for each external backend, on each node of its service.
//!
//! * Those are the nodes that meet its constraints, up to [`NODES_MAX`]. A node that has forwarders
//!   keeps them, and one that is down does not count.
//! * A forwarder that is out of date, or whose node no longer fits, serves until a successor is as
//!   ready as itself. So does one whose backend is removed, until another backend is.
//! * One that is told to stop keeps its connections for the service's drain timeout, and one that
//!   is only replaced for [`REPLACED_TIMEOUT`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use shoal_api::external::target_ports;
use shoal_api::id::IdSource;
use shoal_api::time::Timestamp;
use shoal_api::{
    ExternalBackend, Node, NodeState, Service, ServiceSpec, Task, TaskSpec, TaskState,
};

use super::global::is_alike;
use super::service_pass::created;
use super::task::{Fit, is_wanted, new_task};
use crate::draft::{Draft, Touched};
use crate::id::{Id, digest64};
use crate::role::{Role, StepContext};
use crate::store::Store;

/// More would multiply checks, addresses and searches. The other nodes send through these.
const NODES_MAX: usize = 16;
/// The addresses that a service's forwarders take on an overlay network, usually a /24, unless that
/// leaves fewer than two nodes.
const ADDRESSES_MAX: usize = 64;
const REPLACED_TIMEOUT: Duration = Duration::from_hours(24);
/// A forwarder that has ended is replaced no earlier after its creation.
const RESTART_DELAY: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(crate) struct Forwarders {
    /// The services that have backends or forwarders, each with the time of its next pass.
    services: BTreeMap<Id, Option<Timestamp>>,
    due: BTreeSet<Id>,
    /// As of the last look.
    nodes: BTreeMap<Id, Arc<Node>>,
}

impl Role for Forwarders {
    fn reset(&mut self, store: &Store) {
        let has_any =
            |it: &&Arc<Service>| has_backends(it) || store.forwarders(&it.id).next().is_some();
        let due = store.services().filter(has_any).map(|it| Id::of(&it.id)).collect();
        *self = Self { due, ..Self::default() };
    }

    fn step(
        &mut self,
        draft: &mut Draft<'_>,
        news: &BTreeSet<Touched>,
        context: &mut StepContext<'_>,
    ) {
        for touched in news {
            self.hear(draft, touched);
        }
        let woken = self.services.iter().filter(|(_, at)| at.is_some_and(|at| at <= draft.now()));
        self.due.extend(woken.map(|(id, _)| *id));
        while let Some(id) = self.due.first().copied().filter(|_| draft.has_room()) {
            self.services.remove(&id);
            if let Some(service) = draft.service(&id).cloned() {
                let next = reconcile(draft, context.ids, &service);
                if has_backends(&service) || draft.forwarders(&id).next().is_some() {
                    self.services.insert(id, next);
                }
            }
            if draft.has_room() {
                self.due.remove(&id);
            }
        }
    }

    fn has_more(&self) -> bool {
        !self.due.is_empty()
    }

    fn deadline(&self) -> Option<Timestamp> {
        self.services.values().flatten().min().copied()
    }
}

impl Forwarders {
    fn hear(&mut self, store: &Store, touched: &Touched) {
        match touched {
            Touched::Service(id)
                if self.services.contains_key(id)
                    || store.service(id).is_some_and(|it| has_backends(it)) =>
            {
                self.due.insert(*id);
            }
            Touched::Task { id, service_id }
                if self.services.contains_key(service_id)
                    && store.task(id).is_none_or(|it| it.is_forwarder()) =>
            {
                self.due.insert(*service_id);
            }
            Touched::Node(id) => {
                let (old, new) = (self.nodes.remove(id), store.node(id));
                if old.zip(new).is_none_or(|(old, new)| !is_alike(&old, new)) {
                    self.due.extend(self.services.keys());
                }
                self.nodes.extend(new.map(|node| (*id, Arc::clone(node))));
            }
            _ => {}
        }
    }
}

fn has_backends(service: &Service) -> bool {
    !service.balancing().backends.is_empty()
}

/// Does what a service needs, as far as the batch has room. Returns when to look again.
fn reconcile(draft: &mut Draft<'_>, ids: &mut IdSource, service: &Service) -> Option<Timestamp> {
    let (spec, all) =
        (service.spec.as_ref()?, Vec::from_iter(draft.forwarders(&service.id).cloned()));
    if service.pending_delete {
        for task in &all {
            stop(draft, task, TaskState::Remove, Duration::ZERO);
        }
        return None;
    }
    let mut by_backend = BTreeMap::<&str, Vec<&Task>>::new();
    for task in all.iter().filter(|task| is_wanted(task)) {
        by_backend.entry(task.external_backend()?).or_default().push(task);
    }
    let servers = service.servers();
    let holders = by_backend.values().flatten().map(|it| &*it.node_id).collect();
    let nodes = nodes_of(draft, spec, &service.id, servers.len(), &holders);
    let mut pass = Pass { draft, ids, service, spec, servers: &servers, nodes, next: None };
    let mut is_served = spec.backends().iter().all(|it| it.weight == 0);
    let (mut has_standby, mut is_unchecked) = (false, false);
    for backend in &servers {
        let tasks = by_backend.remove(&*backend.address).unwrap_or_default();
        let serves = backend.weight != 0 && tasks.iter().any(|it| is_ready(it));
        if backend.standby == 0 {
            is_served |= serves;
            is_unchecked |= !tasks.iter().any(|it| it.is_up());
        } else {
            has_standby |= serves;
        }
        pass.keep(backend, &tasks);
    }
    // A standby must not get the connections of the moment in which the primary is replaced.
    is_served |= has_standby && !is_unchecked && service.unresolved_names().next().is_none();
    let removed = by_backend.into_values().flatten().filter(|it| is_served || !is_ready(it));
    let draining = all.iter().filter(|it| !is_wanted(it) && !it.state().is_terminal());
    removed.chain(draining.map(|it| &**it)).for_each(|task| pass.drain(task));
    pass.next
}

fn is_ready(forwarder: &Task) -> bool {
    forwarder.state() == TaskState::Running && !forwarder.is_not_ready()
}

fn nodes_max(spec: &ServiceSpec, servers: usize) -> usize {
    let has_overlay = spec.networks().iter().any(|it| !it.is_bridge());
    let affordable = ADDRESSES_MAX.checked_div(servers).filter(|_| has_overlay);
    affordable.unwrap_or(NODES_MAX).clamp(2, NODES_MAX)
}

/// The nodes that keep their forwarders, each with whether it takes new ones.
///
/// * `holders` - those that have some.
fn nodes_of(
    store: &Store,
    spec: &ServiceSpec,
    service_id: &str,
    servers: usize,
    holders: &BTreeSet<&str>,
) -> BTreeMap<Id, bool> {
    let (mut chosen, mut others, mut count) = (BTreeMap::new(), Vec::new(), 0);
    let (constraints, max) = (spec.constraints(), nodes_max(spec, servers));
    for node in store.nodes() {
        let fit = Fit::of_forwarder(constraints, node);
        let takes = fit == Fit::Takes && node.state() == NodeState::Ready;
        if fit != Fit::Refuses && holders.contains(&*node.id) && count < max {
            chosen.insert(Id::of(&node.id), takes);
            // Paused nodes would never get a backend that is added.
            count += usize::from(takes || node.state() == NodeState::Unknown);
        } else if takes {
            others.push(Id::of(&node.id));
        }
    }
    // Each service has its own order.
    others.sort_by_cached_key(|node| digest64(&format!("{}{service_id}", &**node)));
    chosen.extend(others.into_iter().take(max - count).map(|it| (it, true)));
    chosen
}

struct Pass<'p, 'd> {
    draft: &'p mut Draft<'d>,
    ids: &'p mut IdSource,
    service: &'p Service,
    spec: &'p ServiceSpec,
    servers: &'p [ExternalBackend],
    nodes: BTreeMap<Id, bool>,
    next: Option<Timestamp>,
}

impl Pass<'_, '_> {
    /// * `tasks` - the backend's wanted forwarders.
    fn keep(&mut self, backend: &ExternalBackend, tasks: &[&Task]) {
        let (wanted, now) = (self.service.forwarder(backend), self.draft.now());
        let has_overlay = self.spec.networks().iter().any(|it| !it.is_bridge());
        let targets = target_ports(&self.service.ports);
        let is_current = |it: &Task| {
            it.spec.as_deref() == Some(&wanted)
                && it.ports.is_empty() == self.service.ports.is_empty()
                // On an overlay network, a forwarder admits only its own target ports.
                && (!has_overlay || target_ports(&it.ports) == targets)
                && self.nodes.contains_key(&Id::of(&it.node_id))
        };
        let standing = |it: &Task| (it.is_up(), is_ready(it));
        let successor = tasks.iter().filter(|it| is_current(it)).map(|it| standing(it)).max();
        let mut vacant = self.nodes.clone();
        vacant.retain(|_, takes| *takes);
        let tasks = Vec::from_iter(tasks.iter().map(|it| (it, is_current(it))));
        for (task, is_current) in tasks {
            let is_needed = standing(task) > successor.unwrap_or_default()
                && (!self.nodes.is_empty()
                    || self
                        .draft
                        .node(&task.node_id)
                        .is_some_and(|it| it.availability() != shoal_api::NodeAvailability::Drain));
            let restart_at = created(task, now) + RESTART_DELAY;
            let stays = match task.state().is_terminal() {
                _ if !task.evicted.is_empty() => false,
                true if restart_at > now => {
                    self.next = self.next.into_iter().chain([restart_at]).min();
                    true
                }
                true => false,
                false => is_current || is_needed,
            };
            if !stays {
                self.drain(task);
                continue;
            }
            if is_current {
                vacant.remove(&Id::of(&task.node_id));
            }
            if task.drained != (backend.weight == 0) && self.draft.has_room() {
                self.draft.edit_task(&task.id, |task| task.drained = backend.weight == 0);
            }
        }
        for node in vacant.keys() {
            self.create(&wanted, node, backend.weight == 0);
        }
    }

    fn drain(&mut self, task: &Task) {
        let spec = self.spec;
        let fits = |node: &Arc<Node>| Fit::of_forwarder(spec.constraints(), node) != Fit::Refuses;
        let is_replaced = self.draft.node(&task.node_id).is_some_and(fits)
            && self.servers.iter().any(|it| task.external_backend() == Some(&it.address))
            && task.spec.iter().flat_map(|it| &it.networks).all(|it| spec.networks().contains(it));
        let least = if is_replaced { REPLACED_TIMEOUT } else { Duration::ZERO };
        stop(self.draft, task, TaskState::Shutdown, spec.drain_timeout().max(least));
    }

    fn create(&mut self, spec: &TaskSpec, node: &str, drained: bool) {
        if !self.draft.has_room() {
            return;
        }
        let task = new_task(self.service, self.draft.fresh_id(self.ids), 0, node, self.draft.now());
        // Without a version, it is part of no update and no canary.
        let (spec, service_labels) = (Some(spec.clone().into()), BTreeMap::new());
        self.draft.put(Task {
            spec,
            service_labels,
            spec_version: 0,
            per_node: true,
            drained,
            ..task
        });
    }
}

fn stop(draft: &mut Draft<'_>, task: &Task, desired: TaskState, drain_timeout: Duration) {
    let is_sooner = task.desired_state() == desired
        && task.spec.as_ref().is_some_and(|it| drain_timeout < it.stop_grace_period());
    if (task.desired_state() < desired || is_sooner) && draft.has_room() {
        draft.edit_task(&task.id, |task| {
            task.set_desired_state(desired);
            let container = task.spec.get_or_insert_default().container.get_or_insert_default();
            container.stop_grace_period_ns = drain_timeout.as_nanos().try_into().ok();
        });
    }
}
