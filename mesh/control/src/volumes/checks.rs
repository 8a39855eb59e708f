//! Refuses the writes that would part a task from its data.
//!
//! Only the write that introduces a conflict is refused, so a stored service can always be updated.
//! The checks save users a task that waits. They are not what keeps it off the wrong data.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_api::local_volume::MountedVolume;
use shoal_api::{MountType, Node, Service, ServiceSpec, VolumeLocation, VolumeState, labels};

use super::home::{copies_for, has_data, has_slot_volumes, is_of_cluster};
use super::location::{bound_services, hostnames, meets_constraints, own_copy, volumes_of_slot};
use crate::orchestrator::new_task;
use crate::store::Store;
use crate::volume_refusal::VolumeRefusal;

/// Slots that one write is checked for. A task of a further slot waits instead.
const SLOTS_MAX: u64 = 1_024;

/// Checks the volumes of a spec as a client would send it, for a dry run.
///
/// # Errors
/// Its task would have to leave its data, or could get any of several copies.
pub fn preview_volumes(store: &Store, mut spec: ServiceSpec) -> Result<(), VolumeRefusal> {
    let stored = store.service_by_name(&spec.name).and_then(|it| it.spec.as_ref());
    // The client reports an invalid label itself.
    let _ = labels::apply(&mut spec, stored);
    check_volumes(store, &spec)
}

/// Checks the spec of a new service, or the next spec of the service with its name. Its labels must
/// have been applied.
pub(crate) fn check_volumes(store: &Store, spec: &ServiceSpec) -> Result<(), VolumeRefusal> {
    let stored = store.service_by_name(&spec.name);
    let specs = stored.iter().flat_map(|it| &it.spec).chain([spec]);
    if spec.mode().is_global() || !specs.flat_map(|it| &it.task).any(|it| it.has_local_volume()) {
        return Ok(());
    }
    // Both have as many replicas, so that scaling introduces nothing.
    let with = |of: &ServiceSpec| Service {
        spec: Some(ServiceSpec { replicas: spec.replicas.max(1), ..of.clone() }),
        ..stored.map(|it| Service::clone(it)).unwrap_or_default()
    };
    let (old, new) = (stored.and_then(|it| it.spec.as_ref()).map(with), with(spec));
    let slots = match old.iter().chain([&new]).any(has_slot_volumes) {
        true => new.replicas(),
        false => 1,
    };
    let first = u64::from(!new.mode().is_job());
    for slot in first..first.saturating_add(slots.min(SLOTS_MAX)) {
        let had = old.iter().flat_map(|old| volumes_of_slot(old, slot)).collect::<Vec<_>>();
        let has = volumes_of_slot(&new, slot);
        for volume in &has {
            let Some(refusal) = conflict(store, &new, volume) else { continue };
            let before = old.as_ref().zip(had.iter().find(|it| it.name == volume.name));
            if before.is_none_or(|(old, volume)| conflict(store, old, volume).is_none()) {
                return Err(refusal);
            }
        }
        for dropped in had.iter().filter(|old| has.iter().all(|it| it.name != old.name)) {
            check_replacement(store, spec, dropped, &has)?;
        }
    }
    check_growth(store, &new, spec)
}

/// Checks that a bound volume gets no further writers. On its node they would write to the same
/// files, and on other nodes to an empty copy.
///
/// * `service` - with the stored service's history, if there is one.
fn check_growth(store: &Store, service: &Service, spec: &ServiceSpec) -> Result<(), VolumeRefusal> {
    let allows_overlap = |spec: &ServiceSpec| spec.task.iter().any(|it| it.volume_overlap);
    if allows_overlap(spec) {
        return Ok(());
    }
    // A service may return to the replicas that it had before, as a cache does after a scale-down.
    let previous = service.previous_spec.iter().filter(|it| !allows_overlap(it));
    let stored = store.service_by_name(&spec.name).and_then(|it| it.spec.as_ref());
    let known = previous.chain(stored).flat_map(|it| shared_volumes(service, it)).collect();
    for name in shared_volumes(service, spec).difference(&known) {
        let own = own_copy(store, &spec.name, name).filter(|it| has_data(it) && !it.remote);
        let Some(own) = own else { continue };
        let is_of_replica = |copy: &Arc<VolumeLocation>| {
            let first_task = copy.start.as_ref().and_then(|it| it.task_name.rsplit_once('.'));
            copy.id != own.id
                && copy.state() == VolumeState::Current
                && first_task.is_some_and(|(service, _)| service == spec.name)
        };
        if !store.copies_of(name).any(is_of_replica) {
            let (service, node) = (spec.name.clone(), hostnames(store, [own].into_iter()));
            return Err(VolumeRefusal::SeveralWriters { service, volume: name.clone(), node });
        }
    }
    Ok(())
}

