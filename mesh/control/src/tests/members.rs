//! No update, rebalance or move makes more members of a clustered service unavailable than its
//! parallelism allows.

use std::time::Duration;

use shoal_api::update_volume_location_request::Action;
use shoal_api::write::Write;
use shoal_api::{
    BeginVolumeMove, NodeAvailability, ServiceSpec, SessionRequest, Task, TaskState, UpdateState,
    UpdateVolumeLocationRequest,
};

use super::canary::ask;
use super::replicated::{change_leader, obey};
use super::silence::with_volume;
use super::update::{config, force, status};
use super::volumes::mounts;
use super::{Bed, session, spec};
use crate::{Input, Refusal};

/// `web` has a member with its own volume on each of these many nodes.
pub(super) fn members(count: u32) -> Bed {
    let mut web = with_volume("web", count.into());
    mounts(&mut web)[0].source = "data-{{.Task.Slot}}".into();
    let mut bed = Bed::upgraded(count);
    bed.deploy(web);
    bed.pass(Duration::from_secs(5));
    bed
}

/// An update that is not forced.
pub(super) fn release(bed: &mut Bed, version: &str) {
    let env = vec![format!("VERSION={version}")];
    bed.update("web", |spec| spec.task.as_mut().unwrap().container.as_mut().unwrap().env = env)
        .unwrap();
}

pub(super) fn has_version(task: &Task, version: &str) -> bool {
    task.spec.as_ref().unwrap().container.as_ref().unwrap().env == [format!("VERSION={version}")]
}

/// Lets 30 s pass, in which tasks of the version `typo` crash right after their start. Returns the
/// fewest members that worked at a time.
pub(super) fn run(bed: &mut Bed, dead: &[&str]) -> usize {
    let is_alive = |task: &Task| !dead.contains(&task.node_id.as_str());
    let works = |task: &&Task| {
        task.state() == TaskState::Running && is_alive(task) && !has_version(task, "typo")
    };
    let mut fewest = usize::MAX;
    for _ in 0..60 {
        fewest = fewest.min(bed.live("web").iter().filter(works).count());
        obey(bed, "web", |task| match task.state() {
            _ if !is_alive(task) => None,
            TaskState::Running => has_version(task, "typo").then_some(TaskState::Failed),
            _ => Some(TaskState::Running),
        });
        bed.live_through(500, &[], dead);
    }
    fewest
}

/// Lets the node of the last member fail, and returns it.
fn lose_last(bed: &mut Bed) -> String {
    let node = bed.nodes_of("web").pop().unwrap();
    bed.live_through(5_000, &[], &[&node]);
    node
}

#[test]
fn an_update_waits_while_a_members_host_is_down_and_goes_on_when_it_returns() {
    let mut bed = members(3);
    let (tasks, node) = (bed.wanted("web"), lose_last(&mut bed));
    release(&mut bed, "2");
    assert_eq!((run(&mut bed, &[&node]), bed.wanted("web")), (2, tasks));
    let wait = "waiting for unavailable members: web.3 (its node is not Ready); `shoal service \
                update --force web` continues without them";
    assert_eq!(bed.service("web").member_wait().unwrap(), wait);
    bed.upgrade(&node);
    assert_eq!(run(&mut bed, &[]), 2);
    assert_eq!(status(&bed).state(), UpdateState::Completed);
    assert_eq!(bed.service("web").member_wait(), None);
    assert!(bed.live("web").iter().all(|task| has_version(task, "2")));
}

#[test]
fn force_lets_an_update_or_a_rollback_go_on_without_a_member() {
    let mut bed = members(3);
    let node = lose_last(&mut bed);
    release(&mut bed, "2");
    force(&mut bed);
    assert_eq!(run(&mut bed, &[&node]), 1);
    assert_eq!(status(&bed).state(), UpdateState::Completed);
    ask(&mut bed, |request| request.rollback = true).unwrap();
    assert_eq!(run(&mut bed, &[&node]), 2, "the former spec's force counts for nothing");
    release(&mut bed, "3");
    ask(&mut bed, |request| (request.rollback, request.force) = (true, true)).unwrap();
    run(&mut bed, &[&node]);
    assert_eq!(status(&bed).state(), UpdateState::RollbackCompleted);
}

