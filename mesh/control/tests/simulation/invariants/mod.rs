//! The invariants: what must hold at every instant, for every commit, and once all is healed.

mod agents_know;
mod bounded;
mod converged;
pub mod data;
mod forward;
mod jobs;
mod members;
mod not_misled;
mod ownership;
mod paused;
mod placement;
mod restarts;
mod slots;
mod trusted;
mod unique;
mod updates;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_api::time::Timestamp;
use shoal_api::{Batch, Service, Task, UpdateServiceRequest, change, object};
use shoal_control::Store;

use crate::agent::Agent;
use crate::oracle;
use crate::world::World;

/// What earlier checks remember.
#[derive(Debug, Default)]
pub struct Memory {
    /// The updates of services that the last step was given.
    pub edits: Vec<UpdateServiceRequest>,
    forward: forward::Memory,
    members: members::Memory,
    told: Told,
    restarts: restarts::Memory,
    updates: updates::Memory,
    pub data: data::Memory,
}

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

pub fn committed(commit: &Commit<'_>, agents: &[Agent], memory: &mut Memory) {
    for (before, task) in &commit.tasks {
        let was = before.is_none_or(|before| oracle::is_wanted(before));
        if was && !oracle::is_wanted(task) {
            memory.told.insert(task.id.clone(), commit.now);
        }
    }
    ownership::check(commit, agents);
    slots::check(commit, &memory.told);
    paused::check(commit, &memory.edits);
    placement::check(commit);
    restarts::check(commit, &memory.told, &mut memory.restarts);
    updates::check(commit, &memory.told, &memory.edits, &mut memory.updates);
}

pub fn always(world: &mut World) {
    unique::check(&world.store);
    forward::check(&mut world.memory.forward, &world.store);
    members::check(&mut world.memory.members, &world.store);
    trusted::check(world);
    agents_know::check(world);
    not_misled::check(world);
    jobs::check(&world.store);
    bounded::check(&world.store, world.now - bounded::REAP_TIMEOUT);
}

pub fn healed(world: &World) {
    converged::check(world);
    bounded::check(&world.store, world.now);
}
