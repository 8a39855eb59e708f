//! Which copy a task's assignment names, and what the nodes are told to stamp.

use std::time::Duration;

use shoal_api::update_volume_location_request::Action;
use shoal_api::write::Write;
use shoal_api::{
    Batch, Change, Cluster, ExistingCopy, ExpectedCopy, JoinRequest, NodeAvailability, ResetVolume,
    SlotAction, TaskState, UpdateSlotRequest, VolumeBinding, VolumeLocation, VolumeReport,
    VolumeStamp, VolumeState,
};

use super::Bed;
use super::replicated::change_leader;
use super::silence::with_volume;
use super::volumes::{constrain, database, local};
use crate::{Input, VolumeRefusal, stamp_orders};

impl Bed {
    /// What a node reports once it has written the stamp of `data` that the managers want.
    pub(super) fn disk(&self, node: &str) -> VolumeReport {
        self.disk_with_nonce(node, 1)
    }

    fn disk_with_nonce(&self, node: &str, nonce: u32) -> VolumeReport {
        let wanted = self.store.copy_on("data", node).unwrap().stamp.clone().unwrap();
        stamped(wanted.with_nonce(nonce.try_into().unwrap()))
    }

    fn expected(&self) -> ExpectedCopy {
        self.live("db").pop().unwrap().expected_copies.pop().unwrap()
    }

    fn orders(&self, node: &str) -> Vec<(u64, bool)> {
        let stamps = stamp_orders(&self.store, node).into_iter().filter_map(|order| order.stamp);
        stamps.map(|stamp| (stamp.generation, stamp.outdated)).collect()
    }

    fn switch(&mut self, nodes: [&str; 2], existing: ExistingCopy) {
        let id = self.begin_move(nodes, existing).unwrap();
        self.stop_unwanted("db");
        self.act(nodes[0], Action::CommitMove(id)).unwrap();
    }

    /// Changes the store as no leader of this release would.
    fn put(&mut self, change: Change) {
        let batch = Batch { changes: vec![change], now_ns: self.now.nanos(), ..Batch::default() };
        self.store.apply(self.store.index() + 1, &batch).unwrap();
        change_leader(self);
    }

    fn force_new(&mut self) {
        let cluster = Cluster::clone(self.store.cluster().unwrap());
        self.put(Cluster { recovery_pem: "PEM".into(), ..cluster }.put());
        let manager = self.store.node("n1").unwrap().clone();
        let node = JoinRequest {
            node_id: manager.id.clone(),
            addr: manager.addr.clone(),
            data_path_addr: manager.data_path_addr.clone(),
            description: manager.description.clone(),
            ..JoinRequest::default()
        };
        let raft_id = manager.manager.as_ref().unwrap().raft_id;
        self.step(vec![Input::ForceNew { id: 0, node, raft_id }]);
    }
}

fn stamped(stamp: VolumeStamp) -> VolumeReport {
    VolumeReport { stamps: [("data".to_owned(), stamp)].into(), ..local(&["data"]) }
}

#[test]
fn the_permission_to_create_a_copy_is_used_up_before_the_task_starts() {
    let mut bed = Bed::upgraded(3);
    bed.create(with_volume("db", 1)).unwrap();
    let first = bed.expected();
    assert!(first.may_create && first.stamp.is_some());
    bed.report(&bed.live("db")[0].clone(), TaskState::Ready);
    assert!(!bed.expected().may_create);
    let node = bed.nodes_of("db").remove(0);
    bed.list_volumes(&node, bed.disk(&node));
    let stamp = first.stamp.map(|it| VolumeStamp { nonce: 1, ..it });
    let used = ExpectedCopy { may_create: false, stamp, ..first };
    assert_eq!(bed.expected(), used);
    bed.end_task(TaskState::Failed);
    assert_eq!(bed.expected(), used);
}

#[test]
fn of_two_disks_on_which_one_permission_was_used_only_the_one_in_use_counts() {
    let mut bed = Bed::upgraded(1);
    bed.create(with_volume("db", 1)).unwrap();
    let [unused, used] = [1, 2].map(|nonce| bed.disk_with_nonce("n1", nonce));
    bed.list_volumes("n1", unused.clone());
    bed.end_task(TaskState::Failed);
    bed.list_volumes("n1", used.clone());
    bed.report(&bed.live("db")[0].clone(), TaskState::Ready);
    for (disk, state) in [(unused, VolumeState::Missing), (used, VolumeState::Current)] {
        bed.list_volumes("n1", disk);
        assert_eq!(bed.store.copy_on("data", "n1").unwrap().state(), state);
        assert_eq!(bed.expected().stamp.unwrap().nonce, 2);
    }
}

