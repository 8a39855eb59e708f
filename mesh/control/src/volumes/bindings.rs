//! Records what tasks do with their volumes, in the batch that stores the task's own change.
//!
//! An assigned task is bound at once, so that the next task with that volume joins it. It is bound
//! only to a copy that its service may use, whichever node it was given.

use std::sync::Arc;

use shoal_api::local_volume::MountedVolume;
use shoal_api::{
    Node, NodeState, Service, Task, TaskState, VolumeBinding, VolumeLocation, VolumeStart,
    VolumeState,
};

use super::home::{bound_volumes, copies_for, has_data, reschedule_after};
use super::location::{
    bound_services, edit, is_learning, meets_constraints, upsert, users, volumes_of,
};
use super::stamps;
use crate::draft::Draft;
use crate::orchestrator::is_wanted;

/// With more bindings than this, a copy forgets those of removed services.
const BINDINGS_KEPT: usize = 16;

/// The scheduler has given a task its node.
pub(crate) fn task_assigned(draft: &mut Draft<'_>, id: &str) {
    let Some((service, task)) = with_volumes(draft, id) else { return };
    let (now, wait) = (draft.now(), reschedule_after(&service));
    let mut is_lost = |node: &Node| {
        let is_over = |wait| node.silent_since().unwrap_or_default() + wait <= now;
        node.state() == NodeState::Down && wait.is_some_and(is_over)
    };
    for MountedVolume { name, is_exclusive, .. } in volumes_of(draft, &service, &task) {
        let key = (&*name, &*task.node_id);
        if !is_exclusive {
            upsert(draft, key, VolumeState::New, |_| {});
            continue;
        }
        if is_learning(draft) {
            continue;
        }
        let copies = copies_for(draft, &service, &name, &mut is_lost);
        let here = draft.copy_on(&name, &task.node_id);
        if copies.is_empty() && !here.is_some_and(|copy| copy.has_outdated_files()) {
            // Here a service gets the permission to create an empty copy.
            upsert(draft, key, VolumeState::New, |copy| {
                if !copy.is_active() {
                    copy.set_state(VolumeState::New);
                }
            });
        } else if copies.iter().all(|copy| copy.node_id != task.node_id) {
            continue;
        }
        bind(draft, &service, &task, &name);
    }
    mark(draft, &service, &task);
}

/// A node has reported a task's status.
pub(crate) fn task_advanced(draft: &mut Draft<'_>, id: &str, before: TaskState) {
    let Some((service, task)) = with_volumes(draft, id) else { return };
    let state = task.state();
    if state == before || state < TaskState::Starting {
        return;
    }
    let has_started = before < TaskState::Starting
        && (TaskState::Starting..=TaskState::Failed).contains(&state)
        && state != TaskState::Shutdown;
    let writes_stamps = stamps::are_known_to(draft, &task.node_id);
    for volume in task.local_volumes(&service) {
        let Some(copy) = draft.copy_on(&volume.name, &task.node_id).cloned() else { continue };
        let expected = task.expected_copies.iter().find(|it| it.name == volume.name);
        if state == TaskState::Rejected {
            // There is no data yet, and another node may have what this one lacks.
            if !has_data(&copy) && users(draft, &copy).is_empty() {
                edit(draft, &copy, |copy| (copy.bindings, copy.stamp) = (Vec::new(), None));
            }
        } else if has_started
            && copy.state() != VolumeState::Current
            && !(writes_stamps && expected.is_some())
        {
            // Nothing was checked: the task is not bound, or its node is of an older release.
            let is_stamped = copy.stamp.is_some() && !copy.bindings.is_empty();
            if copy.has_outdated_files() {
                note_start(draft, &copy, &task, copy.state());
            } else if !is_stamped && (is_in_charge(&task) || copy.is_active()) {
                note_start(draft, &copy, &task, VolumeState::Current);
            } else if expected.is_some_and(|it| it.may_create) {
                edit(draft, &copy, |copy| copy.adopts = true);
                note_start(draft, &copy, &task, VolumeState::Current);
            }
        }
    }
    mark(draft, &service, &task);
}

