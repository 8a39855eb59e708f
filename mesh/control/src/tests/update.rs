//! Rolling updates: slots are replaced as the update config says, and states are Docker's.

use std::time::Duration;

use shoal_api::{
    FailureAction, NodeAvailability, Task, TaskState, UpdateConfig, UpdateOrder,
    UpdateServiceRequest, UpdateState, UpdateStatus, write,
};

use super::replicated::{change_leader, obey, running, slots};
use super::{Bed, spec};

/// A running service with that update config, and another spec given.
pub(super) fn updating(nodes: u32, replicas: u64, config: UpdateConfig) -> Bed {
    let mut bed = running(nodes, replicas);
    bed.update("web", |spec| spec.update = Some(config)).unwrap();
    force(&mut bed);
    bed
}

/// Asks for new tasks without another change.
pub(super) fn force(bed: &mut Bed) {
    bed.update("web", |spec| spec.task.as_mut().unwrap().force_update += 1).unwrap();
}

pub(super) fn config(parallelism: u64) -> UpdateConfig {
    UpdateConfig { parallelism: Some(parallelism), ..UpdateConfig::default() }
}

pub(super) fn start_first(parallelism: u64) -> UpdateConfig {
    UpdateConfig { order: UpdateOrder::StartFirst.into(), ..config(parallelism) }
}

pub(super) fn with_action(action: FailureAction) -> UpdateConfig {
    UpdateConfig { failure_action: action.into(), ..config(1) }
}

pub(super) fn status(bed: &Bed) -> UpdateStatus {
    bed.service("web").update_status.unwrap_or_default()
}

/// The tasks that are wanted, of one version.
pub(super) fn of(bed: &Bed, version: u64) -> Vec<Task> {
    bed.live("web").into_iter().filter(|task| task.spec_version == version).collect()
}

/// All tasks that were told to stop do so.
pub(super) fn stop_all(bed: &mut Bed) {
    obey(bed, "web", |_| None);
}

/// Tasks stop and start as they are told.
pub(super) fn go_on(bed: &mut Bed) {
    bed.now = bed.now + Duration::from_millis(1);
    stop_all(bed);
    bed.run_all("web");
}

/// The same, and then the default monitor period passes.
fn go_on_and_last(bed: &mut Bed) {
    go_on(bed);
    bed.pass(Duration::from_secs(5));
}

#[test]
fn one_slot_at_a_time_old_before_new() {
    let mut bed = updating(2, 3, UpdateConfig::default());
    assert_eq!(slots(&of(&bed, 2)), [1]);
    bed.pass(Duration::from_secs(2));
    assert_eq!(of(&bed, 2)[0].desired_state(), TaskState::Ready, "the old one still runs");
    stop_all(&mut bed);
    assert_eq!(of(&bed, 2)[0].desired_state(), TaskState::Running);
    assert_eq!(of(&bed, 2).len(), 1, "the first does not run yet");
    bed.run_all("web");
    assert_eq!(slots(&of(&bed, 2)), [1, 2]);
}

#[test]
fn as_many_slots_at_a_time_as_the_parallelism_says() {
    let mut bed = updating(2, 5, config(2));
    assert_eq!(slots(&of(&bed, 2)), [1, 2]);
    stop_all(&mut bed);
    let first = of(&bed, 2).remove(0);
    bed.report(&first, TaskState::Running);
    assert_eq!(slots(&of(&bed, 2)), [1, 2, 3]);
}

#[test]
fn a_parallelism_of_zero_takes_all_slots_at_once() {
    let bed = updating(2, 5, config(0));
    assert_eq!(slots(&of(&bed, 2)), [1, 2, 3, 4, 5]);
}

#[test]
fn the_next_slot_waits_for_the_delay() {
    let delay_ns = 10_000_000_000;
    let mut bed = updating(2, 2, UpdateConfig { delay_ns, ..config(1) });
    go_on(&mut bed);
    bed.pass(Duration::from_millis(9_900));
    assert_eq!(slots(&of(&bed, 2)), [1]);
    change_leader(&mut bed);
    assert_eq!(slots(&of(&bed, 2)), [1]);
    bed.pass(Duration::from_millis(100));
    assert_eq!(slots(&of(&bed, 2)), [1, 2]);
}

