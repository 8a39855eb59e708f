//! A task's home: the nodes that have the data of its volumes.
//!
//! For each volume of which the service has one copy, the first rule that gives a node applies:
//!
//! 1. the copy that the service is bound to;
//! 2. copies that other services are bound to, so that a backup job finds its database;
//! 3. any other current copy.
//!
//! If no rule gives a node, the task creates the volume, on any node that does not have an outdated
//! copy. [`Rank`] has the details.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use shoal_api::duration::NEVER_NS;
use shoal_api::local_volume::MountedVolume;
use shoal_api::{Node, Service, Task, TaskState, VolumeLocation, VolumeState};

use super::location::{
    bound_services, describe, fault, hostname, is_learning, meets_constraints, own_copy,
    volumes_of, volumes_of_slot, was_recovered,
};
use crate::id::Id;
use crate::orchestrator::is_wanted;
use crate::store::Store;

const LEARNING: &str = "waits for the nodes to list their volumes after the cluster's recovery";

/// Where a task may run, as far as its volumes decide.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Home {
    /// No volume ties it to a node.
    Anywhere,
    /// Anywhere but on these nodes, each of which has an outdated copy of that volume.
    Except(BTreeMap<Id, String>),
    /// On one of these nodes, which have `volume` and all its others.
    On { volume: String, nodes: BTreeSet<Id> },
    /// Nowhere, for this reason.
    Nowhere(String),
}

/// How much a copy is likely to be a service's data, in ascending order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    /// The constraints exclude its node, and the task waits rather than create another: it was
    /// imported, its binding was lost in a restore, or it has what the service wants to read.
    Excluded,
    Unstamped,
    Stamped,
    OfRemovedService,
    /// Another service is bound to it.
    Shared,
    Own,
}

