//! Benchmark entry point: the scheduler without the other roles.

use std::collections::BTreeSet;

use shoal_api::id::IdSource;
use shoal_api::time::Timestamp;

use super::Scheduler;
use crate::draft::Draft;
use crate::role::{Role, StepContext};
use crate::store::{Conflict, Store};

/// Places all pending tasks that fit. The store takes in each batch before the next is made. This
/// measures the same as `SwarmKit`'s benchmark of its scheduler, without Raft, and includes reading
/// the store at the beginning. Returns the number of batches.
///
/// # Errors
/// The store's, if a batch is not valid. That would be a fault of the scheduler.
pub fn schedule_alone(store: &mut Store, now: Timestamp) -> Result<u64, Conflict> {
    let mut scheduler = Scheduler::default();
    scheduler.reset(store);
    // The scheduler creates no objects, so it needs no ids.
    let mut ids = IdSource::seeded(0);
    let mut context = StepContext::new(&mut ids);
    let mut batches = 0;
    loop {
        let mut draft = Draft::new(store, now);
        scheduler.step(&mut draft, &BTreeSet::new(), &mut context);
        let (batch, _) = draft.finish();
        let Some(batch) = batch else { return Ok(batches) };
        store.take_in(store.index() + 1, batch)?;
        batches += 1;
        if !scheduler.has_more() {
            return Ok(batches);
        }
    }
}
