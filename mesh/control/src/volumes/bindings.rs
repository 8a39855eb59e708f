//! Records what tasks do with their volumes, in the batch that stores the task's own change.
//!
//! An assigned task is bound at once, so that the next task with that volume joins it. The binding
//! is confirmed, and the previous one given up, only when the task runs: an update that fails on
//! another node is rolled back to the data.

use std::sync::Arc;

use shoal_api::{Service, Task, TaskState, VolumeBinding, VolumeStart, VolumeState};

use super::home::{bound_volumes, constraints, is_excluded};
use super::location::{bound_services, edit, is_enabled, knows_locations, upsert, users};
use crate::draft::Draft;
use crate::orchestrator::is_wanted;

/// With more bindings than this, a copy forgets those of removed services.
const BINDINGS_KEPT: usize = 16;
/// Constraints that a binding remembers after its service has dropped them.
const FORMER_CONSTRAINTS: usize = 8;

/// The scheduler has given a task its node.
pub(crate) fn task_assigned(draft: &mut Draft<'_>, id: &str) {
    let Some((service, task)) = with_volumes(draft, id) else { return };
    for volume in task.local_volumes(&service) {
        upsert(draft, (&volume.name, &task.node_id), VolumeState::New, |_| {});
        if volume.is_exclusive {
            bind(draft, &service, &task, &volume.name, false);
        }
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
    for volume in task.local_volumes(&service) {
        let Some(copy) = draft.copy_on(&volume.name, &task.node_id).cloned() else { continue };
        // Late news of a task that has been replaced must not bring its copy back into use.
        let counts = is_in_charge(&task);
        if state == TaskState::Rejected {
            // There is no data yet, and another node may have what this one lacks.
            if copy.state() == VolumeState::New && users(draft, &copy).is_empty() {
                edit(draft, &copy, |copy| copy.bindings.clear());
            }
            continue;
        }
        let has_started = before < TaskState::Starting
            && state <= TaskState::Failed
            && state != TaskState::Shutdown;
        if has_started && copy.state() != VolumeState::Current && (counts || copy.is_active()) {
            // An older node does not say which volumes it has had all along.
            let is_known = draft.node(&task.node_id).is_some_and(|node| knows_locations(node));
            let empty =
                matches!(copy.state(), VolumeState::New | VolumeState::Missing) || !copy.reported;
            let start = VolumeStart { task_id: task.id.clone(), task_name: task.name(), empty };
            edit(draft, &copy, |copy| {
                copy.start = (is_known && !copy.remote).then_some(start);
                copy.set_state(VolumeState::Current);
            });
        }
        if volume.is_exclusive
            && counts
            && matches!(state, TaskState::Running | TaskState::Complete)
        {
            bind(draft, &service, &task, &volume.name, true);
        }
    }
    mark(draft, &service, &task);
}

/// Whether a task decides which copy its service uses.
pub(super) fn is_in_charge(task: &Task) -> bool {
    is_wanted(task) && !task.displaced && task.evicted.is_empty()
}

fn with_volumes(draft: &Draft<'_>, id: &str) -> Option<(Arc<Service>, Arc<Task>)> {
    let task =
        draft.task(id).filter(|it| it.spec.as_ref().is_some_and(|it| it.has_local_volume()))?;
    let service = draft.service(&task.service_id).filter(|_| is_enabled(draft))?;
    Some((service.clone(), task.clone()))
}

/// Binds a task's service to the copy on the task's node, in place of the other copies.
pub(super) fn bind(
    draft: &mut Draft<'_>,
    service: &Service,
    task: &Task,
    name: &str,
    confirms: bool,
) {
    let Some(node) = draft.node(&task.node_id).cloned() else { return };
    let is_replaced = |binding: &VolumeBinding| confirms || !binding.confirmed;
    let others = draft.copies_of(name).filter(|copy| copy.node_id != node.id);
    let others = others.filter(|copy| copy.binding(service.name()).is_some_and(is_replaced));
    for copy in others.cloned().collect::<Vec<_>>() {
        // Jobs follow the service whose data they read.
        let follows = |other: &Service| {
            confirms
                && !service.mode().is_job()
                && other.mode().is_job()
                && !is_excluded(other, None, &node)
        };
        let users: Vec<_> = bound_services(draft, &copy)
            .filter(|it| it.name() != service.name())
            .cloned()
            .collect();
        let followers = if users.iter().all(|it| follows(it)) { &users[..] } else { &[] };
        edit(draft, &copy, |copy| {
            copy.bindings.retain(|it| {
                it.service != service.name() && followers.iter().all(|job| job.name() != it.service)
            });
            if copy.bindings.is_empty() && !copy.remote && copy.state() == VolumeState::Current {
                copy.set_state(VolumeState::Outdated);
            }
        });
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
    let binding = &mut bindings[at];
    (binding.slot, binding.confirmed) = (task.slot, binding.confirmed || confirms);
    if !is_excluded(service, Some(binding), &node) {
        note_constraints(binding, service);
    }
    upsert(draft, (name, &node.id), VolumeState::Current, |copy| {
        copy.bindings = bindings;
        if confirms && copy.state() != VolumeState::Missing {
            copy.set_state(VolumeState::Current);
        }
    });
}

/// Makes a service's constraints known to its binding, so that they never release it. Former ones
/// stay: after a move, a rollback or an unchanged stack file restores those of the old node.
pub(super) fn note_constraints(binding: &mut VolumeBinding, service: &Service) {
    let present = constraints(service);
    let former = binding.constraints.iter().filter(|it| !present.contains(it));
    binding.constraints = present.iter().chain(former.take(FORMER_CONSTRAINTS)).cloned().collect();
}

/// Brings [`Task::bound_volumes`] up to date, which is all that other roles read.
pub(super) fn mark(draft: &mut Draft<'_>, service: &Service, task: &Task) {
    let volumes = bound_volumes(draft, service, task);
    if volumes != task.bound_volumes {
        draft.edit_task(&task.id, |task| task.bound_volumes = volumes);
    }
}
