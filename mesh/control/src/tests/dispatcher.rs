//! The dispatcher: sessions, heartbeats, task reports, and what nodes are sent.

use std::time::Duration;

use shoal_api::id::IdSource;
use shoal_api::{
    Assignments, AssignmentsType, BackendState, NodeState, Placement, SessionRequest, Task,
    TaskState, TaskStatus, TaskStatusUpdate, assignment_change::Item,
};

use super::{Bed, beat, opened, session, spec};
use crate::{Control, Input, Refusal, Store};

fn state(bed: &Bed, node: &str) -> NodeState {
    bed.store.node(node).unwrap().state()
}

/// What was sent to a node since the last look.
fn sent_to(bed: &mut Bed, node: &str) -> Vec<Assignments> {
    let (of_node, others) =
        std::mem::take(&mut bed.sent).into_iter().partition(|(to, _)| *to == session(node));
    bed.sent = others;
    let of_node: Vec<(String, Assignments)> = of_node;
    of_node.into_iter().map(|(_, message)| message).collect()
}

fn backends(message: &Assignments) -> Vec<BackendState> {
    let items = message.changes.iter().filter(|change| !change.remove);
    let backends = items.filter_map(|change| match &change.item {
        Some(Item::Backend(backend)) => Some(backend.state()),
        _ => None,
    });
    backends.collect()
}

fn tasks(message: &Assignments) -> Vec<Task> {
    let items = message.changes.iter().filter_map(|change| match &change.item {
        Some(Item::Task(task)) => Some(task.clone()),
        _ => None,
    });
    items.collect()
}

fn running(nodes: u32, replicas: u64) -> Bed {
    let mut bed = Bed::new(nodes);
    bed.create(spec("web", replicas, &[(8080, 80)])).unwrap();
    bed.run_all("web");
    bed.pass(Duration::from_secs(1));
    bed.sent.clear();
    bed
}

#[test]
fn a_node_is_down_after_three_missed_heartbeats_and_not_before() {
    let mut bed = Bed::new(2);
    let n1 = ["n1".to_owned()];
    for _ in 0..29 {
        bed.now = bed.now + Duration::from_millis(100);
        bed.acknowledge(&n1);
    }
    assert_eq!(state(&bed, "n2"), NodeState::Ready);
    let deadline = bed.control.deadline().unwrap();
    bed.now = bed.now + Duration::from_millis(100);
    assert_eq!(deadline, bed.now);
    let step = bed.step(Vec::new());
    assert_eq!(state(&bed, "n2"), NodeState::Down);
    assert_eq!(state(&bed, "n1"), NodeState::Ready);
    let expired = Refusal::Expired { session_id: session("n2"), silent_ms: 3_000 };
    assert_eq!(step.closed, [(session("n2"), expired)]);
}

#[test]
fn the_leaders_own_node_stays_ready_for_half_a_minute_and_is_never_down() {
    let mut bed = Bed::new(2);
    let raft_id = bed.node("n1").manager.unwrap().raft_id;
    bed.step(vec![Input::Leader { raft_id }]);
    for (seconds, expected) in
        [(29, NodeState::Ready), (1, NodeState::Unknown), (999, NodeState::Unknown)]
    {
        bed.now = bed.now + Duration::from_secs(seconds);
        bed.acknowledge(&["n2".to_owned()]);
        assert_eq!(state(&bed, "n1"), expected);
    }
}

#[test]
fn a_new_session_makes_a_node_ready_again() {
    let mut bed = Bed::new(2);
    bed.now = bed.now + Duration::from_secs(10);
    bed.acknowledge(&["n1".to_owned()]);
    assert_eq!(state(&bed, "n2"), NodeState::Down);
    bed.open("n2");
    assert_eq!(state(&bed, "n2"), NodeState::Ready);
}

#[test]
fn a_new_leader_counts_from_the_last_sign_of_life() {
    let mut bed = Bed::upgraded(3);
    let two_seconds_ago = bed.now - Duration::from_secs(2);
    let last_seen = [("n2".to_owned(), two_seconds_ago)].into();
    bed.control = Control::new(&bed.store, IdSource::seeded(9), bed.now, &last_seen);
    bed.upgrade("n1");
    let unreachable = ["n2", "n3"].map(|node| bed.node(node).number).into();
    let report = shoal_api::Reachability { unreachable, reached: Vec::new() };
    bed.now = bed.now + Duration::from_secs(1);
    bed.step(vec![Input::Reachability { session_id: session("n1"), caller: "n1".into(), report }]);
    assert_eq!((state(&bed, "n2"), state(&bed, "n3")), (NodeState::Down, NodeState::Ready));
}

