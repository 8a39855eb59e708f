//! The tasks of an update that waits as a canary.
//!
//! A few slots have a task of the new spec beside their own. The two are kept apart: each is
//! restarted and moved from its own spec, and neither replaces the other. All other slots, and new
//! ones, run the stable spec. After a promotion or a rollback, a slot with two tasks is like one in
//! a `start-first` update.

use std::sync::Arc;
use std::time::Duration;

use shoal_api::{Service, Task, TaskState, UpdateState, dirty};

use super::restart;
use super::service_pass::Track;
use super::service_pass::{Entry, ServicePass};
use super::slot_key::{SlotKey, SlotState};
use super::task::is_wanted;

impl<K: SlotKey> ServicePass<'_, '_, K> {
    /// The track of a task's replacement.
    pub(super) fn track_of(&self, task: &Task) -> Track {
        if self.keeps_version(task) {
            return Track::Previous;
        }
        let is_stable = match self.service.stable_version() {
            Some(_) => !self.service.is_canary(task),
            None => self.before_pause().is_some() && self.predates_update(task),
        };
        if is_stable { Track::Stable } else { Track::Present }
    }

    /// The service as the tasks of a track know it, if that is not as it is.
    pub(super) fn service_of(&self, track: Track) -> Option<Service> {
        let stable = self.service.stable_version().zip(self.service.stable_spec());
        let (spec_version, spec) = match track {
            Track::Present => None,
            Track::Stable => stable.or_else(|| self.before_pause()),
            Track::Previous => self.before_update(UpdateState::Updating),
        }?;
        let spec = Some(spec.clone());
        Some(Service { spec, spec_version, previous_spec: None, ..Service::clone(&self.service) })
    }

    /// Keeps a slot's stable task and its canary, each by itself.
    pub(super) fn keep_apart(&mut self, slot: K, tasks: Vec<Arc<Task>>) {
        let (canaries, stable): (Vec<_>, Vec<_>) =
            tasks.into_iter().partition(|task| self.service.is_canary(task));
        self.keep(slot, &stable);
        if canaries.iter().any(|task| is_wanted(task)) && self.lacks_stable(slot, &stable) {
            self.create(slot, Entry::After(Duration::ZERO), false, Track::Stable);
        }
        let (canaries, superseded): (Vec<_>, Vec<_>) =
            canaries.into_iter().partition(|task| dirty::is_current(&self.service, task));
        for task in superseded.iter().filter(|task| is_wanted(task)) {
            self.want(slot, task, TaskState::Shutdown);
        }
        self.keep(slot, &canaries);
    }

    /// Whether a slot would be filled anew if it had no canary.
    fn lacks_stable(&mut self, slot: K, stable: &[Arc<Task>]) -> bool {
        let may_follow = |last: &Arc<Task>| {
            last.desired_state() == TaskState::Shutdown
                && restart::may_restart(&self.service, last, stable, self.draft.now())
        };
        !stable.iter().any(|task| is_wanted(task))
            && stable.last().is_none_or(may_follow)
            && self.takes(slot)
            && self.has_room_at(slot)
    }

    /// Starts canaries until there are as many as their share asks for.
    pub(super) fn start_canaries(&mut self) {
        let wanted = self.service.balancing().canaries(self.slots.filled());
        for _ in self.count_canaries()..wanted {
            let Some(slot) = self.next_outdated().filter(|_| !self.is_full()) else { return };
            self.create(slot, Entry::AtOnce, true, Track::Present);
            self.settle(slot);
        }
    }

    /// Slots that an update passes over have its version, too.
    fn count_canaries(&self) -> u64 {
        let of_state = |state: &SlotState| self.slots.of_version(self.service.spec_version, *state);
        let slots = SlotState::UPDATE_ORDER.iter().filter_map(of_state).flatten();
        let heads = slots.filter_map(|slot| self.draft.task(&self.slots.holder(*slot)?.task));
        heads.filter(|head| self.service.is_canary(head)).count() as u64
    }
}
