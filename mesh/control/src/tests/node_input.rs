//! Input from nodes: the leader keeps only what a node is entitled to state.

use shoal_api::assignment_change::Item;
use shoal_api::{
    AttachRequest, AttachWrite, Batch, ContainerSpec, CreateConfigRequest, CreateNetworkRequest,
    CreateSecretRequest, FileReference, FileSpec, NetworkAttachmentConfig, NetworkSpec, Task,
    TaskSpec, write,
};

use super::Bed;
use crate::{Refusal, WriteAnswer};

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
        networks: vec![NetworkAttachmentConfig { target: "open".into(), aliases: Vec::new() }],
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
    bed.store.apply(bed.store.index() + 1, &Batch { changes, now_ns: bed.now.nanos() }).unwrap();
    bed.open("n2");
    assert_eq!(files_sent(&bed), 0);
}
