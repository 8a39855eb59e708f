//! Moving and abandoning volumes.

use shoal_api::local_volume::MOVE_LEASE;
use shoal_api::update_volume_location_request::Action;
use shoal_api::write::Write;
use shoal_api::{
    BeginVolumeMove, ExistingCopy, Mount, NodeAvailability, RestartCondition, ServiceMode,
    ServiceSpec, UpdateVolumeLocationRequest,
};

use super::Bed;
use super::silence::with_volume;
use super::volumes::{constrain, local, mounts};
use crate::{Refusal, VolumeRefusal};

impl Bed {
    pub(super) fn act(&mut self, node: &str, action: Action) -> Result<(), VolumeRefusal> {
        let request = UpdateVolumeLocationRequest {
            name: "data".into(),
            node_id: node.into(),
            action: Some(action),
        };
        match self.write(Write::UpdateVolumeLocation(request)) {
            Ok(_) => Ok(()),
            Err(Refusal::Volume(refusal)) => Err(refusal),
            Err(other) => panic!("{other}"),
        }
    }

    /// Returns the move's id.
    pub(super) fn begin_move(
        &mut self,
        [from, to]: [&str; 2],
        existing: ExistingCopy,
    ) -> Result<String, VolumeRefusal> {
        let wish = BeginVolumeMove {
            target_node_id: to.into(),
            existing: existing.into(),
            dry_run: false,
            force: false,
        };
        self.act(from, Action::BeginMove(wish))?;
        Ok(self.store.copy_on("data", from).unwrap().moving.clone().unwrap().id)
    }
}

#[test]
fn a_move_stops_the_task_takes_all_its_volumes_and_starts_it_whatever_its_restart_policy() {
    let mut db = with_volume("db", 1);
    let wal = Mount { source: "wal".into(), target: "/wal".into(), ..mounts(&mut db)[0].clone() };
    mounts(&mut db).push(wal);
    db.task.as_mut().unwrap().restart.get_or_insert_default().set_condition(RestartCondition::None);
    let mut bed = Bed::with_database(db);
    let id = bed.begin_move(["n3", "n2"], ExistingCopy::Refuse).unwrap();
    assert_eq!(bed.wait_reason(), "waits for volume data, which is being moved");
    let early = bed.act("n3", Action::CommitMove(id.clone()));
    assert!(matches!(early, Err(VolumeRefusal::StillRunning { .. })), "{early:?}");
    bed.stop_unwanted("db");
    bed.act("n3", Action::CommitMove(id)).unwrap();
    assert_eq!(bed.nodes_of("db"), ["n2"]);
    assert_eq!(bed.live("db")[0].bound_volumes, ["data", "wal"]);
    let back = bed.begin_move(["n2", "n3"], ExistingCopy::Refuse);
    assert!(matches!(back, Err(VolumeRefusal::CopyExists { .. })), "{back:?}");
    bed.set_availability("n2", NodeAvailability::Drain);
    let one = bed.act("n2", Action::Abandon(<_>::default()));
    assert_eq!(one, Err(VolumeRefusal::Together { volumes: "data wal".into() }));
}

#[test]
fn a_move_whose_client_is_gone_ends_with_the_source_in_use_even_on_a_drained_node() {
    let mut bed = Bed::with_database(with_volume("db", 1));
    bed.set_availability("n3", NodeAvailability::Drain);
    let id = bed.begin_move(["n3", "n2"], ExistingCopy::Refuse).unwrap();
    bed.stop_unwanted("db");
    for _ in 0..3 {
        bed.pass(MOVE_LEASE / 2);
        bed.act("n3", Action::RenewMove(id.clone())).unwrap();
    }
    assert_eq!(bed.nodes_of("db"), [""]);
    bed.control.lost();
    bed.pass(MOVE_LEASE);
    assert_eq!(bed.nodes_of("db"), ["n3"]);
    bed.begin_move(["n3", "n2"], ExistingCopy::Refuse).unwrap();
    let late = bed.act("n3", Action::CommitMove(id));
    assert!(matches!(late, Err(VolumeRefusal::Expired { .. })), "{late:?}");
}

