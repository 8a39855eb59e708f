//! The orchestrator of jobs: tasks that run to completion once, instead of for ever.
//!
//! 1. A replicated job fills its slots from 0 on, with as many tasks at a time as the spec allows.
//!    A slot is done when its task has completed. A global job works like a global service whose
//!    tasks complete.
//! 2. Failed tasks are restarted as the restart policy says; the condition `any` means on failure.
//!    A slot whose task may not be restarted is finished without having completed, so the job ends
//!    with fewer completed tasks than wanted.
//! 3. Each change of the spec starts a new run with its own slots. Running tasks of earlier runs
//!    are removed at once, ended ones stay as history.
//! 4. A job with a schedule runs when [`super::cron`] says so instead.
//!
//! Source: `SwarmKit`, manager/orchestrator/jobs. The difference: a slot that has failed for good
//! is not filled again when something else of the job changes.

use std::collections::BTreeSet;

use shoal_api::time::Timestamp;
use shoal_api::{ServiceMode, ServiceSpec};

use super::cron::Cron;
use super::global::PerNode;
use super::reconciler::Reconciler;
use super::service_pass::ServicePass;
use super::slot_key::{JobSlot, SlotState};
use crate::draft::{Draft, Touched};
use crate::id::Id;
use crate::role::{Role, StepContext};
use crate::store::Store;

/// Runs replicated and global jobs to their end.
#[derive(Debug)]
pub(crate) struct Jobs {
    replicated: Reconciler<JobSlot<u64>>,
    global: PerNode<JobSlot<Id>>,
    cron: Cron,
}

impl Default for Jobs {
    fn default() -> Self {
        Self {
            replicated: Reconciler::new(ServiceMode::ReplicatedJob),
            global: PerNode::new(ServiceMode::GlobalJob),
            cron: Cron::default(),
        }
    }
}

impl Role for Jobs {
    fn reset(&mut self, store: &Store) {
        self.replicated.reset(store);
        self.global.reset(store);
        self.cron.reset(store);
    }

    fn step(
        &mut self,
        draft: &mut Draft<'_>,
        news: &BTreeSet<Touched>,
        context: &mut StepContext<'_>,
    ) {
        self.replicated.step(draft, news, context.ids, fill);
        self.global.step(draft, news, context);
        let is_behind = |id| self.replicated.is_behind(id) || self.global.is_behind(id);
        self.cron.step(draft, news, &mut context.log, is_behind);
    }

    fn has_more(&self) -> bool {
        self.replicated.has_more() || self.global.has_more() || self.cron.has_more()
    }

    fn deadline(&self) -> Option<Timestamp> {
        let deadlines = [self.replicated.deadline(), self.global.deadline(), self.cron.deadline()];
        deadlines.into_iter().flatten().min()
    }
}

/// Starts tasks in as many slots of the present run as may run at a time.
fn fill(pass: &mut ServicePass<'_, '_, JobSlot<u64>>) {
    let service = pass.service.clone();
    if service.is_idle() {
        return;
    }
    let run = service.job_iteration();
    let at_once = service.spec.as_ref().map_or(0, ServiceSpec::tasks_at_once);
    loop {
        let count = |state| pass.slots.count(run, state);
        let active = [SlotState::Unassigned, SlotState::Assigned, SlotState::Running];
        let active: u64 = active.map(count).into_iter().sum();
        let begun = active + pass.slots.count(run, SlotState::Finished);
        if active >= at_once || begun >= service.replicas() || pass.is_full() {
            return;
        }
        let slot = pass.slots.lowest_free(run);
        pass.fill(slot);
    }
}