#[test]
fn a_move_has_the_source_marked_as_outdated_and_the_target_as_the_next_generation() {
    let mut bed = database();
    let first = bed.expected().stamp.unwrap();
    bed.list_volumes("n3", bed.disk("n3"));
    assert_eq!(bed.orders("n3"), []);
    bed.switch(["n3", "n2"], ExistingCopy::Refuse);
    assert_eq!([bed.orders("n3"), bed.orders("n2")], [[(1, true)], [(2, false)]]);
    let stamp = Some(VolumeStamp { generation: 2, nonce: 0, ..first });
    assert_eq!(bed.expected(), ExpectedCopy { name: "data".into(), stamp, may_create: false });
    for node in ["n2", "n3"] {
        bed.list_volumes(node, bed.disk(node));
        assert_eq!(bed.orders(node), []);
    }
}

#[test]
fn after_a_restore_a_task_waits_for_the_lists_and_then_for_a_choice_of_the_newer_copy() {
    // The old copy's node may or may not have heard of the move.
    for outdated in [false, true] {
        let mut bed = database();
        let first = bed.expected().stamp.unwrap();
        bed.force_new();
        bed.list_volumes("n3", stamped(VolumeStamp { outdated, ..first.clone() }));
        bed.end_task(TaskState::Failed);
        assert!(bed.wait_reason().starts_with("waits for the nodes to list their volumes"));
        bed.list_volumes("n1", local(&[]));
        bed.list_volumes("n2", stamped(VolumeStamp { generation: 2, ..first }));
        assert_eq!(
            bed.wait_reason(),
            "waits for volume data, which is newer on node n2 than on node n3, where it is bound: \
             continue with the newer copy with `shoal volume move --use-existing data n2`"
        );
        let spreads = bed.begin_move(["n3", "n1"], ExistingCopy::Refuse);
        assert!(matches!(spreads, Err(VolumeRefusal::Faulty { .. })), "{spreads:?}");
        bed.switch(["n3", "n2"], ExistingCopy::Use);
        assert_eq!(bed.nodes_of("db"), ["n2"]);
    }
}

#[test]
fn a_worker_that_never_had_a_volume_cannot_claim_a_newer_copy() {
    let mut bed = database();
    let claim = VolumeStamp { identity: "guess".into(), generation: u64::MAX, ..<_>::default() };
    bed.list_volumes("n2", stamped(claim));
    bed.end_task(TaskState::Failed);
    assert_eq!(bed.nodes_of("db"), ["n3"]);
    bed.switch(["n3", "n1"], ExistingCopy::Refuse);
    assert_eq!(bed.orders("n1"), [(2, false)]);
}

#[test]
fn an_abandoned_copy_is_never_started_on_until_a_user_takes_it_back() {
    let mut bed = database();
    bed.list_volumes("n3", bed.disk("n3"));
    ["n1", "n2"].into_iter().for_each(|it| bed.set_availability(it, NodeAvailability::Pause));
    bed.scale(0);
    bed.act("n3", Action::Abandon(<_>::default())).unwrap();
    bed.scale(1);
    assert!(bed.wait_reason().starts_with("waits for a node without an outdated copy"));
    bed.switch(["n3", "n3"], ExistingCopy::Use);
    assert_eq!((bed.nodes_of("db"), bed.orders("n3")), (vec!["n3".into()], vec![(2, false)]));
    assert!(!bed.expected().may_create);
}

#[test]
fn a_reset_needs_a_stopped_task_and_gives_one_new_permission() {
    let mut bed = database();
    let reset = || Action::Reset(ResetVolume::default());
    assert!(matches!(bed.act("n3", reset()), Err(VolumeRefusal::Mounted { .. })));
    bed.scale(0);
    bed.act("n3", reset()).unwrap();
    bed.update("db", |spec| spec.replicas = 1).unwrap();
    let ExpectedCopy { stamp, may_create, .. } = bed.expected();
    assert_eq!((bed.nodes_of("db"), may_create), (vec!["n3".into()], true));
    assert_eq!(stamp.unwrap().generation, 2);
}

#[test]
fn an_upgrade_from_0_3_stamps_running_volumes_and_removes_only_the_implied_wait() {
    let mut bed = Bed::new(3);
    let waiting = |name: &str| {
        let mut spec = with_volume(name, 1);
        super::volumes::mounts(&mut spec)[0].source =
            if name == "db" { "data" } else { name }.into();
        spec.set_reschedule_after_ns(Some(300_000_000_000));
        spec
    };
    let nodes = ["n1", "n2", "n3"];
    bed.deploy(waiting("db"));
    bed.pass(Duration::from_millis(100));
    bed.restart_from_state_before_0_3();
    nodes.into_iter().for_each(|node| drop(bed.open_at_level(node, 5)));
    bed.pass(Duration::from_millis(100));
    bed.deploy(waiting("chosen"));
    let (task, node) = (bed.wanted("db"), bed.nodes_of("db").remove(0));
    assert_eq!(bed.orders(&node), []);
    nodes.into_iter().for_each(|node| bed.upgrade(node));
    assert_eq!((bed.wanted("db"), bed.orders(&node)), (task, vec![(1, false)]));
    let wait = |bed: &Bed, name| bed.service(name).spec.unwrap().reschedule_after_ns();
    assert_eq!([wait(&bed, "db"), wait(&bed, "chosen")], [None, Some(300_000_000_000)]);
    bed.update("db", |spec| *spec = waiting("db")).unwrap();
    bed.control.lost();
    bed.pass(Duration::from_millis(100));
    assert!(wait(&bed, "db").is_some(), "it is removed only once");
}