impl Home {
    /// * `is_lost` - whether the task has waited long enough for a node.
    pub(crate) fn of(store: &Store, task: &Task, mut is_lost: impl FnMut(&Node) -> bool) -> Self {
        let Some(service) = store.service(&task.service_id) else { return Self::Anywhere };
        let (mut home, mut outdated) = (Self::Anywhere, BTreeMap::new());
        for MountedVolume { name, is_exclusive, .. } in volumes_of(store, service, task) {
            if is_exclusive && is_learning(store) {
                return Self::Nowhere(LEARNING.to_owned());
            }
            let copies = match is_exclusive {
                true => copies_for(store, service, &name, &mut is_lost),
                false => Vec::new(),
            };
            let nodes: BTreeSet<_> = copies.iter().map(|copy| Id::of(&copy.node_id)).collect();
            let may_use = |node: &String| match task.per_node {
                true => task.node_id == *node,
                false => nodes.is_empty() || nodes.contains(&Id::of(node)),
            };
            if let Some(source) = store.source_of_move(&name)
                && (may_use(&source.node_id)
                    || source.moving.iter().any(|it| may_use(&it.target_node_id)))
            {
                return Self::Nowhere(format!("waits for volume {name}, which is being moved"));
            }
            let Some(first) = copies.first() else {
                // Under 0.3.0, one of several replicas may have made such a copy its own.
                let is_taken = |copy: &VolumeLocation| {
                    !is_exclusive && copy.start.as_ref().is_some_and(|start| !start.empty)
                };
                let others = store.copies_of(&name).take_while(|_| is_exclusive || !task.per_node);
                let others = others.filter(|copy| copy.has_outdated_files() && !is_taken(copy));
                outdated.extend(others.map(|copy| (Id::of(&copy.node_id), name.clone())));
                continue;
            };
            if let Some(fault) = fault(store, first) {
                let [problem, remedy] = describe(store, first, fault);
                return Self::Nowhere(format!(
                    "waits for volume {name}, which {problem}: {remedy}"
                ));
            }
            home = match home {
                Self::On { volume, nodes: others } if others.is_disjoint(&nodes) => {
                    let other = others.first().copied().unwrap_or_default();
                    let (here, there) = (hostname(store, &other), hostname(store, &first.node_id));
                    return Self::Nowhere(format!(
                        "waits for volumes {volume} on node {here} and {name} on node {there}: \
                         colocate them with `shoal volume move {name} {here}`"
                    ));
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
        home.without(store, outdated)
    }

    /// * `outdated` - nodes with an outdated copy of a volume that the task would create.
    fn without(self, store: &Store, mut outdated: BTreeMap<Id, String>) -> Self {
        match self {
            _ if outdated.is_empty() => self,
            Self::On { volume, mut nodes } => {
                outdated.retain(|node, _| nodes.remove(node));
                match nodes.is_empty() {
                    true => Self::Nowhere(Self::advice(store, &outdated)),
                    false => Self::On { volume, nodes },
                }
            }
            _ => Self::Except(outdated),
        }
    }

    /// What to do about a task that fits only on nodes with outdated copies.
    pub(crate) fn advice(store: &Store, outdated: &BTreeMap<Id, String>) -> String {
        let Some((node, name)) = outdated.first_key_value() else { return String::new() };
        let node = hostname(store, node);
        // Going back would take the current copy from the service that has it.
        let keep = match store.bound_copies(name).next() {
            Some(current) => format!("let it run on {}", hostname(store, &current.node_id)),
            None => {
                format!("use that of {node} with `shoal volume move --use-existing {name} {node}`")
            }
        };
        format!(
            "waits for a node without an outdated copy of volume {name}: {keep}, or delete the copy \
             of {node} with `shoal volume rm --force --node {node} {name}`"
        )
    }

    pub(crate) fn allows(&self, node: &Id) -> bool {
        match self {
            Self::Anywhere => true,
            Self::Except(outdated) => !outdated.contains_key(node),
            Self::On { nodes, .. } => nodes.contains(node),
            Self::Nowhere(_) => false,
        }
    }
}

/// The copies of a volume that a service may use; none if it may create one.
pub(super) fn copies_for<'s>(
    store: &'s Store,
    service: &Service,
    name: &str,
    is_lost: &mut impl FnMut(&Node) -> bool,
) -> Vec<&'s Arc<VolumeLocation>> {
    let own = own_copy(store, service.name(), name).map(|copy| &copy.id);
    let mut ranked = Vec::new();
    for copy in store.copies_of(name).filter(|copy| copy.is_active()) {
        let node = store.node(&copy.node_id);
        // A backup of an empty copy would succeed, so a job waits as long as its database.
        let waits = || service.mode().is_job() && has_server(store, copy);
        if node.map_or_else(|| reschedule_after(service).is_some(), |it| is_lost(it)) && !waits() {
            continue;
        }
        let is_excluded = || node.is_some_and(|node| !meets_constraints(service, node));
        let is_stamped = copy.latest_stamp().is_some();
        let rank = if own == Some(&copy.id) && (has_data(copy) || !is_excluded()) {
            Rank::Own
        } else if bound_services(store, copy).next().is_some() {
            match is_excluded() {
                false => Rank::Shared,
                true if is_reader(service, name) && has_server(store, copy) => Rank::Excluded,
                true => continue,
            }
        } else if fault(store, copy).is_some() {
            continue;
        } else if is_excluded() {
            if is_of_cluster(store, copy) && copy.bindings.is_empty() {
                Rank::Excluded
            } else {
                continue;
            }
        } else if !copy.bindings.is_empty() {
            Rank::OfRemovedService
        } else if is_stamped {
            Rank::Stamped
        } else {
            Rank::Unstamped
        };
        ranked.push((rank, copy));
    }
    let best = ranked.iter().map(|(rank, _)| *rank).max();
    let is_remote = ranked.iter().any(|(rank, copy)| Some(*rank) == best && copy.remote);
    ranked.retain(|(rank, copy)| Some(*rank) == best || is_remote && copy.remote);
    if is_remote {
        // The data outlives any one of the nodes that mount it.
        let fits = |node: &Arc<Node>| meets_constraints(service, node);
        ranked.retain(|(_, copy)| store.node(&copy.node_id).is_some_and(fits));
    }
    ranked.into_iter().map(|(_, copy)| copy).collect()
}

/// Whether a service that is no job is bound to a copy.
fn has_server(store: &Store, copy: &VolumeLocation) -> bool {
    bound_services(store, copy).any(|service| !service.mode().is_job())
}

/// Whether a service has no use for an empty copy of another service's volume: it is a job, such
/// as a backup, or it cannot write to the volume.
fn is_reader(service: &Service, name: &str) -> bool {
    let containers = service.spec.iter().flat_map(|it| &it.task).flat_map(|it| &it.container);
    let mut mounts = containers.flat_map(|container| &container.mounts);
    service.mode().is_job() || mounts.any(|mount| mount.source == name && mount.read_only)
}

/// Whether a copy is known to be a service's data, and not merely a volume of the same name.
pub(super) fn is_of_cluster(store: &Store, copy: &VolumeLocation) -> bool {
    !copy.bindings.is_empty()
        || copy.stamp.is_some()
        || copy.found.is_some() && was_recovered(store)
}

/// Whether a task may have written to a copy.
pub(super) fn has_data(copy: &VolumeLocation) -> bool {
    copy.state() != VolumeState::New || copy.found.is_some()
}

/// The volumes that keep an assigned task on its node.
pub(super) fn bound_volumes(store: &Store, service: &Service, task: &Task) -> Vec<String> {
    let Some(node) = store.node(&task.node_id) else { return Vec::new() };
    let holds = |copy: &VolumeLocation| {
        let has_twin =
            copy.remote && store.copies_of(&copy.name).any(|it| it.remote && it.id != copy.id);
        let may_leave = (copy.remote || !has_data(copy)) && !meets_constraints(service, node);
        copy.binding(service.name()).is_some() && !has_twin && !may_leave
    };
    let volumes = volumes_of(store, service, task).into_iter();
    let names = volumes.filter(|it| it.is_exclusive).map(|it| it.name);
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
    let copy = own_copy(store, service.name(), &volume.name)?;
    let slot = copy.binding(service.name())?.slot;
    let tasks =
        store.tasks_of_service_on(&copy.node_id, &service.id).filter(|task| is_wanted(task));
    let tasks = tasks.filter(|task| task.local_volumes(service).contains(&volume));
    let first = tasks.min_by_key(|it| (it.slot != slot, it.state() != TaskState::Running, it.slot));
    Some(first.map_or(slot, |task| task.slot))
}

/// Whether each slot has a volume of its own. Then a scale-down removes the highest slots, since a
/// redeployment fills the lowest.
pub(crate) fn has_slot_volumes(service: &Service) -> bool {
    volumes_of_slot(service, 1) != volumes_of_slot(service, 2)
}
