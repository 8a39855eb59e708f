//! Slots that a user has stopped, started or restarted.
//!
//! A stopped slot counts as filled and has no wanted task. Updates pass it over, so its next task
//! has the spec that a restart would get by then.

use std::time::Duration;

use shoal_api::{Service, TaskState};

use super::service_pass::{Entry, ServicePass};
use super::service_slots::{Holder, Progress};
use super::slot_key::SlotState;
use super::task::is_wanted;
use crate::id::Id;

impl Holder {
    /// What fills a stopped slot.
    pub(super) fn stopped(service: &Service) -> Self {
        Self {
            task: Id::default(),
            version: service.spec_version,
            state: SlotState::Finished,
            node: Id::default(),
            progress: Progress::None,
            updating_to: service.spec_version,
            passed_over: true,
            alone: false,
            by_update: false,
        }
    }
}

impl ServicePass<'_, '_, u64> {
    /// Does what users have asked of single slots, as far as the batch has room.
    pub(super) fn follow_slot_actions(&mut self) {
        let stopped = Holder::stopped(&self.service);
        for slot in self.service.stopped_slots.clone() {
            if self.slots.holder(slot) != Some(&stopped) {
                self.look(slot);
            }
        }
        while let Some(slot) = self.service.restarting_slots.first().copied() {
            if self.is_full() {
                return;
            }
            self.forget_actions(slot);
            self.restart(slot);
        }
    }

    /// Replaces a slot's tasks, whatever the restart policy and the update order say.
    fn restart(&mut self, slot: u64) {
        let tasks = self.tasks_of(slot);
        let last = tasks.iter().rfind(|task| !self.service.is_canary(task));
        let track = last.map_or_else(|| self.track_of_empty_slot(), |task| self.track_of(task));
        for task in tasks.iter().filter(|task| is_wanted(task)) {
            self.end(&task.id, TaskState::Shutdown);
        }
        self.create(slot, Entry::After(Duration::ZERO), false, track);
        self.settle(slot);
    }

    /// Makes a slot an ordinary one again.
    pub(super) fn forget_actions(&mut self, slot: u64) {
        if self.service.is_slot_stopped(slot) || self.service.restarting_slots.contains(&slot) {
            let mut service = Service::clone(&self.service);
            service.stopped_slots.retain(|other| *other != slot);
            service.restarting_slots.retain(|other| *other != slot);
            self.put(service);
        }
    }
}
