//! The binder: follows changes of services and locations with bindings, stamps and tasks.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_api::id::IdSource;
use shoal_api::time::Timestamp;
use shoal_api::{Service, ServiceSpec, Task, TaskState, VolumeLocation, VolumeState};

use super::bindings::{bind, is_in_charge, mark, use_permissions};
use super::location::{edit, is_learning, is_live, own_copy, volumes_of};
use super::migration::Migration;
use super::stamps;
use crate::draft::{Draft, Touched};
use crate::id::Id;
use crate::log::LogLine;
use crate::role::{Role, StepContext};
use crate::store::Store;

/// Keeps bindings up to date, and cancels moves whose client is gone.
#[derive(Debug, Default)]
pub(crate) struct Binder {
    /// Whether stamps were enabled and the store was learning, when everything was last queued.
    queued_at: Option<[bool; 2]>,
    migration: Migration,
    copies: BTreeSet<Id>,
    services: BTreeSet<Id>,
    /// By service id and slot.
    slots: BTreeSet<(Id, u64)>,
    /// When the next move's lease ends.
    expiry: Option<Timestamp>,
}

impl Role for Binder {
    fn reset(&mut self, _: &Store) {
        *self = Self::default();
    }

    fn step(
        &mut self,
        draft: &mut Draft<'_>,
        news: &BTreeSet<Touched>,
        context: &mut StepContext<'_>,
    ) {
        let phase = [stamps::are_enabled(draft), is_learning(draft)];
        if self.queued_at.replace(phase) != Some(phase) {
            self.migration = Migration::of(draft);
            self.services.extend(draft.services().map(|service| Id::of(&service.id)));
            let bound = draft.volume_locations().filter(|it| !it.bindings.is_empty());
            self.copies.extend(bound.map(|copy| Id::of(&copy.id)));
        }
        news.iter().for_each(|touched| self.hear(draft, *touched));
        self.expire_moves(draft, &mut context.log);
        while draft.has_room()
            && let Some(id) = self.copies.pop_first()
        {
            self.look_at_copy(draft, context.ids, &id);
        }
        while draft.has_room()
            && let Some(id) = self.services.pop_first()
        {
            let Some(service) = draft.service(&id).filter(|it| may_bind(it)).cloned() else {
                continue;
            };
            self.slots.extend(draft.tasks_of_service(&id).map(|task| (id, task.slot)));
            self.migration.service(draft, &service, &mut context.log);
        }
        while draft.has_room()
            && let Some((id, slot)) = self.slots.pop_first()
        {
            if let Some(service) = draft.service(&id).cloned() {
                look_at(draft, &service, slot, self.migration.uses_history);
            }
        }
        if !self.has_more() {
            self.migration.finish(draft);
        }
    }

    fn has_more(&self) -> bool {
        !self.copies.is_empty() || !self.services.is_empty() || !self.slots.is_empty()
    }

    fn deadline(&self) -> Option<Timestamp> {
        self.expiry
    }
}

impl Binder {
    fn hear(&mut self, store: &Store, touched: Touched) {
        match touched {
            Touched::Service(id) if store.service(&id).is_some_and(|it| may_bind(it)) => {
                self.services.insert(id);
            }
            Touched::Task { id, service_id }
                if store.service(&service_id).is_some_and(|it| may_bind(it)) =>
            {
                let Some(task) = store.task(&id) else { return };
                self.slots.insert((service_id, task.slot));
                // Its permissions may pass to, or come from, the task of another service.
                let permitted = task.expected_copies.iter().filter(|it| it.may_create);
                let copies = permitted.filter_map(|it| store.copy_on(&it.name, &task.node_id));
                self.copies.extend(copies.map(|copy| Id::of(&copy.id)));
            }
            Touched::Volume(id) => drop(self.copies.insert(id)),
            _ => {}
        }
    }

