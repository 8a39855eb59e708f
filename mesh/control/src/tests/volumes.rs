//! A task stays with its volume, whatever happens to it, its service or its node.

use std::time::Duration;

use shoal_api::limits::MOST_REPORTED_VOLUMES;
use shoal_api::update_volume_location_request::Action;
use shoal_api::write::Write;
use shoal_api::{
    Mount, NodeAvailability, RemoveNodeRequest, ServiceSpec, TaskState, VolumeReport, VolumeState,
};

use super::silence::with_volume;
use super::{Bed, spec};
use crate::{Input, Refusal, VolumeRefusal};

impl Bed {
    /// Three nodes, and the service `db` on n3, where the scheduler would put a task last.
    pub(super) fn with_database(db: ServiceSpec) -> Self {
        let mut bed = Self::upgraded(3);
        bed.deploy_on_n3(db);
        bed
    }

    fn deploy_on_n3(&mut self, db: ServiceSpec) {
        for node in ["n1", "n2"] {
            self.set_availability(node, NodeAvailability::Pause);
        }
        self.deploy(db);
        self.deploy(spec("other", 2, &[]));
        for node in ["n1", "n2"] {
            self.set_availability(node, NodeAvailability::Active);
        }
    }

    pub(super) fn set_availability(&mut self, node: &str, availability: NodeAvailability) {
        self.update_node(node, |spec| spec.set_availability(availability));
    }

    /// The nodes of a service's wanted tasks; empty for one that waits.
    pub(super) fn nodes_of(&self, name: &str) -> Vec<String> {
        self.live(name).into_iter().map(|task| task.node_id).collect()
    }

    /// Why the newest task of `db` waits.
    pub(super) fn wait_reason(&self) -> String {
        let pending = self.live("db").into_iter().find(|task| task.node_id.is_empty());
        let err = pending.expect("a task waits").status.unwrap().err;
        err.split_once("; ").unwrap().1.to_owned()
    }

    /// Stops the tasks that are told to, and then starts the others.
    pub(super) fn converge(&mut self, name: &str) {
        self.stop_unwanted(name);
        self.pass(Duration::from_secs(6));
        self.run_all(name);
    }

    pub(super) fn stop_unwanted(&mut self, name: &str) {
        for task in self.all(name).iter().filter(|it| it.desired_state() > TaskState::Complete) {
            if !task.state().is_terminal() {
                self.report(task, TaskState::Shutdown);
            }
        }
    }

    pub(super) fn list_volumes(&mut self, node: &str, report: VolumeReport) {
        self.step(vec![Input::Volumes { caller: node.into(), report }]);
        self.pass(Duration::from_secs(1));
    }

    pub(super) fn end_task(&mut self, state: TaskState) {
        self.report(&self.live("db")[0].clone(), state);
        self.pass(Duration::from_secs(6));
    }

    pub(super) fn scale(&mut self, replicas: u64) {
        self.update("db", |spec| spec.replicas = replicas).unwrap();
        self.converge("db");
    }

    /// Scales `db` beyond one replica, which its volume needs a permission for.
    pub(super) fn grow(&mut self, replicas: u64) {
        self.update("db", allow_overlap).unwrap();
        self.scale(replicas);
    }

    fn empty_starts(&self) -> usize {
        self.log.iter().filter(|line| line.contains("starts on a new, empty copy")).count()
    }
}

pub(super) fn mounts(spec: &mut ServiceSpec) -> &mut Vec<Mount> {
    &mut spec.task.as_mut().unwrap().container.as_mut().unwrap().mounts
}

fn allow_overlap(spec: &mut ServiceSpec) {
    spec.labels.insert("shoal.volume-overlap".into(), "allow".into());
}

pub(super) fn constrain(spec: &mut ServiceSpec, constraints: &[&str]) {
    let placement = spec.task.as_mut().unwrap().placement.get_or_insert_default();
    placement.constraints = constraints.iter().map(|it| (*it).to_owned()).collect();
}

pub(super) fn local(names: &[&str]) -> VolumeReport {
    VolumeReport { local: names.iter().map(|it| (*it).to_owned()).collect(), ..<_>::default() }
}

pub(super) fn database() -> Bed {
    Bed::with_database(with_volume("db", 1))
}

