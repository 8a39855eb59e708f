//! Secrets and configs: names and data, services that refer to them, and which nodes hold them.

use std::time::Duration;

use shoal_api::assignment_change::Item;
use shoal_api::{
    AssignmentsType, CreateConfigRequest, CreateSecretRequest, EventAction, FailureAction,
    FileKind, FileReference, FileSpec, RemoveConfigRequest, RemoveSecretRequest, ServiceSpec,
    TaskState, UpdateConfig, UpdateSecretRequest, UpdateServiceRequest, UpdateState, write,
};

use super::{Bed, restart_after, session, spec};
use crate::{RefusalKind, Store, WriteAnswer};

const DATA: &str = "hunter2";

fn file(name: &str) -> FileSpec {
    FileSpec { name: name.into(), data: DATA.into(), ..FileSpec::default() }
}

fn secret(name: &str) -> write::Write {
    write::Write::CreateSecret(CreateSecretRequest { spec: Some(file(name)) })
}

fn config(name: &str) -> write::Write {
    write::Write::CreateConfig(CreateConfigRequest { spec: Some(file(name)) })
}

fn removal(name: &str) -> write::Write {
    write::Write::RemoveSecret(RemoveSecretRequest { secret_id: name.into() })
}

fn create(bed: &mut Bed, write: write::Write) -> String {
    match bed.write(write).unwrap() {
        WriteAnswer::File(_, id) => id,
        other => panic!("not a file: {other:?}"),
    }
}

fn refer(id: &str, name: &str) -> FileReference {
    let (id, name, target) = (id.into(), name.into(), name.into());
    FileReference { id, name, target, ..FileReference::default() }
}

/// A service whose tasks read that secret.
fn reading(name: &str, replicas: u64, id: &str, secret: &str) -> ServiceSpec {
    let mut spec = spec(name, replicas, &[]);
    let task = spec.task.as_mut().unwrap();
    task.restart = restart_after(Duration::ZERO);
    task.container.as_mut().unwrap().secrets = vec![refer(id, secret)];
    spec
}

/// What a node was told of tasks, secrets and configs since the last look, in order: `+secret`.
fn told(bed: &mut Bed, node: &str) -> Vec<String> {
    let (of_node, others) =
        std::mem::take(&mut bed.sent).into_iter().partition(|(to, _)| *to == session(node));
    bed.sent = others;
    let of_node: Vec<(String, shoal_api::Assignments)> = of_node;
    let mut told = Vec::new();
    for (_, message) in of_node {
        if message.r#type() == AssignmentsType::Complete {
            told.clear();
        }
        for change in message.changes {
            let sign = if change.remove { '-' } else { '+' };
            let (what, spec) = match change.item {
                Some(Item::Secret(it)) => ("secret", it.spec),
                Some(Item::Config(it)) => ("config", it.spec),
                Some(Item::Task(_)) => ("task", None),
                _ => continue,
            };
            if let Some(spec) = spec {
                assert_eq!(spec.data, DATA, "it comes with its data");
            }
            told.push(format!("{sign}{what}"));
        }
    }
    told
}

#[test]
fn a_name_is_taken_once_of_each_kind() {
    let mut bed = Bed::new(1);
    create(&mut bed, secret("key"));
    create(&mut bed, config("key"));
    let exists = RefusalKind::AlreadyExists;
    bed.check_refused(secret("key"), exists, "secret key already exists");
    bed.check_refused(config("key"), exists, "config key already exists");
    bed.write(removal("key")).unwrap();
    bed.check_refused(removal("key"), RefusalKind::NotFound, "secret key not found");
    create(&mut bed, secret("key"));
    let request = RemoveConfigRequest { config_id: "key".into() };
    bed.write(write::Write::RemoveConfig(request)).unwrap();
    assert_eq!((bed.store.secrets().count(), bed.store.configs().count()), (1, 0));
}