    /// A change of one copy may concern the tasks that are bound to any copy of its volume.
    fn look_at_copy(&mut self, draft: &mut Draft<'_>, ids: &mut IdSource, id: &Id) {
        let Some(copy) = draft.volume_location(id).cloned() else { return };
        // A new copy is stamped when its task is assigned.
        if copy.state() != VolumeState::New {
            stamps::identify(draft, ids, &copy);
        }
        if copy.latest_stamp().is_some() {
            stamps::retire_superseded(draft, &copy.name);
        }
        for binding in draft.bound_copies(&copy.name).flat_map(|copy| &copy.bindings) {
            let service = draft.service_by_name(&binding.service);
            self.slots.extend(service.map(|it| (Id::of(&it.id), binding.slot)));
        }
    }

    fn expire_moves(&mut self, draft: &mut Draft<'_>, log: &mut Vec<LogLine>) {
        self.expiry = None;
        for source in draft.moving_volumes().cloned().collect::<Vec<_>>() {
            let at = Timestamp(source.moving.as_ref().map_or(0, |it| it.expires_at_ns));
            if at > draft.now() {
                self.expiry = self.expiry.into_iter().chain([at]).min();
                continue;
            }
            edit(draft, &source, |source| source.moving = None);
            let name = &source.name;
            log.push(LogLine::warning(format!(
                "the move of volume {name} timed out, and is cancelled"
            )));
        }
    }
}

fn has_local_volume(spec: &ServiceSpec) -> bool {
    spec.task.as_ref().is_some_and(|task| task.has_local_volume())
}

fn may_bind(service: &Service) -> bool {
    !service.mode().is_global()
        && !service.pending_delete
        && service.spec.iter().chain(&service.previous_spec).any(has_local_volume)
}

/// Binds a slot that has no binding to the copy on which its task runs, and marks its tasks.
///
/// * `uses_history` - without a running task, the one that ran last counts.
fn look_at(draft: &mut Draft<'_>, service: &Service, slot: u64, uses_history: bool) {
    let tasks: Vec<_> = draft.tasks_of_slot(&service.id, slot).cloned().collect();
    // One that was assigned among several replicas may start at any moment, and nobody checks it.
    let runs = |task: &Task| {
        let is_unchecked = is_live(task) && task.expected_copies.is_empty();
        (task.state() == TaskState::Running || is_unchecked) && is_in_charge(task)
    };
    let has_run = |task: &Task| {
        let has_ended = matches!(task.state(), TaskState::Complete | TaskState::Failed);
        (task.running_at_ns != 0 || has_ended) && task.desired_state() != TaskState::Remove
    };
    let counts = |task: &&Arc<Task>| runs(task) || uses_history && has_run(task);
    let last = tasks
        .iter()
        .filter(counts)
        .max_by_key(|task| (runs(task), task.running_at_ns, task.version()));
    if let Some(task) = last.filter(|task| !is_astray(draft, service, task)) {
        for volume in volumes_of(draft, service, task).iter().filter(|it| it.is_exclusive) {
            let own = own_copy(draft, service.name(), &volume.name);
            if own.is_none_or(|copy| copy.node_id == task.node_id || copy.remote) {
                bind(draft, service, task, &volume.name);
            }
        }
    }
    for task in tasks.iter().filter(|task| is_live(task)) {
        mark(draft, service, task);
        let Some(task) = draft.task(&task.id).filter(|it| is_in_charge(it)).cloned() else {
            continue;
        };
        if is_astray(draft, service, &task) {
            draft.edit_task(&task.id, |task| task.displaced = true);
        } else {
            use_permissions(draft, &task);
            stamps::follow_copies(draft, service, &task);
        }
    }
}

/// Whether the only task of a service may have mounted another copy than the one that the service
/// is bound to, if only another runtime's. It was one of several replicas then, which nobody
/// checks.
fn is_astray(store: &Store, service: &Service, task: &Task) -> bool {
    task.local_volumes(service).iter().filter(|it| it.is_exclusive).any(|volume| {
        let own = own_copy(store, service.name(), &volume.name);
        let is_other = |copy: &VolumeLocation| {
            let is_of_other_slot =
                copy.binding(service.name()).is_some_and(|it| it.slot != task.slot);
            copy.node_id != task.node_id || is_of_other_slot && copy.stamp.is_some()
        };
        own.is_some_and(|copy| !copy.remote && is_other(copy))
            && task.expected_copies.iter().all(|it| it.name != volume.name)
    })
}
