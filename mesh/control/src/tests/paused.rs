//! Edits of a service whose update has failed.

use std::time::Duration;

use shoal_api::write::Write;
use shoal_api::{
    NodeAvailability, PortConfig, ServiceSpec, TaskState, UpdateConfig, UpdateServiceRequest,
    UpdateState,
};

use super::replicated::slots;
use super::update::{config, force, go_on, of, start_first, status, stop_all};
use super::{Bed, spec};
use crate::Refusal;

/// Three replicas, and an update of the tasks and the target port that has begun in slot 1.
fn begun(config: UpdateConfig) -> (Bed, ServiceSpec) {
    let mut bed = Bed::upgraded(2);
    let good = ServiceSpec { update: Some(config), ..spec("web", 3, &[(8080, 80)]) };
    bed.create(good.clone()).unwrap();
    bed.run_all("web");
    bed.pass(Duration::from_secs(1));
    bed.update("web", |spec| {
        spec.task.as_mut().unwrap().force_update = 1;
        ports(spec)[0].target_port = 81;
    })
    .unwrap();
    stop_all(&mut bed);
    (bed, good)
}

fn paused(config: UpdateConfig) -> (Bed, ServiceSpec) {
    let (mut bed, good) = begun(config);
    bed.report(&of(&bed, 2)[0], TaskState::Failed);
    assert_eq!(status(&bed).state(), UpdateState::Paused);
    (bed, good)
}

fn ports(spec: &mut ServiceSpec) -> &mut Vec<PortConfig> {
    &mut spec.endpoint.as_mut().unwrap().ports
}

fn ask(bed: &mut Bed, request: UpdateServiceRequest) {
    let service = bed.service("web");
    let (version, service_id, spec) = (service.version(), service.id, service.spec);
    bed.write(Write::UpdateService(UpdateServiceRequest { service_id, version, spec, ..request }))
        .unwrap();
}

#[test]
fn edits_outside_the_tasks_leave_an_update_as_it_is_and_survive_its_rollback() {
    let edits: [fn(&mut ServiceSpec); 8] = [
        |_| {},
        |spec| spec.endpoint.as_mut().unwrap().deny_from.push("203.0.113.7".into()),
        |spec| spec.endpoint.as_mut().unwrap().allow_from.push("10.0.0.0/8".into()),
        |spec| drop(spec.labels.insert("team".into(), "shop".into())),
        |spec| ports(spec).push(PortConfig { target_port: 90, ..PortConfig::default() }),
        |spec| spec.edit_balancing(|it| it.prefer = "node".into()),
        |spec| spec.set_reschedule_after_ns(Some(0)),
        |spec| spec.replicas = 5,
    ];
    for (mut bed, mut good) in [begun(config(1)), paused(config(1)), paused(start_first(1))] {
        let (before, serving) = (status(&bed), of(&bed, 1));
        for edit in edits {
            bed.update("web", edit).unwrap();
            edit(&mut good);
            assert_eq!(status(&bed), before);
            assert!(of(&bed, 1).starts_with(&serving));
        }
        ask(&mut bed, UpdateServiceRequest { rollback: true, ..<_>::default() });
        assert_eq!(bed.service("web").spec, Some(good));
        assert!(of(&bed, 1).starts_with(&serving));
    }
}

#[test]
fn neither_a_scale_up_a_crash_nor_a_drain_spreads_the_failed_version() {
    let (mut bed, good) = paused(config(1));
    bed.update("web", |spec| spec.replicas = 5).unwrap();
    bed.report(&of(&bed, 1)[0], TaskState::Failed);
    bed.update_node("n1", |spec| spec.set_availability(NodeAvailability::Drain));
    assert_eq!((slots(&of(&bed, 1)), slots(&of(&bed, 2))), (vec![2, 3, 4, 5], vec![1]));
    assert!(of(&bed, 1).iter().all(|task| task.spec == good.task));
}

