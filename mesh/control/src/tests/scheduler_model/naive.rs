//! The naive scheduler: asks every node for every task, and remembers nothing.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_api::{
    GenericResource, Node, NodeAvailability, NodeState, Placement, ResourceReservations, Task,
    TaskState, constraint, generic_resource,
};

use super::Rig;
use crate::Store;

/// Where the naive scheduler places each waiting task, or why it places it nowhere.
pub(super) fn schedule(rig: &Rig, store: &Store) -> BTreeMap<String, Result<Task, String>> {
    let mut tasks: Vec<Task> = store.tasks().map(|task| Task::clone(task)).collect();
    let waits = |task: &Task| {
        task.state() == TaskState::Pending && task.desired_state() <= TaskState::Complete
    };
    let order = |task: &Task| {
        let group = (task.service_id.clone(), task.spec_version);
        // Tasks that have a node already come first, by node.
        (Reverse(!task.node_id.is_empty()), task.node_id.clone(), group, task.slot, task.id.clone())
    };
    let mut waiting: Vec<usize> = (0..tasks.len()).filter(|at| waits(&tasks[*at])).collect();
    waiting.sort_by_key(|at| {
        let (bound, node, group, slot, id) = order(&tasks[*at]);
        if bound.0 { (bound, node, None, 0, id) } else { (bound, node, Some(group), slot, id) }
    });
    let mut results = BTreeMap::new();
    for at in waiting {
        let task = tasks[at].clone();
        let bound = task.node_id.clone();
        let mut counts: Vec<(usize, u32)> = (0..7).map(|filter| (filter, 0)).collect();
        let mut best: Option<(Vec<u64>, String)> = None;
        for node in store.nodes().filter(|node| bound.is_empty() || node.id == bound) {
            if let Some(filter) = fails(store, &tasks, &task, node) {
                counts[filter].1 += 1;
                continue;
            }
            let rank = (rank(rig, store, &tasks, &task, node), node.id.clone());
            if best.as_ref().is_none_or(|best| rank < *best) {
                best = Some(rank);
            }
        }
        if let Some((_, node)) = best {
            tasks[at].node_id.clone_from(&node);
            tasks[at].status.get_or_insert_default().state = TaskState::Assigned.into();
            claim(store, &mut tasks, at);
            results.insert(task.id, Ok(tasks[at].clone()));
        } else if bound.is_empty() || store.node(&bound).is_some() {
            results.insert(task.id, Err(words(counts)));
        }
    }
    results
}

/// Checks that the step did what was expected, and that no node has more tasks than it can hold.
pub(super) fn check(store: &Store, expected: BTreeMap<String, Result<Task, String>>) {
    let tasks: Vec<Task> = store.tasks().map(|task| Task::clone(task)).collect();
    for (id, expected) in expected {
        let task = store.task(&id).expect("tasks stay");
        match expected {
            Ok(wanted) => {
                assert_eq!(
                    task.state(),
                    TaskState::Assigned,
                    "{id} should be on {}",
                    wanted.node_id
                );
                assert_eq!(task.node_id, wanted.node_id, "{id}");
                assert_eq!((&task.generic, &task.ports), (&wanted.generic, &wanted.ports), "{id}");
                let (cpus, ssds, _) = free(&tasks, store.node(&task.node_id).unwrap());
                let wish = wish_of(task);
                assert!(wish.nano_cpus == 0 || cpus >= 0, "{id}: {cpus}");
                assert!(count_of(&wish, "SSD") == 0 || ssds >= 0, "{id}: {ssds}");
            }
            Err(reason) => {
                assert_eq!(task.state(), TaskState::Pending, "{id}");
                assert_eq!(task.unschedulable().unwrap().to_string(), reason, "{id}");
                let details = task.status.as_ref().unwrap().err.strip_prefix(&reason);
                assert!(details.is_some_and(|it| it.is_empty() || it.starts_with("; ")), "{id}");
            }
        }
    }
}

