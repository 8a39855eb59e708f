//! The restart policy: how often and how soon ended tasks are replaced, under any leader.

use std::collections::BTreeSet;
use std::time::Duration;

use shoal_api::{
    FailureAction, NodeAvailability, Obstacle, RestartCondition, RestartPolicy, ServiceSpec, Task,
    TaskState, TaskStatus, UpdateState,
};

use super::replicated::{change_leader, slots};
use super::sessions::update_cluster;
use super::update::{force, of, status, stop_all, updating, with_action};
use super::{Bed, restart_after, spec};

/// A service of one task with that policy.
fn with_policy(nodes: u32, policy: RestartPolicy) -> Bed {
    let mut bed = Bed::new(nodes);
    let mut web = spec("web", 1, &[]);
    web.task.as_mut().unwrap().restart = Some(policy);
    bed.create(web).unwrap();
    bed.run_all("web");
    bed
}

fn at_once() -> RestartPolicy {
    RestartPolicy { delay_ns: Some(0), ..RestartPolicy::default() }
}

/// The service's only task fails. Returns its replacement, which runs then.
fn fail(bed: &mut Bed) -> Option<Task> {
    bed.now = bed.now + Duration::from_millis(1);
    let task = bed.live("web").pop()?;
    bed.report(&task, TaskState::Failed);
    bed.run_all("web");
    bed.live("web").pop()
}

#[test]
fn attempts_are_counted() {
    let mut bed = with_policy(1, RestartPolicy { max_attempts: 3, ..at_once() });
    for _ in 0..3 {
        assert_eq!(fail(&mut bed).unwrap().state(), TaskState::Running);
    }
    assert_eq!(fail(&mut bed), None);
    bed.pass(Duration::from_secs(1));
    let before = bed.store.index();
    bed.pass(Duration::from_secs(600));
    assert_eq!(bed.live("web"), []);
    assert_eq!(bed.store.index(), before, "a finished slot causes no work");
}

#[test]
fn attempts_count_on_under_another_leader() {
    let mut bed = with_policy(1, RestartPolicy { max_attempts: 3, ..at_once() });
    for _ in 0..3 {
        assert!(fail(&mut bed).is_some());
        change_leader(&mut bed);
    }
    assert_eq!(fail(&mut bed), None);
    change_leader(&mut bed);
    assert_eq!(bed.live("web"), []);
}

#[test]
fn attempts_are_counted_though_tasks_were_moved_away_since() {
    let mut bed = with_policy(2, RestartPolicy { max_attempts: 2, ..at_once() });
    assert!(fail(&mut bed).is_some());
    for _ in 0..6 {
        bed.now = bed.now + Duration::from_millis(1);
        let node = bed.live("web").pop().unwrap().node_id;
        bed.update_node(&node, |spec| spec.set_availability(NodeAvailability::Drain));
        super::replicated::obey(&mut bed, "web", |_| None);
        bed.run_all("web");
        bed.update_node(&node, |spec| spec.set_availability(NodeAvailability::Active));
    }
    bed.pass(Duration::from_secs(1));
    assert!(fail(&mut bed).is_some());
    assert_eq!(fail(&mut bed), None, "the first failure is not forgotten");
}

#[test]
fn a_delay_goes_on_under_another_leader() {
    let mut bed = with_policy(1, RestartPolicy::default());
    let failed = bed.live("web").remove(0);
    bed.report(&failed, TaskState::Failed);
    bed.pass(Duration::from_secs(3));
    change_leader(&mut bed);
    bed.pass(Duration::from_millis(1_900));
    assert_eq!(bed.live("web")[0].desired_state(), TaskState::Ready);
    bed.pass(Duration::from_millis(100));
    assert_eq!(bed.live("web")[0].desired_state(), TaskState::Running);
}

#[test]
fn attempts_count_within_the_window_only() {
    let window_ns = Some(10_000_000_000);
    let mut bed = with_policy(1, RestartPolicy { max_attempts: 2, window_ns, ..at_once() });
    for _ in 0..6 {
        assert!(fail(&mut bed).is_some());
        bed.pass(Duration::from_secs(6));
    }
    assert!(fail(&mut bed).is_some(), "one before it in the window");
    assert_eq!(fail(&mut bed), None, "two before it in the window");
}

#[test]
fn attempts_of_another_spec_do_not_count() {
    let mut bed = with_policy(1, RestartPolicy { max_attempts: 1, ..at_once() });
    assert!(fail(&mut bed).is_some());
    bed.update("web", |spec| spec.task.as_mut().unwrap().force_update = 1).unwrap();
    for old in bed.all("web").iter().filter(|task| task.spec_version == 1) {
        bed.report(old, TaskState::Shutdown);
    }
    bed.run_all("web");
    assert!(fail(&mut bed).is_some());
    assert_eq!(fail(&mut bed), None);
}

#[test]
fn a_node_that_is_lost_costs_no_attempt() {
    let mut bed = with_policy(2, RestartPolicy { max_attempts: 1, ..at_once() });
    assert!(fail(&mut bed).is_some());
    let node = bed.live("web")[0].node_id.clone();
    bed.update_node(&node, |spec| spec.set_availability(NodeAvailability::Drain));
    let moved = bed.live("web").remove(0);
    assert_ne!(moved.node_id, node);
}