#[test]
fn a_version_that_crashes_costs_one_member_and_the_next_update_repairs_that_one_first() {
    let repairs: [fn(&mut Bed); 2] =
        [|bed| release(bed, "fixed"), |bed| drop(ask(bed, |it| it.rollback = true).unwrap())];
    for repair in repairs {
        let mut bed = members(3);
        release(&mut bed, "typo");
        assert_eq!((run(&mut bed, &[]), status(&bed).state()), (2, UpdateState::Paused));
        repair(&mut bed);
        assert_eq!(run(&mut bed, &[]), 2);
        assert!(!status(&bed).state().is_unfinished());
        assert_eq!(run(&mut bed, &[]), 3);
    }
}

#[test]
fn a_member_in_a_crash_loop_never_counts_as_available() {
    let mut bed = members(3);
    let node = lose_last(&mut bed);
    release(&mut bed, "typo");
    // It gets the new version by a restart, so the update does not watch it.
    bed.upgrade(&node);
    change_leader(&mut bed);
    assert_eq!(run(&mut bed, &[]), 2);

    let mut bed = members(3);
    bed.update("web", |spec| {
        spec.replicas = 4;
        spec.task.as_mut().unwrap().container.as_mut().unwrap().env = vec!["VERSION=typo".into()];
    })
    .unwrap();
    assert_eq!(run(&mut bed, &[]), 3);
}

#[test]
fn a_larger_parallelism_leaves_room_beside_a_lost_member() {
    let mut bed = members(5);
    bed.update("web", |spec| spec.update = Some(config(2))).unwrap();
    let node = lose_last(&mut bed);
    release(&mut bed, "2");
    assert_eq!(run(&mut bed, &[&node]), 3);
    assert_eq!(status(&bed).state(), UpdateState::Completed);
}

#[test]
fn a_single_member_waits_for_nobody() {
    let mut bed = members(1);
    for version in ["typo", "2"] {
        release(&mut bed, version);
        run(&mut bed, &[]);
    }
    assert_eq!((status(&bed).state(), run(&mut bed, &[])), (UpdateState::Completed, 1));
}

#[test]
fn a_rebalance_waits_for_a_member_that_does_not_run_unless_it_is_forced() {
    let mut web: ServiceSpec = spec("web", 4, &[]);
    web.task.as_mut().unwrap().container.as_mut().unwrap().hostname = "web-{{.Task.Slot}}".into();
    let mut bed = Bed::upgraded(2);
    bed.set_availability("n2", NodeAvailability::Pause);
    bed.deploy(web);
    bed.pass(Duration::from_secs(5));
    bed.set_availability("n2", NodeAvailability::Active);
    bed.act_on(1, shoal_api::SlotAction::Stop, false).unwrap();
    let tasks = bed.wanted("web");
    ask(&mut bed, |request| request.rebalance = true).unwrap();
    assert_eq!((run(&mut bed, &[]), bed.wanted("web")), (3, tasks));
    assert!(bed.service("web").member_wait().unwrap().contains("service rebalance --force web"));
    ask(&mut bed, |request| (request.rebalance, request.force) = (true, true)).unwrap();
    assert_eq!((run(&mut bed, &[]), status(&bed).state()), (2, UpdateState::Completed));
}

#[test]
fn a_move_stops_no_member_while_another_is_unavailable_unless_it_is_forced() {
    let mut bed = members(3);
    let nodes = bed.nodes_of("web");
    let begin = |bed: &mut Bed, slot: usize, force| {
        let target_node_id = nodes[2].clone();
        let wish = BeginVolumeMove { target_node_id, force, ..<_>::default() };
        bed.write(Write::UpdateVolumeLocation(UpdateVolumeLocationRequest {
            name: format!("data-{slot}"),
            node_id: nodes[slot - 1].clone(),
            action: Some(Action::BeginMove(wish)),
        }))
    };
    begin(&mut bed, 1, false).unwrap();
    let (member, others) = ("web.2".to_owned(), "web.1 (not running)".to_owned());
    assert_eq!(begin(&mut bed, 2, false), Err(Refusal::MembersUnavailable { member, others }));
    begin(&mut bed, 2, true).unwrap();
}