/// Records that a task's node has created the copies that it was allowed to, and with which nonces.
pub(super) fn use_permissions(draft: &mut Draft<'_>, task: &Task) {
    if task.state() < TaskState::Ready || !stamps::are_known_to(draft, &task.node_id) {
        return;
    }
    for expected in task.expected_copies.iter().filter(|it| it.may_create) {
        let copy = draft.copy_on(&expected.name, &task.node_id);
        let copy = copy.filter(|it| it.state() == VolumeState::New && it.stamp == expected.stamp);
        if let Some(copy) = copy.cloned() {
            if stamps::is_written(&copy) {
                edit(draft, &copy, |copy| copy.stamp.clone_from(&copy.found));
            }
            note_start(draft, &copy, task, VolumeState::Current);
        }
    }
}

/// Records that a task starts on a copy that did not have the volume's current data.
fn note_start(draft: &mut Draft<'_>, copy: &VolumeLocation, task: &Task, state: VolumeState) {
    let empty = !copy.has_outdated_files();
    let start = VolumeStart { task_id: task.id.clone(), task_name: task.name(), empty };
    edit(draft, copy, |copy| {
        copy.start = (!copy.remote).then_some(start);
        copy.stamp.take_if(|stamp| stamp.outdated && empty);
        copy.set_state(state);
    });
}

/// Whether a task decides which copy its service uses.
pub(super) fn is_in_charge(task: &Task) -> bool {
    is_wanted(task) && !task.displaced && task.evicted.is_empty()
}

fn with_volumes(draft: &Draft<'_>, id: &str) -> Option<(Arc<Service>, Arc<Task>)> {
    let task =
        draft.task(id).filter(|it| it.spec.as_ref().is_some_and(|it| it.has_local_volume()))?;
    let service = draft.service(&task.service_id)?;
    Some((service.clone(), task.clone()))
}

/// Binds a task's service to the copy on the task's node, in place of any other.
pub(super) fn bind(draft: &mut Draft<'_>, service: &Service, task: &Task, name: &str) {
    let Some(node) = draft.node(&task.node_id).cloned() else { return };
    let others = draft.bound_copies(name).filter(|copy| copy.node_id != node.id);
    let others = others.filter(|copy| copy.binding(service.name()).is_some());
    for copy in others.cloned().collect::<Vec<_>>() {
        // Jobs follow the service whose data they read.
        let follows = |other: &Service| {
            !service.mode().is_job() && other.mode().is_job() && meets_constraints(other, &node)
        };
        let users: Vec<_> =
            bound_services(draft, &copy).filter(|it| it.name() != service.name()).collect();
        let followers = if users.iter().all(|it| follows(it)) { &users[..] } else { &[] };
        let mut left = copy.bindings.clone();
        left.retain(|it| {
            it.service != service.name() && followers.iter().all(|job| job.name() != it.service)
        });
        if left.is_empty() && !copy.remote && (has_data(&copy) || copy.stamp.is_some()) {
            stamps::retire(draft, &copy);
        } else {
            edit(draft, &copy, |copy| copy.bindings = left);
        }
    }
    let copy = draft.copy_on(name, &node.id);
    let mut bindings = copy.map(|copy| copy.bindings.clone()).unwrap_or_default();
    if bindings.len() > BINDINGS_KEPT {
        bindings.retain(|binding| draft.service_by_name(&binding.service).is_some());
    }
    let at = bindings.iter().position(|it| it.service == service.name()).unwrap_or_else(|| {
        bindings.push(VolumeBinding { service: service.name().to_owned(), ..<_>::default() });
        bindings.len() - 1
    });
    (bindings[at].slot, bindings[at].confirmed) = (task.slot, true);
    upsert(draft, (name, &node.id), VolumeState::Current, |copy| {
        copy.bindings = bindings;
        if matches!(copy.state(), VolumeState::Outdated | VolumeState::Incoming) {
            copy.set_state(VolumeState::Current);
        }
    });
}

/// Brings [`Task::bound_volumes`] up to date, which is all that other roles read.
pub(super) fn mark(draft: &mut Draft<'_>, service: &Service, task: &Task) {
    let volumes = bound_volumes(draft, service, task);
    if volumes != task.bound_volumes {
        draft.edit_task(&task.id, |task| task.bound_volumes = volumes);
    }
}