#[test]
fn the_next_slot_waits_for_the_delay_after_a_failure_too() {
    let action = with_action(FailureAction::Continue);
    let mut bed = updating(2, 2, UpdateConfig { delay_ns: 3_000_000_000, ..action });
    stop_all(&mut bed);
    bed.pass(Duration::from_secs(5));
    let first = of(&bed, 2).remove(0);
    bed.report(&first, TaskState::Failed);
    assert_eq!(slots(&of(&bed, 2)), [1]);
    bed.pass(Duration::from_millis(2_900));
    assert_eq!(slots(&of(&bed, 2)), [1]);
    bed.pass(Duration::from_millis(100));
    assert_eq!(slots(&of(&bed, 2)), [1, 2]);
}

#[test]
fn an_update_says_what_it_does_and_when_it_is_done() {
    let mut bed = updating(2, 2, UpdateConfig::default());
    let begun = status(&bed);
    assert_eq!((begun.state(), begun.slots, begun.failed), (UpdateState::Updating, 2, 0));
    assert_eq!(begun.message, "update in progress");
    assert_eq!(begun.started_at_ns, bed.now.nanos());
    go_on_and_last(&mut bed);
    go_on(&mut bed);
    assert_eq!(of(&bed, 2).len(), 2);
    bed.pass(Duration::from_millis(4_900));
    assert_eq!(status(&bed).state(), UpdateState::Updating, "the last one is watched for 5 s");
    bed.pass(Duration::from_millis(100));
    let done = status(&bed);
    assert_eq!((done.state(), done.message.as_str()), (UpdateState::Completed, "update completed"));
    assert_eq!(done.completed_at_ns, bed.now.nanos());
    let before = bed.store.clone();
    bed.pass(Duration::from_secs(60));
    assert_eq!(bed.store, before, "nothing is left to do");
}

#[test]
fn a_long_delay_is_followed_by_a_second_of_watching() {
    let delay_ns = 20_000_000_000;
    let mut bed = updating(1, 1, UpdateConfig { delay_ns, ..config(1) });
    go_on(&mut bed);
    bed.pass(Duration::from_millis(40_900));
    assert_eq!(status(&bed).state(), UpdateState::Updating);
    bed.pass(Duration::from_millis(100));
    assert_eq!(status(&bed).state(), UpdateState::Completed);
}

#[test]
fn an_update_that_replaces_nothing_leaves_no_status() {
    let mut bed = running(2, 2);
    let before = bed.live("web");
    bed.update("web", |spec| drop(spec.labels.insert("a".into(), "b".into()))).unwrap();
    bed.update("web", |spec| {
        spec.task.as_mut().unwrap().restart = super::restart_after(Duration::ZERO);
    })
    .unwrap();
    let ids = |tasks: &[Task]| tasks.iter().map(|task| task.id.clone()).collect::<Vec<_>>();
    assert_eq!(ids(&bed.live("web")), ids(&before));
    assert_eq!(status(&bed).state(), UpdateState::None);
}

#[test]
fn a_failure_pauses_the_update_in_docker_s_words() {
    let mut bed = updating(2, 3, with_action(FailureAction::Pause));
    stop_all(&mut bed);
    let new = of(&bed, 2).remove(0);
    bed.report(&new, TaskState::Failed);
    let paused = status(&bed);
    assert_eq!((paused.state(), paused.failed, paused.slots), (UpdateState::Paused, 1, 3));
    let why = format!("update paused due to failure or early termination of task {}", new.id);
    assert_eq!(paused.message, why);
    for _ in 0..5 {
        bed.pass(Duration::from_secs(5));
        go_on(&mut bed);
        change_leader(&mut bed);
    }
    assert_eq!(slots(&of(&bed, 1)), [2, 3], "no other slot was begun with");
    assert_eq!(slots(&of(&bed, 2)), [1], "its slot goes on by the restart policy");
    assert_eq!(status(&bed).state(), UpdateState::Paused);
}

#[test]
fn a_paused_update_goes_on_only_by_a_new_one() {
    let mut bed = updating(2, 3, with_action(FailureAction::Pause));
    stop_all(&mut bed);
    let new = of(&bed, 2).remove(0);
    bed.report(&new, TaskState::Failed);
    force(&mut bed);
    assert_eq!((status(&bed).state(), status(&bed).failed), (UpdateState::Updating, 0));
    for _ in 0..5 {
        go_on_and_last(&mut bed);
    }
    assert_eq!(slots(&of(&bed, 3)), [1, 2, 3]);
}