#[test]
fn a_move_that_the_task_could_not_follow_is_refused_before_it_stops() {
    let mut bed = Bed::with_database(with_volume("db", 1));
    let task = bed.wanted("db");
    let refusal =
        |bed: &mut Bed, to| bed.begin_move(["n3", to], ExistingCopy::Replace).unwrap_err();
    assert!(matches!(refusal(&mut bed, "n3"), VolumeRefusal::SameNode { .. }));
    bed.update("db", |spec| constrain(spec, &["node.id!=n1"])).unwrap();
    assert!(matches!(refusal(&mut bed, "n1"), VolumeRefusal::Constraint { .. }));
    let mut second = with_volume("second", 1);
    constrain(&mut second, &["node.id==n2"]);
    bed.deploy(second);
    assert!(matches!(refusal(&mut bed, "n2"), VolumeRefusal::TargetInUse { .. }));
    bed.deploy(with_volume("many", 3));
    assert!(matches!(refusal(&mut bed, "n2"), VolumeRefusal::Shared { .. }));
    bed.set_availability("n2", NodeAvailability::Pause);
    assert!(matches!(refusal(&mut bed, "n2"), VolumeRefusal::TargetUnavailable { .. }));
    assert_eq!(bed.wanted("db"), task);
}

#[test]
fn an_abandoned_volume_gives_way_to_an_imported_copy_and_can_be_used_again() {
    let mut bed = Bed::with_database(with_volume("db", 1));
    assert!(matches!(
        bed.act("n3", Action::Abandon(<_>::default())),
        Err(VolumeRefusal::Healthy { .. })
    ));
    bed.live_through(5_000, &[], &["n3"]);
    bed.act("n2", Action::Imported(true)).unwrap();
    bed.act("n3", Action::Abandon(<_>::default())).unwrap();
    bed.upgrade("n3");
    bed.converge("db");
    assert_eq!(bed.nodes_of("db"), ["n2"]);
    let id = bed.begin_move(["n2", "n3"], ExistingCopy::Use).unwrap();
    bed.stop_unwanted("db");
    bed.act("n2", Action::CommitMove(id)).unwrap();
    assert_eq!(bed.nodes_of("db"), ["n3"]);
}

#[test]
fn a_cancelled_move_returns_the_task_to_a_node_that_has_lost_its_label() {
    let mut bed = Bed::with_database(with_volume("db", 1));
    bed.update("db", |spec| constrain(spec, &["node.labels.old!=yes"])).unwrap();
    bed.update_node("n3", |spec| drop(spec.labels.insert("old".into(), "yes".into())));
    let mut unrelated = with_volume("unrelated", 1);
    constrain(&mut unrelated, &["node.id==n1"]);
    bed.deploy(unrelated);
    let id = bed.begin_move(["n3", "n2"], ExistingCopy::Refuse).unwrap();
    bed.report(&bed.live("unrelated")[0].clone(), shoal_api::TaskState::Failed);
    assert_eq!(bed.nodes_of("unrelated"), ["n1"], "it has its own copy");
    bed.act("n3", Action::CancelMove(id)).unwrap();
    assert_eq!(bed.nodes_of("db"), ["n3"]);
}

#[test]
fn no_move_begins_while_a_task_may_run_on_a_silent_source() {
    let mut bed = Bed::with_database(with_volume("db", 1));
    bed.act("n2", Action::Imported(true)).unwrap();
    bed.live_through(5_000, &["n3"], &[]);
    let refusal = bed.begin_move(["n3", "n2"], ExistingCopy::Use);
    assert!(matches!(refusal, Err(VolumeRefusal::StillRunning { .. })), "{refusal:?}");
}

