//! `service rebalance`.

use std::time::Duration;

use shoal_api::{
    FailureAction, NodeAvailability, ServiceMode, TaskState, UpdateConfig, UpdateServiceRequest,
    UpdateState, write::Write,
};

use super::{Bed, spec};

/// All tasks of `web` run on the first of four nodes.
fn crowded(replicas: u64, update: UpdateConfig) -> Bed {
    let mut bed = Bed::upgraded(4);
    let set = |bed: &mut Bed, availability| {
        for node in ["n2", "n3", "n4"] {
            bed.update_node(node, |spec| spec.set_availability(availability));
        }
    };
    set(&mut bed, NodeAvailability::Pause);
    bed.create(shoal_api::ServiceSpec { update: Some(update), ..spec("web", replicas, &[]) })
        .unwrap();
    bed.run_all("web");
    set(&mut bed, NodeAvailability::Active);
    bed
}

fn rebalance(bed: &mut Bed, name: &str) -> Result<(), String> {
    let (service_id, version) = (name.to_owned(), bed.service(name).version());
    let request =
        UpdateServiceRequest { service_id, version, rebalance: true, ..Default::default() };
    bed.write(Write::UpdateService(request)).map(drop).map_err(|refusal| refusal.to_string())
}

fn state(bed: &Bed) -> UpdateState {
    bed.service("web").update_status.unwrap_or_default().state()
}

/// Agents do as they are told. Gives the fewest tasks that were running at a time.
fn finish(bed: &mut Bed) -> usize {
    let running =
        |bed: &Bed| bed.live("web").iter().filter(|it| it.state() == TaskState::Running).count();
    let mut fewest = running(bed);
    for _ in 0..100 {
        for task in bed.all("web").iter().filter(|it| it.desired_state() == TaskState::Shutdown) {
            bed.report(task, TaskState::Shutdown);
        }
        bed.run_all("web");
        bed.pass(Duration::from_millis(500));
        fewest = fewest.min(running(bed));
    }
    fewest
}

fn spread(bed: &Bed) -> Vec<usize> {
    let on = |node| bed.live("web").iter().filter(|task| task.node_id == node).count();
    ["n1", "n2", "n3", "n4"].map(on).into()
}

#[test]
fn the_fewest_tasks_move_one_at_a_time_in_the_services_order() {
    for (order, fewest) in
        [(shoal_api::UpdateOrder::StopFirst, 8), (shoal_api::UpdateOrder::StartFirst, 9)]
    {
        let mut bed = crowded(9, UpdateConfig { order: order.into(), ..UpdateConfig::default() });
        let (before, version) = (bed.live("web"), bed.service("web").spec_version);
        rebalance(&mut bed, "web").unwrap();
        assert_eq!(bed.service("web").update_status.unwrap().slots, 6);
        assert!(rebalance(&mut bed, "web").unwrap_err().contains("it is being updated"));
        assert_eq!(finish(&mut bed), fewest);
        assert_eq!((spread(&bed), state(&bed)), (vec![3, 2, 2, 2], UpdateState::Completed));
        let stayed =
            bed.live("web").into_iter().filter(|it| before.iter().any(|old| old.id == it.id));
        assert_eq!((stayed.count(), bed.service("web").spec_version), (3, version));
        let index = bed.store.index();
        rebalance(&mut bed, "web").unwrap();
        assert_eq!(bed.store.index(), index, "it is balanced");
    }
}

#[test]
fn no_task_moves_to_a_node_that_does_not_fit() {
    let mut bed = crowded(8, UpdateConfig::default());
    let constrain = |spec: &mut shoal_api::ServiceSpec| {
        let placement = spec.task.as_mut().unwrap().placement.get_or_insert_default();
        placement.constraints = vec!["node.id!=n3".into(), "node.id!=n4".into()];
    };
    bed.update("web", constrain).unwrap();
    finish(&mut bed);
    rebalance(&mut bed, "web").unwrap();
    finish(&mut bed);
    assert_eq!((spread(&bed), bed.all("web").len()), (vec![4, 4, 0, 0], 12));
}

#[test]
fn a_failure_pauses_a_rebalance_and_rolls_nothing_back() {
    let failure_action = FailureAction::Rollback.into();
    let mut bed = crowded(4, UpdateConfig { failure_action, ..UpdateConfig::default() });
    bed.update("web", |spec| drop(spec.labels.insert("a".into(), "b".into()))).unwrap();
    let before = bed.service("web").spec;
    rebalance(&mut bed, "web").unwrap();
    let old = bed.all("web").into_iter().find(|it| it.desired_state() == TaskState::Shutdown);
    bed.report(&old.unwrap(), TaskState::Shutdown);
    let new = bed.live("web").into_iter().find(|task| task.by_update).unwrap();
    bed.report(&new, TaskState::Failed);
    assert_eq!((state(&bed), bed.service("web").spec), (UpdateState::Paused, before));
}

#[test]
fn a_global_service_is_not_rebalanced() {
    let mut bed = Bed::upgraded(1);
    let mut global = spec("agent", 0, &[]);
    global.set_mode(ServiceMode::Global);
    bed.create(global).unwrap();
    let text = "cannot rebalance service agent: only the tasks of replicated services can move";
    assert_eq!(rebalance(&mut bed, "agent").unwrap_err(), text);
}
