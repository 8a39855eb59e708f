//! The scheduler: tasks are spread over the nodes, and say why if they fit nowhere.

use std::collections::BTreeMap;

use shoal_api::{Kind, LogDriver, NodeAvailability, NodeState, Obstacle, TaskState};

use super::scheduler_model::{Requirements, Rig, node, service};
use super::{Bed, session, spec};
use crate::Input;
use crate::draft::BATCH_OBJECTS;
use crate::role::Role;

const TOO_LARGE: &str = "a task reserves 5 CPUs, and no node has more than 4";

fn on_nodes(bed: &Bed, name: &str) -> BTreeMap<String, usize> {
    let mut counts = BTreeMap::new();
    for task in bed.live(name) {
        *counts.entry(task.node_id).or_default() += 1;
    }
    counts
}

#[test]
fn a_services_tasks_spread_over_the_nodes() {
    let mut bed = Bed::new(3);
    bed.create(spec("web", 7, &[])).unwrap();
    let counts: Vec<_> = on_nodes(&bed, "web").into_values().collect();
    assert_eq!(counts, [3, 2, 2]);
}

#[test]
fn among_equals_the_emptier_node_wins() {
    let mut bed = Bed::new(3);
    bed.create(spec("a", 1, &[])).unwrap();
    bed.create(spec("b", 1, &[])).unwrap();
    bed.create(spec("c", 1, &[])).unwrap();
    assert_eq!(bed.live("b")[0].node_id, "n2");
    assert_eq!(bed.live("c")[0].node_id, "n3");
}

#[test]
fn a_task_without_a_node_waits_and_says_why() {
    let mut bed = Bed::new(1);
    bed.update_node("n1", |spec| spec.set_availability(NodeAvailability::Pause));
    bed.create(spec("web", 1, &[])).unwrap();
    let task = bed.live("web").remove(0);
    assert_eq!(task.state(), TaskState::Pending);
    let err = "no suitable node (1 node not available for new tasks)";
    assert_eq!(task.status.unwrap().err, err);
    bed.update_node("n1", |spec| spec.set_availability(NodeAvailability::Active));
    let task = bed.live("web").remove(0);
    assert_eq!((task.state(), task.node_id.as_str()), (TaskState::Assigned, "n1"));
    assert_eq!(task.status.unwrap().err, "");
}

#[test]
fn a_log_driver_that_only_an_engine_has_waits_for_a_node_with_one() {
    let mut bed = Bed::new(1);
    for name in ["gelf", "syslog"] {
        let mut logging = spec(name, 1, &[]);
        let driver = LogDriver { name: name.into(), ..LogDriver::default() };
        logging.task.as_mut().unwrap().log_driver = Some(driver);
        bed.create(logging).unwrap();
    }
    let err = "no suitable node (missing plugin on 1 node)";
    assert_eq!(bed.live("gelf")[0].status.as_ref().unwrap().err, err);
    assert_eq!(bed.live("syslog")[0].node_id, "n1");
}

/// The node says what keeps it from running new tasks.
fn meets(bed: &mut Bed, node: &str, obstacle: Obstacle) {
    let (session_id, caller) = (session(node), node.to_owned());
    bed.step(vec![Input::Obstacle { session_id, caller, obstacle }]);
}

