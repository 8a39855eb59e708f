//! No service has fewer running tasks than a scenario has set as its floor.

use std::collections::BTreeMap;

use shoal_api::{Task, TaskState};
use shoal_control::Store;

use crate::oracle::is_wanted;

/// The least number of tasks of each service that must run, checked at each commit.
pub type Floors = BTreeMap<String, u64>;

pub fn runs(task: &Task) -> bool {
    is_wanted(task) && task.state() == TaskState::Running
}

/// Number of a service's tasks that run and should run.
pub fn count(store: &Store, id: &str) -> u64 {
    store.tasks_of_service(id).filter(|task| runs(task)).count() as u64
}

pub fn check(store: &Store, floors: &Floors) {
    for (id, floor) in floors {
        let running = count(store, id);
        let name = store.service(id).map(|service| service.name().to_owned());
        assert!(running >= *floor, "{running} of {name:?} run, {floor} must");
    }
}