#[test]
fn a_worker_that_once_had_a_volume_cannot_claim_a_newer_copy_either() {
    let mut bed = database();
    let first = bed.expected().stamp.unwrap();
    bed.switch(["n3", "n2"], ExistingCopy::Refuse);
    bed.converge("db");
    bed.list_volumes("n3", stamped(VolumeStamp { generation: 3, ..first }));
    bed.end_task(TaskState::Failed);
    assert_eq!(bed.nodes_of("db"), ["n2"]);
}

#[test]
fn a_foreign_volume_of_the_same_name_does_not_hold_up_a_service_on_another_node() {
    let mut bed = Bed::upgraded(3);
    let invented = VolumeStamp { identity: "guess".into(), generation: 1, ..<_>::default() };
    bed.list_volumes("n1", local(&["data"]));
    bed.list_volumes("n2", stamped(invented));
    let mut db = with_volume("db", 1);
    constrain(&mut db, &["node.id==n3"]);
    bed.deploy(db);
    assert_eq!(bed.nodes_of("db"), ["n3"]);
}

#[test]
fn other_replicas_do_not_wait_for_the_node_of_a_stopped_slot() {
    let mut bed = database();
    bed.grow(2);
    bed.set_availability("n3", NodeAvailability::Pause);
    let (service_id, action) = (bed.service("db").id, SlotAction::Stop.into());
    let stop = UpdateSlotRequest { service_id, slot: 1, action, force: false };
    bed.write(Write::UpdateSlot(stop)).unwrap();
    bed.scale(4);
    let nodes = bed.nodes_of("db");
    assert!(nodes.len() == 3 && !nodes.contains(&String::new()), "{nodes:?}");
}

#[test]
fn an_upgrade_binds_the_replica_that_runs_on_the_first_copy_or_none() {
    for (has_heir, expected) in [(true, vec![1]), (false, vec![])] {
        let mut bed = Bed::upgraded(3);
        bed.open_at_level("n1", 5);
        let cluster = Cluster::clone(bed.store.cluster().unwrap());
        bed.put(Cluster { implied_waits_removed: false, ..cluster }.put());
        bed.deploy(with_volume("db", 2));
        let (tasks, nodes) = (bed.wanted("db"), bed.nodes_of("db"));
        let idle = ["n1", "n2", "n3"].into_iter().find(|it| !nodes.contains(&(*it).to_owned()));
        let node = if has_heir { &nodes[0] } else { idle.unwrap() };
        bed.list_volumes(node, local(&["data"]));
        let copy = VolumeLocation::clone(bed.store.copy_on("data", node).unwrap());
        let left =
            VolumeBinding { service: "db".into(), slot: 2, confirmed: true, ..<_>::default() };
        bed.put(VolumeLocation { bindings: vec![left], ..copy }.put());
        bed.pass(Duration::from_millis(100));
        let bindings = &bed.store.copy_on("data", node).unwrap().bindings;
        assert_eq!(Vec::from_iter(bindings.iter().map(|it| it.slot)), expected);
        assert_eq!(bed.wanted("db"), tasks);
    }
}

#[test]
fn a_permission_in_a_backup_counts_as_used() {
    for is_there in [true, false] {
        let mut bed = Bed::upgraded(1);
        bed.create(with_volume("db", 1)).unwrap();
        let disk = if is_there { bed.disk("n1") } else { local(&[]) };
        bed.force_new();
        bed.list_volumes("n1", disk);
        assert!(!bed.expected().may_create);
        let state = bed.store.copy_on("data", "n1").unwrap().state();
        assert_eq!(state, if is_there { VolumeState::Current } else { VolumeState::Missing });
    }
}

#[test]
fn of_two_services_with_one_new_volume_only_one_at_a_time_may_create_it() {
    let mut bed = Bed::upgraded(1);
    for name in ["first", "db"] {
        bed.create(with_volume(name, 1)).unwrap();
        bed.pass(Duration::from_millis(100));
    }
    assert!(!bed.expected().may_create);
    bed.report(&bed.live("first")[0].clone(), TaskState::Rejected);
    assert!(bed.expected().may_create);
}