#[test]
fn a_node_that_cannot_run_tasks_gets_none_until_it_can() {
    let mut bed = Bed::new(2);
    meets(&mut bed, "n1", Obstacle::DiskFull);
    bed.create(spec("web", 3, &[])).unwrap();
    assert_eq!(on_nodes(&bed, "web"), [("n2".to_owned(), 3)].into());
    meets(&mut bed, "n2", Obstacle::NoRuntime);
    let mut image = spec("image", 1, &[]);
    image.task.as_mut().unwrap().container.as_mut().unwrap().image = "nginx".into();
    bed.create(image).unwrap();
    let err = "no suitable node (disk full on 1 node; no Docker Engine responds on 1 node)";
    assert_eq!(bed.live("image")[0].status.as_ref().unwrap().err, err);
    bed.create(spec("directory", 1, &[])).unwrap();
    assert_eq!(bed.live("directory")[0].node_id, "n2", "a directory needs no engine");
    assert_eq!(on_nodes(&bed, "web").len(), 1, "tasks stay");
    // Whoever speaks for another node is not heard.
    let (session_id, caller) = (session("n1"), "n2".to_owned());
    bed.step(vec![Input::Obstacle { session_id, caller, obstacle: Obstacle::None }]);
    assert_eq!(bed.live("image")[0].state(), TaskState::Pending);
    meets(&mut bed, "n1", Obstacle::None);
    assert_eq!(bed.live("image")[0].node_id, "n1");
}

#[test]
fn many_waiting_tasks_are_placed_in_batches_of_a_size_when_a_node_comes() {
    let mut bed = Bed::with_subnet(1, "10.4.0.0/16");
    bed.update_node("n1", |spec| spec.set_availability(NodeAvailability::Pause));
    bed.create(spec("web", 2_500, &[])).unwrap();
    assert!(bed.live("web").iter().all(|task| task.state() == TaskState::Pending));
    bed.update_node("n1", |spec| spec.set_availability(NodeAvailability::Active));
    let placed = bed.live("web").iter().filter(|task| task.node_id == "n1").count();
    assert_eq!(placed, 2_500);
    // The objects that go with the tasks: service, network, cluster, node.
    let (changes, _) = bed.largest;
    assert!(changes <= BATCH_OBJECTS + 4, "{changes}");
}

/// Nodes `n1`, … with these values of the label `zone`; empty for no label.
fn rig(zones: &[&str]) -> Rig {
    let mut rig = Rig::new();
    for (number, zone) in (1..).zip(zones) {
        let labels = [("zone", *zone)];
        let labels = if zone.is_empty() { &[][..] } else { &labels };
        rig.put_node(node(&format!("n{number}"), labels, 4, 2, &["gpu-b", "gpu-a"]));
    }
    rig
}

fn nodes_of(rig: &Rig) -> Vec<&str> {
    rig.store.tasks().map(|task| task.node_id.as_str()).collect()
}

/// Places two tasks of one service. Checks where the first goes, and why the second waits.
fn check_second(zones: &[&str], requirements: &Requirements, expected: (&str, &str)) {
    let mut rig = rig(zones);
    rig.put_service(service("web", requirements));
    rig.add_tasks("web", &["", ""]);
    let [first, second] =
        ["t00001", "t00002"].map(|id| rig.store.task(id).unwrap().node_id.clone());
    assert_eq!((first.as_str(), second.as_str()), (expected.0, ""), "{requirements:?}");
    assert_eq!(rig.err("t00002"), expected.1, "{requirements:?}");
}

/// The error of a task for which the only node has too little free.
fn short(reserved: &str, free: &str) -> String {
    format!(
        "no suitable node (insufficient resources on 1 node); \
         a task reserves {reserved}, more than is free: n1 has {free}"
    )
}