#[test]
fn a_task_that_may_not_be_restarted_does_not_move_either() {
    let mut policy = at_once();
    policy.set_condition(RestartCondition::None);
    let mut bed = with_policy(2, policy);
    let task = bed.live("web").remove(0);
    bed.update_node(&task.node_id, |spec| spec.set_availability(NodeAvailability::Drain));
    assert_eq!(bed.live("web"), []);
    bed.report(&task, TaskState::Shutdown);
    bed.pass(Duration::from_secs(60));
    change_leader(&mut bed);
    assert_eq!(bed.live("web"), []);
}

#[test]
fn another_policy_takes_up_what_was_finished() {
    let mut policy = at_once();
    policy.set_condition(RestartCondition::None);
    let mut bed = with_policy(1, policy);
    assert_eq!(fail(&mut bed), None);
    bed.update("web", |spec| spec.task.as_mut().unwrap().restart = Some(at_once())).unwrap();
    let live = bed.live("web");
    assert_eq!((live.len(), live[0].spec_version), (1, 1));
}

#[test]
fn the_policy_is_the_services_present_one() {
    let mut bed = with_policy(1, RestartPolicy::default());
    bed.update("web", |spec| {
        spec.task.as_mut().unwrap().restart = restart_after(Duration::from_secs(60));
    })
    .unwrap();
    let before = bed.live("web").remove(0);
    bed.report(&before, TaskState::Failed);
    let next = bed.live("web").remove(0);
    assert_eq!(next.start_after_ns, (bed.now + Duration::from_secs(60)).nanos());
}

#[test]
fn on_a_drained_node_there_is_no_delay() {
    let mut bed = with_policy(2, RestartPolicy::default());
    let task = bed.live("web").remove(0);
    bed.update_node(&task.node_id, |spec| spec.set_availability(NodeAvailability::Drain));
    let moved = bed.live("web").remove(0);
    assert_eq!(moved.start_after_ns, bed.now.nanos());
    bed.report(&task, TaskState::Shutdown);
    assert_eq!(bed.live("web")[0].desired_state(), TaskState::Running);
}

#[test]
fn a_replacement_waits_a_minute_for_the_one_before_it() {
    let mut bed = with_policy(2, RestartPolicy::default());
    let task = bed.live("web").remove(0);
    bed.update_node(&task.node_id, |spec| spec.set_availability(NodeAvailability::Drain));
    bed.pass(Duration::from_secs(59));
    assert_eq!(bed.live("web")[0].desired_state(), TaskState::Ready);
    bed.pass(Duration::from_secs(1));
    assert_eq!(bed.live("web")[0].desired_state(), TaskState::Running);
}

#[test]
fn a_replacement_waits_as_long_as_the_one_before_it_may_take_to_stop() {
    let mut bed = Bed::new(2);
    let mut web = spec("web", 1, &[]);
    let task = web.task.as_mut().unwrap();
    task.container.as_mut().unwrap().stop_grace_period_ns = Some(300_000_000_000);
    bed.create(web).unwrap();
    bed.run_all("web");
    let task = bed.live("web").remove(0);
    bed.update_node(&task.node_id, |spec| spec.set_availability(NodeAvailability::Drain));
    bed.pass(Duration::from_secs(309));
    assert_eq!(bed.live("web")[0].desired_state(), TaskState::Ready);
    bed.pass(Duration::from_secs(1));
    assert_eq!(bed.live("web")[0].desired_state(), TaskState::Running);
}

#[test]
fn a_task_is_stopped_in_the_grace_period_that_its_owner_has_set_by_then() {
    let mut bed = Bed::new(1);
    bed.create(spec("web", 2, &[])).unwrap();
    bed.run_all("web");
    let set = |seconds: u64| {
        move |spec: &mut ServiceSpec| {
            let container = spec.task.as_mut().unwrap().container.as_mut().unwrap();
            container.stop_grace_period_ns = Some(seconds * 1_000_000_000);
        }
    };
    // The update that sets it already stops by it.
    bed.update("web", set(300)).unwrap();
    let stopping = |bed: &Bed| {
        let stops = |task: &Task| task.desired_state() > TaskState::Running;
        let stopping = bed.all("web").into_iter().filter(|task| stops(task));
        stopping.map(|task| task.spec.unwrap().stop_grace_period().as_secs()).collect::<Vec<_>>()
    };
    assert_eq!(stopping(&bed), [300]);
    bed.update("web", set(20)).unwrap();
    bed.remove("web").unwrap();
    assert_eq!(stopping(&bed), [20; 4], "both tasks of each slot");
}

#[test]
fn a_replacement_does_not_wait_for_a_node_that_is_down() {
    let mut bed = with_policy(2, RestartPolicy::default());
    let task = bed.live("web").remove(0);
    bed.update_node(&task.node_id, |spec| spec.set_availability(NodeAvailability::Drain));
    let alive = if task.node_id == "n1" { "n2" } else { "n1" };
    for _ in 0..3 {
        bed.now = bed.now + Duration::from_secs(1);
        bed.acknowledge(&[alive.to_owned()]);
    }
    let moved = bed.live("web").remove(0);
    assert_eq!((moved.node_id.as_str(), moved.desired_state()), (alive, TaskState::Running));
}

