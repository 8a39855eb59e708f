//! The orchestrator of replicated services: keeps as many slots filled as the spec says, from 1 on.

use std::collections::BTreeSet;

use shoal_api::ServiceMode;
use shoal_api::time::Timestamp;

use super::reconciler::Reconciler;
use super::service_pass::ServicePass;
use crate::draft::{Draft, Touched};
use crate::role::{Role, StepContext};
use crate::store::Store;
use crate::volumes::bound_slot;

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
    if replicas == 1
        && let Some(kept) = bound_slot(pass.draft, &pass.service)
    {
        let others: Vec<_> =
            pass.slots.holders().map(|(slot, _)| slot).filter(|slot| *slot != kept).collect();
        if !others.into_iter().all(|slot| pass.empty(slot)) {
            return;
        }
    }
    let mut expendable = pass.expendable_slots().into_iter();
    while pass.slots.filled() > replicas {
        let Some(slot) = expendable.next().or_else(|| pass.slots.next_to_remove()) else { return };
        if !pass.empty(slot) {
            return;
        }
    }
}