#[test]
fn a_task_that_fits_nowhere_says_which_filters_how_many_nodes_failed() {
    let err = short("3 CPUs", "1 CPUs");
    check_second(&["a"], &Requirements { cpus: 3, ..Requirements::default() }, ("n1", &err));
    check_second(
        &["a"],
        &Requirements { ssds: 2, ..Requirements::default() },
        ("n1", &short("2 SSD", "0 SSD")),
    );
    check_second(
        &["a"],
        &Requirements { gpus: 2, ..Requirements::default() },
        ("n1", &short("2 GPU", "0 GPU")),
    );
    let err = "no suitable node (host-mode port already in use on 1 node)";
    check_second(
        &["a"],
        &Requirements { host_ports: vec![8080], ..Requirements::default() },
        ("n1", err),
    );
    let err = "no suitable node (max replicas per node limit exceed)";
    check_second(&["a"], &Requirements { max_replicas: 1, ..Requirements::default() }, ("n1", err));
    let in_a = Requirements {
        constraints: vec!["node.labels.zone==a"],
        cpus: 3,
        ..Requirements::default()
    };
    let err = "no suitable node (scheduling constraints not satisfied on 2 nodes; \
               insufficient resources on 1 node); \
               a task reserves 3 CPUs, more than is free: n2 has 1 CPUs";
    check_second(&["b", "a", ""], &in_a, ("n2", err));
    let arm = Requirements { arch: "arm64", ..Requirements::default() };
    let err = "no suitable node (unsupported platform on 2 nodes); \
               no node has a platform of the image (/arm64): available values are linux/x86_64";
    check_second(&["a", "b"], &arm, ("", err));
}

#[test]
fn what_is_reserved_is_free_again_when_the_task_ended_and_not_before() {
    let mut rig = rig(&["a"]);
    rig.put_service(service("web", &Requirements { cpus: 3, gpus: 1, ..Requirements::default() }));
    rig.add_tasks("web", &["", ""]);
    rig.step(|draft| {
        draft.edit_task("t00001", |task| task.set_desired_state(TaskState::Shutdown));
    });
    assert_eq!(nodes_of(&rig), ["n1", ""], "it still runs");
    rig.end_task("t00001", TaskState::Shutdown);
    assert_eq!(nodes_of(&rig), ["n1", "n1"]);
    assert_eq!(rig.err("t00002"), "");
}

#[test]
fn named_resources_are_handed_out_by_name() {
    let mut rig = rig(&["a"]);
    rig.put_service(service("web", &Requirements { gpus: 1, ..Requirements::default() }));
    rig.add_tasks("web", &["", ""]);
    let names = rig.store.tasks().map(|task| format!("{:?}", task.generic[0].value));
    let names: Vec<_> = names.collect();
    assert_eq!(names, ["Some(Named(\"gpu-a\"))", "Some(Named(\"gpu-b\"))"]);
}

#[test]
fn host_ports_are_chosen_per_node_and_beside_what_services_publish() {
    let mut rig = rig(&["a", "b"]);
    let mut published =
        service("published", &Requirements { host_ports: vec![30_000], ..Requirements::default() });
    let port = &mut published.endpoint.as_mut().unwrap().ports[0];
    port.publish_mode = 0;
    let ports = vec![*port];
    rig.step(|draft| {
        let (id, spec) = ("published".into(), Some(published));
        draft.put(shoal_api::Service { id, spec, ports, ..shoal_api::Service::default() });
    });
    rig.put_service(service(
        "web",
        &Requirements { host_ports: vec![0, 30_001, 0], ..Requirements::default() },
    ));
    rig.add_tasks("web", &["", ""]);
    for task in rig.store.tasks() {
        let ports: Vec<_> = task.ports.iter().map(|port| port.published_port).collect();
        assert_eq!(ports, [30_002, 30_001, 30_003], "{}", task.node_id);
    }
}

#[test]
fn a_task_needs_its_own_host_ports_whatever_those_wait_for_that_are_of_an_earlier_spec() {
    let mut rig = rig(&["a"]);
    let ports = |port| Requirements { host_ports: vec![port], ..Requirements::default() };
    rig.put_service(service("other", &ports(9_001)));
    rig.add_tasks("other", &[""]);
    rig.put_service(service("web", &ports(9_001)));
    rig.add_tasks("web", &["n1", ""]);
    rig.put_service(service("web", &ports(9_002)));
    rig.add_tasks("web", &["n1", ""]);
    let states: Vec<_> = rig.store.tasks().map(|task| task.state()).collect();
    let (waits, placed) = (TaskState::Pending, TaskState::Assigned);
    assert_eq!(states, [placed, waits, waits, placed, waits]);
}

