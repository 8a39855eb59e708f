//! Reads and writes single volume locations.

use std::collections::BTreeSet;
use std::hash::BuildHasher as _;
use std::sync::Arc;

use shoal_api::local_volume::MountedVolume;
use shoal_api::stamp::Fault;
use shoal_api::{
    Node, NodeAvailability, NodeState, Obstacle, Service, ServiceMode, ServiceSpec, Task,
    TaskState, VolumeLocation, VolumeState, constraint,
};

use crate::draft::Draft;
use crate::id::Hasher;
use crate::orchestrator::{is_wanted, new_task};
use crate::store::Store;

/// Whether the nodes may know of newer copies than the store.
pub(super) fn is_learning(store: &Store) -> bool {
    store.cluster().is_some_and(|cluster| cluster.learns_volumes)
}

/// Whether the store may ever have gone back in time. Otherwise it knows every stamp that counts.
pub(super) fn was_recovered(store: &Store) -> bool {
    store.cluster().is_some_and(|cluster| !cluster.recovery_pem.is_empty())
}

/// Changes a node's copy of a volume, and returns its id.
///
/// * `initial` - its state, if the cluster does not know of it yet.
pub(super) fn upsert(
    draft: &mut Draft<'_>,
    (name, node_id): (&str, &str),
    initial: VolumeState,
    change: impl FnOnce(&mut VolumeLocation),
) -> String {
    let new = || VolumeLocation {
        id: free_id(draft, name, node_id),
        name: name.to_owned(),
        node_id: node_id.to_owned(),
        state: initial.into(),
        ..VolumeLocation::default()
    };
    let mut location = draft.copy_on(name, node_id).map_or_else(new, |known| (**known).clone());
    change(&mut location);
    let id = location.id.clone();
    draft.put(location);
    id
}

/// Changes a copy that was just read from the draft.
pub(super) fn edit(
    draft: &mut Draft<'_>,
    copy: &VolumeLocation,
    change: impl FnOnce(&mut VolumeLocation),
) -> String {
    upsert(draft, (&copy.name, &copy.node_id), copy.state(), change)
}

/// An id that is neither in use nor removed by this batch.
fn free_id(draft: &Draft<'_>, name: &str, node_id: &str) -> String {
    let id =
        |salt: u64| format!("volume-{:016x}", Hasher::default().hash_one((name, node_id, salt)));
    let is_free = |id: &String| {
        draft.volume_location(id).is_none() && draft.committed().volume_location(id).is_none()
    };
    (0..).map(id).find(is_free).expect("numbers do not end")
}

/// The volumes that a new task in a slot of a service would mount.
pub(super) fn volumes_of_slot(service: &Service, slot: u64) -> Vec<MountedVolume> {
    let task = new_task(service, String::new(), slot, "", Default::default());
    // A scheduled job that has not run yet would be taken for a global service.
    Task { job_iteration: 1, ..task }.local_volumes(service)
}

/// The volumes that a task mounts. When a service grows, one slot keeps the copy that it is bound
/// to. If that slot has been scaled away, the first slot takes the copy with its next task.
pub(super) fn volumes_of(store: &Store, service: &Service, task: &Task) -> Vec<MountedVolume> {
    let mut volumes = task.local_volumes(service);
    if service.mode() != ServiceMode::Replicated {
        return volumes;
    }
    let inherits = task.slot == 1 && task.state() <= TaskState::Assigned;
    let holds = |slot| slot == task.slot || inherits && !has_slot(store, service, slot);
    for volume in volumes.iter_mut().filter(|it| !it.is_exclusive) {
        let mut bindings =
            store.bound_copies(&volume.name).filter_map(|it| it.binding(service.name()));
        volume.is_exclusive = bindings.any(|binding| holds(binding.slot));
    }
    volumes
}

