//! Each slot of a job completes once in a run, and no more tasks run at a time than allowed.

use std::collections::BTreeMap;

use shoal_api::{ServiceMode, TaskState};
use shoal_control::Store;

use crate::oracle::{self, SlotTuple, is_wanted};

pub fn check(store: &Store) {
    let mut completed: BTreeMap<SlotTuple, u32> = BTreeMap::new();
    for task in store.tasks().filter(|task| task.job_iteration != 0) {
        if task.state() == TaskState::Complete && is_wanted(task) {
            *completed.entry(SlotTuple::of(store, task)).or_default() += 1;
        }
    }
    for (slot, count) in completed {
        assert_eq!(count, 1, "{slot:?} completed again");
    }
    let jobs = store.services().filter(|it| it.mode() == ServiceMode::ReplicatedJob);
    for service in jobs.filter(|service| !service.pending_delete) {
        let spec = service.spec.clone().unwrap_or_default();
        let most = spec.max_concurrent.filter(|most| *most != 0).unwrap_or(spec.replicas);
        let mut active = 0;
        for (slot, tasks) in oracle::slots(store, service) {
            assert!(slot.slot < spec.replicas, "{slot:?} of {}", spec.replicas);
            let live = tasks.iter().filter(|it| is_wanted(it) && !it.state().is_terminal());
            // An evicted task stays wanted until its replacement has a node.
            active += live.filter(|it| it.evicted.is_empty()).count() as u64;
        }
        assert!(active <= most, "{} runs {active} of {most}", service.name());
    }
}
