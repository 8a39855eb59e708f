//! Updates with `start-first` where no node has room for both tasks of a slot.

use std::collections::BTreeSet;
use std::time::Duration;

use shoal_api::{
    NetworkAttachmentConfig, NodeDescription, Placement, PortConfig, PublishMode,
    ResourceReservations, ServiceMode, ServiceSpec, Task, TaskState, UpdateState,
};

use super::replicated::{running, slots};
use super::update::{force, go_on, of, start_first, status, stop_all};
use super::{Bed, opened, session, spec};
use crate::Input;

const GIB: u64 = 1 << 30;

/// A cluster whose nodes have 4 GiB each.
fn with_memory(nodes: u32) -> Bed {
    let mut bed = Bed::new(nodes);
    for number in 1..=nodes {
        let node = format!("n{number}");
        let mut input = opened(&session(&node), &node, "");
        if let Input::SessionOpened { request, .. } = &mut input {
            let memory_bytes = 4 * GIB;
            request.description = Some(NodeDescription { memory_bytes, ..<_>::default() });
        }
        bed.step(vec![input]);
    }
    bed
}

/// Tasks that each reserve so much memory.
fn reserving(name: &str, replicas: u64, memory_bytes: u64) -> ServiceSpec {
    let mut spec = spec(name, replicas, &[]);
    reserve(&mut spec, memory_bytes);
    spec.update = Some(start_first(1));
    spec
}

fn reserve(spec: &mut ServiceSpec, memory_bytes: u64) {
    let reservations = ResourceReservations { memory_bytes, ..<_>::default() };
    let task = spec.task.as_mut().unwrap();
    task.resources.get_or_insert_default().reservations = Some(reservations);
}

/// Tasks that each have port 9000 of their node.
fn with_host_port(name: &str, replicas: u64) -> ServiceSpec {
    let mut spec = spec(name, replicas, &[(9_000, 80)]);
    let ports: &mut Vec<PortConfig> = &mut spec.endpoint.as_mut().unwrap().ports;
    ports[0].set_publish_mode(PublishMode::Host);
    spec.update = Some(start_first(1));
    spec
}

fn err(task: &Task) -> &str {
    task.status.as_ref().map_or("", |status| &status.err)
}

#[test]
fn a_host_port_passes_to_the_new_task_while_the_old_one_serves() {
    for mode in [ServiceMode::Replicated, ServiceMode::Global] {
        let mut bed = Bed::new(2);
        bed.create(ServiceSpec { mode: mode.into(), ..with_host_port("web", 2) }).unwrap();
        bed.create(with_host_port("other", 1)).unwrap();
        bed.run_all("web");
        bed.pass(Duration::from_secs(1));
        force(&mut bed);
        for _ in 0..20 {
            let serving = bed.live("web").into_iter().filter(|it| it.state() == TaskState::Running);
            let nodes: BTreeSet<_> = serving.map(|task| task.node_id).collect();
            assert_eq!(nodes.len(), 2, "each node serves all the time");
            assert_eq!(
                err(&bed.live("other")[0]),
                "no suitable node (host-mode port already in use on 2 nodes)"
            );
            bed.pass(Duration::from_secs(1));
            go_on(&mut bed);
        }
        assert_eq!((of(&bed, 1).len(), of(&bed, 2).len()), (0, 2));
        assert_eq!(status(&bed).state(), UpdateState::Completed);
    }
}

#[test]
fn an_old_task_stops_first_if_no_node_has_memory_for_both() {
    for mode in [ServiceMode::Replicated, ServiceMode::Global] {
        let mut bed = with_memory(2);
        bed.create(ServiceSpec { mode: mode.into(), ..reserving("web", 2, 3 * GIB) }).unwrap();
        bed.run_all("web");
        bed.create(reserving("other", 1, 2 * GIB)).unwrap();
        bed.pass(Duration::from_secs(1));
        force(&mut bed);
        // The new task has its place already, so that no other takes it.
        let new = of(&bed, 2).remove(0);
        assert_eq!((new.state(), new.desired_state()), (TaskState::Assigned, TaskState::Ready));
        assert_eq!(of(&bed, 1).len(), 1, "one at a time");
        stop_all(&mut bed);
        assert_eq!(of(&bed, 2)[0].desired_state(), TaskState::Running);
        assert_eq!(bed.live("other")[0].state(), TaskState::Pending);
        for _ in 0..20 {
            bed.pass(Duration::from_secs(1));
            go_on(&mut bed);
        }
        assert_eq!((of(&bed, 1).len(), of(&bed, 2).len()), (0, 2));
        assert_eq!(status(&bed).state(), UpdateState::Completed);
        assert_eq!(bed.live("other")[0].state(), TaskState::Pending);
    }
}

