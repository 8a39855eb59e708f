//! A task is placed only on a node where it fits: the node is ready and active, meets the
//! constraints, and has the reserved resources and the host ports free. It may get what an older
//! task of its slot gives up: a host port at once, and resources if it waits until that one has
//! stopped.
//!
//! A wanted task that does not fit its node any more is told to stop in the commit that makes it
//! so. Exceptions are tasks that serve until their replacement runs, tasks that an update will move
//! at its own pace, tasks that wait for a node that is down, and tasks that stay with a volume.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_api::{Node, NodeAvailability, NodeState, Service, ServiceMode, Task, TaskState};
use shoal_control::Store;

use super::commit::Commit;
use crate::oracle::{self, Share, SlotTuple, is_placed, is_wanted};

pub fn check(commit: &Commit<'_>) {
    let store = commit.after;
    let gets = |before: Option<&std::sync::Arc<Task>>| {
        before.is_none_or(|before| before.state() < TaskState::Assigned)
    };
    for (_, task) in commit.tasks.iter().filter(|(it, task)| gets(*it) && is_placed(task)) {
        let node = store.node(&task.node_id).expect("it was assigned to a node");
        let service = store.service(&task.service_id).expect("it is of a service");
        // A cancelled move or a reset gives a task back to its node, even a paused or drained one.
        let slot = SlotTuple::of(store, task).tasks(commit.before);
        let resumes = node.state() == NodeState::Ready
            && slot
                .iter()
                .any(|it| it.node_id == node.id && store.task(&it.id).unwrap_or(it).displaced);
        assert!(oracle::is_available(node) || resumes, "{} got {}", task.name(), node.id);
        assert!(oracle::meets(service, node) || resumes, "{} got {}", task.name(), node.id);
        let all: Vec<_> = store.tasks_of_node(&node.id).filter(|it| is_placed(it)).collect();
        let waiting = all.iter().filter(|it| it.desired_state() == TaskState::Ready);
        let taken_over: BTreeSet<_> = waiting.map(|it| SlotTuple::of(store, it)).collect();
        let leaves = |it: &Task| !is_wanted(it) && taken_over.contains(&SlotTuple::of(store, it));
        let there = all.into_iter().filter(|it| !leaves(it));
        let there: Vec<_> = there.collect();
        let mut share = Share::default();
        there.iter().for_each(|it| share.add(it));
        let mut own = Share::default();
        own.add(task);
        // If the host has shrunk, resources that the task does not reserve may be overused.
        share.nano_cpus *= u64::from(own.nano_cpus != 0);
        share.memory_bytes *= u64::from(own.memory_bytes != 0);
        share.ssds *= u64::from(own.ssds != 0);
        let names: Vec<_> = there.iter().map(|it| brief(it)).collect();
        assert!(
            share.is_within(&Share::of_node(node)),
            "{} got {}: {names:?}",
            node.id,
            brief(task)
        );
        let most = oracle::placement(service).max_replicas;
        let alike = there.iter().filter(|it| it.service_id == service.id && is_wanted(it));
        assert!(most == 0 || alike.count() as u64 <= most, "{} on {}", task.name(), node.id);
        let mut ports = BTreeMap::new();
        for other in &there {
            let slot = SlotTuple::of(store, other);
            for port in oracle::host_ports(other) {
                let owner = ports.entry(port).or_insert_with(|| slot.clone());
                assert_eq!(*owner, slot, "{port:?} of {} has two owners", node.id);
            }
        }
    }
    for task in store.tasks().filter(|task| is_wanted(task) && is_placed(task)) {
        stays(commit, task);
    }
}

/// Whether an update has taken tasks out of service that do not run again yet, so that others wait.
fn is_postponed(store: &Store, service: &Service) -> bool {
    let starts = |task: &Task| {
        let version = task.spec_version == service.spec_version;
        task.by_update && version && is_wanted(task) && task.state() < TaskState::Running
    };
    oracle::is_unfinished(service) && store.tasks_of_service(&service.id).any(|it| starts(it))
}

/// A short description, for messages of failed checks.
pub fn brief(task: &Task) -> String {
    let Task { spec_version, node_id, misplaced, .. } = task;
    let (state, desired) = (task.state(), task.desired_state());
    let mut share = Share::default();
    share.add(task);
    format!(
        "{} v{spec_version} {state:?}/{desired:?} on {node_id} {misplaced:?} {share:?}",
        task.name()
    )
}

/// Whether a task may wait for its silent node: it is bound to the node, or its replacement has
/// none.
fn waits(commit: &Commit<'_>, service: &Service, task: &Task, node: &Node) -> bool {
    let Some(since) = node.silent_since() else { return false };
    if service.mode() == ServiceMode::Global
        || !oracle::volumes(task).is_empty() && task.evicted.is_empty()
    {
        return node.availability() != NodeAvailability::Drain
            && commit.now < since + Duration::from_secs(5 * 60);
    }
    let tasks = SlotTuple::of(commit.after, task).tasks(commit.after);
    task.state() == TaskState::Running
        && tasks.iter().any(|other| is_wanted(other) && other.state() < TaskState::Assigned)
}

/// Checks that a task may stay on its node.
fn stays(commit: &Commit<'_>, task: &Task) {
    let store = commit.after;
    let service = store.service(&task.service_id).expect("it is of a service");
    let node = store.node(&task.node_id);
    if node.is_some() && oracle::is_bound(task) {
        return;
    }
    let down = node.is_none_or(|node| node.state() == NodeState::Down);
    let may_wait = node.is_some_and(|node| waits(commit, service, task, node));
    let slot =
        || SlotTuple::of(store, task).tasks(store).iter().map(|it| brief(it)).collect::<Vec<_>>();
    assert!(!down || may_wait, "{} is wanted on a node that is down: {:?}", brief(task), slot());
    let Some(node) = node.filter(|_| !down) else { return };
    let drained = node.availability() == NodeAvailability::Drain;
    if drained || !task.misplaced.is_empty() {
        let tasks = SlotTuple::of(store, task).tasks(store);
        let newer = tasks.iter().rev().find(|other| is_wanted(other) && other.id != task.id);
        let replaced = newer.is_some_and(|newer| oracle::created(newer) >= oracle::created(task));
        let names: Vec<_> = tasks.iter().map(|it| brief(it)).collect();
        assert!(replaced || is_postponed(store, service), "{} stays: {names:?}", brief(task));
    } else if node.availability() == NodeAvailability::Active && !oracle::is_unfinished(service) {
        assert!(oracle::meets(service, node), "{} stays on {}", task.name(), task.node_id);
    }
    if node.availability() == NodeAvailability::Active {
        let mut share = Share::default();
        let mine = store.tasks_of_node(&node.id);
        mine.filter(|it| {
            is_placed(it) && is_wanted(it) && it.misplaced.is_empty() && !oracle::is_bound(it)
        })
        .for_each(|it| share.add(it));
        let has = Share::of_node(node);
        assert!(share.is_within(&has), "{} has {has:?}, reserved {share:?}", node.id);
    }
}
