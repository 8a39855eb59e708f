//! Tasks that fail their readiness check: they hold up their update, and in the end fail it.
//!
//! They are never stopped for it. While all the proven tasks fail too, the cause is likely
//! a shared dependency, so the update only waits.

use std::time::Duration;

use shoal_api::time::Timestamp;
use shoal_api::{ReadinessCheck, Task, TaskState};

use super::service_pass::ServicePass;
use super::slot_key::SlotKey;
use super::task::is_wanted;
use super::update_pace::watch_period;

/// Allows for the delay of the nodes' reports.
const REPORT_DELAY: Duration = Duration::from_secs(1);

impl<K: SlotKey> ServicePass<'_, '_, K> {
    /// Marks a slot's head that has not been ready for too long, and counts that as a failure of
    /// its update. Returns whether it did.
    pub(super) fn note_overdue(&mut self, slot: K, head: &Task) -> bool {
        let check = head.readiness().filter(|_| head.is_not_ready() && !head.readiness_overdue);
        let Some(check) = check else { return false };
        let is_of_update = self.is_updating()
            && head.spec_version == self.service.spec_version
            && (head.by_update || self.service.is_canary(head));
        let allowed = match head.state() {
            TaskState::Starting => check.start_period(),
            _ if is_of_update => skew(check),
            _ => return false,
        };
        let (now, counts) = (self.draft.now(), is_of_update && self.is_on_trial(head));
        let mut due = Timestamp(head.readiness_changed_at_ns) + allowed;
        if due <= now && counts && self.is_outage() {
            due = now + skew(check);
        }
        if due > now {
            self.slots.look_again(slot, due);
            return false;
        }
        if !self.has_room_at(slot) {
            return false;
        }
        self.draft.edit_task(&head.id, |task| task.readiness_overdue = true);
        if counts {
            self.count_failure(&format!("because task {} fails its readiness check", head.id));
        }
        self.slots.dirty.insert(slot);
        true
    }

    /// Whether a task is new, and has not been ready for as long as its update watches it.
    fn is_on_trial(&self, task: &Task) -> bool {
        let ready_until = match task.is_not_ready() {
            true => Timestamp(task.readiness_changed_at_ns),
            false => self.draft.now(),
        };
        let is_young = task.running_at_ns == 0
            || ready_until < Timestamp(task.running_at_ns) + watch_period(&self.config());
        task.spec_version == self.service.spec_version && (is_young || self.service.is_canary(task))
    }

    /// Whether proven tasks run, and none of them has been ready for a while.
    fn is_outage(&self) -> bool {
        let tasks = self.draft.tasks_of_service(&self.service.id);
        let mut proven =
            tasks.filter(|it| is_wanted(it) && self.serves(it) && !self.is_on_trial(it)).peekable();
        proven.peek().is_some()
            && proven.all(|task| {
                let since = self.draft.now().since(Timestamp(task.readiness_changed_at_ns));
                task.is_not_ready() || task.readiness().is_some_and(|check| since < skew(check))
            })
    }
}

/// How far apart two tasks may report a change that has one cause.
fn skew(check: &ReadinessCheck) -> Duration {
    (check.interval() + check.timeout()) * 2 + REPORT_DELAY
}
