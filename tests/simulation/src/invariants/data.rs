//! No task reads an older value from its volume than the last one that was acknowledged, unless a
//! user has allowed that. And no two tasks of a slot write to one copy.
//!
//! Every running task counts up in each of its volumes. Only these counters decide whether a task
//! has the right data; the managers' stamps play no part.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_api::{NodeState, Service, ServiceSpec, Task, TaskState};
use shoal_control::Store;

use super::commit::Commit;
use crate::agent::{Agent, Disk, Run};
use crate::oracle::{self, is_placed, is_wanted};

#[derive(Debug, Default)]
pub struct Memory {
    /// By the names of volume and service.
    data: BTreeMap<(String, String), Data>,
    /// Every write has another value.
    clock: u64,
    /// Tasks that have been judged, or that the managers have given up.
    settled: BTreeSet<String>,
    /// The managers may know less than the nodes.
    pub is_restored: bool,
}

#[derive(Debug, Default)]
struct Data {
    acknowledged: u64,
    /// Where that value was written, or moved to.
    node: String,
    /// The next task may start on any other data.
    is_given_up: bool,
}

impl Memory {
    /// A user has abandoned, deleted or replaced a node's copy of a volume.
    ///
    /// * `store` - as the user saw it. After a restore, its binding may be on another node.
    pub fn give_up(&mut self, store: &Store, name: &str, node: &str) {
        let copy = store.copy_on(name, node).filter(|_| self.is_restored);
        for ((_, service), data) in self.data.iter_mut().filter(|((it, _), _)| it == name) {
            data.is_given_up |=
                data.node == node || copy.is_some_and(|it| it.binding(service).is_some());
        }
    }

    /// A user has moved a volume's files.
    pub fn moved(&mut self, name: &str, [from, to]: [&str; 2]) {
        for (_, data) in
            self.data.iter_mut().filter(|((it, _), data)| it == name && data.node == from)
        {
            to.clone_into(&mut data.node);
        }
    }

    /// A backup cannot know the bindings that were made after it. That leaves it open whose data a
    /// copy has, if several services or replicas use its name.
    pub fn restored(&mut self, backup: &Store) {
        self.is_restored = true;
        for ((name, service), data) in &mut self.data {
            let is_bound = backup.bound_copies(name).any(|it| it.binding(service).is_some());
            data.is_given_up |= !is_bound && ["wal", "files"].contains(&name.as_str());
        }
    }

    /// What no node can show is forgotten while no service needs it, and unknown after a restore.
    fn forget_hidden(&mut self, store: &Store, agents: &[&mut Agent]) {
        for ((name, service), data) in &mut self.data {
            let disk = agents.iter().find(|it| it.node == data.node).map(|it| &it.disk);
            let is_visible = disk.into_iter().flat_map(Disk::visible).any(|(key, files)| {
                key.0 == *name && files.counters.get(service) == Some(&data.acknowledged)
            });
            let copy = store.copy_on(name, &data.node);
            let is_unknown = self.is_restored
                && copy.is_none_or(|it| it.binding(service).is_none() || it.found.is_none());
            let is_needed = store.service_by_name(service).is_some();
            data.is_given_up |= !is_visible && (is_unknown || !is_needed);
        }
    }
}

/// `--reschedule-after` lets a task leave a node that has been down for that long.
pub fn committed(commit: &Commit<'_>, memory: &mut Memory) {
    for (before, task) in &commit.tasks {
        if !is_placed(task) || before.is_some_and(|it| it.state() >= TaskState::Assigned) {
            continue;
        }
        let Some(service) = commit.after.service(&task.service_id) else { continue };
        for name in oracle::volumes(task) {
            let bound = commit.before.bound_copies(&name).filter(|_| memory.is_restored);
            let bound = bound.filter(|it| it.binding(service.name()).is_some());
            let own = memory.data.get(&(name.clone(), service.name().to_owned()));
            let nodes = own.map(|it| it.node.clone()).into_iter();
            let nodes = Vec::from_iter(nodes.chain(bound.map(|it| it.node_id.clone())));
            if !nodes.iter().any(|node| is_lost(commit, service, node)) {
                continue;
            }
            // Jobs go along.
            let leaves = |other: &str| {
                other == service.name()
                    || commit.after.service_by_name(other).is_some_and(|it| oracle::is_job(it))
            };
            for ((volume, other), data) in &mut memory.data {
                data.is_given_up |= *volume == name && leaves(other) && nodes.contains(&data.node);
            }
        }
    }
}

