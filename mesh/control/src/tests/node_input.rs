//! Input from nodes: the leader keeps only what a node is entitled to state.

use shoal_api::assignment_change::Item;
use shoal_api::limits::MOST_ATTACHED;
use shoal_api::{
    AttachRequest, AttachWrite, Batch, ContainerSpec, CreateConfigRequest, CreateNetworkRequest,
    CreateSecretRequest, FileReference, FileSpec, NetworkAttachmentConfig, NetworkSpec,
    NodeDescription, ResourceRequirements, ResourceReservations, ServiceMode, SessionRequest, Task,
    TaskSpec, TaskState, TaskStatus, write,
};

use super::{Bed, session, spec};
use crate::{Input, Refusal, WriteAnswer};

/// A cluster with the attachable network `open`.
fn bed() -> Bed {
    let mut bed = Bed::new(3);
    let spec = NetworkSpec { name: "open".into(), attachable: true, ..NetworkSpec::default() };
    bed.write(write::Write::CreateNetwork(CreateNetworkRequest { spec: Some(spec) })).unwrap();
    bed
}

fn on_open(container: ContainerSpec) -> TaskSpec {
    TaskSpec {
        attached_container: "c0ffee".into(),
        networks: vec![NetworkAttachmentConfig { target: "open".into(), ..Default::default() }],
        container: Some(container),
        ..TaskSpec::default()
    }
}

fn request(spec: TaskSpec) -> AttachRequest {
    AttachRequest { name: "shell".into(), spec: Some(spec.into()), task_id: String::new() }
}

fn attach(bed: &mut Bed, node: &str, request: AttachRequest) -> Result<Task, Refusal> {
    let write = AttachWrite { node_id: node.into(), request: Some(request) };
    match bed.write(write::Write::Attach(write))? {
        WriteAnswer::Task(id) => Ok(Task::clone(bed.store.task(&id).unwrap())),
        other => panic!("{other:?}"),
    }
}

/// A container that refers to a new secret and a new config.
fn reading_files(bed: &mut Bed) -> ContainerSpec {
    let spec = Some(FileSpec { name: "key".into(), data: "hunter2".into(), ..FileSpec::default() });
    let secret = write::Write::CreateSecret(CreateSecretRequest { spec: spec.clone() });
    let config = write::Write::CreateConfig(CreateConfigRequest { spec });
    let [secrets, configs] = [secret, config].map(|write| {
        let WriteAnswer::File(_, id) = bed.write(write).unwrap() else { panic!("not a file") };
        let (name, target) = ("key".into(), "key".into());
        vec![FileReference { id, name, target, ..FileReference::default() }]
    });
    ContainerSpec { secrets, configs, ..ContainerSpec::default() }
}

fn files_sent(bed: &Bed) -> usize {
    let changes = bed.sent.iter().flat_map(|(_, message)| &message.changes);
    changes.filter(|change| matches!(change.item, Some(Item::Secret(_) | Item::Config(_)))).count()
}

#[test]
fn an_attach_that_names_a_secret_or_a_config_brings_neither() {
    let mut bed = bed();
    let greedy = request(on_open(reading_files(&mut bed)));
    let task = attach(&mut bed, "n2", greedy.clone()).unwrap();
    let changed = attach(&mut bed, "n2", AttachRequest { task_id: task.id.clone(), ..greedy });
    bed.open("n2");
    assert_eq!(files_sent(&bed), 0);
    for task in [task, changed.unwrap()] {
        assert_eq!(task.spec, Some(on_open(ContainerSpec::default()).into()));
    }
}

#[test]
fn an_attached_task_that_an_older_release_stored_brings_no_secret() {
    let mut bed = bed();
    let greedy = on_open(reading_files(&mut bed));
    let task = attach(&mut bed, "n2", request(on_open(ContainerSpec::default()))).unwrap();
    let changes = vec![Task { spec: Some(greedy.into()), ..task }.put()];
    bed.store
        .apply(
            bed.store.index() + 1,
            &Batch { changes, now_ns: bed.now.nanos(), ..Batch::default() },
        )
        .unwrap();
    bed.open("n2");
    assert_eq!(files_sent(&bed), 0);
}

