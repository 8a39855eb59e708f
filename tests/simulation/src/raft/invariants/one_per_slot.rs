//! A slot has one task that is meant to run, since no client here asks for `start-first`.
//!
//! Source: `SwarmKit`, design/orchestrators.md, "slot".

use std::collections::BTreeSet;

use super::{Event, Invariant};
use crate::oracle::is_wanted;

pub(super) struct OnePerSlot;

impl Invariant for OnePerSlot {
    fn observe(&mut self, event: &Event<'_>) -> Result<(), String> {
        let Event::Chosen { store, .. } = event else { return Ok(()) };
        let mut slots = BTreeSet::new();
        let mut wanted = store.tasks().filter(|task| is_wanted(task));
        let second = wanted.find(|task| !slots.insert((&task.service_id, task.slot)));
        second.map_or(Ok(()), |task| Err(format!("{} is the second of its slot", task.name())))
    }
}