#[test]
fn nothing_stops_for_a_new_task_that_fits_nowhere_in_any_case() {
    let mut bed = with_memory(2);
    bed.create(reserving("web", 2, 3 * GIB)).unwrap();
    bed.run_all("web");
    bed.update("web", |spec| reserve(spec, 5 * GIB)).unwrap();
    bed.pass(Duration::from_secs(120));
    assert_eq!(slots(&of(&bed, 1)), [1, 2]);
    let new = of(&bed, 2).remove(0);
    let expected = "no suitable node (insufficient resources on 2 nodes); \
                    a task reserves 5GiB of memory, and no node has more than 4GiB";
    assert_eq!(err(&new), expected);
}

#[test]
fn no_old_task_stops_while_another_is_about_to_leave_its_room() {
    let mut bed = with_memory(3);
    bed.create(reserving("web", 2, 3 * GIB)).unwrap();
    bed.run_all("web");
    bed.pass(Duration::from_secs(1));
    force(&mut bed);
    bed.run_all("web");
    bed.pass(Duration::from_secs(6));
    let new = of(&bed, 2).into_iter().find(|task| task.slot == 2).unwrap();
    let expected = "no suitable node (insufficient resources on 3 nodes); \
                    a task reserves 3GiB of memory, more than is free: \
                    n1 has 1GiB of memory, n2 has 1GiB of memory, n3 has 1GiB of memory";
    assert_eq!(err(&new), expected);
    assert_eq!(slots(&of(&bed, 1)), [2]);
    stop_all(&mut bed);
    assert_eq!(slots(&of(&bed, 1)), [2]);
    let new = bed.store.task(&new.id).unwrap();
    assert_eq!((new.state(), new.desired_state()), (TaskState::Assigned, TaskState::Running));
}

#[test]
fn with_start_first_and_no_more_room_on_any_node_the_old_one_makes_room() {
    let mut bed = running(3, 3);
    bed.update("web", |spec| {
        spec.update = Some(start_first(1));
        let placement = Placement { max_replicas: 1, ..Placement::default() };
        spec.task.as_mut().unwrap().placement = Some(placement);
    })
    .unwrap();
    force(&mut bed);
    for _ in 0..20 {
        go_on(&mut bed);
        bed.pass(Duration::from_millis(500));
        let nodes: BTreeSet<_> = bed.live("web").into_iter().map(|task| task.node_id).collect();
        let live = bed.live("web").into_iter().filter(|task| !task.node_id.is_empty()).count();
        assert!(nodes.len() >= live, "never two on a node");
    }
    assert_eq!(slots(&of(&bed, 2)), [1, 2, 3]);
    bed.pass(Duration::from_secs(5));
    assert_eq!(status(&bed).state(), UpdateState::Completed);
}

#[test]
fn no_old_task_stops_for_one_that_waits_until_it_may_be_restarted() {
    let mut bed = with_memory(2);
    bed.create(reserving("web", 1, 3 * GIB)).unwrap();
    bed.run_all("web");
    force(&mut bed);
    let new = of(&bed, 2).remove(0);
    let mode = ServiceMode::Global.into();
    bed.create(ServiceSpec { mode, ..reserving("other", 0, 3 * GIB) }).unwrap();
    bed.report(&new, TaskState::Failed);
    // Another service gets the failed task's room, and the next task is due in five seconds.
    let others = bed.live("other").into_iter();
    let placed: Vec<_> = others.filter(|task| task.state() == TaskState::Assigned).collect();
    assert_eq!(placed.len(), 1);
    bed.pass(Duration::from_millis(4_900));
    assert_eq!(of(&bed, 1).len(), 1);
    bed.pass(Duration::from_millis(100));
    assert_eq!(of(&bed, 1).len(), 0);
    let next = of(&bed, 2).remove(0);
    assert_eq!((next.state(), next.desired_state()), (TaskState::Assigned, TaskState::Ready));
}