#[test]
fn a_newer_session_of_a_node_ends_the_older() {
    let mut bed = Bed::new(1);
    let step = bed.step(vec![opened("newer", "n1", "")]);
    let replaced = Refusal::Replaced { session_id: session("n1") };
    assert_eq!(step.closed, [(session("n1"), replaced)]);
    let step = bed.step(vec![beat("n1", 0)]);
    assert_eq!(step.closed.len(), 1, "the older one is unknown now");
}

#[test]
fn a_node_whose_arrival_was_lost_with_a_batch_is_still_watched() {
    let mut bed = Bed::new(2);
    let n1 = ["n1".to_owned()];
    let three_seconds = |bed: &mut Bed| {
        for _ in 0..30 {
            bed.now = bed.now + Duration::from_millis(100);
            bed.acknowledge(&n1);
        }
    };
    three_seconds(&mut bed);
    assert_eq!(state(&bed, "n2"), NodeState::Down);
    let opened = vec![opened(&session("n2"), "n2", "")];
    assert!(bed.control.step(&bed.store, opened, bed.now).batch.is_some());
    bed.control.lost();
    bed.step(Vec::new());
    assert_eq!(state(&bed, "n2"), NodeState::Ready);
    three_seconds(&mut bed);
    assert_eq!(state(&bed, "n2"), NodeState::Down);
}

#[test]
fn an_unknown_node_gets_no_session() {
    let mut bed = Bed::new(1);
    let step = bed.open("n7");
    let refusal = Refusal::NotFound { what: "node", id: "n7".into() };
    assert_eq!(step.closed, [(session("n7"), refusal)]);
}

#[test]
fn only_a_tasks_own_node_reports_it_and_only_forward() {
    let mut bed = Bed::new(2);
    bed.create(spec("web", 1, &[])).unwrap();
    let task = bed.live("web").remove(0);
    let status = |state: TaskState| TaskStatus { state: state.into(), ..TaskStatus::default() };
    let stored = |bed: &Bed| bed.store.task(&task.id).unwrap().state();
    bed.report_as("n2", &task, status(TaskState::Running));
    assert_eq!(stored(&bed), TaskState::Assigned);
    bed.report_as("n1", &task, status(TaskState::Running));
    assert_eq!(stored(&bed), TaskState::Running);
    bed.report_as("n1", &task, status(TaskState::Starting));
    assert_eq!(stored(&bed), TaskState::Running);
    bed.report_as("n1", &task, status(TaskState::Remove));
    assert_eq!(stored(&bed), TaskState::Running);
}

#[test]
fn what_is_wrong_with_a_running_task_may_change() {
    let mut bed = Bed::new(1);
    bed.create(spec("web", 1, &[(8080, 80)])).unwrap();
    let task = bed.live("web").remove(0);
    for err in ["", "nothing listens", "", ""] {
        let state = TaskState::Running.into();
        let before = bed.store.index();
        bed.report_as("n1", &task, TaskStatus { state, err: err.into(), ..<_>::default() });
        let stored = bed.store.task(&task.id).unwrap().status.clone().unwrap();
        assert_eq!((stored.state(), stored.err.as_str()), (TaskState::Running, err));
        assert!(bed.store.index() <= before + 1);
    }
    bed.report(&task, TaskState::Failed);
    let late = TaskStatus { state: TaskState::Running.into(), err: "x".into(), ..<_>::default() };
    bed.report_as("n1", &task, late);
    assert_eq!(bed.store.task(&task.id).unwrap().state(), TaskState::Failed);
}

#[test]
fn why_a_task_must_leave_its_node_survives_its_next_report() {
    let mut bed = Bed::new(1);
    let mut web = spec("web", 1, &[]);
    let constraints = vec!["node.labels.zone!=b".to_owned()];
    let placement = Placement { constraints, ..Placement::default() };
    web.task.as_mut().unwrap().placement = Some(placement);
    bed.create(web).unwrap();
    bed.run_all("web");
    let task = bed.live("web").remove(0);
    bed.update_node("n1", |spec| drop(spec.labels.insert("zone".into(), "b".into())));
    let err = |bed: &Bed| bed.store.task(&task.id).unwrap().status.clone().unwrap().err;
    let why = err(&bed);
    assert!(!why.is_empty());
    let again = TaskStatus { state: TaskState::Running.into(), ..TaskStatus::default() };
    bed.report_as("n1", &task, again);
    assert_eq!(err(&bed), why);
}

