//! The binder: binds and releases running tasks when their service or a location changes.
//!
//! It also migrates a cluster of an older release, once all managers are upgraded: the task history
//! says where the volumes are, and each service keeps its wait for a dead node as a setting.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_api::duration::RESCHEDULE_AFTER;
use shoal_api::time::Timestamp;
use shoal_api::{Cluster, NodeState, Service, ServiceSpec, Task, TaskState};

use super::bindings::{bind, is_in_charge, mark};
use super::home::Home;
use super::location::{edit, is_enabled, is_live};
use crate::draft::{Draft, Touched};
use crate::id::Id;
use crate::log::LogLine;
use crate::role::{Role, StepContext};
use crate::store::Store;

/// Keeps bindings up to date, and cancels moves whose client is gone.
#[derive(Debug, Default)]
pub(crate) struct Binder {
    /// Locations are enabled, and all services have been queued once.
    has_begun: bool,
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
        if !is_enabled(draft) {
            return self.reset(draft);
        }
        if !std::mem::replace(&mut self.has_begun, true) {
            self.services.extend(draft.services().map(|service| Id::of(&service.id)));
        }
        news.iter().for_each(|touched| self.hear(draft, *touched));
        self.expire_moves(draft, &mut context.log);
        let migrates = draft.cluster().filter(|cluster| !cluster.volumes_migrated).cloned();
        while draft.has_room()
            && let Some(id) = self.services.pop_first()
        {
            let Some(service) = draft.service(&id).filter(|it| may_bind(it)).cloned() else {
                continue;
            };
            self.slots.extend(draft.tasks_of_service(&id).map(|task| (id, task.slot)));
            if migrates.is_some() {
                draft.put(with_former_default(&service));
            }
        }
        while draft.has_room()
            && let Some((id, slot)) = self.slots.pop_first()
        {
            if let Some(service) = draft.service(&id).cloned() {
                look_at(draft, &service, slot, migrates.is_some());
            }
        }
        if let Some(cluster) = migrates.filter(|_| !self.has_more()) {
            draft.put(Cluster { volumes_migrated: true, ..Cluster::clone(&cluster) });
        }
    }

    fn has_more(&self) -> bool {
        !self.services.is_empty() || !self.slots.is_empty()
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
                self.slots.extend(store.task(&id).map(|task| (service_id, task.slot)));
            }
            // With a second node that mounts the same file server, the first one's task may leave.
            Touched::Volume(id) => {
                let Some(changed) = store.volume_location(&id).filter(|it| it.remote) else {
                    return;
                };
                for binding in store.copies_of(&changed.name).flat_map(|copy| &copy.bindings) {
                    let service = store.service_by_name(&binding.service);
                    self.slots.extend(service.map(|it| (Id::of(&it.id), binding.slot)));
                }
            }
            _ => {}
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

/// A service of an older release, with that release's wait for a dead node as its own setting.
fn with_former_default(service: &Service) -> Service {
    let mut service = service.clone();
    for spec in service.spec.iter_mut().chain(&mut service.previous_spec) {
        if has_local_volume(spec) && spec.reschedule_after_ns().is_none() {
            spec.set_reschedule_after_ns(u64::try_from(RESCHEDULE_AFTER.as_nanos()).ok());
        }
    }
    service
}

/// Binds a slot to the node on which its task runs, and marks its tasks.
///
/// * `uses_history` - without a running task, the one that ran last counts.
fn look_at(draft: &mut Draft<'_>, service: &Service, slot: u64, uses_history: bool) {
    let tasks: Vec<_> = draft.tasks_of_slot(&service.id, slot).cloned().collect();
    let runs = |task: &Task| task.state() == TaskState::Running && is_in_charge(task);
    let has_run = |task: &Task| {
        let has_ended = matches!(task.state(), TaskState::Complete | TaskState::Failed);
        (task.running_at_ns != 0 || has_ended) && task.desired_state() != TaskState::Remove
    };
    let counts = |task: &&Arc<Task>| runs(task) || uses_history && has_run(task);
    let last = tasks
        .iter()
        .filter(counts)
        .max_by_key(|task| (runs(task), task.running_at_ns, task.version()));
    if let Some(task) = last {
        for volume in task.local_volumes(service).iter().filter(|it| it.is_exclusive) {
            if !runs_elsewhere(draft, service, task, &volume.name) {
                bind(draft, service, task, &volume.name, true);
            }
        }
    }
    for task in tasks.iter().filter(|task| is_live(task)) {
        mark(draft, service, task);
        if task.state() < TaskState::Running && is_in_charge(task) && can_return(draft, task) {
            draft.edit_task(&task.id, |task| task.displaced = true);
        }
    }
}

/// Whether a task's data is on another node after all, as when a new constraint was rolled back.
fn can_return(store: &Store, task: &Task) -> bool {
    let home =
        Home::of(store, task, |node| node.id != task.node_id && node.state() != NodeState::Ready);
    matches!(home, Home::On { .. }) && !home.allows(&Id::of(&task.node_id))
}

/// Whether another task of the service is on the copy that it is bound to, as during a scale-down.
fn runs_elsewhere(store: &Store, service: &Service, task: &Task, name: &str) -> bool {
    store.copies_of(name).filter(|copy| copy.node_id != task.node_id).any(|copy| {
        let mounts = |other: &Task| other.local_volumes(service).iter().any(|it| it.name == name);
        let mut others = store.tasks_of_service_on(&copy.node_id, &service.id);
        copy.binding(service.name()).is_some_and(|binding| binding.confirmed)
            && others.any(|other| is_live(other) && is_in_charge(other) && mounts(other))
    })
}