#[test]
fn with_stop_first_the_old_task_serves_until_the_new_one_has_a_node() {
    for mode in [ServiceMode::Replicated, ServiceMode::Global] {
        let mut bed = with_memory(2);
        let web = ServiceSpec { update: None, ..reserving("web", 2, GIB) };
        bed.create(ServiceSpec { mode: mode.into(), ..web }).unwrap();
        bed.run_all("web");
        bed.update("web", |spec| reserve(spec, 5 * GIB)).unwrap();
        bed.pass(Duration::from_secs(120));
        assert_eq!(of(&bed, 1).len(), 2, "nothing stops for what fits nowhere");
        let waits = of(&bed, 2).remove(0);
        assert!(err(&waits).starts_with("no suitable node (insufficient resources"), "{waits:?}");
        // A node that is large enough comes, or the service asks for less again.
        bed.update("web", |spec| reserve(spec, 2 * GIB)).unwrap();
        for _ in 0..20 {
            let running = |task: &&Task| task.state() == TaskState::Running;
            let both = bed.live("web").iter().filter(running).count();
            assert!(both <= 2, "an old task and its replacement never run at a time");
            bed.pass(Duration::from_secs(1));
            go_on(&mut bed);
        }
        assert_eq!((of(&bed, 1).len(), of(&bed, 3).len()), (0, 2));
        assert_eq!(status(&bed).state(), UpdateState::Completed);
    }
}

#[test]
fn a_task_that_must_move_stops_when_the_new_one_has_its_node() {
    let mut bed = with_memory(2);
    bed.create(ServiceSpec { update: None, ..reserving("web", 1, GIB) }).unwrap();
    bed.run_all("web");
    bed.update("web", |spec| reserve(spec, 5 * GIB)).unwrap();
    assert_eq!(of(&bed, 1).len(), 1);
    // The other node gets more memory.
    let serving = of(&bed, 1).remove(0).node_id;
    let other = if serving == "n1" { "n2" } else { "n1" };
    let mut input = opened(&session(other), other, "");
    if let Input::SessionOpened { request, .. } = &mut input {
        let memory_bytes = 8 * GIB;
        request.description = Some(NodeDescription { memory_bytes, ..<_>::default() });
    }
    bed.step(vec![input]);
    bed.pass(Duration::from_secs(1));
    let new = of(&bed, 2).remove(0);
    assert_eq!((new.state(), new.desired_state()), (TaskState::Assigned, TaskState::Ready));
    assert_eq!(of(&bed, 1).len(), 0, "the old one was told to stop");
    stop_all(&mut bed);
    assert_eq!(of(&bed, 2)[0].desired_state(), TaskState::Running);
}

#[test]
fn on_the_hosts_own_network_no_two_tasks_of_a_slot_run_at_a_time() {
    let mut bed = Bed::new(1);
    let mut web = spec("web", 1, &[]);
    web.update = Some(start_first(1));
    let host = NetworkAttachmentConfig { target: "host".into(), ..<_>::default() };
    web.task.as_mut().unwrap().networks = vec![host];
    bed.create(web).unwrap();
    bed.run_all("web");
    force(&mut bed);
    assert_eq!(of(&bed, 1).len(), 0, "it has the ports that the new one listens on");
}

#[test]
fn no_old_task_stops_for_a_host_port_that_no_node_has() {
    let mut bed = Bed::new(2);
    bed.create(with_host_port("other", 2)).unwrap();
    bed.create(spec("web", 1, &[])).unwrap();
    bed.run_all("other");
    bed.run_all("web");
    let endpoint = with_host_port("web", 1).endpoint;
    bed.update("web", |spec| spec.endpoint = endpoint).unwrap();
    bed.pass(Duration::from_secs(120));
    assert_eq!(of(&bed, 1).len(), 1);
}

#[test]
fn a_change_that_is_undone_touches_no_task_that_served_meanwhile() {
    let mut bed = running(3, 2);
    let before: Vec<_> = bed.live("web").into_iter().map(|task| task.id).collect();
    let nowhere = |constraints: &[&str]| {
        let constraints = constraints.iter().map(|&text| text.to_owned()).collect();
        Some(Placement { constraints, ..Placement::default() })
    };
    bed.update("web", |spec| {
        spec.task.as_mut().unwrap().placement = nowhere(&["node.labels.disk==typo"]);
    })
    .unwrap();
    bed.pass(Duration::from_secs(20));
    assert!(bed.live("web").len() > 2, "one more waits for a node");
    bed.update("web", |spec| spec.task.as_mut().unwrap().placement = nowhere(&[])).unwrap();
    for _ in 0..20 {
        bed.pass(Duration::from_secs(1));
        go_on(&mut bed);
    }
    let after: Vec<_> = bed.live("web").into_iter().map(|task| task.id).collect();
    assert_eq!(after, before);
}