#[test]
fn a_running_member_that_fails_its_check_is_not_replaced_while_another_is_down() {
    let mut bed = members(3);
    bed.update("web", |spec| spec.edit_readiness(|check| check.probe = "tcp:80".into())).unwrap();
    run(&mut bed, &[]);
    let (tasks, node) = (bed.wanted("web"), lose_last(&mut bed));
    release(&mut bed, "typo");
    let first = bed.live("web").remove(0);
    super::readiness::fail(&mut bed, &first, TaskState::Running);
    bed.live_through(10_000, &[], &[&node]);
    assert_eq!(bed.wanted("web"), tasks);
    assert!(bed.service("web").member_wait().unwrap().contains("web.1 (not ready)"));
}

#[test]
fn a_member_that_crashes_while_an_update_waits_restarts_with_its_own_version() {
    let mut bed = members(3);
    bed.live_through(60_000, &[], &[]);
    let node = lose_last(&mut bed);
    release(&mut bed, "typo");
    bed.report(&bed.live("web")[0].clone(), TaskState::Failed);
    run(&mut bed, &[&node]);
    assert_eq!(run(&mut bed, &[&node]), 2);
    assert!(!bed.all("web").iter().any(|task| has_version(task, "typo")));
}

#[test]
fn a_member_on_a_node_that_has_just_returned_does_not_count_as_available() {
    let mut bed = members(3);
    let node = lose_last(&mut bed);
    release(&mut bed, "typo");
    bed.upgrade(&node);
    bed.live_through(1_000, &[], &[]);
    // Only now does the node report that its reboot has ended the task.
    bed.report(&bed.live("web")[2].clone(), TaskState::Failed);
    assert_eq!(run(&mut bed, &[]), 2);
}

/// A new daemon opens the node's session, and has not looked at its tasks yet.
fn start_daemon(bed: &mut Bed, node: &str) {
    let request =
        SessionRequest { node_id: node.into(), members_unchecked: true, ..<_>::default() };
    bed.step(vec![Input::SessionOpened {
        session_id: session(node),
        caller: node.into(),
        request,
    }]);
}

fn check_members(bed: &mut Bed, node: &str) {
    bed.step(vec![Input::MembersChecked { session_id: session(node), caller: node.into() }]);
}

#[test]
fn a_member_does_not_count_until_its_rebooted_node_has_reported_on_it_however_long_that_takes() {
    let mut bed = members(3);
    let (tasks, node) = (bed.wanted("web"), lose_last(&mut bed));
    release(&mut bed, "typo");
    start_daemon(&mut bed, &node);
    bed.live_through(30_000, &[], &[]);
    assert_eq!(bed.wanted("web"), tasks);
    assert!(bed.service("web").member_wait().unwrap().contains("its node's daemon is starting"));
    bed.report(&bed.live("web")[2].clone(), TaskState::Failed);
    check_members(&mut bed, &node);
    assert_eq!(run(&mut bed, &[]), 2);
}

#[test]
fn an_update_goes_on_once_a_restarted_daemon_has_found_its_member_running() {
    let mut bed = members(3);
    let (tasks, node) = (bed.wanted("web"), bed.nodes_of("web").pop().unwrap());
    start_daemon(&mut bed, &node);
    release(&mut bed, "2");
    bed.live_through(30_000, &[], &[]);
    assert_eq!(bed.wanted("web"), tasks);
    check_members(&mut bed, &node);
    assert_ne!(bed.wanted("web"), tasks);
}

#[test]
fn members_whose_restarts_never_run_are_repaired_after_a_minute() {
    let mut bed = members(3);
    bed.live_through(60_000, &[], &[]);
    for task in &bed.live("web")[..2] {
        bed.report(task, TaskState::Failed);
    }
    release(&mut bed, "fixed");
    bed.live_through(61_000, &[], &[]);
    assert!(bed.live("web").iter().any(|task| has_version(task, "fixed")));
}
