//! Updates of a clustered service: every unavailable member counts against the parallelism.
//!
//! Members that are out of service are replaced first, since the update may be their repair. See
//! [`crate::members`] for who counts.

use std::collections::BTreeSet;

use shoal_api::UpdateStatus;

use super::service_pass::ServicePass;
use super::slot_key::SlotKey;
use crate::members::Unavailable;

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
        let broken = BTreeSet::from_iter(unavailable.repairable(self.config().slots_at_once()));
        let repairs = self.slots.holders().find(|(slot, holder)| {
            versions.contains(&holder.version) && broken.contains(&slot.number())
        });
        let may_stop = unavailable.may_stop(next.number(), self.config().slots_at_once());
        repairs.map(|(slot, _)| slot).or_else(|| may_stop.then_some(next))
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