#[test]
fn no_routine_step_gives_a_task_an_empty_volume() {
    let steps: [fn(&mut Bed); 4] = [
        |bed| (0..12).for_each(|_| bed.end_task(TaskState::Failed)),
        |bed| (0..12).for_each(|_| bed.end_task(TaskState::Rejected)),
        |bed| [0, 1].into_iter().for_each(|replicas| bed.scale(replicas)),
        |bed| {
            bed.remove("db").unwrap();
            bed.converge("db");
            assert_eq!(bed.all("db"), []);
            bed.create(with_volume("db", 1)).unwrap();
        },
    ];
    for (number, step) in steps.into_iter().enumerate() {
        let mut bed = database();
        step(&mut bed);
        bed.converge("db");
        assert_eq!((bed.nodes_of("db"), bed.empty_starts()), (vec!["n3".into()], 1), "{number}");
    }
}

#[test]
fn a_drain_leaves_the_task_running_and_its_update_waits() {
    let mut bed = database();
    let task = bed.wanted("db");
    bed.set_availability("n3", NodeAvailability::Drain);
    assert_eq!(
        (bed.wanted("db"), &bed.live("db")[0].bound_volumes),
        (task.clone(), &vec!["data".into()])
    );
    bed.update("db", |spec| spec.task.as_mut().unwrap().force_update += 1).unwrap();
    bed.pass(Duration::from_secs(120));
    assert!(bed.wanted("db").contains(&task[0]));
    assert_eq!(
        bed.wait_reason(),
        "waits for volume data on node n3, which is drained: activate it, or run `shoal volume \
         move data NODE`"
    );
    bed.set_availability("n3", NodeAvailability::Active);
    assert_ne!(bed.wanted("db"), task);
    assert_eq!(bed.nodes_of("db"), ["n3"]);
}

#[test]
fn each_slot_returns_to_its_own_volume_and_replicas_that_share_one_move() {
    let mut db = with_volume("db", 3);
    mounts(&mut db)[0].source = "data-{{.Task.Slot}}".into();
    let mut bed = Bed::with_database(db);
    bed.end_task(TaskState::Failed);
    bed.scale(2);
    assert_eq!(Vec::from_iter(bed.live("db").iter().map(|task| task.slot)), [1, 2]);
    bed.scale(0);
    bed.scale(3);
    bed.deploy(with_volume("cache", 9));
    assert!(bed.nodes_of("cache").contains(&"n3".into()));
    bed.set_availability("n3", NodeAvailability::Drain);
    assert_eq!(bed.nodes_of("db"), ["n3"; 3]);
    assert!(bed.nodes_of("cache").iter().all(|node| node == "n1" || node == "n2"));
}

#[test]
fn scaling_back_to_one_keeps_the_task_with_the_data_even_while_it_restarts() {
    let mut bed = database();
    bed.grow(3);
    assert_eq!(bed.empty_starts(), 3);
    bed.end_task(TaskState::Failed);
    bed.scale(2);
    bed.scale(1);
    assert_eq!(bed.nodes_of("db"), ["n3"]);
}

#[test]
fn a_service_that_grows_keeps_one_slot_with_its_data_through_a_drain() {
    let mut bed = database();
    let task = bed.wanted("db");
    bed.grow(2);
    bed.set_availability("n3", NodeAvailability::Drain);
    bed.converge("db");
    bed.set_availability("n3", NodeAvailability::Active);
    bed.scale(1);
    assert_eq!(bed.wanted("db"), task);
    // The first slot to be filled again takes the data.
    [0, 3, 1].into_iter().for_each(|replicas| bed.scale(replicas));
    assert_eq!(bed.nodes_of("db"), ["n3"]);
}

#[test]
fn a_dead_node_is_waited_for_even_after_its_forced_removal() {
    let mut bed = database();
    let task = bed.wanted("db");
    bed.set_availability("n3", NodeAvailability::Drain);
    bed.live_through(400_000, &[], &["n3"]);
    assert_eq!(bed.wanted("db"), task);
    let remove = |force| Write::RemoveNode(RemoveNodeRequest { node_id: "n3".into(), force });
    let refusal = bed.write(remove(false)).unwrap_err();
    assert!(matches!(refusal, Refusal::Volume(VolumeRefusal::NodeHasData { .. })), "{refusal}");
    bed.write(remove(true)).unwrap();
    assert!(bed.wait_reason().starts_with("waits for volume data, which was on a node that has"));
    bed.act("n3", Action::Abandon(<_>::default())).unwrap();
    bed.run_all("db");
    assert_eq!((bed.empty_starts(), bed.store.volumes_on("n3").count()), (2, 0));
}