#[test]
fn the_constraint_from_before_a_move_does_not_lead_back_to_the_old_copy() {
    let mut db = with_volume("db", 1);
    constrain(&mut db, &["node.id==n3"]);
    let mut bed = Bed::with_database(db.clone());
    bed.update("db", |spec| constrain(spec, &[])).unwrap();
    let id = bed.begin_move(["n3", "n2"], ExistingCopy::Refuse).unwrap();
    bed.stop_unwanted("db");
    bed.act("n3", Action::CommitMove(id)).unwrap();
    bed.converge("db");
    let refusal = bed.update("db", |spec| *spec = db).unwrap_err();
    assert!(matches!(refusal, Refusal::Volume(VolumeRefusal::Excluded { .. })), "{refusal}");
    assert_eq!(bed.nodes_of("db"), ["n2"]);
}

/// A service with these volumes.
fn mounting(name: &str, mode: ServiceMode, volumes: &[&str]) -> ServiceSpec {
    let mut spec = with_volume(name, 1);
    spec.set_mode(mode);
    let model = mounts(&mut spec).remove(0);
    let mount =
        |it: &&str| Mount { source: (*it).into(), target: format!("/{it}"), ..model.clone() };
    *mounts(&mut spec) = volumes.iter().map(mount).collect();
    spec
}

#[test]
fn a_switch_takes_no_outdated_copy_that_the_user_has_not_named() {
    for mode in [ServiceMode::ReplicatedJob, ServiceMode::Replicated] {
        let mut bed = Bed::with_database(with_volume("db", 1));
        bed.deploy(mounting("both", mode, &["data", "more"]));
        bed.deploy(mounting("second", ServiceMode::Replicated, &["more"]));
        bed.list_volumes("n3", local(&["data", "more"]));
        let switch = |bed: &mut Bed, nodes: [&str; 2], existing| {
            let id = bed.begin_move(nodes, existing)?;
            ["db", "both", "second"].into_iter().for_each(|name| bed.stop_unwanted(name));
            bed.act(nodes[0], Action::CommitMove(id))
        };
        switch(&mut bed, ["n3", "n2"], ExistingCopy::Refuse).unwrap();
        bed.act("n3", Action::Imported(true)).unwrap();
        let switched = switch(&mut bed, ["n2", "n3"], ExistingCopy::Use);
        let is_refused = matches!(switched, Err(VolumeRefusal::OutdatedCompanion { .. }));
        assert_eq!((switched.is_ok(), is_refused), (mode.is_job(), !mode.is_job()), "{switched:?}");
        assert_eq!(bed.nodes_of("second"), ["n2"]);
    }
}

#[test]
fn a_job_or_reader_that_cannot_reach_a_databases_volume_waits_and_gets_no_empty_one() {
    for mode in [ServiceMode::ReplicatedJob, ServiceMode::Replicated] {
        let mut bed = Bed::with_database(with_volume("db", 1));
        let mut reader = mounting("reader", mode, &["data"]);
        mounts(&mut reader)[0].read_only = !mode.is_job();
        constrain(&mut reader, &["node.id==n1"]);
        bed.create(reader).unwrap();
        let err = bed.all("reader").remove(0).status.unwrap().err;
        assert!(err.contains("on node n3, which the service's constraints exclude"), "{err}");
    }
}

#[test]
fn further_replicas_stay_off_an_outdated_copy() {
    let mut bed = Bed::with_database(with_volume("db", 1));
    bed.list_volumes("n3", bed.disk("n3"));
    let id = bed.begin_move(["n3", "n2"], ExistingCopy::Refuse).unwrap();
    bed.stop_unwanted("db");
    bed.act("n3", Action::CommitMove(id)).unwrap();
    bed.grow(4);
    let mut nodes = bed.nodes_of("db");
    nodes.sort();
    assert_eq!(nodes, ["n1", "n1", "n2", "n2"]);
}
