//! Gives copies their stamps, and tells each task which stamp to expect.
//!
//! A node mounts only the copy that a task's assignment names. So whether a task gets the right
//! data is decided here, and does not depend on where the scheduler has put it.

use shoal_api::features::Feature;
use shoal_api::id::IdSource;
use shoal_api::{
    ExpectedCopy, Service, StampOrder, Task, TaskState, VolumeLocation, VolumeStamp, VolumeState,
};

use super::location::{bound_services, edit, is_learning, is_live, volumes_of, was_recovered};
use crate::draft::Draft;
use crate::orchestrator::age_key;
use crate::store::Store;

/// A node's claim of a higher generation is not counted, so that it cannot use up the numbers.
const GENERATION_MAX: u64 = u64::MAX / 2;

/// Whether stamps may be written: an older manager would drop them.
pub(super) fn are_enabled(store: &Store) -> bool {
    store.managers_support(Feature::VOLUME_STAMPS.level)
}

/// Whether a node's release reads and writes stamps.
pub(super) fn are_known_to(store: &Store, node_id: &str) -> bool {
    store.node(node_id).is_some_and(|node| node.feature_level() >= Feature::VOLUME_STAMPS.level)
}

/// The stamps that a node must still write.
#[must_use]
pub fn stamp_orders(store: &Store, node_id: &str) -> Vec<StampOrder> {
    let order = |copy: &VolumeLocation| {
        let stamp = match copy.has_outdated_files() {
            true => outdated(copy.stamp.as_ref()),
            false => copy.stamp.clone().filter(|_| copy.adopts)?,
        };
        let image = |service: &Service| Some(service.spec.as_ref()?.image().starts_with("rootfs:"));
        let native = || bound_services(store, copy).filter_map(|it| image(it)).min();
        let is_due = stamp.replaces(copy.found.as_ref());
        is_due.then(|| StampOrder { name: copy.name.clone(), stamp: Some(stamp), native: native() })
    };
    let copies = store.volumes_on(node_id).filter(|_| are_enabled(store));
    copies.filter_map(|copy| order(copy)).collect()
}

/// Whether a node has reported the stamp that the managers want.
pub(super) fn is_written(copy: &VolumeLocation) -> bool {
    copy.stamp.as_ref().zip(copy.found.as_ref()).is_some_and(|(own, it)| own.is_written_as(it))
}

fn outdated(stamp: Option<&VolumeStamp>) -> VolumeStamp {
    stamp.map_or(VolumeStamp::OUTDATED, |it| VolumeStamp { outdated: true, ..it.clone() })
}

/// A stamp that is later than those of all copies of a volume.
///
/// * `predecessor` - the stamp of the copy whose place the new one takes.
pub(super) fn next(
    draft: &Draft<'_>,
    ids: &mut IdSource,
    name: &str,
    predecessor: Option<&VolumeStamp>,
) -> Option<VolumeStamp> {
    let generation = next_generation(draft, name);
    are_enabled(draft).then(|| VolumeStamp {
        identity: predecessor
            .map(|it| it.identity.clone())
            .filter(|it| !it.is_empty())
            .unwrap_or_else(|| ids.next_id()),
        generation,
        ..VolumeStamp::default()
    })
}

/// A recovered store may have forgotten generations that are on a disk, so the time is the least.
fn next_generation(draft: &Draft<'_>, name: &str) -> u64 {
    let least = if was_recovered(draft) { draft.now().nanos() / 1_000_000 } else { 0 };
    let generations = draft.copies_of(name).flat_map(|copy| {
        let found = copy.found.iter().filter(|it| it.generation < GENERATION_MAX);
        found.chain(&copy.stamp).map(|it| it.generation)
    });
    generations.max().unwrap_or(0).saturating_add(1).max(least)
}

/// Takes a copy out of use. Its data stays on its node, which marks it as outdated.
pub(super) fn retire(draft: &mut Draft<'_>, copy: &VolumeLocation) -> String {
    edit(draft, copy, |copy| {
        copy.stamp = copy.latest_stamp().map(|it| outdated(Some(it)));
        (copy.bindings, copy.moving, copy.adopts) = (Vec::new(), None, false);
        copy.set_state(VolumeState::Outdated);
    })
}

/// Withdraws every permission to create a copy, at a forced recovery: a backup may have one that
/// has been used since. Such a copy is missing until its node reports the stamp.
pub(crate) fn withdraw_permissions(draft: &mut Draft<'_>) {
    let permitted = draft.volume_locations().filter(|copy| {
        copy.state() == VolumeState::New && copy.stamp.is_some() && !copy.bindings.is_empty()
    });
    for copy in permitted.cloned().collect::<Vec<_>>() {
        edit(draft, &copy, |copy| copy.set_state(VolumeState::Missing));
    }
}

/// Retires the unbound copies whose place a bound one has taken.
pub(super) fn retire_superseded(draft: &mut Draft<'_>, name: &str) {
    let bound = || draft.bound_copies(name).filter(|it| it.stamp.is_some()).map(|it| &**it);
    let superseded = draft.copies_of(name).filter(|copy| {
        copy.bindings.is_empty()
            && copy.state() != VolumeState::Outdated
            && copy.superseded_by(bound()).is_some()
    });
    for copy in superseded.cloned().collect::<Vec<_>>() {
        retire(draft, &copy);
    }
}