fn words(mut counts: Vec<(usize, u32)>) -> String {
    counts.sort_by_key(|(filter, count)| (Reverse(*count), *filter));
    let texts = counts.iter().filter(|(_, count)| *count > 0).map(|(filter, count)| {
        let nodes = format!("{count} node{}", if *count == 1 { "" } else { "s" });
        match filter {
            0 => format!("{nodes} not available for new tasks"),
            1 => format!("insufficient resources on {nodes}"),
            3 => format!("scheduling constraints not satisfied on {nodes}"),
            4 => format!("unsupported platform on {nodes}"),
            5 => format!("host-mode port already in use on {nodes}"),
            _ => "max replicas per node limit exceed".to_owned(),
        }
    });
    let texts: Vec<_> = texts.collect();
    if texts.is_empty() {
        "no suitable node".into()
    } else {
        format!("no suitable node ({})", texts.join("; "))
    }
}

/// Whether the task uses resources of its node.
pub(super) fn holds(task: &Task) -> bool {
    task.state() >= TaskState::Assigned && !task.state().is_terminal()
}

fn active_on<'t>(
    tasks: &'t [Task],
    task: &'t Task,
    node: &'t str,
) -> impl Iterator<Item = &'t Task> + 't {
    let active = |task: &&Task| holds(task) && task.desired_state() <= TaskState::Complete;
    let of_service = move |other: &&Task| other.service_id == task.service_id;
    tasks.iter().filter(move |other| other.node_id == node).filter(active).filter(of_service)
}

fn wish_of(task: &Task) -> ResourceReservations {
    let resources = task.spec.as_ref().and_then(|spec| spec.resources.clone());
    resources.and_then(|it| it.reservations).unwrap_or_default()
}

fn count_of(wish: &ResourceReservations, kind: &str) -> u64 {
    let of_kind = wish.generic.iter().filter(|it| it.kind == kind);
    let counts = of_kind.map(|it| match it.value {
        Some(generic_resource::Value::Discrete(count)) => count,
        _ => 0,
    });
    counts.sum()
}

/// Free CPUs, SSDs and names of GPUs. Negative if the node became smaller.
fn free(tasks: &[Task], node: &Node) -> (i128, i128, BTreeSet<String>) {
    let description = node.description.clone().unwrap_or_default();
    let mut ssds = 0;
    let mut gpus = BTreeSet::new();
    for it in &description.generic {
        match &it.value {
            Some(generic_resource::Value::Discrete(count)) => ssds += i128::from(*count),
            Some(generic_resource::Value::Named(name)) => {
                gpus.insert(name.clone());
            }
            None => {}
        }
    }
    let mut cpus = i128::from(description.nano_cpus);
    for task in tasks.iter().filter(|task| holds(task) && task.node_id == node.id) {
        cpus -= i128::from(wish_of(task).nano_cpus);
        for it in &task.generic {
            match &it.value {
                Some(generic_resource::Value::Discrete(count)) => ssds -= i128::from(*count),
                Some(generic_resource::Value::Named(name)) => {
                    gpus.remove(name);
                }
                None => {}
            }
        }
    }
    (cpus, ssds, gpus)
}

fn used_ports(tasks: &[Task], node: &str) -> BTreeSet<u32> {
    let of_node = tasks.iter().filter(|task| holds(task) && task.node_id == node);
    let ports = of_node.flat_map(|task| task.ports.iter().map(|port| port.published_port));
    ports.filter(|port| *port != 0).collect()
}