#[test]
fn a_nodes_own_ports_are_taken() {
    let mut rig = rig(&["a"]);
    let mut manager = rig.store.node("n1").unwrap().as_ref().clone();
    let addr = "10.0.0.1:2377".to_owned();
    manager.manager = Some(shoal_api::ManagerStatus { raft_id: 1, addr });
    rig.put_node(manager);
    rig.put_service(service(
        "web",
        &Requirements { host_ports: vec![2_377], ..Requirements::default() },
    ));
    rig.add_tasks("web", &[""]);
    let err = "no suitable node (host-mode port already in use on 1 node)";
    assert_eq!(rig.err("t00001"), err);
}

#[test]
fn tasks_spread_evenly_over_labels_however_many_nodes_have_them() {
    let mut rig = rig(&["a", "a", "a", "b", "b", "", "c"]);
    rig.put_service(service(
        "web",
        &Requirements { spread: vec!["node.labels.zone"], ..Requirements::default() },
    ));
    rig.add_tasks("web", &[""; 26]);
    let count = |nodes: &[&str]| nodes_of(&rig).iter().filter(|node| nodes.contains(node)).count();
    let zones = [&["n1", "n2", "n3"][..], &["n4", "n5"], &["n6"], &["n7"]].map(count);
    assert!(zones.iter().all(|tasks| (6..=7).contains(tasks)), "{zones:?}");
    assert_eq!(zones.iter().sum::<usize>(), 26);
    let in_a = ["n1", "n2", "n3"].map(|node| count(&[node]));
    assert!(in_a.iter().all(|tasks| (2..=3).contains(tasks)), "{in_a:?}");
}

#[test]
fn a_node_that_fails_a_spec_five_times_is_taken_last_for_that_spec_only() {
    let mut rig = rig(&["a", "b"]);
    rig.put_service(service("web", &Requirements::default()));
    rig.put_service(service("db", &Requirements::default()));
    for _ in 0..5 {
        let task = rig.pending("web", "n1");
        let id = task.id.clone();
        rig.step(|draft| draft.put(task));
        rig.end_task(&id, TaskState::Failed);
    }
    let before = rig.store.tasks().count();
    rig.add_tasks("web", &["", ""]);
    rig.add_tasks("db", &[""]);
    assert_eq!(nodes_of(&rig)[before..], ["n2", "n2", "n1"]);
    // A new leader reads the store.
    rig.scheduler = crate::scheduler::Scheduler::default();
    rig.scheduler.reset(&rig.store);
    rig.add_tasks("web", &[""]);
    assert_eq!(nodes_of(&rig)[before + 3..], ["n2"]);
    rig.now = rig.now + std::time::Duration::from_secs(301);
    rig.add_tasks("web", &[""]);
    assert_eq!(nodes_of(&rig)[before + 4..], ["n1"]);
}

#[test]
fn a_task_that_has_its_node_waits_for_that_one() {
    let mut rig = rig(&["a", "b"]);
    rig.put_service(service("web", &Requirements { cpus: 3, ..Requirements::default() }));
    rig.add_tasks("web", &["n1", "n1"]);
    assert_eq!(rig.store.task("t00001").unwrap().state(), TaskState::Assigned);
    let err = "no suitable node (insufficient resources on 1 node); \
               a task reserves 3 CPUs, more than is free";
    assert_eq!(rig.err("t00002"), err);
    rig.end_task("t00001", TaskState::Complete);
    assert_eq!(rig.store.task("t00002").unwrap().state(), TaskState::Assigned);
    rig.add_tasks("web", &["n3"]);
    assert_eq!(rig.store.task("t00003").unwrap().state(), TaskState::Pending);
    rig.put_node(node("n3", &[], 4, 0, &[]));
    assert_eq!(rig.store.task("t00003").unwrap().state(), TaskState::Assigned);
}