#[test]
fn a_scale_down_removes_the_failed_version_even_while_that_runs() {
    let (mut bed, _) = paused(config(1));
    bed.pass(Duration::from_secs(6));
    go_on(&mut bed);
    assert_eq!(of(&bed, 2)[0].state(), TaskState::Running);
    bed.update("web", |spec| spec.replicas = 1).unwrap();
    assert_eq!((of(&bed, 1).len(), of(&bed, 2).len()), (1, 0));
}

#[test]
fn an_edit_that_cannot_apply_without_replacing_tasks_is_refused() {
    let (mut bed, _) = paused(start_first(1));
    let edits: [fn(&mut ServiceSpec); 2] = [|spec| ports(spec).clear(), |spec| spec.update = None];
    for edit in edits {
        assert!(matches!(bed.update("web", edit), Err(Refusal::UpdatePaused { .. })));
    }
}

#[test]
fn a_resumed_or_corrected_update_completes_and_keeps_its_rollback_target() {
    let resume = |bed: &mut Bed| ask(bed, UpdateServiceRequest { resume: true, ..<_>::default() });
    for (proceed, version) in [(resume as fn(&mut Bed), 2), (force, 3)] {
        let (mut bed, good) = paused(config(1));
        proceed(&mut bed);
        for _ in 0..6 {
            go_on(&mut bed);
            bed.pass(Duration::from_secs(5));
        }
        assert_eq!((status(&bed).state(), of(&bed, version).len()), (UpdateState::Completed, 3));
        assert_eq!(bed.service("web").previous_spec, Some(good));
    }
}

#[test]
fn a_failed_version_that_is_reverted_by_hand_is_no_rollback_target() {
    let (mut bed, good) = paused(config(1));
    bed.update("web", |spec| *spec = good.clone()).unwrap();
    assert_eq!(bed.service("web").previous_spec, Some(good));
}

#[test]
fn a_rollback_restores_the_bans_that_the_update_lifted_beside_later_ones() {
    let mut bed = Bed::upgraded(1);
    let ban = |spec: &mut ServiceSpec, list: &[&str]| {
        spec.endpoint.as_mut().unwrap().deny_from = list.iter().map(|it| (*it).into()).collect();
    };
    let mut web = spec("web", 2, &[(8080, 80)]);
    ban(&mut web, &["203.0.113.1"]);
    bed.deploy(web.clone());
    bed.update("web", |spec| {
        spec.task.as_mut().unwrap().force_update = 1;
        ban(spec, &[]);
    })
    .unwrap();
    bed.update("web", |spec| ban(spec, &["203.0.113.2"])).unwrap();
    ban(&mut web, &["203.0.113.1", "203.0.113.2"]);
    assert_eq!(bed.service("web").previous_spec, Some(web));
}

#[test]
fn no_label_rolls_out_a_failed_canary() {
    let mut bed = Bed::upgraded(1);
    let labels = [("shoal.canary".into(), "5%".into())].into();
    bed.deploy(ServiceSpec { labels, ..spec("web", 2, &[(8080, 80)]) });
    force(&mut bed);
    bed.report(&of(&bed, 2)[0], TaskState::Failed);
    let refusal = bed.update("web", |spec| spec.labels.clear());
    assert!(matches!(refusal, Err(Refusal::UpdatePaused { .. })), "{refusal:?}");
}

#[test]
fn an_automatic_rollback_that_widens_access_is_logged() {
    let mut bed = Bed::upgraded(1);
    let update = Some(super::update::with_action(shoal_api::FailureAction::Rollback));
    bed.deploy(ServiceSpec { update, ..spec("web", 2, &[(8080, 80)]) });
    bed.update("web", |spec| {
        spec.task.as_mut().unwrap().force_update = 1;
        spec.endpoint.as_mut().unwrap().allow_from.push("10.0.0.0/8".into());
    })
    .unwrap();
    stop_all(&mut bed);
    bed.report(&of(&bed, 2)[0], TaskState::Failed);
    assert!(bed.log.iter().any(|it| it.starts_with("service web: the rollback ")), "{:?}", bed.log);
}