/// Index of the first filter that the node fails.
fn fails(store: &Store, tasks: &[Task], task: &Task, node: &Node) -> Option<usize> {
    let availability = node.spec.as_ref().map(|spec| spec.availability);
    let ready = node.status.as_ref().map(|status| status.state) == Some(NodeState::Ready.into());
    if !ready || availability != Some(NodeAvailability::Active.into()) {
        return Some(0);
    }
    let wish = wish_of(task);
    let (cpus, ssds, gpus) = free(tasks, node);
    let (want_ssds, want_gpus) = (count_of(&wish, "SSD"), count_of(&wish, "GPU"));
    if (wish.nano_cpus > 0 && i128::from(wish.nano_cpus) > cpus)
        || (want_ssds > 0 && i128::from(want_ssds) > ssds)
        || want_gpus > gpus.len() as u64
    {
        return Some(1);
    }
    let placement = placement_of(store, task);
    let constraints = constraint::parse(&placement.constraints).unwrap();
    if !constraint::matches(&constraints, node) {
        return Some(3);
    }
    if placement.platforms.iter().any(|platform| platform.architecture != "amd64") {
        return Some(4);
    }
    let used = used_ports(tasks, &node.id);
    if task.ports.iter().any(|port| used.contains(&port.published_port)) {
        return Some(5);
    }
    let own = active_on(tasks, task, &node.id).count() as u64;
    (placement.max_replicas > 0 && own >= placement.max_replicas).then_some(6)
}

fn placement_of(store: &Store, task: &Task) -> Placement {
    let spec = store.service(&task.service_id).and_then(|service| service.spec.clone());
    spec.and_then(|spec| spec.task).and_then(|task| task.placement.clone()).unwrap_or_default()
}

fn rank(rig: &Rig, store: &Store, tasks: &[Task], task: &Task, node: &Node) -> Vec<u64> {
    let value = |key: &str, node: &Node| constraint::spread_value(key, node).unwrap().to_owned();
    let recent = rig.failures.iter().filter(|(service, version, of, at)| {
        (service, *version, of) == (&task.service_id, task.spec_version, &node.id)
            && *at + Duration::from_secs(300) > rig.now
    });
    let mut rank = vec![u64::from(recent.count() >= 5)];
    let keys: Vec<_> =
        placement_of(store, task).preferences.into_iter().map(|it| it.spread).collect();
    for depth in 1..=keys.len() {
        let bucket =
            |node: &Node| keys[..depth].iter().map(|key| value(key, node)).collect::<Vec<_>>();
        let same = store.nodes().filter(|other| bucket(other) == bucket(node));
        rank.push(same.map(|other| active_on(tasks, task, &other.id).count() as u64).sum());
    }
    rank.push(active_on(tasks, task, &node.id).count() as u64);
    let active = |other: &&Task| {
        holds(other) && other.node_id == node.id && other.desired_state() <= TaskState::Complete
    };
    rank.push(tasks.iter().filter(active).count() as u64);
    rank
}

/// Reserves what the scheduler would.
fn claim(store: &Store, tasks: &mut [Task], at: usize) {
    let node = store.node(&tasks[at].node_id).unwrap();
    let others: Vec<Task> =
        tasks.iter().enumerate().filter(|(other, _)| *other != at).map(|it| it.1.clone()).collect();
    let (_, _, gpus) = free(&others, node);
    let wish = wish_of(&tasks[at]);
    let of = |kind: &str, value| GenericResource { kind: kind.into(), value: Some(value) };
    let names = gpus.into_iter().take(usize::try_from(count_of(&wish, "GPU")).unwrap());
    let mut generic: Vec<_> =
        names.map(|name| of("GPU", generic_resource::Value::Named(name))).collect();
    if count_of(&wish, "SSD") > 0 {
        generic.push(of("SSD", generic_resource::Value::Discrete(count_of(&wish, "SSD"))));
    }
    tasks[at].generic = generic;
    let mut used = used_ports(&others, &node.id);
    used.extend(tasks[at].ports.iter().map(|port| port.published_port));
    for port in tasks[at].ports.iter_mut().filter(|port| port.published_port == 0) {
        port.published_port = (30_000..).find(|port| !used.contains(port)).unwrap();
        used.insert(port.published_port);
    }
}