#[test]
fn labels_change_and_data_does_not() {
    let mut bed = Bed::new(1);
    let id = create(&mut bed, secret("key"));
    let update = |bed: &Bed, edit: &dyn Fn(&mut FileSpec)| {
        let mut spec = FileSpec { data: Default::default(), ..file("key") };
        edit(&mut spec);
        let version = bed.store.secret(&id).unwrap().version();
        let request = UpdateSecretRequest { secret_id: id.clone(), version, spec: Some(spec) };
        write::Write::UpdateSecret(request)
    };
    let label = |spec: &mut FileSpec| drop(spec.labels.insert("tier".into(), "db".into()));
    let stale = update(&bed, &|spec| spec.labels.clear());
    let write = update(&bed, &label);
    bed.write(write).unwrap();
    let spec = bed.store.file(FileKind::Secret, &id).unwrap();
    assert_eq!((&spec.data[..], spec.labels["tier"].as_str()), (DATA.as_bytes(), "db"));
    bed.check_refused(stale, RefusalKind::OutOfSequence, "update out of sequence");
    let only = "only updates to Labels are allowed";
    let rename = |spec: &mut FileSpec| spec.name = "b".into();
    let rewrite = |spec: &mut FileSpec| spec.data = "new".into();
    for edit in [&rename as &dyn Fn(&mut FileSpec), &rewrite] {
        let write = update(&bed, edit);
        bed.check_refused(write, RefusalKind::InvalidArgument, only);
    }
}

#[test]
fn what_a_service_refers_to_must_be_there_and_stays() {
    let mut bed = Bed::new(1);
    let invalid = RefusalKind::InvalidArgument;
    let refused = bed.create(reading("web", 1, "none", "key")).unwrap_err();
    assert_eq!((refused.kind(), refused.to_string().as_str()), (invalid, "secret not found: key"));
    let id = create(&mut bed, secret("key"));
    let refused = bed.create(reading("web", 1, &id, "other")).unwrap_err();
    assert_eq!(refused.to_string(), "secret not found: other", "the name must be its own");
    bed.create(reading("web", 1, &id, "key")).unwrap();
    let text = "secret 'key' is in use by the following service: web";
    bed.check_refused(removal("key"), invalid, text);
    bed.create(reading("api", 1, &id, "key")).unwrap();
    let refused = bed.write(removal(&id)).unwrap_err().to_string();
    let (first, second) = ("services: web, api", "services: api, web");
    assert!(refused.ends_with(first) || refused.ends_with(second), "{refused}");
    bed.remove("api").unwrap();
    bed.update("web", |spec| *spec = reading("web", 1, &id, "key")).unwrap();
    bed.update("web", |spec| spec.task = super::spec("web", 1, &[]).task).unwrap();
    bed.write(removal("key")).unwrap();
    let service = bed.service("web");
    let (service_id, version) = (service.id.clone(), service.version());
    let back = UpdateServiceRequest {
        service_id,
        version,
        rollback: true,
        spec: None,
        rebalance: false,
        promote: false,
        resume: false,
        force: false,
    };
    bed.check_refused(write::Write::UpdateService(back), invalid, "secret not found: key");
}

#[test]
fn a_secret_is_sent_to_the_nodes_of_its_tasks_and_to_no_other() {
    let mut bed = Bed::new(3);
    let id = create(&mut bed, secret("key"));
    bed.sent.clear();
    bed.create(reading("web", 1, &id, "key")).unwrap();
    let task = bed.live("web").remove(0);
    let node = task.node_id.clone();
    assert_eq!(told(&mut bed, &node), ["+secret", "+task"], "it is there before the task");
    bed.report(&task, TaskState::Running);
    assert_eq!(told(&mut bed, &node), [""; 0]);
    // The session breaks. A restarted daemon holds nothing.
    bed.open(&node);
    assert_eq!(told(&mut bed, &node), ["+secret", "+task"]);
    for other in ["n1", "n2", "n3"].into_iter().filter(|other| *other != node) {
        assert_eq!(told(&mut bed, other), [""; 0], "{other}");
        bed.open(other);
        assert_eq!(told(&mut bed, other), [""; 0], "{other}");
    }
}

