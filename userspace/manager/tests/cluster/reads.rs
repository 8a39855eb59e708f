//! Watches and status.

use prost::Message as _;
use shoal_api::{
    CreateServiceRequest, EventAction, FindRequest, Kind, ListRequest, ListTasksRequest, Object,
    PullOptions, StatusRequest, UpdateServiceRequest, WatchRequest, WatchResponse, object,
};
use shoal_manager::Timings;
use tonic::{Code, Streaming};

use crate::harness::{Cluster, Host, TEST_TIMEOUT, spec};

async fn watch(host: &Host, after_index: u64) -> Streaming<WatchResponse> {
    host.control()
        .watch(WatchRequest { after_index, ..WatchRequest::default() })
        .await
        .unwrap()
        .into_inner()
}

/// The next created service and the index of its batch.
async fn next_service(events: &mut Streaming<WatchResponse>) -> (u64, String) {
    loop {
        let next = tokio::time::timeout(TEST_TIMEOUT, events.message()).await.unwrap();
        let batch = next.unwrap().expect("a watch does not end by itself");
        let created = batch.events.iter().find_map(|event| {
            let object = event.object.as_ref()?.object.as_ref()?;
            match object {
                object::Object::Service(service) if event.action() == EventAction::Create => {
                    Some(service.name().to_owned())
                }
                _ => None,
            }
        });
        if let Some(name) = created {
            return (batch.index, name);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_resumes_after_its_index_on_another_manager() {
    let cluster = Cluster::start(3).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let mut events = watch(&cluster.hosts[leader], 0).await;
    for name in ["a", "b", "c"] {
        cluster.hosts[leader].create(name).await.unwrap();
    }
    let (index, name) = next_service(&mut events).await;
    assert_eq!(name, "a");
    cluster.settled().await;
    let mut resumed = watch(&cluster.hosts[follower], index).await;
    assert_eq!(next_service(&mut resumed).await.1, "b");
    assert_eq!(next_service(&mut resumed).await.1, "c");
    cluster.hosts[follower].create("d").await.unwrap();
    assert_eq!(next_service(&mut resumed).await.1, "d");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_from_before_the_snapshot_must_resync() {
    let timings = Timings { snapshot_after: 10, kept_entries: 1, ..Timings::default() };
    let mut cluster = Cluster::start_with(1, &timings).await;
    for number in 0..30 {
        cluster.hosts[0].create(&format!("web{number}")).await.unwrap();
    }
    cluster.hosts[0].stop().await;
    cluster.hosts[0].restart().await;
    cluster.leader().await;
    let request = WatchRequest { after_index: 2, ..WatchRequest::default() };
    let late = cluster.hosts[0].control().watch(request).await.unwrap_err();
    assert_eq!(late.code(), Code::OutOfRange);
    assert!(late.message().ends_with("resync"), "{}", late.message());
}

#[tokio::test(flavor = "multi_thread")]
async fn status_through_a_follower_names_the_leader() {
    let cluster = Cluster::start(3).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let mut control = cluster.hosts[follower].control();
    let status = control.status(StatusRequest::default()).await.unwrap().into_inner();
    assert_eq!(status.leader_id, cluster.hosts[leader].node_id);
    assert!(status.applied_index > 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_of_one_kind_shows_its_objects_before_and_after() {
    let cluster = Cluster::start(1).await;
    let host = &cluster.hosts[0];
    let wishes = |kind: i32, include_old| WatchRequest {
        kinds: vec![kind],
        include_old,
        ..WatchRequest::default()
    };
    let watch = |request: WatchRequest| async { host.control().watch(request).await };
    let mut with_old = watch(wishes(Kind::Service.into(), true)).await.unwrap().into_inner();
    let mut without = watch(wishes(Kind::Service.into(), false)).await.unwrap().into_inner();
    let created = host.create("a").await.unwrap();
    let update = UpdateServiceRequest {
        version: created.version(),
        service_id: created.id,
        spec: Some(spec("a", 7)),
        rollback: false,
        rebalance: false,
        promote: false,
        resume: false,
        force: false,
    };
    host.control().update_service(update).await.unwrap();
    for (events, shows_old) in [(&mut with_old, true), (&mut without, false)] {
        let mut seen = Vec::new();
        while seen.len() < 2 {
            let next = tokio::time::timeout(TEST_TIMEOUT, events.message()).await.unwrap();
            seen.extend(next.unwrap().expect("a watch does not end by itself").events);
        }
        let of = |object: &Option<Object>| match object.as_ref().and_then(|it| it.object.as_ref()) {
            Some(object::Object::Service(service)) => Some(service.replicas()),
            Some(other) => panic!("not a service: {other:?}"),
            None => None,
        };
        let seen: Vec<_> =
            seen.iter().map(|event| (event.action(), of(&event.object), of(&event.old))).collect();
        let old = shows_old.then_some(1);
        assert_eq!(seen[0], (EventAction::Create, Some(1), None));
        assert_eq!(seen[1], (EventAction::Update, Some(7), old));
    }
    let refused = watch(wishes(99, false)).await.unwrap_err();
    assert_eq!(refused.code(), Code::InvalidArgument);
    assert_eq!(refused.message(), "unknown object kind: 99");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_that_sees_nothing_still_hears_how_far_it_is() {
    let cluster = Cluster::start(1).await;
    let host = &cluster.hosts[0];
    let request = WatchRequest { kinds: vec![Kind::Cluster.into()], ..WatchRequest::default() };
    let mut events = host.control().watch(request).await.unwrap().into_inner();
    let writes = async {
        for number in 0..100 {
            host.create(&format!("web{number}")).await.unwrap();
        }
    };
    let heard = async { events.message().await.unwrap().expect("a watch does not end by itself") };
    let (heard, ()) = tokio::join!(tokio::time::timeout(TEST_TIMEOUT, heard), writes);
    assert!(heard.unwrap().index > 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn tasks_are_listed_by_service_and_node_and_counted_by_service() {
    let cluster = Cluster::start(1).await;
    let host = &cluster.hosts[0];
    host.create("a").await.unwrap();
    host.create("b").await.unwrap();
    let listed = host.control().list_services(ListRequest {}).await.unwrap().into_inner();
    assert_eq!(listed.statuses.len(), 2);
    for (service, status) in listed.services.iter().zip(&listed.statuses) {
        assert_eq!(status.service_id, service.id);
        assert_eq!(status.desired_tasks, service.spec.as_ref().unwrap().replicas);
    }
    let id = listed.services[0].id.clone();
    let list = |request: ListTasksRequest| async {
        host.control().list_tasks(request).await.unwrap().into_inner().tasks
    };
    let all = list(ListTasksRequest::default()).await;
    let of_one =
        list(ListTasksRequest { service_ids: vec![id.clone()], ..Default::default() }).await;
    assert!(!of_one.is_empty() && of_one.len() < all.len());
    assert!(of_one.iter().all(|task| task.service_id == id));
    let node_ids = vec!["nobody".to_owned()];
    assert_eq!(list(ListTasksRequest { node_ids, ..Default::default() }).await, []);
}

#[tokio::test(flavor = "multi_thread")]
async fn objects_are_found_by_what_users_call_them() {
    let cluster = Cluster::start(1).await;
    let host = &cluster.hosts[0];
    host.create("web-a").await.unwrap();
    host.create("web-b").await.unwrap();
    let find = async |kind: Kind, words: &[&str]| {
        let words = words.iter().map(|&word| word.to_owned()).collect();
        let request = FindRequest { kind: kind.into(), words, ..FindRequest::default() };
        let found = host.control().find(request).await.unwrap().into_inner().objects;
        found.iter().map(|object| object.id().to_owned()).collect::<Vec<_>>()
    };
    let one = find(Kind::Service, &["web-a"]).await;
    assert_eq!(one.len(), 1);
    assert!(find(Kind::Service, &[&one[0][..20]]).await == one, "the beginning of its id");
    assert_eq!(find(Kind::Service, &["web-a", "web-b"]).await.len(), 2);
    for words in [&[][..], &[""], &["web"], &["none"]] {
        assert_eq!(find(Kind::Service, words).await, [""; 0], "{words:?}");
    }
    let tasks = host.control().list_tasks(ListTasksRequest::default()).await.unwrap().into_inner();
    let task = &tasks.tasks[0];
    let name = format!("{}.{}", task.name(), task.id);
    assert_eq!(find(Kind::Task, &[&name]).await, std::slice::from_ref(&task.id));
    assert_eq!(find(Kind::Task, &[&task.name()]).await, std::slice::from_ref(&task.id));
    assert_eq!(find(Kind::Task, &[&format!("web.{}", &task.id[..1])]).await, [""; 0]);
    let of = |word: &str| FindRequest {
        kind: Kind::Service.into(),
        words: vec![word.into()],
        ..<_>::default()
    };
    let request = FindRequest { name_prefixes: true, ..of("web") };
    assert_eq!(host.control().find(request).await.unwrap().into_inner().objects.len(), 2);
    let request = FindRequest { suggest: true, ..of("wbe-a") };
    let suggested = host.control().find(request).await.unwrap().into_inner().objects;
    assert_eq!(Vec::from_iter(suggested.iter().map(Object::id)), one);
    let request = FindRequest { kind: 99, ..FindRequest::default() };
    let refused = host.control().find(request).await.unwrap_err();
    assert_eq!(refused.message(), "unknown object kind: 99");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_login_for_a_registry_is_told_to_nobody_who_reads() {
    let cluster = Cluster::start(1).await;
    let mut control = cluster.hosts[0].control();
    let wishes = WatchRequest { include_old: true, ..WatchRequest::default() };
    let mut events = control.watch(wishes).await.unwrap().into_inner();
    let mut wanted = spec("web", 1);
    let container = wanted.task.as_mut().unwrap().container.as_mut().unwrap();
    container.pull_options = Some(PullOptions { registry_auth: "very-secret".into() });
    let create = CreateServiceRequest { spec: Some(wanted) };
    let created = control.create_service(create).await.unwrap().into_inner();
    let service = created.service.clone().unwrap();
    let update = UpdateServiceRequest {
        version: service.version(),
        service_id: service.id.clone(),
        spec: service.spec,
        rollback: false,
        rebalance: false,
        promote: false,
        resume: false,
        force: false,
    };
    let updated = control.update_service(update).await.unwrap().into_inner();
    let services = control.list_services(ListRequest {}).await.unwrap().into_inner();
    let tasks = control.list_tasks(ListTasksRequest::default()).await.unwrap().into_inner();
    assert_eq!(tasks.tasks.len(), 1);
    let mut read = vec![
        created.encode_to_vec(),
        updated.encode_to_vec(),
        services.encode_to_vec(),
        tasks.encode_to_vec(),
    ];
    // One creates the service and its task, the other changes it.
    for _ in 0..2 {
        let next = tokio::time::timeout(TEST_TIMEOUT, events.message()).await.unwrap();
        read.push(next.unwrap().expect("a watch does not end by itself").encode_to_vec());
    }
    for (place, bytes) in read.iter().enumerate() {
        assert!(bytes.windows(3).any(|it| it == b"web"), "{place} is about the service");
        assert!(!bytes.windows(11).any(|it| it == b"very-secret"), "{place} tells the login");
    }
}