#[test]
fn reschedule_after_also_ends_the_wait_of_a_pending_task() {
    let mut db = with_volume("db", 1);
    db.set_reschedule_after_ns(Some(30_000_000_000));
    let mut bed = Bed::with_database(db);
    bed.set_availability("n3", NodeAvailability::Drain);
    bed.end_task(TaskState::Failed);
    bed.live_through(32_000, &[], &["n3"]);
    assert!(bed.wait_reason().ends_with("`shoal volume abandon data`"));
    bed.live_through(2_000, &[], &["n3"]);
    bed.run_all("db");
    assert_eq!(bed.store.copy_on("data", "n3").unwrap().state(), VolumeState::Outdated);
    assert_eq!(bed.empty_starts(), 2);
}

#[test]
fn neither_a_lost_label_nor_a_new_constraint_releases_the_task() {
    let mut bed = database();
    let task = bed.wanted("db");
    for node in ["n2", "n3"] {
        bed.update_node(node, |spec| drop(spec.labels.insert("db".into(), "yes".into())));
    }
    bed.update("db", |spec| constrain(spec, &["node.labels.db==yes"])).unwrap();
    bed.update_node("n3", |spec| spec.labels.clear());
    assert_eq!(bed.wanted("db"), task);
    bed.end_task(TaskState::Failed);
    assert!(bed.wait_reason().starts_with("waits for volume data on node n3"));
    // The node is excluded already, so this write introduces nothing.
    bed.update("db", |spec| constrain(spec, &["node.id==n2"])).unwrap();
    assert_eq!(bed.nodes_of("db"), [""]);
}

#[test]
fn a_service_without_data_follows_a_new_constraint() {
    let mut bed = Bed::upgraded(3);
    bed.create(with_volume("db", 1)).unwrap();
    bed.update("db", |spec| constrain(spec, &["node.id==n2"])).unwrap();
    bed.converge("db");
    assert_eq!(bed.nodes_of("db"), ["n2"]);
}

#[test]
fn a_first_task_that_its_node_rejects_is_tried_on_another() {
    let mut bed = Bed::upgraded(3);
    bed.create(with_volume("db", 1)).unwrap();
    assert_eq!(bed.nodes_of("db"), ["n1"]);
    bed.list_volumes("n1", local(&["data"]));
    bed.end_task(TaskState::Rejected);
    assert_eq!(bed.nodes_of("db"), ["n2"]);
}

#[test]
fn another_service_joins_the_volume_unless_its_constraints_give_it_its_own() {
    let mut bed = database();
    bed.list_volumes("n1", local(&["data"]));
    bed.deploy(with_volume("backup", 1));
    let mut second = with_volume("second", 1);
    constrain(&mut second, &["node.id==n2"]);
    bed.deploy(second);
    bed.scale(0);
    bed.scale(1);
    assert_eq!(["db", "backup", "second"].map(|it| bed.nodes_of(it)), [["n3"], ["n3"], ["n2"]]);
}

#[test]
fn a_task_whose_volumes_are_on_two_nodes_waits_and_the_old_one_runs_on() {
    let mut bed = database();
    bed.list_volumes("n1", local(&["logs"]));
    bed.update("db", |spec| {
        let logs =
            Mount { source: "logs".into(), target: "/logs".into(), ..mounts(spec)[0].clone() };
        mounts(spec).push(logs);
    })
    .unwrap();
    assert!(bed.wait_reason().ends_with("with `shoal volume move logs n3`"));
    assert!(bed.nodes_of("db").contains(&"n3".into()));
}

#[test]
fn a_volume_of_a_file_server_lets_its_task_go_to_the_nodes_that_have_it() {
    let mut bed = database();
    for node in ["n3", "n2"] {
        bed.list_volumes(node, VolumeReport { remote: vec!["data".into()], ..<_>::default() });
    }
    bed.set_availability("n3", NodeAvailability::Drain);
    assert_eq!(bed.nodes_of("db"), ["n2"]);
}

