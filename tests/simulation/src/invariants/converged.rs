//! Once all is healed, the cluster does what its specs say.
//!
//! * Every service has the right slots. Each is filled by a task of the present spec that runs, or
//!   that fits on no node and says so, or is finished as the restart policy allows.
//! * Nothing else runs.
//! * All promotions, demotions and rotations of the root are complete.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_api::{NodeState, Service, ServiceMode, Task, TaskState, UpdateState};
use shoal_control::Store;

use super::placement::brief;
use crate::agent::Agent;
use crate::oracle::{self, SlotTuple, could_take, is_wanted, update_state};

type Slots = BTreeMap<SlotTuple, Vec<Arc<Task>>>;

pub fn check(store: &Store, agents: &[&Agent]) {
    assert!(store.nodes().all(|node| node.state() == NodeState::Ready), "all nodes are ready");
    for node in store.nodes() {
        assert_eq!(node.certified_role(), node.role(), "{}", node.id);
    }
    let root = store.cluster().and_then(|cluster| cluster.root_ca.as_ref()).expect("a root");
    assert_eq!(root.rotation, None, "the roll-over came to its end");
    let mut running = BTreeSet::new();
    for service in store.services() {
        assert!(!service.pending_delete, "{} is still there", service.name());
        let slots = oracle::slots(store, service);
        let wanted = slots.values().flatten().filter(|task| is_wanted(task));
        for task in wanted {
            let lacks_files = agents.iter().any(|agent| agent.lacks_files(&task.id));
            if !lacks_files {
                settled(store, service, task);
            }
            if task.state() == TaskState::Running || lacks_files {
                running.insert((task.node_id.clone(), task.id.clone()));
            }
        }
        complete(store, agents, service, &slots);
        up_to_date(agents, service, &slots);
    }
    let really: BTreeSet<_> = agents.iter().flat_map(|agent| agent.live_tasks()).collect();
    assert_eq!(really, running, "what runs is what should");
}

/// Whether a task waits for a node, or on its node for files that a user has deleted.
pub fn waits(agents: &[&Agent], task: &Task) -> bool {
    task.state() == TaskState::Pending || agents.iter().any(|it| it.lacks_files(&task.id))
}

/// Checks that a wanted task runs, has completed, or cannot be placed.
fn settled(store: &Store, service: &Service, task: &Task) {
    match (task.state(), task.desired_state()) {
        (TaskState::Running, TaskState::Running) if !oracle::is_job(service) => {}
        (TaskState::Complete, TaskState::Complete) => {}
        (TaskState::Pending, _) => {
            let err = task.status.as_ref().map_or("", |status| &status.err);
            assert!(err.starts_with("no suitable node ("), "{} waits: {err:?}", task.name());
            let node = store.nodes().find(|node| {
                let own = task.node_id.is_empty() || task.node_id == node.id;
                own && could_take(store, service, task, node)
                    && !oracle::lacks_data(store, task, node)
            });
            let node = node.map(|node| &node.id);
            assert_eq!(node, None, "{} waits though it fits: {err}", task.name());
        }
        other => panic!("{} on {}: {other:?}", task.name(), task.node_id),
    }
}

/// Checks that the service has as many slots as it should.
fn complete(store: &Store, agents: &[&Agent], service: &Service, slots: &Slots) {
    let filled = |tasks: &Vec<Arc<Task>>| {
        let newest = tasks.last().expect("a slot has tasks");
        let is_withdrawn = newest.spec_version < service.spec_version;
        tasks.iter().any(|task| is_wanted(task))
            || (newest.desired_state() == TaskState::Shutdown
                && (oracle::may_be_finished(service, newest)
                    || is_withdrawn
                        && tasks.iter().any(|task| oracle::may_be_finished(service, task))))
    };
    let waits = slots.values().flatten().any(|task| waits(agents, task));
    let count = slots.values().filter(|tasks| filled(tasks)).count() as u64;
    match service.mode() {
        ServiceMode::Replicated => {
            // A slot that was finished under an earlier policy need not be filled.
            let wanted = slots.values().filter(|tasks| tasks.iter().any(|it| is_wanted(it)));
            let must = wanted.count() as u64..=count;
            assert!(must.contains(&service.replicas()), "{}: {must:?}", service.name());
        }
        ServiceMode::ReplicatedJob => {
            let all = count == service.replicas();
            assert!(all || waits, "{}: {count} of {}", service.name(), service.replicas());
        }
        ServiceMode::Global | ServiceMode::GlobalJob => {
            for node in store.nodes() {
                let tasks = slots.iter().find(|(slot, _)| slot.node == node.id);
                let has = tasks.is_some_and(|(_, tasks)| filled(tasks));
                let meets = oracle::meets(service, node);
                let joined = node.meta.map_or(0, |meta| meta.created_at_ns);
                let in_time = service.job_status.is_none_or(|job| joined <= job.started_at_ns);
                let names: Vec<_> =
                    tasks.iter().flat_map(|(_, tasks)| tasks.iter()).map(|it| brief(it)).collect();
                let name = service.name();
                assert!(has || !meets || !in_time, "{name} on {}: {names:?}", node.id);
                let wanted = |task: &Arc<Task>| is_wanted(task) && !task.state().is_terminal();
                let runs = tasks.is_some_and(|(_, tasks)| tasks.iter().any(wanted));
                assert!(meets || !runs, "{} on {}", service.name(), node.id);
            }
        }
    }
}

/// Checks that no slot has a task of an older spec, unless the update was paused, failed there, or
/// waits for a node or for a member that has exited for good.
fn up_to_date(agents: &[&Agent], service: &Service, slots: &Slots) {
    let paused = [UpdateState::Paused, UpdateState::RollbackPaused];
    let waits = slots.values().flatten().any(|task| waits(agents, task));
    let has_exited = |tasks: &Vec<Arc<Task>>| !tasks.iter().any(|task| is_wanted(task));
    let waits = waits || service.member_wait().is_some() && slots.values().any(has_exited);
    if oracle::is_job(service) || waits || paused.contains(&update_state(service)) {
        return;
    }
    assert!(!oracle::is_unfinished(service), "{}: {:?}", service.name(), service.update_status);
    let spec = service.spec.as_ref().and_then(|spec| spec.task.as_ref()).expect("it has tasks");
    for tasks in slots.values() {
        let failed = tasks.iter().any(|task| task.by_update && !is_wanted(task));
        for task in tasks.iter().filter(|task| is_wanted(task)) {
            let own = task.spec.as_ref().expect("tasks have specs");
            let same = own.container == spec.container && own.force_update == spec.force_update;
            assert!(same || failed, "{} on {} is of an older spec", task.name(), task.node_id);
        }
        let live = tasks.iter().filter(|task| is_wanted(task)).count();
        assert!(live <= 1, "{} has two in a slot", service.name());
    }
}
