//! The orchestrator of replicated services: keeps as many slots filled as the spec says, from 1 on.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use shoal_api::ServiceMode;
use shoal_api::time::Timestamp;

use super::reconciler::Reconciler;
use super::service_pass::ServicePass;
use super::slot_key::SlotState;
use crate::draft::{Draft, Touched};
use crate::role::{Role, StepContext};
use crate::store::Store;
use crate::volumes::{bound_slot, has_slot_volumes};

/// For how long the slots that the autoscaler has found idle count as such.
const IDLE_LIFETIME: Duration = Duration::from_secs(10);

/// The orchestrator of replicated services.
#[derive(Debug)]
pub(crate) struct Replicated {
    reconciler: Reconciler<u64>,
}

impl Default for Replicated {
    fn default() -> Self {
        Self { reconciler: Reconciler::new(ServiceMode::Replicated) }
    }
}

impl Role for Replicated {
    fn reset(&mut self, store: &Store) {
        self.reconciler.reset(store);
    }

    fn step(
        &mut self,
        draft: &mut Draft<'_>,
        news: &BTreeSet<Touched>,
        context: &mut StepContext<'_>,
    ) {
        self.reconciler.step(draft, news, context.ids, fill);
    }

    fn has_more(&self) -> bool {
        self.reconciler.has_more()
    }

    fn deadline(&self) -> Option<Timestamp> {
        self.reconciler.deadline()
    }
}

/// Fills free slots or empties filled ones, until there are as many as the spec says.
fn fill(pass: &mut ServicePass<'_, '_, u64>) {
    pass.follow_slot_actions();
    let replicas = pass.service.replicas();
    while pass.slots.filled() < replicas {
        if pass.is_full() {
            return;
        }
        let slot = pass.slots.lowest_free();
        pass.fill(slot);
    }
    if pass.slots.filled() <= replicas {
        return pass.slots.forget_scale_down();
    }
    let kept = bound_slot(pass.draft, &pass.service).filter(|_| replicas > 0);
    let mut expendable = pass.expendable_slots();
    if has_slot_volumes(&pass.service) {
        let filled: BTreeSet<_> = pass.slots.holders().map(|(slot, _)| slot).collect();
        expendable.extend(filled.into_iter().rev());
    }
    expendable.extend(unneeded(pass));
    let mut expendable = expendable.into_iter();
    while pass.slots.filled() > replicas {
        let may_go = |slot: &u64| Some(*slot) != kept;
        let next = expendable.find(may_go).or_else(|| pass.slots.next_to_remove().filter(may_go));
        let next = next.or_else(|| pass.slots.holders().map(|(slot, _)| slot).filter(may_go).max());
        let Some(slot) = next else { return };
        if pass.is_full() {
            return;
        }
        pass.forget_actions(slot);
        if !pass.empty(slot) {
            return;
        }
    }
}

/// The slots that go before the usual order, if some running tasks get no traffic or are idle.
fn unneeded(pass: &ServicePass<'_, '_, u64>) -> Vec<u64> {
    let scaling = pass.service.last_scaling.iter();
    let recent = scaling.filter(|it| pass.draft.now().since(Timestamp(it.at_ns)) < IDLE_LIFETIME);
    let idle: Vec<u64> = recent.flat_map(|it| it.idle_slots.iter().copied()).collect();
    if idle.is_empty() && pass.slots.sidelined.is_empty() {
        return Vec::new();
    }
    let mut unserved =
        Vec::from_iter(pass.slots.holders().map(|(slot, it)| (it.state, Reverse(slot))));
    unserved.retain(|(state, slot)| {
        *state != SlotState::Running || pass.slots.sidelined.contains(&slot.0)
    });
    unserved.sort_unstable();
    unserved.into_iter().map(|(_, slot)| slot.0).chain(idle).collect()
}
