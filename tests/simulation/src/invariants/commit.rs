//! One commit, as the invariants see it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_api::time::Timestamp;
use shoal_api::{Batch, Service, Task, change, object};
use shoal_control::Store;

/// When each task was told to stop.
pub type Told = BTreeMap<String, Timestamp>;

/// One commit, with the objects that it writes before and after.
pub struct Commit<'a> {
    pub before: &'a Store,
    pub after: &'a Store,
    pub now: Timestamp,
    pub tasks: Vec<(Option<&'a Arc<Task>>, &'a Arc<Task>)>,
    pub services: Vec<(Option<&'a Arc<Service>>, &'a Arc<Service>)>,
}

impl<'a> Commit<'a> {
    pub fn of(before: &'a Store, after: &'a Store, batch: &Batch, now: Timestamp) -> Self {
        let (mut tasks, mut services) = (BTreeSet::new(), BTreeSet::new());
        for change in &batch.changes {
            let Some(change::Change::Put(put)) = &change.change else { continue };
            match &put.object {
                Some(object::Object::Task(task)) => drop(tasks.insert(&task.id)),
                Some(object::Object::Service(service)) => drop(services.insert(&service.id)),
                _ => {}
            }
        }
        let tasks = tasks.into_iter().filter_map(|id| Some((before.task(id), after.task(id)?)));
        let services =
            services.into_iter().filter_map(|id| Some((before.service(id), after.service(id)?)));
        Self { before, after, now, tasks: tasks.collect(), services: services.collect() }
    }

    /// The tasks that this commit creates.
    pub fn created(&self) -> impl Iterator<Item = &'a Arc<Task>> {
        self.tasks.iter().filter(|(before, _)| before.is_none()).map(|(_, task)| *task)
    }
}
