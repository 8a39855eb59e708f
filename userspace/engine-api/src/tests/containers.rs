//! Tasks as containers without an engine: what is shown of them, and what can be done to them.

use axum::body::Body;
use axum::http::Request;
use serde_json::{Value, json};
use shoal_api::{
    ContainerSpec, ErrorReason, HealthCheckResult, HealthConfig, Image, InfoResponse,
    ListImagesResponse, ListOwnTasksResponse, ListVolumesResponse, LocalState, LogMessage, Meta,
    Mount, MountType, PortConfig, PruneImagesRequest, PruneImagesResponse, PublishMode,
    ReadOwnLogsRequest, RemoveImageRequest, RemoveImageResponse, SignalOwnTaskRequest,
    SignalOwnTaskResponse, StopOwnTaskRequest, StopOwnTaskResponse, SubscribeLogsResponse, Task,
    TaskDetails, TaskState, TaskStatus,
};
use tonic::Status;

use super::cluster::{network, task};
use super::fake::Fake;

/// `task1` is healthy; `task2`, which is older, starts; `task3`, the oldest, has failed.
pub fn own_tasks() -> ListOwnTasksResponse {
    let other = |slot: u64, state: TaskState, exit_code| Task {
        id: format!("task{slot}"),
        slot,
        meta: Some(Meta { created_at_ns: 10 - slot, ..Meta::default() }),
        status: Some(TaskStatus { state: state.into(), exit_code, ..TaskStatus::default() }),
        attachments: Vec::new(),
        ..task()
    };
    let (publish_mode, kind) = (PublishMode::Host.into(), MountType::Volume.into());
    let port = PortConfig { target_port: 80, published_port: 81, publish_mode, ..<_>::default() };
    let data = Mount { r#type: kind, source: "data".into(), target: "/d".into(), ..<_>::default() };
    let check = HealthConfig { test: vec!["CMD".into(), "true".into()], ..HealthConfig::default() };
    let details = |mounts| TaskDetails {
        container: Some(ContainerSpec {
            image: "nginx:1".into(),
            healthcheck: Some(check.clone()),
            mounts,
            ..ContainerSpec::default()
        }),
        checks: vec![HealthCheckResult { output: "well".into(), ..HealthCheckResult::default() }],
        written_bytes: 3,
        ..TaskDetails::default()
    };
    let first = Task { ports: vec![port], ..task() };
    let tasks =
        vec![other(3, TaskState::Failed, Some(7)), other(2, TaskState::Starting, None), first];
    let details = [("task1".into(), details(vec![data])), ("task2".into(), details(Vec::new()))];
    ListOwnTasksResponse { tasks, details: details.into(), networks: vec![network()] }
}

/// A worker with those tasks, their image and an unused one.
fn worker() -> Fake {
    let used = Image {
        id: "sha256:aa".into(),
        names: vec!["docker.io/library/nginx:1".into()],
        config: br#"{"config":{"ExposedPorts":{"80/tcp":{},"443/tcp":{}}}}"#.to_vec(),
        task_ids: vec!["task1".into(), "task2".into()],
        bytes: 100,
        ..Image::default()
    };
    let config = br#"{"config":{"Labels":{"tier":"old"}}}"#.to_vec();
    let unused = Image { id: "sha256:bb".into(), config, bytes: 20, ..Image::default() };
    let fake = Fake::default();
    fake.answers("Local/Info", InfoResponse { state: LocalState::Active.into(), ..<_>::default() })
        .answers("Local/ListOwnTasks", own_tasks())
        .answers("Images/List", ListImagesResponse { images: vec![used, unused] });
    for method in ["Control/Find", "Control/ListNetworks"] {
        fake.refuses(
            method,
            ErrorReason::NotAManager
                .tag(Status::failed_precondition("This node is not a swarm manager.")),
        );
    }
    fake
}

pub fn filtered(path: &str, filters: &Value) -> String {
    let filters: String = form_urlencoded::byte_serialize(filters.to_string().as_bytes()).collect();
    format!("{path}filters={filters}")
}

#[tokio::test]
async fn a_container_has_its_networks_mounts_ports_and_health() {
    let fake = worker();
    let (shown, rows) =
        (fake.get("/containers/web.1/json").await, fake.get("/containers/json").await);
    let mounts = json!([{
        "Type": "volume", "Name": "data", "Source": "/var/lib/docker/volumes/data/_data",
        "Destination": "/d", "Driver": "local", "Mode": "", "RW": true, "Propagation": "",
    }]);
    for container in [&shown, &rows[0]] {
        let back = &container["NetworkSettings"]["Networks"]["back"];
        let fields = ["NetworkID", "IPAddress", "IPPrefixLen", "Gateway"].map(|name| &back[name]);
        assert_eq!(json!(fields), json!(["net1", "10.0.1.3", 24, "10.0.1.1"]));
        assert_eq!(container["Mounts"], mounts);
    }
    let ports = json!({ "80/tcp": [{ "HostIp": "0.0.0.0", "HostPort": "81" }], "443/tcp": null });
    assert_eq!(shown["NetworkSettings"]["Ports"], ports);
    assert_eq!((&shown["Image"], &rows[0]["ImageID"]), (&json!("sha256:aa"), &json!("sha256:aa")));
    let health = &shown["State"]["Health"];
    assert_eq!(json!([health["Status"], health["Log"][0]["Output"]]), json!(["healthy", "well"]));
    assert_eq!(shown["Config"]["Healthcheck"]["Test"], json!(["CMD", "true"]));
    for (row, end) in [(&rows[0], " (healthy)"), (&rows[1], " (health: starting)")] {
        let status = row["Status"].as_str().unwrap();
        assert!(status.starts_with("Up ") && status.ends_with(end), "{status}");
    }
}

#[tokio::test]
async fn containers_are_filtered_as_by_docker() {
    let fake = worker();
    let check = async |query: &str, filters: Value, expected: &str| {
        let rows = fake.get(&filtered(&format!("/containers/json?{query}&"), &filters)).await;
        let ids = rows.as_array().unwrap().iter().map(|row| &row["Id"].as_str().unwrap()[4..]);
        assert_eq!(ids.collect::<String>(), expected, "{query} {filters}");
    };
    check("", json!({}), "12").await;
    check("limit=3", json!({}), "123").await;
    check("limit=1", json!({ "health": ["starting"] }), "2").await;
    check("", json!({ "status": ["exited"] }), "3").await;
    for (name, value, expected) in [
        ("is-task", "true", "123"),
        ("is-task", "false", ""),
        ("name", r"^/web\.[13]\.", "13"),
        ("name", "^web.2|task3$", "23"),
        ("name", "(", ""),
        ("health", "healthy", "1"),
        ("health", "none", "3"),
        ("exited", "7", "3"),
        ("exited", "0", ""),
        ("ancestor", "nginx:1", "123"),
        ("ancestor", "aa", "123"),
        ("ancestor", "bb", ""),
        ("before", "task1", "23"),
        ("since", "task3", "12"),
        ("volume", "data", "1"),
        ("volume", "/d", "1"),
        ("network", "back", "1"),
        ("network", "net", "1"),
        ("publish", "81", "1"),
        ("publish", "81/udp", ""),
        ("expose", "400-500/tcp", "12"),
    ] {
        check("all=1", json!({ name: [value] }), expected).await;
    }
    for name in ["is-task", "health", "status", "exited", "publish"] {
        let line = filtered("GET /containers/json?", &json!({ name: ["x"] }));
        let refusal = json!({ "message": format!("invalid filter '{name}=x'") });
        assert_eq!(fake.ask(&line, None).await, (400, refusal));
    }
}

#[tokio::test]
async fn a_worker_shows_the_networks_that_its_tasks_are_on() {
    let fake = worker();
    let listed = fake.get("/networks").await;
    let names: Vec<&Value> = listed.as_array().unwrap().iter().map(|it| &it["Name"]).collect();
    assert_eq!(json!(names), json!(["back", "host", "none"]));
    let shown = fake.get("/networks/net1?verbose=true").await;
    assert_eq!((&shown["Scope"], &shown["Ingress"]), (&json!("swarm"), &json!(false)));
    assert_eq!(shown["Containers"]["c1"]["IPv4Address"], "10.0.1.3/24");
    assert_eq!(fake.ask("GET /networks/other", None).await.0, 404);
    assert_eq!(fake.get("/info").await["ContainersRunning"], 2);
}

#[tokio::test]
async fn a_workers_output_is_read_without_managers_and_ends_at_a_time() {
    let fake = worker();
    let piece = |seconds: u64| {
        let (timestamp_ns, data) = (seconds * 1_000_000_000, seconds.to_string().into_bytes());
        let messages = vec![LogMessage { timestamp_ns, data, ..LogMessage::default() }];
        SubscribeLogsResponse { messages, warning: String::new() }
    };
    fake.streams("Local/ReadOwnLogs", &[1, 2, 3].map(piece));
    for (query, expected) in [("until=0&tail=-1", "123"), ("until=2&follow=1", "12")] {
        let request = Request::get(format!("/containers/web.1/logs?stdout=1&{query}"));
        let (_, _, body) = fake.send(request.body(Body::empty()).unwrap()).await;
        let lines: String = body.chunks(9).map(|frame| char::from(frame[8])).collect();
        assert_eq!(lines, expected);
        let asked: ReadOwnLogsRequest = fake.asked("Local/ReadOwnLogs");
        let options = asked.options.unwrap();
        assert_eq!((&*asked.task_id, options.follow, options.tail), ("task1", false, None));
    }
    let missing = fake.ask("GET /containers/none/logs?stdout=1", None).await;
    assert_eq!(missing, (404, json!({ "message": "No such container: none" })));
}

#[tokio::test]
async fn a_task_is_stopped_and_signalled_but_never_started_again() {
    let fake = worker();
    fake.answers("Local/StopOwnTask", StopOwnTaskResponse {});
    fake.answers("Local/SignalOwnTask", SignalOwnTaskResponse {});
    let post = async |rest: &str| fake.ask(&format!("POST /containers/{rest}"), None).await.0;
    for (verb, signal, timeout_ns) in [
        ("stop", 0, None),
        ("restart?t=2&signal=INT", 2, Some(2_000_000_000)),
        ("stop?t=-1", 0, Some(u64::MAX)),
        ("kill", 9, None),
    ] {
        assert_eq!(post(&format!("web.1/{verb}")).await, 204, "{verb}");
        let expected = StopOwnTaskRequest { task_id: "task1".into(), signal, timeout_ns };
        assert_eq!(fake.asked::<StopOwnTaskRequest>("Local/StopOwnTask"), expected);
    }
    assert_eq!(post("web.1/kill?signal=SIGHUP").await, 204);
    assert_eq!(fake.asked::<SignalOwnTaskRequest>("Local/SignalOwnTask").signal, 1);
    assert_eq!((post("web.1/kill?signal=X").await, post("web.1/start").await), (400, 304));
    fake.refuses("Local/StopOwnTask", Status::failed_precondition("task web.3 is not running"));
    for (verb, status) in [("stop", 304), ("kill", 409), ("restart", 409), ("start", 409)] {
        assert_eq!(post(&format!("task3/{verb}")).await, status, "{verb}");
    }
}

#[tokio::test]
async fn disk_usage_is_summed_and_what_is_unused_is_pruned() {
    let fake = worker();
    fake.answers("Runtime/ListVolumes", ListVolumesResponse::default());
    let usage = fake.get("/system/df").await;
    let sums = ["TotalCount", "ActiveCount", "TotalSize", "Reclaimable"];
    assert_eq!(json!(sums.map(|sum| &usage["ImageUsage"][sum])), json!([2, 1, 120, 20]));
    assert_eq!(json!(sums.map(|sum| &usage["ContainerUsage"][sum])), json!([3, 2, 6, 0]));
    let usage = fake.get("/v1.41/system/df").await;
    assert_eq!(
        json!([usage["LayersSize"], usage["Containers"][0]["SizeRootFs"]]),
        json!([120, 103])
    );

    let removed = RemoveImageResponse { deleted: "sha256:bb".into(), untagged: Vec::new() };
    fake.answers("Images/Remove", removed.clone());
    fake.answers("Images/Prune", PruneImagesResponse { removed: vec![removed], freed_bytes: 20 });
    let prune = async |kind: &str, filters: Value| {
        let line = filtered(&format!("POST /{kind}/prune?"), &filters);
        let (status, pruned) = fake.ask(&line, None).await;
        assert_eq!(status, 200, "{line}: {pruned}");
        pruned
    };
    let one = json!({ "ImagesDeleted": [{ "Deleted": "sha256:bb" }], "SpaceReclaimed": 20 });
    assert_eq!(prune("images", json!({ "dangling": ["false"], "until": ["5"] })).await, one);
    let expected = PruneImagesRequest { all: true, created_before_ns: 5_000_000_000 };
    assert_eq!(fake.asked::<PruneImagesRequest>("Images/Prune"), expected);
    assert_eq!(prune("images", json!({ "label!": ["tier"] })).await["SpaceReclaimed"], 0);
    assert_eq!(prune("images", json!({ "label": ["tier=old"] })).await, one);
    assert_eq!(fake.asked::<RemoveImageRequest>("Images/Remove").image, "sha256:bb");
    for kind in ["containers", "networks", "build"] {
        prune(kind, json!({})).await;
    }
}