#[test]
fn a_secret_goes_with_the_last_task_that_refers_to_it() {
    let mut bed = Bed::new(1);
    let id = create(&mut bed, secret("key"));
    bed.create(reading("web", 2, &id, "key")).unwrap();
    bed.run_all("web");
    bed.sent.clear();
    // A task fails, and its replacement is placed on the same node.
    let failed = bed.live("web").remove(0);
    bed.report(&failed, TaskState::Failed);
    bed.pass(Duration::from_secs(1));
    bed.run_all("web");
    let changes = told(&mut bed, "n1");
    assert!(changes.contains(&"+task".to_owned()), "{changes:?}");
    assert!(!changes.iter().any(|change| change.ends_with("secret")), "{changes:?}");
    let tasks = bed.live("web");
    bed.remove("web").unwrap();
    bed.report(&tasks[0], TaskState::Shutdown);
    assert!(!told(&mut bed, "n1").contains(&"-secret".to_owned()), "the other still runs");
    bed.report(&tasks[1], TaskState::Shutdown);
    assert_eq!(told(&mut bed, "n1").iter().filter(|it| *it == "-secret").count(), 1);
}

#[test]
fn a_replacement_in_the_same_batch_keeps_the_secret_there() {
    let mut bed = Bed::new(1);
    let id = create(&mut bed, secret("key"));
    bed.create(reading("web", 1, &id, "key")).unwrap();
    bed.run_all("web");
    bed.sent.clear();
    let failed = bed.live("web").remove(0);
    bed.report(&failed, TaskState::Failed);
    bed.pass(Duration::from_secs(1));
    let changes = told(&mut bed, "n1");
    let last = changes.iter().rposition(|change| change.ends_with("secret"));
    assert!(last.is_none_or(|last| changes[last] == "+secret"), "{changes:?}");
}

#[test]
fn a_snapshot_has_the_data_and_an_event_has_not() {
    let mut bed = Bed::new(1);
    let id = create(&mut bed, secret("key"));
    create(&mut bed, config("conf"));
    let restored = Store::restore(bed.store.snapshot());
    assert_eq!(restored, bed.store);
    assert_eq!(restored.file(FileKind::Secret, &id).unwrap().data, DATA);
    let removal = shoal_api::Secret::clone(restored.secret(&id).unwrap()).remove();
    let batch = shoal_api::Batch { changes: vec![removal], now_ns: 1, ..<_>::default() };
    let mut store = restored;
    let events = store.apply(store.index() + 1, &batch).unwrap();
    let event = events[0].event();
    assert_eq!(event.action(), EventAction::Remove);
    let Some(shoal_api::object::Object::Secret(gone)) = event.object.unwrap().object else {
        panic!("a secret was removed")
    };
    assert_eq!((gone.name(), gone.spec.as_ref().unwrap().data.len()), ("key", 0));
}

#[test]
fn an_update_that_fails_does_not_go_back_to_a_secret_that_is_gone() {
    let mut bed = Bed::new(1);
    let (old, new) = (create(&mut bed, secret("old")), create(&mut bed, secret("new")));
    let config = UpdateConfig {
        failure_action: FailureAction::Rollback.into(),
        parallelism: Some(0),
        ..UpdateConfig::default()
    };
    bed.create(ServiceSpec { update: Some(config), ..reading("web", 1, &old, "old") }).unwrap();
    bed.run_all("web");
    bed.update("web", |spec| spec.task = reading("web", 1, &new, "new").task).unwrap();
    bed.write(removal("old")).unwrap();
    let stopped = bed.all("web").into_iter().find(|it| it.desired_state() > TaskState::Complete);
    bed.report(&stopped.unwrap(), TaskState::Shutdown);
    let started = bed.live("web").remove(0);
    bed.report(&started, TaskState::Failed);
    assert_eq!(bed.service("web").update_status.unwrap().state(), UpdateState::Paused);
}

#[test]
fn an_update_of_version_zero_compares_the_data_and_changes_nothing() {
    let mut bed = Bed::new(1);
    let secret_id = create(&mut bed, secret("key"));
    let mut check = |data: &'static str, kind, text| {
        let (secret_id, spec) = (secret_id.clone(), FileSpec { data: data.into(), ..file("key") });
        let request = UpdateSecretRequest { secret_id, version: 0, spec: Some(spec) };
        bed.check_refused(write::Write::UpdateSecret(request), kind, text);
    };
    check(DATA, RefusalKind::OutOfSequence, "update out of sequence");
    check("other", RefusalKind::InvalidArgument, "only updates to Labels are allowed");
}