#[test]
fn a_task_that_ends_while_it_is_watched_counts_and_one_that_ends_later_does_not() {
    for (monitor_s, delay_s, ends_ms, failed) in [
        (5, 0, 4_500, 1),
        (5, 0, 5_500, 0),
        (5, 3, 5_500, 0),
        (5, 5, 5_500, 1),
        (5, 20, 10_000, 1),
        (5, 20, 20_500, 1),
        (5, 20, 21_500, 0),
        (0, 0, 500, 0),
        (0, 20, 10_000, 0),
    ] {
        let (monitor_ns, delay_ns) = (Some(monitor_s * 1_000_000_000), delay_s * 1_000_000_000);
        for end in [TaskState::Failed, TaskState::Complete] {
            let mut bed = updating(2, 2, UpdateConfig { delay_ns, monitor_ns, ..config(1) });
            go_on(&mut bed);
            bed.pass(Duration::from_millis(ends_ms));
            bed.report(&of(&bed, 2)[0], end);
            let state = if failed == 0 { UpdateState::Updating } else { UpdateState::Paused };
            let case = format!("monitor {monitor_s} s, delay {delay_s} s, end at {ends_ms} ms");
            assert_eq!((status(&bed).state(), status(&bed).failed), (state, failed), "{case}");
        }
    }
}

#[test]
fn only_tasks_that_the_update_made_count() {
    let mut bed = updating(2, 3, with_action(FailureAction::Pause));
    let old = of(&bed, 1).into_iter().find(|task| task.slot == 3).unwrap();
    bed.report(&old, TaskState::Failed);
    assert_eq!((status(&bed).state(), status(&bed).failed), (UpdateState::Updating, 0));
    let again = of(&bed, 2).into_iter().find(|task| task.slot == 3).unwrap();
    assert!(!again.by_update, "what ends meanwhile comes back with the new spec");
    bed.pass(Duration::from_secs(5));
    bed.report(&again, TaskState::Failed);
    assert_eq!(status(&bed).failed, 0);
}

#[test]
fn failures_are_borne_up_to_the_ratio() {
    let ratio = UpdateConfig { max_failure_ratio: 0.5, ..with_action(FailureAction::Pause) };
    let mut bed = updating(2, 4, ratio);
    for failed in 1..=3 {
        stop_all(&mut bed);
        let new = of(&bed, 2).into_iter().find(|it| it.by_update && it.slot == failed).unwrap();
        bed.report(&new, TaskState::Failed);
        assert_eq!(status(&bed).failed, failed);
        let expected = if failed <= 2 { UpdateState::Updating } else { UpdateState::Paused };
        assert_eq!(status(&bed).state(), expected);
        change_leader(&mut bed);
    }
}

#[test]
fn an_update_that_is_to_continue_does_so_whatever_fails() {
    let mut bed = updating(2, 3, with_action(FailureAction::Continue));
    for slot in 1..=3 {
        stop_all(&mut bed);
        let new = of(&bed, 2).into_iter().find(|it| it.by_update && it.slot == slot).unwrap();
        bed.report(&new, TaskState::Failed);
    }
    assert_eq!((status(&bed).state(), status(&bed).failed), (UpdateState::Updating, 3));
    bed.pass(Duration::from_secs(6));
    assert_eq!(status(&bed).state(), UpdateState::Completed);
    bed.run_all("web");
    assert_eq!(slots(&of(&bed, 2)), [1, 2, 3]);
}

#[test]
fn a_failure_rolls_back_and_keeps_the_tasks_that_are_still_of_the_old_spec() {
    let mut bed = updating(2, 4, with_action(FailureAction::Rollback));
    go_on(&mut bed);
    stop_all(&mut bed);
    let untouched: Vec<_> = of(&bed, 1).into_iter().filter(|task| task.slot > 2).collect();
    let new = of(&bed, 2).into_iter().find(|task| task.slot == 2).unwrap();
    bed.report(&new, TaskState::Failed);
    let begun = status(&bed);
    let why = format!("update rolled back due to failure or early termination of task {}", new.id);
    assert_eq!((begun.state(), begun.message.as_str()), (UpdateState::RollbackStarted, &*why));
    assert_eq!(bed.service("web").previous_spec, None);
    change_leader(&mut bed);
    for _ in 0..6 {
        bed.pass(Duration::from_secs(5));
        go_on(&mut bed);
    }
    bed.pass(Duration::from_secs(6));
    let done = status(&bed);
    let words = (done.state(), done.message.as_str());
    assert_eq!(words, (UpdateState::RollbackCompleted, "rollback completed"));
    let live = bed.live("web");
    assert_eq!(slots(&live), [1, 2, 3, 4]);
    assert!(live.iter().all(|task| task.spec.as_ref().unwrap().force_update == 0));
    assert!(untouched.iter().all(|old| live.iter().any(|task| task.id == old.id)));
}