/// The local volumes that several replicas write to under one name, or will once the autoscaler
/// adds some.
fn shared_volumes(service: &Service, spec: &ServiceSpec) -> BTreeSet<String> {
    let replicas = spec.autoscale.as_ref().map_or(spec.replicas, |it| it.max_replicas);
    let service =
        Service { spec: Some(ServiceSpec { replicas, ..spec.clone() }), ..service.clone() };
    let written = new_task(&service, String::new(), 1, "", Default::default()).written_sources();
    let shared = volumes_of_slot(&service, 1).into_iter().filter(|it| !it.is_exclusive);
    shared.map(|it| it.name).filter(|name| written.contains(name)).collect()
}

/// What keeps a service from one of its volumes.
fn conflict(store: &Store, service: &Service, volume: &MountedVolume) -> Option<VolumeRefusal> {
    let (name, of) = (volume.name.clone(), service.name().to_owned());
    let is_excluded = |copy: &VolumeLocation| {
        store.node(&copy.node_id).is_some_and(|node| !meets_constraints(service, node))
    };
    if let Some(own) = own_copy(store, &of, &name) {
        let node = hostnames(store, [own].into_iter());
        let parts = has_data(own) && !own.remote && is_excluded(own);
        return parts.then_some(VolumeRefusal::Excluded { service: of, volume: name, node });
    }
    let is_data = |it: &&Arc<VolumeLocation>| it.state() == VolumeState::Current && !it.remote;
    let copies = store.copies_of(&name).take_while(|_| volume.is_exclusive).filter(is_data);
    let copies: Vec<_> = copies.filter(|it| store.node(&it.node_id).is_some()).collect();
    // Services on different nodes may use one name for different data.
    let names_it = |it: &Arc<Service>| it.name() != of && it.image_using(&name).is_some();
    if copies.is_empty() || store.services().any(|it| !it.pending_delete && names_it(it)) {
        return None;
    }
    let mut usable = copies_for(store, service, &name, &mut |_| false);
    usable.retain(|copy| !is_excluded(copy));
    match &usable[..] {
        [] => {
            let node = hostnames(store, copies.into_iter().filter(|it| is_of_cluster(store, it)));
            (!node.is_empty()).then_some(VolumeRefusal::Excluded {
                service: of,
                volume: name,
                node,
            })
        }
        several @ [first, _, ..] if !first.remote => {
            let nodes = hostnames(store, several.iter().copied());
            Some(VolumeRefusal::Ambiguous { service: of, volume: name, nodes })
        }
        _ => None,
    }
}

/// Checks that an empty volume does not take the place of a bound one.
///
/// * `has` - the volumes of the new spec.
fn check_replacement(
    store: &Store,
    spec: &ServiceSpec,
    dropped: &MountedVolume,
    has: &[MountedVolume],
) -> Result<(), VolumeRefusal> {
    let own = own_copy(store, &spec.name, &dropped.name);
    let container = spec.task.iter().flat_map(|task| &task.container);
    let is_replaced = container.flat_map(|it| &it.mounts).any(|mount| {
        mount.target == dropped.target
            && mount.r#type() == MountType::Volume
            && matches!(&*mount.driver, "" | "local")
            && mount.driver_options.is_empty()
    });
    let successor = has.iter().find(|it| it.target == dropped.target);
    let exists = successor.is_some_and(|it| store.copies_of(&it.name).any(|it| it.is_active()));
    if own.is_some_and(|it| has_data(it)) && is_replaced && !exists {
        let (service, MountedVolume { name: volume, target, .. }) =
            (spec.name.clone(), dropped.clone());
        return Err(VolumeRefusal::Renamed { service, volume, target });
    }
    Ok(())
}

/// Checks that no service needs the data of a node that is to be removed.
pub(crate) fn check_node_removal(store: &Store, node: &Node) -> Result<(), VolumeRefusal> {
    for copy in store.volumes_on(&node.id).filter(|it| !it.remote && has_data(it)) {
        if let Some(service) = bound_services(store, copy).next() {
            return Err(VolumeRefusal::NodeHasData {
                service: service.name().to_owned(),
                volume: copy.name.clone(),
                node: node.hostname().to_owned(),
            });
        }
    }
    Ok(())
}