#[test]
fn a_container_has_a_name_an_id_and_a_hostname_as_an_engine_gives_them() {
    let mut bed = bed();
    let mut check = |name: &str, id: &str, hostname: &str, expected: &str| {
        let spec = on_open(ContainerSpec { hostname: hostname.into(), ..<_>::default() });
        let spec = TaskSpec { attached_container: id.into(), ..spec };
        let answer = attach(&mut bed, "n2", AttachRequest { name: name.into(), ..request(spec) });
        let said = answer.map_or_else(|refusal| refusal.to_string(), |_| "ok".to_owned());
        assert!(said.starts_with(expected), "{name:?} {id:?} {hostname:?}: {said}");
    };
    check(&"a".repeat(253), &"f".repeat(64), "my_db.local", "ok");
    check("shop_db-1.x", "c0ffee", "", "ok");
    for name in [&"a".repeat(254), "", "-a", "a b", "a\u{1b}", "a/b"] {
        check(name, "c0ffee", "", "invalid container name");
    }
    for id in [&"f".repeat(65), "", "../x"] {
        check("a", id, "", "invalid container id");
    }
    for hostname in [&"a".repeat(254), "a\nb", "{{.Node.Hostname}}"] {
        check("a", "c0ffee", hostname, "invalid container hostname");
    }
}

#[test]
fn a_node_has_a_limited_number_of_containers_on_networks() {
    let mut bed = Bed::new(3);
    let (name, subnet) = ("open".into(), "10.9.0.0/16".into());
    let spec = Some(NetworkSpec { name, subnet, attachable: true, ..NetworkSpec::default() });
    bed.write(write::Write::CreateNetwork(CreateNetworkRequest { spec })).unwrap();
    let one = || request(on_open(ContainerSpec::default()));
    let tasks: Vec<_> =
        (0..MOST_ATTACHED).map(|_| attach(&mut bed, "n2", one()).unwrap()).collect();
    let refused = attach(&mut bed, "n2", one()).unwrap_err();
    assert!(matches!(refused, Refusal::TooManyAttached { .. }), "{refused}");
    attach(&mut bed, "n3", one()).unwrap();
    attach(&mut bed, "n2", AttachRequest { task_id: tasks[0].id.clone(), ..one() }).unwrap();
    bed.report(&tasks[0], TaskState::Complete);
    bed.pass(std::time::Duration::from_secs(2));
    attach(&mut bed, "n2", one()).unwrap();
}

#[test]
fn a_node_cannot_start_a_task_that_the_scheduler_has_not_assigned() {
    let mut bed = bed();
    let mut spec = spec("agent", 0, &[]);
    spec.set_mode(ServiceMode::Global);
    let secrets = reading_files(&mut bed).secrets;
    let task = spec.task.as_mut().unwrap();
    task.container.as_mut().unwrap().secrets = secrets;
    let reservations = Some(ResourceReservations { memory_bytes: 1 << 40, ..<_>::default() });
    task.resources = Some(ResourceRequirements { reservations, ..<_>::default() });
    bed.create(spec).unwrap();
    let task = bed.live("agent").into_iter().find(|task| task.node_id == "n2").unwrap();
    assert_eq!(task.state(), TaskState::Pending);
    bed.report(&task, TaskState::Accepted);
    assert_eq!(bed.store.task(&task.id).unwrap().state(), TaskState::Pending);
    assert_eq!(files_sent(&bed), 0);
}

#[test]
fn control_characters_of_a_node_are_stored_escaped_and_it_stays_in_the_cluster() {
    let mut bed = bed();
    let description = Some(NodeDescription { hostname: "web1\r".into(), ..<_>::default() });
    let request_of_n2 = SessionRequest { node_id: "n2".into(), description, ..<_>::default() };
    let (session_id, caller) = (session("n2"), "n2".into());
    bed.step(vec![Input::SessionOpened { session_id, caller, request: request_of_n2 }]);
    assert_eq!(bed.node("n2").hostname(), r"web1\r");

    let task = attach(&mut bed, "n2", request(on_open(ContainerSpec::default()))).unwrap();
    let (state, err) = (TaskState::Running.into(), "one\n\u{1b}[2Jtwo".into());
    let status = TaskStatus { state, err, ..TaskStatus::default() };
    bed.report_as("n2", &task, status.clone());
    let stored = Task::clone(bed.store.task(&task.id).unwrap());
    assert_eq!(stored.status.as_ref().unwrap().err, "one\n\\u{1b}[2Jtwo");
    bed.report_as("n2", &task, status);
    assert_eq!(bed.store.task(&task.id).unwrap().version(), stored.version(), "it is no news");
}