#[test]
fn a_changed_placement_counts_for_what_waits() {
    let mut rig = rig(&["a", "b"]);
    rig.put_service(service(
        "web",
        &Requirements { constraints: vec!["node.id==n9"], ..Requirements::default() },
    ));
    rig.add_tasks("web", &[""]);
    let err = "no suitable node (scheduling constraints not satisfied on 2 nodes); \
               no node meets node.id==n9: available values are n1, n2";
    assert_eq!(rig.err("t00001"), err);
    rig.put_service(service(
        "web",
        &Requirements { constraints: vec!["node.id==n8"], ..Requirements::default() },
    ));
    assert_eq!(rig.err("t00001"), err.replace("n9", "n8"));
    rig.put_service(service(
        "web",
        &Requirements { constraints: vec!["node.id==n2"], ..Requirements::default() },
    ));
    assert_eq!(nodes_of(&rig), ["n2"]);
}

#[test]
fn a_task_that_fits_nowhere_costs_nothing_until_a_node_changes() {
    let mut rig = rig(&["a", "b"]);
    rig.put_service(service("web", &Requirements { cpus: 5, ..Requirements::default() }));
    rig.add_tasks("web", &["", ""]);
    assert_eq!(rig.step(|_| {}), 0);
    assert!(!rig.scheduler.has_more() && rig.scheduler.deadline().is_none());
    // The node changes in a way that does not concern the tasks.
    let mut other = rig.store.node("n1").unwrap().as_ref().clone();
    other.number = 7;
    assert_eq!(rig.step(|draft| draft.put(other)), 1);
    let mut down = rig.store.node("n1").unwrap().as_ref().clone();
    down.status.as_mut().unwrap().set_state(NodeState::Down);
    assert_eq!(rig.step(|draft| draft.put(down)), 3);
    let err = "no suitable node (1 node not available for new tasks; \
               insufficient resources on 1 node)";
    assert_eq!(rig.err("t00001"), format!("{err}; {TOO_LARGE}"));
    rig.step(|draft| draft.remove(Kind::Node, "n1"));
    let err = "no suitable node (insufficient resources on 1 node)";
    assert_eq!(rig.err("t00002"), format!("{err}; {TOO_LARGE}"));
}

#[test]
fn a_shortage_is_told_with_what_the_suitable_nodes_have_free() {
    let mut rig = rig(&["a", "a", "b"]);
    for (node, cpus) in [("n1", 3), ("n2", 2), ("n3", 4)] {
        rig.put_service(service(node, &Requirements { cpus, gpus: 1, ..Requirements::default() }));
        rig.add_tasks(node, &[node]);
    }
    let mut check = |name, requirements: Requirements, expected: &str| {
        rig.put_service(service(
            name,
            &Requirements { constraints: vec!["node.labels.zone==a"], ..requirements },
        ));
        rig.add_tasks(name, &[""]);
        let task = rig.store.tasks_of_service(name).next().unwrap();
        let err = "no suitable node (insufficient resources on 3 nodes); a task reserves";
        assert_eq!(rig.err(&task.id), format!("{err} {expected}"));
    };
    let expected = "3 CPUs, more than is free: n2 has 2 CPUs, n1 has 1 CPUs";
    check("cpus", Requirements { cpus: 3, ..Requirements::default() }, expected);
    let expected = "1 CPUs and 2 GPU, more than is free: \
                    n1 has 1 CPUs and 1 GPU, n2 has 2 CPUs and 1 GPU";
    check("both", Requirements { cpus: 1, gpus: 2, ..Requirements::default() }, expected);
}