#[test]
fn a_slot_that_is_filled_again_waits_for_what_still_stops_there() {
    let mut bed = Bed::new(1);
    bed.create(spec("web", 2, &[])).unwrap();
    bed.run_all("web");
    bed.update("web", |spec| spec.replicas = 1).unwrap();
    bed.now = bed.now + Duration::from_millis(1);
    bed.update("web", |spec| spec.replicas = 2).unwrap();
    let live = bed.live("web");
    assert_eq!(slots(&live), [1, 2]);
    assert_eq!(live[1].desired_state(), TaskState::Ready);
    let old = bed.all("web").into_iter().find(|task| task.desired_state() == TaskState::Remove);
    bed.report(&old.unwrap(), TaskState::Shutdown);
    assert_eq!(bed.live("web")[1].desired_state(), TaskState::Running);
}

#[test]
fn ten_tasks_that_die_at_once_are_restarted_once_each_delay() {
    let mut bed = Bed::new(1);
    bed.create(spec("web", 10, &[])).unwrap();
    for _ in 0..60 {
        bed.run_all("web");
        for task in bed.live("web") {
            if task.state() == TaskState::Running {
                bed.report(&task, TaskState::Failed);
            }
        }
        bed.pass(Duration::from_millis(500));
    }
    // One restart every five seconds for thirty seconds, and the first start.
    let made: usize = bed.all("web").len();
    assert!(made <= 10 * 6, "{made} tasks are stored");
    assert!(bed.store.index() < 500, "{} batches", bed.store.index());
}

/// The task's node rejects it, since its disk is full.
fn refuse(bed: &mut Bed, task: &Task) {
    let (state, obstacle) = (TaskState::Rejected.into(), Obstacle::DiskFull.into());
    let refused = TaskStatus { state, obstacle, ..TaskStatus::default() };
    bed.report_as(&task.node_id, task, refused);
}

#[test]
fn a_task_that_its_node_refuses_goes_to_another_at_once() {
    let policy = RestartPolicy { max_attempts: 1, ..RestartPolicy::default() };
    let never = RestartPolicy { condition: RestartCondition::None.into(), ..policy };
    for policy in [policy, never] {
        let mut bed = Bed::new(3);
        let mut web = spec("web", 1, &[]);
        web.task.as_mut().unwrap().restart = Some(policy);
        bed.create(web).unwrap();
        let mut refusing = Vec::new();
        for _ in 0..2 {
            let task = bed.live("web").remove(0);
            refuse(&mut bed, &task);
            refusing.push(task.node_id);
        }
        let task = bed.live("web").remove(0);
        assert!(task.state() == TaskState::Assigned && !refusing.contains(&task.node_id));
        assert_eq!(task.desired_state(), TaskState::Running);
        assert_eq!(bed.node(&refusing[0]).obstacle(), Obstacle::DiskFull);
    }
}

#[test]
fn a_node_that_refuses_a_task_does_not_fail_an_update() {
    let mut bed = updating(3, 2, with_action(FailureAction::Rollback));
    stop_all(&mut bed);
    let first = of(&bed, 2).remove(0);
    refuse(&mut bed, &first);
    assert_eq!((status(&bed).state(), status(&bed).failed), (UpdateState::Updating, 0));
    let next = of(&bed, 2).remove(0);
    assert!(next.slot == first.slot && next.node_id != first.node_id && next.by_update);
    bed.report(&next, TaskState::Failed);
    assert_eq!(status(&bed).state(), UpdateState::RollbackCompleted);
}

#[test]
fn a_task_that_one_node_rejects_is_tried_on_two_others_before_it_fails_its_update() {
    let never = RestartPolicy { condition: RestartCondition::None.into(), ..<_>::default() };
    for (nodes, history, tries) in [(1, 5, 1), (2, 5, 2), (4, 5, 3), (4, 1, 2), (4, 0, 1)] {
        let mut bed = Bed::new(nodes);
        update_cluster(&mut bed, |spec, _| spec.task_history_limit = Some(history));
        let mut web = spec("web", 1, &[]);
        web.task.as_mut().unwrap().restart = Some(never);
        web.update = Some(with_action(FailureAction::Pause));
        bed.create(web).unwrap();
        bed.run_all("web");
        force(&mut bed);
        let mut rejecting = BTreeSet::new();
        for _ in 0..tries {
            assert_eq!((status(&bed).state(), status(&bed).failed), (UpdateState::Updating, 0));
            stop_all(&mut bed);
            let task = of(&bed, 2).remove(0);
            bed.report(&task, TaskState::Rejected);
            rejecting.insert(task.node_id);
        }
        assert_eq!(rejecting.len(), tries, "each on another of {nodes} nodes");
        assert_eq!(status(&bed).state(), UpdateState::Paused, "{nodes} nodes, history {history}");
    }
}