#[test]
fn a_volume_that_disappears_is_waited_for_and_forgotten_only_without_its_service() {
    let mut bed = database();
    let disk = bed.disk("n3");
    bed.list_volumes("n3", disk.clone());
    bed.list_volumes("n3", local(&[]));
    bed.end_task(TaskState::Failed);
    assert!(bed.wait_reason().starts_with("waits for volume data, which is missing on node n3"));
    bed.list_volumes("n3", local(&["data"]));
    assert!(bed.wait_reason().starts_with("waits for volume data, which has been replaced"));
    bed.list_volumes("n3", disk);
    bed.converge("db");
    assert_eq!((bed.nodes_of("db"), bed.empty_starts()), (vec!["n3".into()], 1));
    bed.remove("db").unwrap();
    bed.converge("db");
    bed.list_volumes("n3", local(&[]));
    assert_eq!(bed.store.volume_locations().count(), 0);
}

#[test]
fn a_nodes_reports_store_a_bounded_number_of_valid_names() {
    let mut bed = Bed::upgraded(2);
    for round in 0..2 {
        let names = (0..MOST_REPORTED_VOLUMES).map(|number| format!("v{round}-{number}"));
        let local = ["\x1b[2J".to_owned()].into_iter().chain(names).collect();
        bed.list_volumes("n2", VolumeReport { local, ..<_>::default() });
        bed.pass(Duration::from_secs(45));
    }
    assert_eq!(bed.store.volumes_on("n2").count(), MOST_REPORTED_VOLUMES);
    assert!(bed.store.volume_locations().all(|copy| copy.name.starts_with('v')));
}

impl Bed {
    /// Starts a leader on the state as a release before 0.3.0 stored it: without volume locations.
    pub(super) fn restart_from_state_before_0_3(&mut self) {
        use shoal_api::object::Object;
        let mut snapshot = self.store.snapshot();
        snapshot.objects.retain(|it| !matches!(it.object, Some(Object::VolumeLocation(_))));
        for object in &mut snapshot.objects {
            if let Some(Object::Cluster(cluster)) = &mut object.object {
                (cluster.volumes_migrated, cluster.implied_waits_removed) = (false, false);
            }
        }
        self.store = crate::Store::restore(snapshot);
        self.log.clear();
        let ids = shoal_api::id::IdSource::seeded(8);
        self.control = crate::Control::new(&self.store, ids, self.now, &<_>::default());
    }
}

#[test]
fn an_upgrade_learns_the_volumes_moves_no_task_and_stores_no_wait() {
    let mut bed = Bed::new(3);
    bed.deploy_on_n3(with_volume("db", 1));
    let task = bed.wanted("db");
    bed.restart_from_state_before_0_3();
    ["n1", "n2", "n3"].into_iter().for_each(|node| bed.upgrade(node));
    bed.list_volumes("n3", local(&["data", "unused"]));
    let mut new = with_volume("new", 1);
    mounts(&mut new)[0].source = "unused".into();
    bed.deploy(new);
    bed.set_availability("n3", NodeAvailability::Drain);
    assert_eq!(
        (bed.wanted("db"), bed.nodes_of("new"), bed.empty_starts()),
        (task, vec!["n3".into()], 0)
    );
    let wait = |name| bed.service(name).spec.unwrap().reschedule_after_ns();
    assert_eq!(["db", "new", "other"].map(wait), [None; 3]);
}

#[test]
fn a_write_that_parts_a_task_from_its_data_is_refused() {
    let mut bed = database();
    let task = bed.wanted("db");
    let mut refusal = |edit: fn(&mut ServiceSpec)| bed.update("db", edit).unwrap_err().to_string();
    assert!(refusal(|spec| constrain(spec, &["node.id==n2"])).contains("volume move data NODE"));
    for rename in [
        |spec: &mut ServiceSpec| mounts(spec)[0].source = "dta".into(),
        |spec: &mut ServiceSpec| mounts(spec)[0].source = "data-{{.Task.Slot}}".into(),
        |spec: &mut ServiceSpec| mounts(spec)[0].source.clear(),
    ] {
        assert!(refusal(rename).contains("where it now has volume data"));
    }
    bed.update("db", |spec| constrain(spec, &["node.id==n3"])).unwrap();
    assert_eq!(bed.wanted("db"), task);

    bed.remove("db").unwrap();
    bed.converge("db");
    for name in ["db", "renamed"] {
        let mut again = with_volume(name, 1);
        constrain(&mut again, &["node.id==n2"]);
        assert!(bed.create(again).unwrap_err().to_string().contains("exclude node n3"), "{name}");
    }
}