#[test]
fn a_task_awaits_capacity_only_if_the_end_of_others_would_help() {
    let check = |requirements: Requirements, node: &str, expected: bool| {
        let mut rig = rig(&["a"]);
        rig.put_service(service("web", &requirements));
        rig.add_tasks("web", &[node, node]);
        let reason = rig.store.task("t00002").unwrap().unschedulable().unwrap();
        assert_eq!(reason.awaits_capacity, expected, "{requirements:?}");
    };
    for node in ["", "n1"] {
        check(Requirements { cpus: 3, ..Requirements::default() }, node, true);
        check(Requirements { host_ports: vec![80], ..Requirements::default() }, node, true);
        check(Requirements { max_replicas: 1, ..Requirements::default() }, node, true);
        check(Requirements { cpus: 5, ..Requirements::default() }, node, false);
        check(Requirements { arch: "arm64", ..Requirements::default() }, node, false);
    }
    check(
        Requirements { ssds: 3, constraints: vec!["node.id==n9"], ..Requirements::default() },
        "",
        false,
    );
}

#[test]
fn free_resources_in_a_reason_are_rewritten_at_an_interval() {
    let mut rig = rig(&["a"]);
    rig.put_service(service("small", &Requirements { cpus: 1, ..Requirements::default() }));
    rig.add_tasks("small", &[""]);
    rig.put_service(service("large", &Requirements { cpus: 4, ..Requirements::default() }));
    rig.add_tasks("large", &[""]);
    let told = rig.store.task("t00002").unwrap().clone();
    rig.add_tasks("small", &[""]);
    rig.add_tasks("small", &[""]);
    assert_eq!(rig.store.task("t00002"), Some(&told));
    assert_eq!(rig.err("t00002"), short("4 CPUs", "3 CPUs"));
    rig.now = rig.scheduler.deadline().unwrap();
    assert_eq!(rig.step(|_| {}), 1);
    assert_eq!(rig.err("t00002"), short("4 CPUs", "1 CPUs"));
    let since = |task: &shoal_api::Task| task.status.as_ref().unwrap().timestamp_ns;
    assert_eq!(since(rig.store.task("t00002").unwrap()), since(&told));
    assert_eq!((rig.step(|_| {}), rig.scheduler.deadline()), (0, None));
}

#[test]
fn the_details_of_many_services_are_rewritten_in_turns_at_20_tasks_a_second() {
    let mut rig = rig(&["a"]);
    rig.put_service(service("small", &Requirements { cpus: 1, ..Requirements::default() }));
    rig.add_tasks("small", &[""]);
    for name in (0..100).map(|number| format!("large{number}")) {
        rig.put_service(service(&name, &Requirements { cpus: 4, ..Requirements::default() }));
        rig.add_tasks(&name, &["", ""]);
    }
    rig.add_tasks("small", &[""]);
    let (start, mut written) = (rig.scheduler.deadline().unwrap(), 0);
    while let Some(deadline) = rig.scheduler.deadline() {
        rig.now = deadline;
        assert!(deadline >= start + std::time::Duration::from_millis(50) * written);
        assert_eq!(rig.step(|_| {}), 2);
        written += 2;
    }
    assert_eq!(written, 200);
}

#[test]
fn a_task_whose_only_eligible_node_is_down_does_not_blame_the_resources_of_others() {
    let mut rig = rig(&["a", "b"]);
    rig.put_service(service("full", &Requirements { cpus: 4, ..Requirements::default() }));
    rig.add_tasks("full", &["n1"]);
    let mut down = rig.store.node("n2").unwrap().as_ref().clone();
    down.status.as_mut().unwrap().set_state(NodeState::Down);
    rig.put_node(down);
    let constraints = vec!["node.id==n2"];
    rig.put_service(service("web", &Requirements { cpus: 1, constraints, ..<_>::default() }));
    rig.add_tasks("web", &[""]);
    let err = rig.err("t00002");
    assert!(err.ends_with("); the eligible nodes are down, paused or drained: n2"), "{err}");
}

