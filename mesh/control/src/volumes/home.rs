//! A task's home: the nodes that have the data of its volumes.
//!
//! For each volume of which the service has one copy, the first rule that gives a node applies:
//!
//! 1. the copy that the service is bound to, unless a new constraint excludes its node;
//! 2. copies that other services are bound to, so that a backup job finds its database;
//! 3. any other current copy.
//!
//! The last two count only on nodes that meet the service's constraints.

use std::collections::BTreeSet;
use std::time::Duration;

use shoal_api::duration::NEVER_NS;
use shoal_api::local_volume::MountedVolume;
use shoal_api::{
    Node, Service, ServiceSpec, Task, TaskState, VolumeBinding, VolumeLocation, VolumeState,
    constraint,
};

use super::location::{bound_services, volumes_of_slot};
use crate::id::Id;
use crate::orchestrator::is_wanted;
use crate::store::Store;

/// Where a task may run, as far as its volumes decide.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Home {
    /// No volume ties it to a node.
    Anywhere,
    /// On one of these nodes, which have `volume` and all its others.
    On { volume: String, nodes: BTreeSet<Id> },
    /// Nowhere until the move of this volume ends.
    Moving(String),
    /// Nowhere until this node has the volume again, or a user gives it up.
    Missing(String, Id),
    /// Nowhere, since no node has both of these volumes. Each comes with a node that has it.
    Split([(String, Id); 2]),
}

impl Home {
    /// * `is_lost` - whether the task has waited long enough for a node.
    pub(crate) fn of(store: &Store, task: &Task, mut is_lost: impl FnMut(&Node) -> bool) -> Self {
        let Some(service) = store.service(&task.service_id) else { return Self::Anywhere };
        let mut home = Self::Anywhere;
        for MountedVolume { name, is_exclusive } in task.local_volumes(service) {
            let nodes = if is_exclusive {
                nodes_with(store, service, &name, &mut is_lost)
            } else {
                BTreeSet::new()
            };
            let may_use = |node: &String| match task.per_node {
                true => task.node_id == *node,
                false => nodes.is_empty() || nodes.contains(&Id::of(node)),
            };
            if let Some(source) = store.source_of_move(&name)
                && (may_use(&source.node_id)
                    || source.moving.iter().any(|it| may_use(&it.target_node_id)))
            {
                return Self::Moving(name);
            }
            let Some(&first) = nodes.first() else { continue };
            if store.copy_on(&name, &first).is_some_and(|it| it.state() == VolumeState::Missing) {
                return Self::Missing(name, first);
            }
            home = match home {
                Self::On { volume, nodes: others } if others.is_disjoint(&nodes) => {
                    let other = others.first().copied().unwrap_or_default();
                    return Self::Split([(volume, other), (name, first)]);
                }
                Self::On { volume, nodes: others } if others.len() <= nodes.len() => {
                    Self::On { volume, nodes: &others & &nodes }
                }
                Self::On { nodes: others, .. } => {
                    Self::On { volume: name, nodes: &others & &nodes }
                }
                _ => Self::On { volume: name, nodes },
            };
        }
        home
    }

    pub(crate) fn allows(&self, node: &Id) -> bool {
        match self {
            Self::Anywhere => true,
            Self::On { nodes, .. } => nodes.contains(node),
            Self::Moving(_) | Self::Missing(..) | Self::Split(_) => false,
        }
    }
}

/// The nodes whose copy of a volume a service may use; empty if it may begin a new one.
pub(super) fn nodes_with(
    store: &Store,
    service: &Service,
    name: &str,
    is_lost: &mut impl FnMut(&Node) -> bool,
) -> BTreeSet<Id> {
    let mut ranked = Vec::new();
    for copy in store.copies_of(name).filter(|copy| copy.is_active()) {
        // A backup of an empty copy would succeed, so a job waits as long as its database.
        let waits =
            || service.mode().is_job() && bound_services(store, copy).any(|it| !it.mode().is_job());
        let Some(node) = store.node(&copy.node_id).filter(|node| !is_lost(node) || waits()) else {
            continue;
        };
        let rank = match copy.binding(service.name()) {
            binding if is_excluded(service, binding, node) => continue,
            Some(binding) => 3 + u8::from(binding.confirmed),
            None if bound_services(store, copy).next().is_some() => 2,
            None => u8::from(!copy.bindings.is_empty()),
        };
        ranked.push((rank, copy));
    }
    let best = ranked.iter().map(|(rank, _)| *rank).max();
    let is_remote = ranked.iter().any(|(rank, copy)| Some(*rank) == best && copy.remote);
    ranked.retain(|(rank, copy)| Some(*rank) == best || is_remote && copy.remote);
    ranked.iter().map(|(_, copy)| Id::of(&copy.node_id)).collect()
}

/// Whether a node fails a constraint that the service has not had since it was bound. A node
/// that loses a label or its role keeps the task: nobody has decided about the data.
pub(super) fn is_excluded(service: &Service, binding: Option<&VolumeBinding>, node: &Node) -> bool {
    let known = binding.and_then(|it| constraint::parse(&it.constraints).ok()).unwrap_or_default();
    let mut new = constraint::parse(constraints(service)).unwrap_or_default();
    new.retain(|constraint| !known.contains(constraint));
    !constraint::matches(&new, node)
}

pub(super) fn constraints(service: &Service) -> &[String] {
    service.spec.as_ref().map_or(&[], ServiceSpec::constraints)
}

/// The volumes that keep an assigned task on its node.
pub(super) fn bound_volumes(store: &Store, service: &Service, task: &Task) -> Vec<String> {
    let Some(node) = store.node(&task.node_id) else { return Vec::new() };
    let holds = |copy: &VolumeLocation| {
        let has_twin =
            copy.remote && store.copies_of(&copy.name).any(|it| it.remote && it.id != copy.id);
        let binding = copy.binding(service.name());
        binding.is_some() && !is_excluded(service, binding, node) && !has_twin
    };
    let names =
        task.local_volumes(service).into_iter().filter(|it| it.is_exclusive).map(|it| it.name);
    names.filter(|name| store.copy_on(name, &node.id).is_some_and(|copy| holds(copy))).collect()
}

/// How long a bound task waits for a node that is down; `None` means for ever.
pub(crate) fn reschedule_after(service: &Service) -> Option<Duration> {
    let after = service.spec.as_ref()?.reschedule_after_ns();
    after.filter(|after| *after != NEVER_NS).map(Duration::from_nanos)
}

/// The slot that a scale-down removes last: the one whose task is on the copy that the service had
/// before it grew.
pub(crate) fn bound_slot(store: &Store, service: &Service) -> Option<u64> {
    let volume =
        volumes_of_slot(service, 1).into_iter().next().filter(|_| !has_slot_volumes(service))?;
    let is_own = |copy: &&std::sync::Arc<VolumeLocation>| {
        copy.binding(service.name()).is_some_and(|binding| binding.confirmed)
    };
    let copy = store.copies_of(&volume.name).find(is_own)?;
    let tasks =
        store.tasks_of_service_on(&copy.node_id, &service.id).filter(|task| is_wanted(task));
    let tasks = tasks.filter(|task| task.local_volumes(service).contains(&volume));
    tasks.min_by_key(|task| (task.state() != TaskState::Running, task.slot)).map(|task| task.slot)
}

/// Whether each slot has a volume of its own. Then a scale-down removes the highest slots, since a
/// redeployment fills the lowest.
pub(crate) fn has_slot_volumes(service: &Service) -> bool {
    volumes_of_slot(service, 1) != volumes_of_slot(service, 2)
}