#[test]
fn a_bound_volume_gets_further_writers_only_with_a_permission() {
    let mut bed = database();
    let task = bed.wanted("db");
    let edits: [fn(&mut ServiceSpec); 2] = [
        |spec| spec.replicas = 2,
        |spec| {
            spec.task.as_mut().unwrap().resources.get_or_insert_default().limits =
                Some(shoal_api::ResourceLimits { nano_cpus: 1_000_000_000, ..<_>::default() });
            for (name, value) in [("scale-on", "cpu=70%"), ("replicas-max", "3")] {
                spec.labels.insert(format!("shoal.{name}"), value.into());
            }
        },
    ];
    for edit in edits {
        let refusal = bed.update("db", edit).unwrap_err().to_string();
        assert!(refusal.contains("it writes to volume data on node n3"), "{refusal}");
        let mut spec = bed.service("db").spec.unwrap();
        edit(&mut spec);
        assert!(crate::preview_volumes(&bed.store, spec.clone()).is_err());
        allow_overlap(&mut spec);
        assert_eq!(crate::preview_volumes(&bed.store, spec), Ok(()));
    }
    assert_eq!((bed.wanted("db"), bed.empty_starts()), (task, 1));

    // Neither a stop nor a redeployment forgets the data.
    bed.scale(0);
    bed.update("db", |spec| spec.replicas = 2).unwrap_err();
    bed.remove("db").unwrap();
    bed.converge("db");
    let refusal = bed.create(with_volume("db", 2)).unwrap_err();
    assert!(matches!(refusal, Refusal::Volume(VolumeRefusal::SeveralWriters { .. })), "{refusal}");

    bed.deploy(with_volume("db", 1));
    bed.grow(2);
    bed.update("db", |spec| spec.labels.clear()).unwrap();
    bed.scale(3);
    assert_eq!(bed.live("db").len(), 3, "a service that has several writers can be updated");
}

#[test]
fn readers_slots_and_caches_scale_without_a_permission() {
    let kinds: [fn(&mut ServiceSpec); 3] = [
        |spec| mounts(spec)[0].read_only = true,
        |spec| mounts(spec)[0].source = "data-{{.Task.Slot}}".into(),
        |spec| spec.replicas = 2,
    ];
    for kind in kinds {
        let mut db = with_volume("db", 1);
        kind(&mut db);
        let mut bed = Bed::with_database(db);
        [1, 2, 0, 6, 1].into_iter().for_each(|replicas| bed.scale(replicas));
        // The previous spec now has one replica, too.
        bed.update("db", |spec| spec.task.as_mut().unwrap().force_update += 1).unwrap();
        bed.converge("db");
        bed.scale(3);
        assert_eq!(bed.live("db").len(), 3);
    }
}

#[test]
fn a_new_service_must_choose_among_several_copies() {
    let mut bed = Bed::upgraded(3);
    ["n1", "n2"].into_iter().for_each(|node| bed.list_volumes(node, local(&["data"])));
    let mut db = with_volume("db", 1);
    let refusal = bed.create(db.clone()).unwrap_err();
    assert!(matches!(refusal, Refusal::Volume(VolumeRefusal::Ambiguous { .. })), "{refusal}");
    constrain(&mut db, &["node.id==n2"]);
    bed.deploy(db);
    assert_eq!((bed.nodes_of("db"), bed.empty_starts()), (vec!["n2".into()], 0));
}

#[test]
fn a_backup_job_waits_with_its_database_and_follows_it() {
    let mut bed = database();
    let mut job = with_volume("backup", 1);
    job.set_mode(shoal_api::ServiceMode::ReplicatedJob);
    job.set_reschedule_after_ns(Some(0));
    bed.create(job).unwrap();
    bed.report(&bed.all("backup")[0].clone(), TaskState::Complete);
    bed.live_through(5_000, &[], &["n3"]);
    bed.update("backup", |spec| spec.task.as_mut().unwrap().force_update += 1).unwrap();
    let node = |bed: &Bed| bed.all("backup").pop().unwrap().node_id;
    assert_eq!(node(&bed), "");
    bed.update("db", |spec| spec.set_reschedule_after_ns(Some(0))).unwrap();
    bed.run_all("db");
    assert_eq!(bed.nodes_of("db"), [node(&bed)]);
    assert_ne!(node(&bed), "n3");
}