#[test]
fn a_shortage_names_the_node_with_most_free_memory_first() {
    let mut rig = rig(&["a", "a"]);
    for (name, node, mib) in [("one", "n1", 768), ("two", "n2", 512), ("web", "", 1_000)] {
        let mut spec = service(name, &Requirements::default());
        let resources = spec.task.as_mut().unwrap().resources.as_mut().unwrap();
        resources.reservations.as_mut().unwrap().memory_bytes = mib << 20;
        rig.put_service(spec);
        rig.add_tasks(name, &[node]);
    }
    let err = rig.err("t00003");
    assert!(err.ends_with(": n2 has 512MiB of memory, n1 has 256MiB of memory"), "{err}");
}

#[test]
fn a_new_leader_writes_a_reason_only_where_an_earlier_release_stored_none() {
    let mut rig = rig(&["a"]);
    rig.put_service(service("web", &Requirements { max_replicas: 1, ..Requirements::default() }));
    rig.add_tasks("web", &["", ""]);
    rig.scheduler.reset(&rig.store);
    assert_eq!(rig.step(|_| {}), 0);
    rig.step(|draft| {
        draft.edit_task("t00002", |task| task.unschedulable = None);
    });
    rig.scheduler.reset(&rig.store);
    assert_eq!(rig.step(|_| {}), 1);
    assert!(crate::scheduler::waits_for_its_service(rig.store.task("t00002").unwrap()));
    rig.end_task("t00001", TaskState::Complete);
    assert_eq!(rig.store.task("t00002").unwrap().unschedulable, None);
}

#[test]
fn a_large_group_that_fits_nowhere_is_told_why_at_a_pace() {
    let mut rig = rig(&["a"]);
    let mut down = rig.store.node("n1").unwrap().as_ref().clone();
    rig.put_service(service("web", &Requirements { cpus: 5, ..Requirements::default() }));
    rig.add_tasks("web", &vec![""; 3 * BATCH_OBJECTS]);
    down.status.as_mut().unwrap().set_state(NodeState::Down);
    // The tasks were told a reason when they came. They are told the new one three seconds later.
    assert_eq!(rig.step(|draft| draft.put(down)), 1);
    let deadline = rig.scheduler.deadline().unwrap();
    assert_eq!(deadline, rig.now + std::time::Duration::from_secs(3));
    rig.now = deadline;
    let mut batches = Vec::new();
    loop {
        batches.push(rig.step(|_| {}));
        if !rig.scheduler.has_more() {
            break;
        }
    }
    assert_eq!(batches, [BATCH_OBJECTS; 3]);
    let err = format!("no suitable node (1 node not available for new tasks); {TOO_LARGE}");
    assert!(rig.store.tasks().all(|task| task.status.as_ref().unwrap().err == err));
}

#[test]
fn services_take_turns_when_a_batch_is_full() {
    let mut rig = rig(&["a", "b"]);
    for name in ["a", "b"] {
        rig.put_service(service(
            name,
            &Requirements { constraints: vec!["node.id==n3"], ..Requirements::default() },
        ));
        rig.add_tasks(name, &vec![""; 3 * BATCH_OBJECTS / 2]);
    }
    let placed = |rig: &Rig, name: &str| {
        let tasks = rig.store.tasks_of_service(name);
        tasks.filter(|task| task.state() == TaskState::Assigned).count()
    };
    let mut history = Vec::new();
    rig.put_node(node("n3", &[], 4, 0, &[]));
    loop {
        history.push((placed(&rig, "a"), placed(&rig, "b")));
        if !rig.scheduler.has_more() {
            break;
        }
        rig.step(|_| {});
    }
    assert_eq!(history.len(), 4, "{history:?}");
    let (a, b) = history[1];
    assert!(a < 3 * BATCH_OBJECTS / 2 && b > 0, "{history:?}");
    assert_eq!(*history.last().unwrap(), (3 * BATCH_OBJECTS / 2, 3 * BATCH_OBJECTS / 2));
}
