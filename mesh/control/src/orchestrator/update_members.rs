//! Updates of a clustered service: every unavailable member counts against the parallelism.
//!
//! Members that are out of service are replaced first, since the update may be their repair. See
//! [`crate::members`] for who counts. A member that has worked for a while and crashes once is not
//! in need of repair: it restarts with its own version, and the update replaces it like any other.

use std::collections::BTreeSet;
use std::time::Duration;

use shoal_api::time::Timestamp;
use shoal_api::{Task, UpdateState, UpdateStatus};

use super::restart;
use super::service_pass::{ServicePass, created};
use super::slot_key::SlotKey;
use super::task::is_wanted;
use crate::members::Unavailable;

/// A member that crashes sooner after its start is taken to be in a crash loop.
const PROVEN: Duration = Duration::from_secs(60);
/// If its restart does not run after this long, the update repairs it.
const RECOVERY: Duration = Duration::from_secs(60);

impl<K: SlotKey> ServicePass<'_, '_, K> {
    /// The unavailable members, if the update must mind them before it replaces this slot's task.
    pub(super) fn unavailable_members(&self, slot: K) -> Option<Unavailable> {
        let task = self.slots.holder(slot).and_then(|holder| self.draft.task(&holder.task))?;
        let minds = task.has_identity()
            && !self.status().forced
            && self.config().slots_at_once() != u64::MAX;
        minds.then(|| Unavailable::of(self.draft, &self.service))
    }

    /// The member to replace now, if any: one that is out of service, or else `next`.
    pub(super) fn next_member(&mut self, next: K, unavailable: &Unavailable) -> Option<K> {
        let versions = self.outdated_versions();
        let most = self.config().slots_at_once();
        let may_go = |slot: K| match self.recovers_until(slot) {
            Some(_) => unavailable.has_room_beside(slot.number(), most),
            None => unavailable.may_stop(slot.number(), most),
        };
        let broken = BTreeSet::from_iter(unavailable.broken());
        let repairs = self.slots.holders().find(|(slot, holder)| {
            versions.contains(&holder.version) && broken.contains(&slot.number()) && may_go(*slot)
        });
        repairs.map(|(slot, _)| slot).or_else(|| may_go(next).then_some(next))
    }

    /// Whether an ended task is a member that restarts with its version from before the update.
    pub(super) fn keeps_version(&self, task: &Task) -> bool {
        was_proven(task, self.draft.now())
            && self.service.stable_version().is_none()
            && self.predates_update(task)
            && self.before_update(UpdateState::Updating).is_some()
    }

    /// Until when a slot's task may take to restart a member that had proven itself.
    fn recovers_until(&self, slot: K) -> Option<Timestamp> {
        let [.., old, new] = &self.tasks_of(slot)[..] else { return None };
        let (now, is_restart) = (self.draft.now(), old.spec_version == new.spec_version);
        let until = created(new, now) + RECOVERY;
        (is_wanted(new) && is_restart && was_proven(old, created(new, now)) && now < until)
            .then_some(until)
    }

    /// When a member will next be available, or in need of repair, if nothing else changes.
    pub(super) fn next_change(&self, unavailable: &Unavailable) -> Option<Timestamp> {
        let broken = BTreeSet::from_iter(unavailable.broken());
        let slots = self.slots.holders().filter(|(slot, _)| broken.contains(&slot.number()));
        let recoveries = slots.filter_map(|(slot, _)| self.recovers_until(slot));
        recoveries.chain(unavailable.next_steady()).min()
    }

    /// Stores which members the update waits for, and looks again when one of them changes.
    pub(super) fn await_members(&mut self, unavailable: Option<&Unavailable>) {
        self.slots.awaits_members = unavailable.is_some();
        let awaited_members = match unavailable {
            // Those that have just started hold it up for seconds, which is not worth a word.
            Some(it) if it.are_all_young() => return,
            Some(it) => it.to_string(),
            None => String::new(),
        };
        let status = self.status();
        if status.awaited_members != awaited_members {
            self.set_status(UpdateStatus { awaited_members, ..status });
        }
    }
}

/// Whether a task is a member that has crashed after it had run for a while.
fn was_proven(task: &Task, ended_at: Timestamp) -> bool {
    task.has_identity()
        && restart::ended_by_itself(task)
        && task.running_at_ns != 0
        && Timestamp(task.running_at_ns) + PROVEN <= ended_at
}