fn is_lost(commit: &Commit<'_>, service: &Service, node: &str) -> bool {
    let Some(wait) = service.spec.as_ref().and_then(ServiceSpec::reschedule_after_ns) else {
        return false;
    };
    commit.after.node(node).is_none_or(|node| {
        let until = node.silent_since().unwrap_or_default() + Duration::from_nanos(wait);
        node.state() == NodeState::Down && until <= commit.now
    })
}

/// Every running task reads its volumes, and writes to them. Returns how many tasks found the last
/// value in a volume of theirs.
pub fn write(store: &Store, agents: &mut [&mut Agent], memory: &mut Memory) -> u32 {
    let mut rebound = 0;
    memory.forget_hidden(store, agents);
    for Agent { node, runs, disk, .. } in agents {
        let writers = Vec::from_iter(runs.values().filter(|run| run.writes()));
        for run in &writers {
            let is_judged = is_judged(store, &run.task, &mut memory.settled);
            if is_judged {
                check_alone(run, &writers);
            }
            for name in oracle::volumes(&run.task) {
                let (service, key) = (&run.task.service_name, (name.clone(), run.runtime));
                let files = disk.volumes.get_mut(&key).expect("a mounted volume stays");
                memory.clock += 1;
                let read = files.counters.insert(service.clone(), memory.clock).unwrap_or(0);
                let key = (name.clone(), service.clone());
                let data = memory.data.get(&key);
                let is_current = data.is_some_and(|it| it.acknowledged == read);
                assert!(
                    !is_judged || is_current || data.is_none_or(|it| it.is_given_up),
                    "{} reads {read} from {name} on {node}, not {data:?}: {:#?}",
                    run.task.name(),
                    store.copies_of(&name).collect::<Vec<_>>()
                );
                rebound += u32::from(is_judged && is_current);
                if is_judged || is_current {
                    let data = memory.data.entry(key).or_default();
                    (data.acknowledged, data.node) = (memory.clock, node.clone());
                    data.is_given_up &= !is_judged || is_current;
                }
            }
        }
    }
    rebound
}

/// Whether a task has just become the only one of its service that uses its volumes.
fn is_judged(store: &Store, task: &Task, settled: &mut BTreeSet<String>) -> bool {
    let stored = store.task(&task.id).filter(|it| is_wanted(it) && it.evicted.is_empty());
    let Some(service) =
        stored.filter(|it| !it.displaced).and_then(|it| store.service(&it.service_id))
    else {
        settled.insert(task.id.clone());
        return false;
    };
    let is_alone = service.replicas() <= 1 || task.service_name == "b";
    is_alone && !service.mode().is_global() && settled.insert(task.id.clone())
}

fn check_alone(run: &Run, writers: &[&Run]) {
    let allows_overlap = |run: &Run| run.task.spec.iter().any(|it| it.volume_overlap);
    let shares = |other: &&&Run| {
        (other.task.name(), other.runtime) == (run.task.name(), run.runtime)
            && other.task.id != run.task.id
            && !allows_overlap(run)
            && !allows_overlap(other)
            && !run.task.expected_copies.is_empty()
            && !oracle::volumes(&other.task).is_empty()
    };
    assert!(!writers.iter().any(|it| shares(&it)), "two of {} write to one copy", run.task.name());
}
