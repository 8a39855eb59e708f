//! Canary updates: two versions side by side, until a promotion or a rollback.

use std::time::Duration;

use shoal_api::assignment_change::Item;
use shoal_api::write::Write;
use shoal_api::{
    FailureAction, NodeAvailability, TaskSample, TaskState, UpdateServiceRequest, UpdateState,
    Usage,
};

use super::update::{force, go_on, of, status, with_action};
use super::{Bed, spec};
use crate::{Input, Refusal, WriteAnswer};

/// `web` with version 2 as a canary of 10 %, which may fail 1 % of its connections.
fn canary(replicas: u64) -> Bed {
    let (mut bed, mut web) = (Bed::upgraded(3), spec("web", replicas, &[(8080, 80)]));
    web.edit_balancing(|it| (it.canary, it.canary_max_failures) = (1_000, Some(100)));
    bed.create(web).unwrap();
    bed.run_all("web");
    force(&mut bed);
    bed.run_all("web");
    bed
}

/// The running tasks of versions 1 to 3, once nothing changes any more.
fn settled(bed: &mut Bed) -> [usize; 3] {
    for _ in 0..30 {
        go_on(bed);
        bed.pass(Duration::from_secs(6));
    }
    [1, 2, 3].map(|version| of(bed, version).len())
}

pub(super) fn ask(
    bed: &mut Bed,
    edit: fn(&mut UpdateServiceRequest),
) -> Result<WriteAnswer, Refusal> {
    let (service_id, version) = ("web".to_owned(), bed.service("web").version());
    let mut request = UpdateServiceRequest { service_id, version, ..<_>::default() };
    edit(&mut request);
    bed.write(Write::UpdateService(request))
}

fn stable_ids(bed: &Bed) -> Vec<String> {
    of(bed, 1).into_iter().map(|task| task.id).collect()
}

/// What the nodes were last told of a task: whether it is a canary.
fn is_routed_as_canary(bed: &Bed, task_id: &str) -> Option<bool> {
    let mut changes = bed.sent.iter().flat_map(|(_, message)| &message.changes).rev();
    changes.find_map(|change| match &change.item {
        Some(Item::Backend(backend)) if backend.task_id == task_id => Some(backend.canary),
        _ => None,
    })
}

#[test]
fn canaries_wait_beside_all_tasks_until_they_are_promoted() {
    for (replicas, canaries) in [(1, 1), (3, 1), (11, 2)] {
        let mut bed = canary(replicas);
        let (replicas, first) = (usize::try_from(replicas).unwrap(), of(&bed, 2).remove(0).id);
        let stable = stable_ids(&bed);
        assert_eq!(settled(&mut bed), [replicas, canaries, 0]);
        assert_eq!((stable_ids(&bed), is_routed_as_canary(&bed, &first)), (stable, Some(true)));
        ask(&mut bed, |it| it.promote = true).unwrap();
        assert_eq!(is_routed_as_canary(&bed, &first), Some(false));
        assert_eq!(settled(&mut bed), [0, replicas, 0]);
        assert_eq!(status(&bed).state(), UpdateState::Completed);
        assert!(of(&bed, 2).iter().any(|task| task.id == first), "the canary stays");
        let again = ask(&mut bed, |it| it.promote = true).unwrap_err();
        assert!(again.to_string().starts_with("service web has no canary"));
    }
}

#[test]
fn crashes_drains_and_scaling_keep_both_versions_and_a_rollback_replaces_no_stable_task() {
    let mut bed = canary(1);
    let stable = of(&bed, 1).remove(0);
    bed.report(&stable, TaskState::Failed);
    assert_eq!(settled(&mut bed), [1, 1, 0]);
    bed.update("web", |spec| spec.replicas = 12).unwrap();
    assert_eq!(settled(&mut bed), [12, 2, 0]);
    let node = of(&bed, 2).remove(0).node_id;
    bed.update_node(&node, |spec| spec.set_availability(NodeAvailability::Drain));
    assert_eq!(settled(&mut bed), [12, 2, 0]);
    assert!(bed.live("web").iter().all(|task| task.node_id != node));
    let spec_of = |task: &shoal_api::Task| task.spec.as_ref().unwrap().force_update + 1;
    assert!(bed.live("web").iter().all(|task| spec_of(task) == task.spec_version));

    let stable = stable_ids(&bed);
    force(&mut bed);
    assert_eq!(settled(&mut bed), [12, 0, 2]);
    ask(&mut bed, |it| it.rollback = true).unwrap();
    assert_eq!(bed.live("web").len(), 12, "canaries are stopped in the same batch");
    assert_eq!(settled(&mut bed), [12, 0, 0]);
    assert_eq!((stable_ids(&bed), status(&bed).state()), (stable, UpdateState::RollbackCompleted));
}

#[test]
fn a_canary_that_exits_fails_the_update_however_long_it_ran() {
    for (action, state, canaries) in [
        (FailureAction::Pause, UpdateState::Paused, 1),
        (FailureAction::Rollback, UpdateState::RollbackCompleted, 0),
    ] {
        let mut bed = canary(3);
        bed.update("web", |spec| spec.update = Some(with_action(action))).unwrap();
        settled(&mut bed);
        let (stable, task) = (stable_ids(&bed), of(&bed, 2).remove(0));
        bed.report(&task, TaskState::Failed);
        assert_eq!(settled(&mut bed), [3, canaries, 0]);
        assert_eq!((stable_ids(&bed), status(&bed).state()), (stable, state));
    }
}