/// Whether a slot belongs to a service, even if it is stopped or its task has finished.
pub(super) fn has_slot(store: &Store, service: &Service, slot: u64) -> bool {
    service.is_slot_stopped(slot)
        || store.tasks_of_slot(&service.id, slot).any(|it| it.desired_state() < TaskState::Remove)
}

/// The copy of a volume that a service is bound to.
pub(super) fn own_copy<'s>(
    store: &'s Store,
    service: &str,
    name: &str,
) -> Option<&'s Arc<VolumeLocation>> {
    let bound = store.bound_copies(name).filter_map(|copy| Some((copy.binding(service)?, copy)));
    bound.max_by_key(|(binding, _)| binding.confirmed).map(|(_, copy)| copy)
}

/// What is wrong with a bound copy.
pub(super) fn fault<'s>(store: &'s Store, copy: &VolumeLocation) -> Option<Fault<'s>> {
    copy.fault(store.node(&copy.node_id).is_some(), store.copies_of(&copy.name).map(|it| &**it))
}

/// The problem and the remedy.
pub(super) fn describe(store: &Store, copy: &VolumeLocation, fault: Fault<'_>) -> [String; 2] {
    fault.describe(copy, |id| hostname(store, id).to_owned())
}

/// Whether a node meets a service's constraints.
pub(super) fn meets_constraints(service: &Service, node: &Node) -> bool {
    let constraints = service.spec.as_ref().map_or(&[][..], ServiceSpec::constraints);
    constraint::matches(&constraint::parse(constraints).unwrap_or_default(), node)
}

/// Has the orchestrators replace the tasks that are bound to a copy.
pub(super) fn displace(draft: &mut Draft<'_>, copy: &VolumeLocation) {
    for (task, is_exclusive) in users(draft, copy) {
        if is_exclusive && is_wanted(&task) {
            draft.edit_task(&task.id, |task| task.displaced = true);
        }
    }
}

/// The services that are bound to a copy, exist, and still mount it.
pub(super) fn bound_services<'s>(
    store: &'s Store,
    copy: &'s VolumeLocation,
) -> impl Iterator<Item = &'s Arc<Service>> {
    copy.bindings.iter().filter_map(|binding| {
        let service = store.service_by_name(&binding.service)?;
        let volumes = volumes_of_slot(service, binding.slot);
        volumes.iter().any(|volume| volume.name == copy.name).then_some(service)
    })
}

/// The tasks that mount a copy and have not ended, each with whether it is its service's only one.
pub(super) fn users(store: &Store, copy: &VolumeLocation) -> Vec<(Arc<Task>, bool)> {
    let mounts = |task: &Arc<Task>| {
        let volumes = volumes_of(store, store.service(&task.service_id)?, task);
        let volume = volumes.into_iter().find(|volume| volume.name == copy.name)?;
        Some((task.clone(), volume.is_exclusive))
    };
    store.tasks_of_node(&copy.node_id).filter(|task| is_live(task)).filter_map(mounts).collect()
}

/// Whether a task is assigned and has not ended.
pub(super) fn is_live(task: &Task) -> bool {
    task.state() >= TaskState::Assigned && !task.state().is_terminal()
}

/// A node's host name, or its id if it was removed.
pub(super) fn hostname<'s>(store: &'s Store, node_id: &'s str) -> &'s str {
    store.node(node_id).map_or(node_id, |node| node.hostname())
}

/// The host names of the nodes that have these copies, as a list for a message.
pub(super) fn hostnames<'s>(
    store: &'s Store,
    copies: impl Iterator<Item = &'s Arc<VolumeLocation>>,
) -> String {
    let names: BTreeSet<_> = copies.map(|it| hostname(store, &it.node_id).to_owned()).collect();
    constraint::abridged(names.into_iter())
}

/// Whether a node accepts new tasks.
pub(super) fn is_available(node: &Node) -> bool {
    node.state() == NodeState::Ready
        && node.availability() == NodeAvailability::Active
        && node.obstacle() == Obstacle::None
}
