//! Tasks that are not ready or are drained: their routes, their updates, and scaling down.

use std::time::Duration;

use shoal_api::assignment_change::Item;
use shoal_api::write::Write;
use shoal_api::{
    FailureAction, RouteBackend, ServiceSpec, Task, TaskCondition, TaskState, TaskStatus,
    UpdateState, UpdateTaskRequest,
};

use super::canary::ask;
use super::update::{force, go_on, of, start_first, status, stop_all, with_action};
use super::{Bed, spec};

/// `web` with three ready tasks.
fn checked(edit: impl FnOnce(&mut ServiceSpec)) -> Bed {
    let (mut bed, mut web) = (Bed::upgraded(3), spec("web", 3, &[(8080, 80)]));
    web.edit_readiness(|check| check.probe = "tcp".into());
    edit(&mut web);
    bed.create(web).unwrap();
    bed.run_all("web");
    pass(&mut bed, 10);
    bed
}

fn pass(bed: &mut Bed, seconds: u64) {
    (0..seconds).for_each(|_| bed.pass(Duration::from_secs(1)));
}

pub(super) fn fail(bed: &mut Bed, task: &Task, state: TaskState) {
    let (state, condition) = (state.into(), TaskCondition::NotReady.into());
    let status = TaskStatus { state, condition, err: "not ready".into(), ..TaskStatus::default() };
    bed.report_as(&task.node_id, task, status);
}

fn route(bed: &Bed, task: &Task) -> Option<RouteBackend> {
    let mut changes = bed.sent.iter().flat_map(|(_, message)| &message.changes).rev();
    changes.find_map(|change| match &change.item {
        Some(Item::Backend(backend)) if backend.task_id == task.id => Some(backend.clone()),
        _ => None,
    })
}

#[test]
fn a_task_that_is_never_ready_fails_its_update_after_the_start_period() {
    for (action, then) in [
        (FailureAction::Pause, UpdateState::Paused),
        (FailureAction::Rollback, UpdateState::RollbackStarted),
    ] {
        let mut bed = checked(|web| web.update = Some(with_action(action)));
        force(&mut bed);
        stop_all(&mut bed);
        let new = of(&bed, 2).remove(0);
        fail(&mut bed, &new, TaskState::Starting);
        pass(&mut bed, 59);
        assert_eq!(status(&bed).state(), UpdateState::Updating);
        pass(&mut bed, 2);
        assert_eq!((status(&bed).state(), of(&bed, 1).len()), (then, 2));
        assert!(status(&bed).message.ends_with("fails its readiness check"));
        assert_eq!(of(&bed, 2).len(), usize::from(then == UpdateState::Paused));
    }
}

#[test]
fn an_old_task_serves_on_while_its_successor_is_not_ready() {
    let mut bed = checked(|web| web.update = Some(start_first(1)));
    force(&mut bed);
    go_on(&mut bed);
    let new = of(&bed, 2).remove(0);
    fail(&mut bed, &new, TaskState::Running);
    pass(&mut bed, 120);
    assert_eq!((status(&bed).state(), status(&bed).failed), (UpdateState::Paused, 1));
    assert_eq!([1, 2].map(|version| of(&bed, version).len()), [3, 1]);
}

#[test]
fn a_canary_fails_by_its_check_unless_the_stable_tasks_fail_too() {
    let mut bed = checked(|web| web.edit_balancing(|it| it.canary = 1_000));
    force(&mut bed);
    go_on(&mut bed);
    let (stable, canary) = (of(&bed, 1), of(&bed, 2).remove(0));
    // In an outage of a shared dependency, the canary may be the first to fail and last to recover.
    fail(&mut bed, &canary, TaskState::Running);
    pass(&mut bed, 2);
    stable.iter().for_each(|task| fail(&mut bed, task, TaskState::Running));
    pass(&mut bed, 117);
    stable.iter().for_each(|task| bed.report(task, TaskState::Running));
    pass(&mut bed, 3);
    assert_eq!((status(&bed).state(), bed.live("web").len()), (UpdateState::Updating, 4));
    assert!(ask(&mut bed, |it| it.promote = true).is_err());
    pass(&mut bed, 10);
    assert_eq!(status(&bed).state(), UpdateState::Paused);
}

#[test]
fn a_task_that_starts_during_an_outage_is_a_last_resort_and_is_not_replaced() {
    let mut bed = checked(|_| {});
    bed.update("web", |web| web.replicas = 4).unwrap();
    let new = bed.live("web").into_iter().find(|task| task.slot == 4).unwrap();
    bed.report(&new, TaskState::Starting);
    assert_eq!(route(&bed, &new), None);
    fail(&mut bed, &new, TaskState::Starting);
    assert!(route(&bed, &new).is_some_and(|it| it.not_ready && it.may_serve()));
    pass(&mut bed, 61);
    assert!(bed.live("web").iter().any(|task| task.id == new.id && task.readiness_overdue));
}

#[test]
fn all_but_the_last_task_can_be_drained_and_a_scale_down_removes_those_first() {
    let mut bed = checked(|_| {});
    let mut tasks = bed.live("web");
    tasks.sort_by_key(|task| task.slot);
    let mut drain = |task: usize, drained| {
        let request = UpdateTaskRequest { task_id: tasks[task].id.clone(), drained };
        bed.write(Write::UpdateTask(request)).map_err(|refusal| refusal.to_string())
    };
    assert!(drain(0, true).is_ok() && drain(1, true).is_ok() && drain(1, true).is_ok());
    assert!(drain(2, true).is_err_and(|why| why.contains("no other task")));
    drain(1, false).unwrap();
    let routed = tasks.iter().map(|task| route(&bed, task).unwrap().drained);
    assert_eq!(Vec::from_iter(routed), [true, false, false]);
    bed.update("web", |web| web.replicas = 2).unwrap();
    assert!(bed.live("web").iter().all(|task| task.slot != 1));
}

#[test]
fn an_update_begins_with_a_task_that_is_not_ready_and_a_late_failure_is_not_its_own() {
    let mut bed = checked(|_| {});
    let sick = bed.live("web").into_iter().find(|task| task.slot == 3).unwrap();
    fail(&mut bed, &sick, TaskState::Running);
    force(&mut bed);
    let new = of(&bed, 2).remove(0);
    assert_eq!(new.slot, 3);
    go_on(&mut bed);
    pass(&mut bed, 10);
    fail(&mut bed, &new, TaskState::Running);
    pass(&mut bed, 20);
    assert_eq!((status(&bed).state(), status(&bed).failed), (UpdateState::Updating, 0));
}

#[test]
fn a_change_of_ports_replaces_the_tasks_only_if_their_check_needs_another() {
    for (ports, version) in [(&[(8443, 443), (8080, 80)][..], 1), (&[(8080, 81)], 2)] {
        let mut bed = checked(|_| {});
        bed.update("web", |web| web.endpoint = spec("web", 3, ports).endpoint).unwrap();
        assert_eq!(bed.live("web").iter().map(|task| task.spec_version).max(), Some(version));
    }
}