#[test]
fn a_session_gets_the_complete_set_first_and_then_changes() {
    let mut bed = Bed::new(2);
    let first = sent_to(&mut bed, "n2");
    assert_eq!((first[0].r#type(), first[0].applies_to), (AssignmentsType::Complete, 0));
    bed.create(spec("web", 1, &[(8080, 80)])).unwrap();
    let changes = sent_to(&mut bed, "n2");
    assert_eq!(changes.len(), 1);
    assert_eq!(changes[0].r#type(), AssignmentsType::Changes);
    assert_eq!(changes[0].applies_to, first.last().unwrap().results_in);
    assert_eq!(changes[0].results_in, bed.store.index());
    assert_eq!(changes[0].changes.len(), 1, "the service: the task is another node's");
    bed.run_all("web");
    let changes = sent_to(&mut bed, "n2");
    assert_eq!(backends(&changes[0]), [BackendState::Active]);
    bed.pass(Duration::from_secs(2));
    assert_eq!(sent_to(&mut bed, "n2"), [], "nothing changed");
}

#[test]
fn no_text_of_a_report_fills_the_batch() {
    let mut bed = Bed::new(1);
    bed.create(spec("web", 1, &[])).unwrap();
    let task = bed.live("web").remove(0);
    let long = || "x".repeat(3 << 20);
    let status = TaskStatus {
        state: TaskState::Failed.into(),
        message: long(),
        err: long(),
        container_id: long(),
        ..TaskStatus::default()
    };
    bed.report_as("n1", &task, status);
    assert_eq!(bed.store.task(&task.id).unwrap().state(), TaskState::Failed);
    assert!(bed.largest.1 < 64 << 10, "{:?}", bed.largest);
}

#[test]
fn a_tasks_own_report_is_not_sent_back() {
    let mut bed = Bed::new(1);
    bed.create(spec("web", 1, &[])).unwrap();
    let task = bed.live("web").remove(0);
    bed.sent.clear();
    bed.report(&task, TaskState::Preparing);
    assert_eq!(sent_to(&mut bed, "n1"), []);
}

#[test]
fn an_ended_task_leaves_the_routes_at_once() {
    let mut bed = running(2, 2);
    let task = bed.live("web").remove(0);
    bed.report(&task, TaskState::Failed);
    for node in ["n1", "n2"] {
        let message = sent_to(&mut bed, node).remove(0);
        let removed = |change: &shoal_api::AssignmentChange| match &change.item {
            Some(Item::Backend(backend)) => change.remove.then_some(backend.number),
            _ => None,
        };
        let removed: Vec<_> = message.changes.iter().filter_map(removed).collect();
        assert_eq!(removed, [task.attachments[0].backend]);
    }
}

#[test]
fn a_task_leaves_the_rings_of_all_nodes_before_it_is_told_to_stop() {
    let mut bed = running(2, 2);
    bed.update("web", |spec| spec.replicas = 1).unwrap();
    let index = bed.store.index();
    let leaving = bed.all("web").into_iter().find(|t| t.desired_state() == TaskState::Remove);
    let leaving = leaving.unwrap();
    let node = leaving.node_id.clone();
    let other = if node == "n1" { "n2" } else { "n1" };
    for node in [node.as_str(), other] {
        let message = sent_to(&mut bed, node).remove(0);
        assert_eq!(backends(&message), [BackendState::Draining]);
        assert_eq!(tasks(&message), []);
    }
    bed.acknowledge(std::slice::from_ref(&node));
    assert_eq!(sent_to(&mut bed, &node), [], "the other node still sends to it");
    bed.acknowledge(&[other.to_owned()]);
    let message = sent_to(&mut bed, &node).remove(0);
    let told = tasks(&message).remove(0);
    assert_eq!((told.id, told.desired_state), (leaving.id, TaskState::Remove as i32));
    assert_eq!(bed.store.index(), index, "no batch was needed for it");
}

#[test]
fn a_drain_does_not_wait_for_a_slow_node_for_ever() {
    let mut bed = running(2, 2);
    bed.update("web", |spec| spec.replicas = 1).unwrap();
    bed.sent.clear();
    let mut waited = Duration::ZERO;
    while bed.sent.iter().all(|(_, message)| tasks(message).is_empty()) {
        waited += Duration::from_millis(500);
        assert!(waited <= crate::assignments::DRAIN_TIMEOUT, "the task is told to stop");
        bed.now = bed.now + Duration::from_millis(500);
        bed.step(vec![beat("n1", 1), beat("n2", 1)]);
    }
    assert_eq!(waited, crate::assignments::DRAIN_TIMEOUT);
}

#[test]
fn the_log_names_the_nodes_that_a_drain_gave_up_on_once() {
    let log_after_scaling = |replicas, slow: &[&str]| {
        let mut bed = running(3, 3);
        bed.update("web", |spec| spec.replicas = replicas).unwrap();
        bed.log.clear();
        let quick = ["n1", "n2", "n3"].into_iter().filter(|node| !slow.contains(node));
        let quick: Vec<String> = quick.map(str::to_owned).collect();
        for _ in 0..20 {
            bed.now = bed.now + Duration::from_millis(500);
            bed.step(slow.iter().map(|node| beat(node, 1)).collect());
            bed.acknowledge(&quick);
        }
        bed.log
    };
    assert_eq!(log_after_scaling(2, &[]), [""; 0]);
    let expected = "node n2 did not apply new routes within 5 s: task web.3 is stopped \
        regardless, and connections through that node may fail";
    assert_eq!(log_after_scaling(2, &["n2"]), [expected]);
    let log = log_after_scaling(0, &["n2", "n3"]);
    let [line] = &log[..] else { panic!("{log:?}") };
    assert!(line.starts_with("node n2 (and 1 more) did not"), "{line}");
    assert!(line.contains(" (and 2 more) is stopped"), "{line}");
}

#[test]
fn progress_tells_who_lags() {
    let mut bed = running(2, 1);
    bed.create(spec("other", 1, &[(9090, 90)])).unwrap();
    bed.acknowledge(&["n1".to_owned()]);
    let progress = bed.control.progress(&bed.store);
    let lags: Vec<_> = progress.iter().map(|node| node.held_index < node.wanted_index).collect();
    assert_eq!(lags, [false, true]);
}

#[test]
fn a_lost_batch_is_made_again() {
    let mut bed = Bed::new(2);
    bed.acknowledge(&["n1".to_owned()]);
    bed.now = bed.now + Duration::from_secs(5);
    let lost = bed.control.step(&bed.store, vec![beat("n1", 0)], bed.now);
    assert!(lost.batch.is_some() && lost.closed.len() == 1);
    bed.control.lost();
    let again = bed.control.step(&bed.store, Vec::new(), bed.now);
    assert_eq!(again.batch, lost.batch);
}

#[test]
fn tasks_of_a_node_that_is_down_for_a_day_are_given_up() {
    let mut bed = Bed::new(2);
    bed.update_node("n1", |spec| spec.set_availability(shoal_api::NodeAvailability::Drain));
    bed.create(spec("web", 1, &[(8080, 80)])).unwrap();
    bed.run_all("web");
    for (seconds, expected) in [(3, TaskState::Running), (24 * 60 * 60 - 1, TaskState::Running)] {
        bed.now = bed.now + Duration::from_secs(seconds);
        bed.acknowledge(&["n1".to_owned()]);
        assert_eq!(bed.all("web")[0].state(), expected);
    }
    bed.now = bed.now + Duration::from_secs(1);
    assert_eq!(bed.control.deadline(), Some(bed.now));
    bed.step(Vec::new());
    let states: Vec<_> = bed.all("web").iter().map(Task::state).collect();
    assert_eq!(states, [TaskState::Orphaned, TaskState::Pending]);
}

#[test]
fn a_task_that_runs_says_since_when_by_the_leaders_clock() {
    let mut bed = Bed::new(1);
    bed.create(spec("web", 1, &[])).unwrap();
    let task = bed.live("web").remove(0);
    let since = |bed: &Bed| bed.store.task(&task.id).unwrap().running_at_ns;
    bed.report(&task, TaskState::Preparing);
    assert_eq!(since(&bed), 0);
    bed.now = bed.now + Duration::from_millis(700);
    let running = bed.now;
    bed.report(&task, TaskState::Running);
    assert_eq!(since(&bed), running.nanos());
    bed.now = bed.now + Duration::from_millis(700);
    bed.report(&task, TaskState::Failed);
    assert_eq!(since(&bed), running.nanos());
}

#[test]
fn a_service_without_ports_is_in_no_routes_and_its_tasks_stop_at_once() {
    let mut bed = Bed::new(2);
    bed.create(spec("quiet", 2, &[])).unwrap();
    bed.sent.clear();
    bed.run_all("quiet");
    assert_eq!((sent_to(&mut bed, "n1"), sent_to(&mut bed, "n2")), (vec![], vec![]));
    bed.update("quiet", |spec| spec.replicas = 1).unwrap();
    let leaving = bed.all("quiet").into_iter().find(|t| t.desired_state() == TaskState::Remove);
    let leaving = leaving.unwrap();
    let message = sent_to(&mut bed, &leaving.node_id).remove(0);
    assert_eq!(tasks(&message)[0].desired_state(), TaskState::Remove, "nobody has to forget it");
}

#[test]
fn a_route_says_the_place_and_the_ports_of_its_own_node() {
    let mut bed = Bed::new(1);
    let mut wish = spec("web", 1, &[(8080, 80)]);
    wish.endpoint.as_mut().unwrap().ports.push(shoal_api::PortConfig {
        target_port: 90,
        published_port: 9090,
        publish_mode: shoal_api::PublishMode::Host.into(),
        ..Default::default()
    });
    bed.create(wish).unwrap();
    bed.run_all("web");
    let sent = sent_to(&mut bed, "n1");
    let items = || sent.iter().flat_map(|message| &message.changes).map(|change| &change.item);
    let mut services = items().filter_map(|item| match item {
        Some(Item::Service(service)) => Some(&service.ports),
        _ => None,
    });
    let published = |ports: &[shoal_api::PortConfig]| -> Vec<u32> {
        ports.iter().map(|port| port.published_port).collect()
    };
    assert_eq!(services.next_back().map(|ports| published(ports)), Some(vec![8080]));
    let backends = items().filter_map(|item| match item {
        Some(Item::Backend(backend)) => Some((backend.place, published(&backend.host_ports))),
        _ => None,
    });
    assert_eq!(backends.collect::<Vec<_>>(), [(1, vec![9090])]);
}

#[test]
fn a_global_services_place_is_kept_while_an_update_replaces_its_task() {
    let mut bed = Bed::new(1);
    let mut wish = spec("web", 0, &[(8080, 80)]);
    wish.set_mode(shoal_api::ServiceMode::Global);
    bed.create(wish).unwrap();
    let told = |bed: &mut Bed| -> Vec<_> { sent_to(bed, "n1").iter().flat_map(backends).collect() };
    assert_eq!(told(&mut bed), [], "a new place comes with its first task that runs");
    bed.run_all("web");
    assert_eq!(told(&mut bed), [BackendState::Active]);
    bed.update("web", |spec| spec.task.as_mut().unwrap().force_update += 1).unwrap();
    assert_eq!(told(&mut bed), [BackendState::Draining, BackendState::Starting]);
}

#[test]
fn a_report_that_does_not_fit_waits_and_is_answered_when_all_of_it_is_staged() {
    let mut bed = Bed::new(1);
    bed.create(spec("web", 1_800, &[])).unwrap();
    bed.pass(Duration::from_secs(1));
    let running = || TaskStatus { state: TaskState::Running.into(), ..TaskStatus::default() };
    let updates = bed
        .store
        .tasks()
        .map(|task| TaskStatusUpdate { task_id: task.id.clone(), status: Some(running()) });
    let report = Input::TaskStatuses {
        id: 77,
        session_id: session("n1"),
        caller: "n1".into(),
        updates: updates.collect(),
    };
    let mut inputs = vec![report];
    let mut answered = 0;
    let is_running =
        |store: &Store| store.tasks().filter(|task| task.state() == TaskState::Running).count();
    for batches in 1..10 {
        let step = bed.control.step(&bed.store, std::mem::take(&mut inputs), bed.now);
        let batch = step.batch.expect("there is more to store");
        assert!(batch.changes.len() <= 1_001, "{} changes", batch.changes.len());
        let index = bed.store.index() + 1;
        bed.store.apply(index, &batch).unwrap();
        bed.control.committed(index);
        answered += step.on_commit.iter().filter(|(id, _)| *id == 77).count();
        assert_eq!(answered == 1, is_running(&bed.store) == 1_800, "after {batches} batches");
        if answered == 1 {
            assert!(batches > 1);
            return;
        }
        assert!(bed.control.deadline().is_some_and(|at| at <= bed.now), "it goes on at once");
    }
    panic!("{} tasks run and nobody was told", is_running(&bed.store));
}

#[test]
fn what_waits_of_a_report_ends_with_its_session() {
    let mut bed = Bed::new(1);
    bed.create(spec("web", 1_800, &[])).unwrap();
    bed.pass(Duration::from_secs(1));
    let status = TaskStatus { state: TaskState::Running.into(), ..TaskStatus::default() };
    let updates = bed
        .store
        .tasks()
        .map(|task| TaskStatusUpdate { task_id: task.id.clone(), status: Some(status.clone()) });
    let (session_id, updates) = (session("n1"), updates.collect());
    let report = Input::TaskStatuses { id: 77, session_id, caller: "n1".into(), updates };
    let first = bed.control.step(&bed.store, vec![report], bed.now);
    assert!(first.on_commit.is_empty() && first.refused.is_empty());
    bed.store.apply(bed.store.index() + 1, &first.batch.unwrap()).unwrap();
    bed.control.committed(bed.store.index());
    let closed = Input::SessionClosed { session_id: session("n1") };
    let second = bed.control.step(&bed.store, vec![closed], bed.now);
    let third = bed.control.step(&bed.store, Vec::new(), bed.now);
    let refused: Vec<_> = second.refused.into_iter().chain(third.refused).collect();
    assert_eq!(refused, [(77, Refusal::NoSession { session_id: session("n1") })]);
    assert!(second.on_commit.is_empty() && third.on_commit.is_empty());
}

#[test]
fn a_nodes_status_names_the_address_that_its_session_gives() {
    let mut bed = Bed::new(1);
    let addr = |bed: &Bed| bed.node("n1").status.unwrap().addr;
    assert_eq!(addr(&bed), "10.88.0.1");
    let request = SessionRequest {
        node_id: "n1".into(),
        addr: "10.99.0.7:2377".into(),
        ..SessionRequest::default()
    };
    let session_id = "moved".into();
    bed.step(vec![Input::SessionOpened { session_id, caller: "n1".into(), request }]);
    assert_eq!(addr(&bed), "10.99.0.7");
    assert_eq!(bed.node("n1").addr, "10.88.0.1:2377", "where managers reach each other is theirs");
}

#[test]
fn a_large_set_comes_in_pieces_that_hold_only_together() {
    let mut bed = Bed::new(2);
    let mut wish = spec("web", 200, &[(8080, 80)]);
    let task = wish.task.as_mut().unwrap();
    task.container.as_mut().unwrap().env = vec![format!("LONG={}", "x".repeat(20_000))];
    bed.create(wish).unwrap();
    bed.sent.clear();
    bed.step(vec![opened("again", "n1", "")]);
    let pieces: Vec<Assignments> = std::mem::take(&mut bed.sent)
        .into_iter()
        .filter(|(to, _)| to == "again")
        .map(|(_, message)| message)
        .collect();
    assert!(pieces.len() > 1, "one message");
    let (last, others) = pieces.split_last().unwrap();
    assert!(!last.more && others.iter().all(|piece| piece.more));
    let mut whole = shoal_api::pieces::Pieces::default();
    let mut sets = pieces.iter().filter_map(|piece| whole.add(piece.clone()));
    assert!(pieces.iter().all(|piece| prost::Message::encoded_len(piece) < 2 << 20));
    let set = sets.next().unwrap();
    assert_eq!(tasks(&set).len(), bed.store.tasks_of_node("n1").count());
    assert_eq!(sets.next(), None);
}

#[test]
fn every_node_knows_how_many_places_a_service_has_though_some_are_vacant() {
    let mut bed = Bed::new(1);
    bed.create(spec("web", 3, &[(8080, 80)])).unwrap();
    let places = |bed: &Bed| {
        let changes = bed.sent.iter().flat_map(|(_, message)| &message.changes);
        let mut services = changes.filter_map(|change| match &change.item {
            Some(Item::Service(service)) => Some(service.places),
            _ => None,
        });
        services.next_back().unwrap()
    };
    assert_eq!(places(&bed), 0, "none has run yet");
    bed.run_all("web");
    assert_eq!(places(&bed), 3);
    let last = bed.live("web").remove(2);
    bed.report(&last, TaskState::Failed);
    assert_eq!(places(&bed), 3);
    bed.control = Control::new(&bed.store, IdSource::seeded(8), bed.now, &Default::default());
    bed.open("n1");
    assert_eq!(places(&bed), 3, "a new leader knows it, too");
    bed.update("web", |spec| spec.replicas = 2).unwrap();
    bed.update("web", |spec| spec.replicas = 9).unwrap();
    assert_eq!(places(&bed), 2, "one that was never served has no part");
}
