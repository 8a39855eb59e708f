//! Migrates the state of older releases, once all managers can store the result.
//!
//! Before 0.3.0 there were no bindings: the task history says where the volumes are. The upgrade to
//! 0.3.0 stored a `--reschedule-after` that no user had chosen, which is removed again. And under
//! 0.3.0, the tasks of a service that had grown left the copy that it was bound to.

use std::sync::Arc;

use shoal_api::duration::RESCHEDULE_AFTER;
use shoal_api::{Cluster, Service, ServiceMode, Task, TaskState};

use super::location::{edit, has_slot, own_copy, volumes_of_slot};
use super::stamps;
use crate::draft::Draft;
use crate::log::LogLine;
use crate::orchestrator::is_wanted;
use crate::store::Store;

/// What is left to migrate.
#[derive(Debug, Default)]
pub(super) struct Migration {
    /// Bindings must be learned from the task history.
    pub(super) uses_history: bool,
    /// A leader of 0.3.0 may have left bindings behind.
    has_stale_bindings: bool,
    /// Services that were created before this time may have been given a wait.
    implied_before_ns: Option<u64>,
}

impl Migration {
    pub(super) fn of(store: &Store) -> Self {
        let Some(cluster) = store.cluster() else { return Self::default() };
        // The upgrade to 0.3.0 has made the first locations. The state of an earlier release has
        // only the waits that users have set.
        let created = store.volume_locations().filter_map(|it| Some(it.meta?.created_at_ns));
        let first = if cluster.volumes_migrated { created.min().unwrap_or(u64::MAX) } else { 0 };
        let is_due = !cluster.implied_waits_removed && stamps::are_enabled(store);
        Self {
            uses_history: !cluster.volumes_migrated,
            has_stale_bindings: !cluster.implied_waits_removed,
            implied_before_ns: is_due.then_some(first),
        }
    }

    pub(super) fn service(&self, draft: &mut Draft<'_>, service: &Service, log: &mut Vec<LogLine>) {
        if self.has_stale_bindings && service.mode() == ServiceMode::Replicated {
            follow_replicas(draft, service);
        }
        self.remove_wait(draft, service, log);
    }

    /// Removes the wait that a service may have been given.
    fn remove_wait(&self, draft: &mut Draft<'_>, service: &Service, log: &mut Vec<LogLine>) {
        let created = service.meta.map_or(u64::MAX, |meta| meta.created_at_ns);
        if self.implied_before_ns.is_none_or(|before| created >= before) {
            return;
        }
        let (mut migrated, implied) =
            (service.clone(), RESCHEDULE_AFTER.as_nanos().try_into().ok());
        for spec in migrated.spec.iter_mut().chain(&mut migrated.previous_spec) {
            let has_label = spec.labels.contains_key("shoal.reschedule-after");
            if spec.reschedule_after_ns() == implied && !has_label {
                spec.set_reschedule_after_ns(None);
            }
        }
        if migrated.spec != service.spec {
            log.push(LogLine::warning(format!(
                "service {} now waits for its volume's node without a time limit; set \
                 --reschedule-after again if it may start without its data",
                service.name()
            )));
        }
        draft.put(migrated);
    }

    /// All services have been migrated.
    pub(super) fn finish(&mut self, draft: &mut Draft<'_>) {
        let Self { uses_history, implied_before_ns, .. } = std::mem::take(self);
        let cluster = draft.cluster().filter(|_| uses_history || implied_before_ns.is_some());
        if let Some(mut cluster) = cluster.map(|it| Cluster::clone(it)) {
            cluster.volumes_migrated = true;
            cluster.implied_waits_removed |= implied_before_ns.is_some();
            draft.put(cluster);
        }
    }
}

/// If the bound slot of several replicas has left its copy, binds one that runs there, or none.
fn follow_replicas(draft: &mut Draft<'_>, service: &Service) {
    for volume in volumes_of_slot(service, 1).iter().filter(|it| !it.is_exclusive) {
        let Some(copy) = own_copy(draft, service.name(), &volume.name).cloned() else { continue };
        let Some(bound) = copy.binding(service.name()).map(|it| it.slot) else { continue };
        let runs = |task: &&Arc<Task>| is_wanted(task) && task.state() == TaskState::Running;
        let (here, away): (Vec<_>, Vec<_>) = draft
            .tasks_of_service(&service.id)
            .filter(runs)
            .partition(|task| task.node_id == copy.node_id);
        let has_left = away.iter().any(|task| task.slot == bound)
            || !has_slot(draft, service, bound) && here.len() + away.len() > 0;
        let heir = here.iter().map(|task| task.slot).min();
        if has_left {
            edit(draft, &copy, |copy| {
                copy.bindings.retain(|it| it.service != service.name() || heir.is_some());
                for binding in copy.bindings.iter_mut().filter(|it| it.service == service.name()) {
                    binding.slot = heir.unwrap_or_default();
                }
            });
        }
    }
}