/// Gives a bound copy a stamp, unless it has one.
pub(super) fn identify(draft: &mut Draft<'_>, ids: &mut IdSource, copy: &VolumeLocation) {
    let has_stamp = copy.stamp.as_ref().is_some_and(|it| !it.outdated);
    let is_new = copy.state() == VolumeState::New;
    if has_stamp
        || copy.remote
        || copy.bindings.is_empty()
        || !is_new && copy.state() != VolumeState::Current
        || !are_enabled(draft)
    {
        return;
    }
    let predecessor = without_successor(draft, &copy.name);
    let stamp = match copy.latest_stamp() {
        _ if is_new || predecessor.is_some() => next(draft, ids, &copy.name, predecessor),
        Some(own) if own.outdated => next(draft, ids, &copy.name, None),
        Some(own) => Some(own.clone()),
        // Nobody has chosen these files, so the stamp must not replace one that the node may have.
        None => Some(VolumeStamp { identity: ids.next_id(), generation: 1, ..<_>::default() }),
    };
    edit(draft, copy, |copy| {
        copy.adopts = !is_new && stamp != copy.found;
        copy.stamp = stamp;
    });
}

/// The stamp of the last copy that was taken out of use while no other took its place.
fn without_successor<'s>(store: &'s Store, name: &str) -> Option<&'s VolumeStamp> {
    let is_continued = |retired: &VolumeStamp| {
        let mut stamps = store.copies_of(name).filter_map(|copy| copy.latest_stamp());
        stamps.any(|it| it.identity == retired.identity && !it.outdated)
    };
    let retired = store.copies_of(name).filter_map(|copy| copy.stamp.as_ref());
    retired.filter(|it| it.outdated && !is_continued(it)).max_by_key(|it| it.generation)
}

/// Names the copies that a task may mount, in the batch that gives it its node.
pub(crate) fn name_copies(draft: &mut Draft<'_>, ids: &mut IdSource, task_id: &str) {
    let task = draft.task(task_id).filter(|task| {
        task.state() == TaskState::Assigned
            && task.spec.as_ref().is_some_and(|spec| spec.has_local_volume())
    });
    let Some(task) = task.filter(|_| are_enabled(draft)).cloned() else { return };
    let Some(service) = draft.service(&task.service_id).cloned() else { return };
    let mut copies = Vec::new();
    for volume in volumes_of(draft, &service, &task).iter().filter(|it| it.is_exclusive) {
        if let Some(copy) = draft.copy_on(&volume.name, &task.node_id).cloned() {
            identify(draft, ids, &copy);
        }
        copies.extend(expected(draft, &service, &task, &volume.name));
    }
    draft.edit_task(task_id, |task| task.expected_copies = copies);
}

/// Brings what a task expects up to date, as long as it has not started.
pub(super) fn follow_copies(draft: &mut Draft<'_>, service: &Service, task: &Task) {
    if task.state() >= TaskState::Starting || !are_enabled(draft) {
        return;
    }
    // A task that was assigned as one of several replicas may be running on any copy already.
    let is_checked = |name: &str| {
        let copy = draft.copy_on(name, &task.node_id);
        task.expected_copies.iter().any(|it| it.name == name)
            || task.bound_volumes.iter().any(|it| it == name)
                && copy.is_some_and(|it| it.state() != VolumeState::New)
    };
    let volumes = task.local_volumes(service).into_iter().filter(|it| is_checked(&it.name));
    let copies: Vec<_> =
        volumes.filter_map(|it| expected(draft, service, task, &it.name)).collect();
    if copies != task.expected_copies {
        draft.edit_task(&task.id, |task| task.expected_copies = copies);
    }
}

/// What a task may mount of a bound volume; `None` if its node's copy is remote.
fn expected(store: &Store, service: &Service, task: &Task, name: &str) -> Option<ExpectedCopy> {
    let bound =
        store.copy_on(name, &task.node_id).filter(|it| it.binding(service.name()).is_some());
    if bound.is_some_and(|copy| copy.remote) {
        return None;
    }
    // The node sees for itself whether a missing copy is back, but not that another one is newer.
    let is_superseded =
        |copy: &VolumeLocation| copy.superseded_by(store.copies_of(name).map(|it| &**it)).is_some();
    let usable =
        bound.filter(|copy| copy.moving.is_none() && !is_superseded(copy) && !is_learning(store));
    Some(ExpectedCopy {
        name: name.to_owned(),
        stamp: usable.and_then(|copy| copy.stamp.clone()).filter(|it| !it.outdated),
        may_create: usable
            .is_some_and(|copy| copy.state() == VolumeState::New && is_first(store, copy, task)),
    })
}

/// Whether no older task of another service is about to create a copy. Each might do so with
/// another runtime.
fn is_first(store: &Store, copy: &VolumeLocation, task: &Task) -> bool {
    let others = copy.bindings.iter().filter(|it| it.service != task.service_name);
    let mut tasks = others
        .filter_map(|it| {
            Some(store.tasks_of_slot(&store.service_by_name(&it.service)?.id, it.slot))
        })
        .flatten();
    !tasks.any(|other| {
        let expected = other.expected_copies.iter().find(|it| it.name == copy.name);
        let is_older = age_key(other) < age_key(task);
        is_live(other) && other.node_id == copy.node_id && expected.is_some() && is_older
    })
}