#[test]
fn a_rollback_that_fails_is_paused_and_not_rolled_back() {
    let mut bed = updating(2, 2, with_action(FailureAction::Rollback));
    go_on_and_last(&mut bed);
    go_on(&mut bed);
    let new = of(&bed, 2).into_iter().find(|task| task.slot == 2).unwrap();
    bed.report(&new, TaskState::Failed);
    assert_eq!(status(&bed).state(), UpdateState::RollbackStarted);
    stop_all(&mut bed);
    let back = of(&bed, 3).into_iter().find(|task| task.by_update).unwrap();
    bed.report(&back, TaskState::Failed);
    let paused = status(&bed);
    let why = format!("update paused due to failure or early termination of task {}", back.id);
    assert_eq!((paused.state(), paused.message), (UpdateState::RollbackPaused, why));
    bed.pass(Duration::from_secs(30));
    assert_eq!(status(&bed).state(), UpdateState::RollbackPaused);
}

#[test]
fn a_rollback_by_hand_goes_by_the_rollback_s_own_config() {
    let mut bed = updating(2, 4, config(4));
    bed.update("web", |spec| spec.rollback = Some(config(2))).unwrap();
    go_on(&mut bed);
    bed.pass(Duration::from_secs(6));
    assert_eq!(status(&bed).state(), UpdateState::Completed);
    // Rollbacks use the config of the spec that they return to. From here on that spec has one.
    force(&mut bed);
    go_on(&mut bed);
    bed.pass(Duration::from_secs(6));
    let service = bed.service("web");
    let request = UpdateServiceRequest {
        service_id: service.id.clone(),
        version: service.version(),
        spec: None,
        rollback: true,
        rebalance: false,
        promote: false,
        resume: false,
        force: false,
    };
    bed.write(write::Write::UpdateService(request)).unwrap();
    let version = bed.service("web").spec_version;
    assert_eq!(status(&bed).state(), UpdateState::RollbackStarted);
    assert_eq!(status(&bed).message, "manually requested rollback");
    assert_eq!(slots(&of(&bed, version)), [1, 2]);
    for _ in 0..3 {
        go_on(&mut bed);
    }
    bed.pass(Duration::from_secs(6));
    assert_eq!(status(&bed).state(), UpdateState::RollbackCompleted);
}

#[test]
fn a_newer_update_supersedes_a_running_one() {
    let mut bed = updating(2, 3, config(1));
    go_on(&mut bed);
    force(&mut bed);
    assert_eq!(status(&bed).slots, 3);
    for _ in 0..6 {
        go_on_and_last(&mut bed);
    }
    assert_eq!(slots(&of(&bed, 3)), [1, 2, 3]);
    assert_eq!((of(&bed, 1), of(&bed, 2)), (vec![], vec![]));
}

#[test]
fn an_update_back_to_the_old_spec_keeps_the_tasks_that_are_of_it() {
    let mut bed = updating(2, 3, config(1));
    go_on(&mut bed);
    let kept: Vec<_> = of(&bed, 1).into_iter().filter(|task| task.slot == 3).collect();
    bed.update("web", |spec| spec.task.as_mut().unwrap().force_update = 0).unwrap();
    for _ in 0..6 {
        go_on_and_last(&mut bed);
    }
    let live = bed.live("web");
    assert_eq!(slots(&live), [1, 2, 3]);
    assert_eq!(live[2].id, kept[0].id);
    assert!(live.iter().all(|task| task.spec.as_ref().unwrap().force_update == 0));
}

