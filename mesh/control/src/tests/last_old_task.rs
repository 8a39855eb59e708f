//! A `stop-first` update keeps the last old task until a new one has run for the monitor period.

use std::time::Duration;

use shoal_api::{FailureAction, TaskState, UpdateConfig, UpdateState};

use super::Bed;
use super::replicated::{change_leader, slots};
use super::update::{config, go_on, of, status, stop_all, updating, with_action};

/// An update whose tasks stop and start at once, as far as it goes before any has lasted.
fn rushed(replicas: u64, config: UpdateConfig) -> Bed {
    let mut bed = updating(2, replicas, config);
    for _ in 0..replicas {
        go_on(&mut bed);
    }
    bed
}

#[test]
fn a_version_that_crashes_within_the_monitor_period_leaves_an_old_task_running() {
    for (replicas, parallelism) in [(2, 1), (5, 1), (3, 2), (4, 2), (6, 5)] {
        let mut bed = rushed(replicas, config(parallelism));
        bed.pass(Duration::from_millis(4_500));
        for task in of(&bed, 2) {
            bed.report(&task, TaskState::Failed);
        }
        bed.pass(Duration::from_secs(60));
        assert_eq!(status(&bed).state(), UpdateState::Paused);
        assert_eq!(slots(&of(&bed, 1)), [replicas], "{parallelism} at a time");
    }
}

#[test]
fn the_last_old_task_stops_when_the_first_new_one_has_lasted() {
    let mut bed = updating(2, 3, config(1));
    go_on(&mut bed);
    bed.pass(Duration::from_secs(2));
    stop_all(&mut bed);
    bed.run_all("web");
    bed.pass(Duration::from_millis(2_900));
    change_leader(&mut bed);
    assert_eq!(slots(&of(&bed, 1)), [3]);
    bed.pass(Duration::from_millis(100));
    assert_eq!(slots(&of(&bed, 2)), [1, 2, 3]);
}

#[test]
fn an_update_that_is_unmonitored_continues_or_takes_all_at_once_keeps_no_old_task() {
    let unmonitored = UpdateConfig { monitor_ns: Some(0), ..config(1) };
    for config in [unmonitored, with_action(FailureAction::Continue), config(0), config(3)] {
        assert_eq!(slots(&of(&rushed(3, config), 2)), [1, 2, 3], "{config:?}");
    }
}

#[test]
fn a_tolerated_failure_does_not_keep_the_last_old_task_for_ever() {
    let mut bed = rushed(2, UpdateConfig { max_failure_ratio: 0.5, ..config(1) });
    bed.report(&of(&bed, 2)[0], TaskState::Failed);
    assert_eq!(slots(&of(&bed, 1)), [2]);
    bed.pass(Duration::from_secs(5));
    assert_eq!(slots(&of(&bed, 2)), [1, 2]);
}

#[test]
fn a_rollback_keeps_no_task_of_the_failed_version() {
    let mut bed = rushed(4, with_action(FailureAction::Rollback));
    bed.report(&of(&bed, 2)[0], TaskState::Failed);
    for _ in 0..4 {
        go_on(&mut bed);
    }
    assert_eq!((slots(&of(&bed, 1)), slots(&of(&bed, 3))), (vec![4], vec![1, 2, 3]));
}