#[test]
fn a_canary_is_rolled_back_only_for_its_own_failures_above_the_limit() {
    let mut bed = canary(3);
    let (stable, task) = (of(&bed, 1).remove(0), of(&bed, 2).remove(0));
    let stranger = ["n1", "n2"].into_iter().find(|node| *node != task.node_id).unwrap();
    let mut report = |caller: &str, task_id: &str, accepted, task_resets| {
        bed.pass(Duration::from_secs(5));
        let usage = Some(Usage { accepted, task_resets, ..Usage::default() });
        let samples = vec![TaskSample { task_id: task_id.into(), usage }];
        bed.step(vec![Input::Usage { caller: caller.into(), samples }]);
        status(&bed).message
    };
    for message in [
        report(&stable.node_id, &stable.id, 100.0, 2.0),
        report(stranger, &task.id, 100.0, 100.0),
        // Three of three are too few to tell.
        report(&task.node_id, &task.id, 0.2, 0.2),
        report(&task.node_id, &task.id, 1_000.0, 28.0),
    ] {
        assert!(message.starts_with("canary update"), "{message}");
    }
    let message = report(&task.node_id, &task.id, 1_000.0, 40.0);
    let why =
        "its tasks refused or reset 343 of 10003 connections, over 1% more than the stable version";
    assert_eq!(message, format!("canary rolled back: {why}"));
    assert_eq!(settled(&mut bed), [3, 0, 0]);
    assert_eq!(bed.service("web").previous_spec, None);
}

#[test]
fn the_old_spec_or_no_share_ends_a_canary() {
    let mut bed = canary(3);
    bed.update("web", |spec| spec.task.as_mut().unwrap().force_update = 0).unwrap();
    assert_eq!((settled(&mut bed), status(&bed).stable_version), ([3, 0, 0], 0));
    let mut bed = canary(3);
    bed.update("web", |spec| spec.balancing = None).unwrap();
    assert_eq!(settled(&mut bed), [0, 3, 0]);
    assert_eq!(bed.service("web").previous_spec.unwrap().task.unwrap().force_update, 0);
}

#[test]
fn what_would_change_all_tasks_or_has_no_stable_version_is_no_canary() {
    let mut bed = canary(3);
    let port = bed.update("web", |spec| spec.endpoint.as_mut().unwrap().ports[0].target_port = 81);
    assert!(port.unwrap_err().to_string().contains("apply to all tasks"));
    ask(&mut bed, |it| it.promote = true).unwrap();
    let next = bed.update("web", |spec| spec.task.as_mut().unwrap().force_update += 1);
    assert!(next.unwrap_err().to_string().contains("no version is stable"));
}

#[test]
fn a_global_service_gets_its_stable_task_back_beside_a_canary() {
    let (mut bed, mut web) = (Bed::upgraded(1), spec("web", 0, &[(8080, 80)]));
    web.set_mode(shoal_api::ServiceMode::Global);
    web.edit_balancing(|it| it.canary = 500);
    bed.create(web).unwrap();
    bed.run_all("web");
    force(&mut bed);
    assert_eq!(settled(&mut bed), [1, 1, 0]);
    bed.update_node("n1", |spec| spec.set_availability(NodeAvailability::Pause));
    let stable = of(&bed, 1).remove(0);
    bed.report(&stable, TaskState::Failed);
    assert_eq!(settled(&mut bed), [0, 1, 0]);
    bed.update_node("n1", |spec| spec.set_availability(NodeAvailability::Active));
    assert_eq!(settled(&mut bed), [1, 1, 0]);
}

#[test]
fn a_rollback_restores_only_the_tasks_and_cannot_be_rolled_back() {
    let mut bed = Bed::upgraded(1);
    bed.create(spec("web", 2, &[(8080, 80)])).unwrap();
    bed.run_all("web");
    bed.update("web", |spec| {
        spec.edit_balancing(|it| it.canary = 500);
        spec.task.as_mut().unwrap().force_update = 1;
    })
    .unwrap();
    let unready = ask(&mut bed, |it| it.promote = true).unwrap_err();
    assert!(unready.to_string().contains("has failed or is not ready"));
    bed.update("web", |spec| {
        spec.endpoint.as_mut().unwrap().deny_from = vec!["192.0.2.0/24".into()];
    })
    .unwrap();
    let mut wanted = bed.service("web").spec.unwrap();
    wanted.task.as_mut().unwrap().force_update = 0;
    ask(&mut bed, |it| it.rollback = true).unwrap();
    assert_eq!((bed.service("web").spec, bed.service("web").previous_spec), (Some(wanted), None));
}

#[test]
fn canaries_and_stable_tasks_each_have_the_limit_of_replicas_per_node() {
    let (mut bed, mut web) = (Bed::upgraded(3), spec("web", 3, &[(8080, 80)]));
    web.edit_balancing(|it| it.canary = 5_000);
    web.task.get_or_insert_default().placement.get_or_insert_default().max_replicas = 1;
    bed.create(web).unwrap();
    bed.run_all("web");
    force(&mut bed);
    let nodes = |bed: &mut Bed| {
        settled(bed);
        [1, 2].map(|version| {
            let running =
                of(bed, version).into_iter().filter(|it| it.state() == TaskState::Running);
            running.map(|task| task.node_id).collect::<std::collections::BTreeSet<_>>().len()
        })
    };
    assert_eq!(nodes(&mut bed), [3, 2]);
    of(&bed, 1).iter().for_each(|task| bed.report(task, TaskState::Failed));
    assert_eq!(nodes(&mut bed), [3, 2]);
    ask(&mut bed, |it| it.promote = true).unwrap();
    assert_eq!(nodes(&mut bed), [0, 3]);
}
