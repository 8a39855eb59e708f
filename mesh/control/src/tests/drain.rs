//! Draining a node moves its tasks, even during an update, without a gap in the service.

use std::time::Duration;

use shoal_api::{NodeAvailability, Task, TaskState, UpdateConfig, UpdateState};

use super::Bed;
use super::replicated::{change_leader, running, slots};
use super::update::{config, of, start_first, stop_all, updating};

#[test]
fn with_start_first_a_drained_node_keeps_its_task_until_the_next_one_runs() {
    let mut bed = running(2, 2);
    bed.update("web", |spec| spec.update = Some(start_first(1))).unwrap();
    bed.update_node("n1", |spec| spec.set_availability(NodeAvailability::Drain));
    let on = |bed: &Bed, node: &str| {
        bed.live("web").into_iter().filter(|it| it.node_id == node).collect::<Vec<_>>()
    };
    assert_eq!((on(&bed, "n1").len(), on(&bed, "n2").len()), (1, 2));
    let new = on(&bed, "n2").into_iter().find(|it| it.state() == TaskState::Assigned).unwrap();
    change_leader(&mut bed);
    assert_eq!(on(&bed, "n1").len(), 1);
    bed.report(&new, TaskState::Running);
    assert_eq!((on(&bed, "n1").len(), on(&bed, "n2").len()), (0, 2));
}

/// An update of six tasks, two at a time. It is unmonitored, so the last task does not wait.
fn update_of_six() -> Bed {
    updating(3, 6, UpdateConfig { monitor_ns: Some(0), ..config(2) })
}

/// That update, in the middle of which a node with two of the tasks is drained.
fn update_and_drain() -> Bed {
    let mut bed = update_of_six();
    bed.update_node("n3", |spec| spec.set_availability(NodeAvailability::Drain));
    bed
}

/// How many of a service's tasks run, and are meant to.
fn serving(bed: &Bed) -> usize {
    bed.live("web").iter().filter(|task| task.state() == TaskState::Running).count()
}

fn left_on(bed: &Bed, node: &str) -> usize {
    bed.live("web").iter().filter(|task| task.node_id == node).count()
}

#[test]
fn an_update_and_a_drain_together_take_out_no_more_than_the_update_may() {
    let mut bed = update_and_drain();
    let mut steps = Vec::new();
    while serving(&bed) < 6 {
        steps.push((serving(&bed), of(&bed, 2).len(), left_on(&bed, "n3")));
        stop_all(&mut bed);
        let new = of(&bed, 2).into_iter().find(|task| task.state() < TaskState::Running);
        bed.report(&new.unwrap(), TaskState::Running);
    }
    assert_eq!(steps, [(4, 2, 2), (4, 3, 1), (4, 4, 0), (4, 5, 0), (4, 6, 0), (5, 6, 0)]);
}

#[test]
fn a_drain_at_any_moment_of_an_update_takes_out_no_more_than_that_may() {
    let comes = |bed: &Bed| {
        let next = |task: &Task| task.state() < TaskState::Running;
        bed.live("web").into_iter().find(next)
    };
    for moment in 0..6 {
        let mut bed = update_of_six();
        for step in 0.. {
            if step == moment {
                bed.update_node("n3", |spec| spec.set_availability(NodeAvailability::Drain));
            }
            assert!(serving(&bed) >= 4, "{} serve at {step}, drained at {moment}", serving(&bed));
            stop_all(&mut bed);
            let Some(new) = comes(&bed) else { break };
            bed.report(&new, TaskState::Running);
        }
        assert_eq!((serving(&bed), of(&bed, 2).len(), left_on(&bed, "n3")), (6, 6, 0));
    }
}

#[test]
fn an_update_that_is_stuck_or_paused_holds_up_no_drain() {
    let mut bed = update_and_drain();
    bed.pass(Duration::from_secs(59));
    assert_eq!(left_on(&bed, "n3"), 2);
    bed.pass(Duration::from_secs(1));
    assert_eq!(left_on(&bed, "n3"), 0);

    let mut bed = update_and_drain();
    stop_all(&mut bed);
    bed.report(&of(&bed, 2)[0], TaskState::Failed);
    assert_eq!(bed.service("web").update_status.unwrap().state(), UpdateState::Paused);
    assert_eq!(left_on(&bed, "n3"), 0);
}

#[test]
fn a_drain_ends_though_the_replacement_finds_no_node() {
    let mut bed = running(1, 2);
    bed.update("web", |spec| spec.update = Some(start_first(1))).unwrap();
    bed.update_node("n1", |spec| spec.set_availability(NodeAvailability::Drain));
    let live = bed.live("web");
    assert_eq!(slots(&live), [1, 2]);
    assert!(live.iter().all(|task| task.state() == TaskState::Pending));
}

#[test]
fn a_drain_ends_though_the_replacement_does_not_come_up() {
    for state in [TaskState::Failed, TaskState::Preparing] {
        let mut bed = running(2, 2);
        bed.update("web", |spec| spec.update = Some(start_first(1))).unwrap();
        bed.update_node("n1", |spec| spec.set_availability(NodeAvailability::Drain));
        let drained = |bed: &Bed| !bed.live("web").iter().any(|task| task.node_id == "n1");
        let new = bed.live("web").into_iter().find(|it| it.state() == TaskState::Assigned);
        bed.report(&new.unwrap(), state);
        assert_eq!(drained(&bed), state == TaskState::Failed);
        bed.pass(Duration::from_secs(60));
        assert!(drained(&bed));
    }
}
