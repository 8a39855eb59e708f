//! The tasks of a paused update: the version that has failed does not spread.
//!
//! Slots that the update has not reached, and new ones, run the previous spec. A scale-down removes
//! the new version first.

use shoal_api::{ServiceSpec, Task, UpdateState, dirty};

use super::service_pass::ServicePass;
use super::service_pass::Track;
use super::slot_key::{SlotKey, SlotState};
use super::task::is_wanted;
use crate::writes::secrets;

impl<K: SlotKey> ServicePass<'_, '_, K> {
    /// The version and spec from before a paused update, if tasks can still be created from them.
    pub(super) fn before_pause(&self) -> Option<(u64, &ServiceSpec)> {
        self.before_update(UpdateState::Paused)
    }

    /// The same for an update in any given state. Ports and virtual IPs exist only for the present
    /// spec.
    pub(super) fn before_update(&self, state: UpdateState) -> Option<(u64, &ServiceSpec)> {
        let status = self.service.update_status.as_ref().filter(|it| it.state() == state)?;
        let (old, new) = (self.service.previous_spec.as_ref()?, self.service.spec.as_ref()?);
        let version = status.previous_version;
        let is_usable = version != 0
            && !dirty::same_tasks(old, new)
            && dirty::ports_stand(old.ports(), new.ports())
            && old.networks() == new.networks()
            && secrets::are_there(self.draft, old).is_ok();
        is_usable.then_some((version, old))
    }

    /// The track of a task that fills an empty slot. The new version may have migrated the data of
    /// a local volume there, so only the user takes that back to the old one.
    pub(super) fn track_of_empty_slot(&self) -> Track {
        let task = self.before_pause().and_then(|(_, spec)| spec.task.as_ref());
        let has_data = task.is_some_and(|task| task.has_local_volume());
        if has_data && self.service.stable_version().is_none() {
            Track::Present
        } else {
            Track::Stable
        }
    }

    /// Whether a task is of a version from before the service's unfinished update.
    pub(super) fn predates_update(&self, task: &Task) -> bool {
        let known = self.service.update_status.as_ref().map(|status| status.previous_version);
        known.is_some_and(|version| version == 0 || task.spec_version <= version)
            && !dirty::is_current(&self.service, task)
    }

    /// The slots that a scale-down removes first while an update is paused, in that order: all but
    /// those in which a task from before the update runs.
    pub(super) fn expendable_slots(&self) -> Vec<K> {
        if !self.status().state().is_paused() || self.status().rebalances {
            return Vec::new();
        }
        let mut slots = Vec::new();
        for (slot, holder) in self.slots.holders() {
            let mut old = self.tasks_of(slot);
            old.retain(|task| is_wanted(task) && self.predates_update(task));
            if !old.iter().any(|task| SlotState::of(task) == SlotState::Running) {
                let runs = holder.state == SlotState::Running;
                slots.push((runs, !old.is_empty(), holder.state, std::cmp::Reverse(slot)));
            }
        }
        slots.sort_unstable();
        slots.into_iter().map(|(.., slot)| slot.0).collect()
    }
}