#[test]
fn a_leader_change_in_the_middle_changes_nothing() {
    let mut undisturbed = updating(3, 5, config(2));
    let mut disturbed = updating(3, 5, config(2));
    for _ in 0..12 {
        change_leader(&mut disturbed);
        for bed in [&mut undisturbed, &mut disturbed] {
            go_on(bed);
            bed.pass(Duration::from_secs(1));
        }
        let seen = |bed: &Bed| {
            let tasks = bed.live("web").into_iter();
            let tasks: Vec<_> = tasks.map(|it| (it.slot, it.spec_version, it.state())).collect();
            (tasks, status(bed))
        };
        let (mut was, mut is) = (seen(&undisturbed), seen(&disturbed));
        // Sessions under the new leader take steps but no time here, so these times may differ.
        (was.1.completed_at_ns, is.1.completed_at_ns) = (0, 0);
        assert_eq!(was, is);
    }
    assert_eq!(status(&disturbed).state(), UpdateState::Completed);
}

#[test]
fn tasks_without_a_node_come_last() {
    let mut bed = running(2, 2);
    bed.update_node("n1", |spec| spec.set_availability(NodeAvailability::Pause));
    bed.update_node("n2", |spec| spec.set_availability(NodeAvailability::Pause));
    bed.update("web", |spec| spec.replicas = 3).unwrap();
    force(&mut bed);
    assert_eq!(slots(&of(&bed, 2)), [1]);
    assert_eq!(bed.live("web")[2].spec_version, 1);
}

#[test]
fn a_service_may_be_scaled_while_it_is_updated() {
    let mut bed = updating(3, 4, config(1));
    go_on(&mut bed);
    bed.update("web", |spec| spec.replicas = 6).unwrap();
    for _ in 0..8 {
        go_on_and_last(&mut bed);
    }
    assert_eq!(slots(&of(&bed, 2)), [1, 2, 3, 4, 5, 6]);
    force(&mut bed);
    go_on(&mut bed);
    bed.update("web", |spec| spec.replicas = 2).unwrap();
    for _ in 0..8 {
        go_on_and_last(&mut bed);
    }
    assert_eq!(of(&bed, 3).len(), 2);
    bed.pass(Duration::from_secs(6));
    assert_eq!(status(&bed).state(), UpdateState::Completed);
}

#[test]
fn an_update_that_is_scaled_in_the_middle_still_knows_what_it_began() {
    let ratio = UpdateConfig { max_failure_ratio: 1.0, ..with_action(FailureAction::Pause) };
    let mut bed = updating(2, 3, UpdateConfig { parallelism: Some(2), ..ratio });
    bed.update("web", |spec| spec.replicas = 4).unwrap();
    assert_eq!(status(&bed).slots, 3);
    stop_all(&mut bed);
    for task in of(&bed, 2).into_iter().filter(|task| task.by_update) {
        bed.report(&task, TaskState::Failed);
    }
    assert_eq!((status(&bed).state(), status(&bed).failed), (UpdateState::Updating, 2));
}

#[test]
fn tasks_on_nodes_that_no_longer_fit_are_replaced_at_the_update_s_pace() {
    let mut bed = running(3, 6);
    bed.update_node("n1", |spec| drop(spec.labels.insert("disk".into(), "ssd".into())));
    bed.update("web", |spec| {
        let placement = spec.task.as_mut().unwrap().placement.get_or_insert_default();
        placement.constraints = vec!["node.labels.disk==ssd".into()];
    })
    .unwrap();
    let off = |bed: &Bed| bed.live("web").iter().filter(|task| task.node_id != "n1").count();
    assert_eq!((status(&bed).state(), status(&bed).slots), (UpdateState::Updating, 4));
    assert_eq!(off(&bed), 3, "one at a time");
    change_leader(&mut bed);
    assert_eq!(off(&bed), 3);
    for _ in 0..6 {
        go_on(&mut bed);
    }
    assert_eq!((off(&bed), bed.live("web").len()), (0, 6));
    bed.pass(Duration::from_secs(6));
    assert_eq!(status(&bed).state(), UpdateState::Completed);
}

#[test]
fn a_large_service_is_updated_in_several_batches() {
    let mut bed = Bed::with_subnet(2, "10.0.0.0/16");
    let mut web = spec("web", 2_500, &[]);
    web.update = Some(config(0));
    bed.create(web).unwrap();
    force(&mut bed);
    assert_eq!(of(&bed, 2).len(), 2_500);
    let (changes, _) = bed.largest;
    assert!(changes <= crate::draft::BATCH_OBJECTS + 8, "{changes}");
    stop_all(&mut bed);
    obey(&mut bed, "web", |_| Some(TaskState::Running));
    bed.pass(Duration::from_secs(6));
    assert_eq!(status(&bed).state(), UpdateState::Completed);
}
