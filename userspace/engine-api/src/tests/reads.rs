//! Read requests of clients.

use axum::body::Body;
use axum::http::Request;
use serde_json::{Value, json};
use shoal_api::{ErrorReason, InfoResponse, ListTasksRequest, ListTasksResponse, Task, TaskState};
use tonic::Status;

use super::cluster::{ROOT, manager, task};
use super::fake::Fake;

const TIMES: [(&str, &str); 2] =
    [("CreatedAt", "1970-01-01T00:00:01Z"), ("UpdatedAt", "1970-01-01T00:00:02Z")];

/// An object with the version and the times that all of them have here.
fn object(id: &str, rest: Value) -> Value {
    let mut object = json!({ "ID": id, "Version": { "Index": 7 } });
    for (name, time) in TIMES {
        object[name] = time.into();
    }
    object.as_object_mut().unwrap().extend(rest.as_object().unwrap().clone());
    object
}

fn tls() -> Value {
    let key = "MFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAE";
    json!({ "TrustRoot": ROOT, "CertIssuerSubject": "MBMxETAPBgNVBAMMCHN3YXJtLWNh", "Key": key })
}

/// Compares the certificate's fields and takes them out, the public key by its beginning.
fn without_tls(value: &mut Value) {
    let info = value.as_object_mut().unwrap().remove("TLSInfo").unwrap();
    let expected = tls();
    assert_eq!(info["TrustRoot"], expected["TrustRoot"]);
    assert_eq!(info["CertIssuerSubject"], expected["CertIssuerSubject"]);
    let key = info["CertIssuerPublicKey"].as_str().unwrap();
    assert!(key.starts_with(expected["Key"].as_str().unwrap()), "{key}");
}

fn service() -> Value {
    let port = |published: Option<u32>| {
        let mut port = json!({ "Protocol": "tcp", "TargetPort": 80, "PublishMode": "ingress" });
        if let Some(published) = published {
            port["PublishedPort"] = published.into();
        }
        port
    };
    let endpoint = json!({ "Mode": "vip", "Ports": [port(None)] });
    let rest = json!({
        "Spec": {
            "Name": "web",
            "Labels": { "tier": "front" },
            "TaskTemplate": {
                "ContainerSpec": { "Image": "nginx:1", "Isolation": "default", "DNSConfig": {} },
                "Resources": { "Limits": {}, "Reservations": {} },
                "Placement": {},
                "ForceUpdate": 0,
                "Runtime": "container",
            },
            "Mode": { "Replicated": { "Replicas": 2 } },
            "EndpointSpec": endpoint,
        },
        "Endpoint": {
            "Spec": endpoint,
            "Ports": [port(Some(30_000))],
            "VirtualIPs": [{ "NetworkID": "net1", "Addr": "10.0.1.2/24" }],
        },
    });
    object("svc1", rest)
}

#[tokio::test]
async fn a_service_has_dockers_fields() {
    let fake = manager();
    assert_eq!(fake.get("/services").await, json!([service()]));
    assert_eq!(fake.get("/v1.41/services/web").await, service());
    let mut counted = service();
    counted["ServiceStatus"] = json!({ "RunningTasks": 1, "DesiredTasks": 2, "CompletedTasks": 0 });
    assert_eq!(fake.get("/v1.41/services?status=true").await, json!([counted]));
    assert_eq!(fake.get("/v1.40/services?status=true").await, json!([service()]));
    let full = fake.get("/services/svc1?insertDefaults=true").await;
    let template = &full["Spec"]["TaskTemplate"];
    assert_eq!(template["ContainerSpec"]["StopGracePeriod"], 10_000_000_000u64);
    assert_eq!(template["RestartPolicy"]["Delay"], 5_000_000_000u64);
    let update = json!({
        "Parallelism": 1, "FailureAction": "pause", "Monitor": 5_000_000_000u64,
        "MaxFailureRatio": 0, "Order": "stop-first",
    });
    assert_eq!(full["Spec"]["UpdateConfig"], update);
}

#[tokio::test]
async fn a_task_has_its_networks_with_it() {
    let network = object(
        "net1",
        json!({
            "Spec": {
                "Name": "back", "Labels": {}, "Scope": "swarm",
                "DriverConfiguration": { "Name": "overlay" },
            },
            "DriverState": { "Name": "overlay" },
            "IPAMOptions": {
                "Driver": { "Name": "default" },
                "Configs": [{ "Subnet": "10.0.1.0/24", "Gateway": "10.0.1.1" }],
            },
        }),
    );
    let rest = json!({
        "Labels": {},
        "Spec": {
            "ContainerSpec": { "Image": "nginx:1", "Isolation": "default", "DNSConfig": {} },
            "Resources": { "Limits": {}, "Reservations": {} },
            "Placement": {},
            "ForceUpdate": 0,
            "Runtime": "container",
        },
        "ServiceID": "svc1",
        "Slot": 1,
        "NodeID": "node1",
        "Status": {
            "Timestamp": "1970-01-01T00:00:03Z",
            "State": "running",
            "Message": "started",
            "ContainerStatus": { "ContainerID": "c1", "PID": 42, "ExitCode": 0 },
            "PortStatus": {},
        },
        "DesiredState": "running",
        "NetworksAttachments": [{ "Network": network, "Addresses": ["10.0.1.3/24"] }],
    });
    let fake = manager();
    assert_eq!(fake.get("/tasks").await, json!([object("task1", rest)]));
    assert_eq!(fake.get("/tasks/task1").await, fake.get("/tasks").await[0]);
}

#[tokio::test]
async fn tasks_are_filtered() {
    let fake = manager();
    let old = Task {
        id: "old2".into(),
        desired_state: TaskState::Shutdown.into(),
        spec_version: 2,
        ..task()
    };
    fake.answers("Control/ListTasks", ListTasksResponse { tasks: vec![task(), old] });
    let ids = async |filters: Value| {
        let listed = fake.get(&format!("/tasks?filters={}", encoded(&filters))).await;
        let ids = listed.as_array().unwrap().iter().map(|it| it["ID"].as_str().unwrap().to_owned());
        ids.collect::<Vec<_>>()
    };
    assert_eq!(ids(json!({})).await, ["task1", "old2"]);
    assert_eq!(ids(json!({ "_up-to-date": ["true"], "service": ["web"] })).await, ["task1"]);
    assert_eq!(fake.asked::<ListTasksRequest>("Control/ListTasks").service_ids, ["svc1"]);
    assert_eq!(ids(json!({ "desired-state": { "shutdown": true } })).await, ["old2"]);
    assert_eq!(ids(json!({ "node": ["n1"], "name": ["web.1"] })).await, ["task1", "old2"]);
    assert_eq!(fake.asked::<ListTasksRequest>("Control/ListTasks").node_ids, ["node1"]);
    assert_eq!(ids(json!({ "node": ["n2"] })).await, [""; 0]);
    assert_eq!(ids(json!({ "label": ["tier=front"] })).await, ["task1", "old2"]);
    assert_eq!(ids(json!({ "label": ["tier=back"] })).await, [""; 0]);
    let refused = async |filters: Value, status: u16, message: &str| {
        let line = format!("GET /tasks?filters={}", encoded(&filters));
        assert_eq!(fake.ask(&line, None).await, (status, json!({ "message": message })));
    };
    refused(json!({ "bad": ["x"] }), 400, "Invalid filter 'bad'").await;
    refused(json!({ "desired-state": ["x"] }), 500, "Invalid desired-state filter: 'x'").await;
    refused(json!({ "service": ["x"] }), 404, "service x not found").await;
}

fn encoded(value: &Value) -> String {
    form_urlencoded::byte_serialize(value.to_string().as_bytes()).collect()
}

#[tokio::test]
async fn a_node_says_whether_it_manages() {
    let fake = manager();
    let mut listed = fake.get("/nodes").await;
    without_tls(&mut listed[0]["Description"]);
    let plugins = listed[0]["Description"]["Engine"]["Plugins"].clone();
    assert_eq!(plugins[5], json!({ "Type": "Network", "Name": "overlay" }));
    let rest = json!({
        "Spec": { "Labels": {}, "Role": "manager", "Availability": "active" },
        "Description": {
            "Hostname": "n1",
            "Platform": { "Architecture": "x86_64", "OS": "linux" },
            "Resources": { "NanoCPUs": 2_000_000_000u64, "MemoryBytes": 1_073_741_824 },
            "Engine": { "EngineVersion": "0.1.0", "Plugins": plugins },
        },
        "Status": { "State": "ready", "Addr": "10.0.0.1" },
        "ManagerStatus": {
            "Leader": true, "Reachability": "reachable", "Addr": "10.0.0.1:2377",
        },
    });
    assert_eq!(listed[0], object("node1", rest));
    assert_eq!(listed[1].get("ManagerStatus"), None);
    assert_eq!(fake.get("/nodes/n2").await["ID"], "work2");
    let workers = format!("/nodes?filters={}", encoded(&json!({ "role": ["worker"] })));
    assert_eq!(fake.get(&workers).await.as_array().unwrap().len(), 1);
}

#[tokio::test]
async fn networks_secrets_and_configs_have_dockers_fields() {
    let fake = manager();
    let network = json!({
        "Name": "back", "Id": "net1", "Created": "1970-01-01T00:00:01Z",
        "Scope": "swarm", "Driver": "overlay", "EnableIPv4": true, "EnableIPv6": false,
        "IPAM": {
            "Driver": "default", "Options": null,
            "Config": [{ "Subnet": "10.0.1.0/24", "Gateway": "10.0.1.1" }],
        },
        "Internal": false, "Attachable": false, "Ingress": false,
        "ConfigFrom": { "Network": "" }, "ConfigOnly": false, "Containers": null,
        "Options": { "com.docker.network.driver.overlay.vxlanid_list": "4097" }, "Labels": {},
    });
    assert_eq!(fake.get("/networks").await, json!([network]));
    let mut inspected = fake.get("/networks/back?scope=swarm").await;
    assert_eq!(inspected["Containers"].take()["c1"]["Name"], "web.1.task1");
    assert_eq!(inspected, network);
    let file = |id: &str, spec: Value| object(id, json!({ "Spec": spec }));
    let secret = file("sec1", json!({ "Name": "password", "Labels": {} }));
    assert_eq!(fake.get("/secrets").await, json!([secret]));
    assert_eq!(fake.get("/secrets/password").await, secret);
    let config = file("cfg1", json!({ "Name": "motd", "Labels": {}, "Data": "aGVsbG8=" }));
    assert_eq!(fake.get("/configs").await, json!([config]));
    assert_eq!(fake.get("/configs/motd").await, config);
}

#[tokio::test]
async fn a_list_lacks_only_the_configs_that_were_removed_meanwhile() {
    let fake = manager();
    fake.refuses("Control/GetConfig", Status::not_found("config cfg1 not found"));
    assert_eq!(fake.get("/configs").await, json!([]));
    fake.refuses("Control/GetConfig", Status::unavailable("no leader"));
    assert_eq!(fake.ask("GET /configs", None).await.0, 503);
}

#[tokio::test]
async fn a_network_is_found_only_in_its_scope() {
    let fake = manager();
    for (scope, status) in [("", 200), ("swarm", 200), ("local", 404), ("global", 404)] {
        let line = format!("GET /networks/back?scope={scope}");
        assert_eq!(fake.ask(&line, None).await.0, status, "{line}");
    }
}

#[tokio::test]
async fn the_cluster_shows_settings_and_tokens() {
    let fake = manager();
    let mut shown = fake.get("/swarm").await;
    without_tls(&mut shown);
    let rest = json!({
        "Spec": {
            "Name": "default",
            "Labels": {},
            "Orchestration": { "TaskHistoryRetentionLimit": 5 },
            "Raft": {
                "SnapshotInterval": 10_000, "KeepOldSnapshots": 0, "LogEntriesForSlowFollowers": 1_000,
            },
            "Dispatcher": { "HeartbeatPeriod": 1_000_000_000u64 },
            "CAConfig": { "NodeCertExpiry": 7_776_000_000_000_000u64 },
            "TaskDefaults": {},
            "EncryptionConfig": { "AutoLockManagers": false },
        },
        "RootRotationInProgress": false,
        "DefaultAddrPool": ["10.0.0.0/8"],
        "SubnetSize": 24,
        "DataPathPort": 4789,
        "JoinTokens": { "Worker": "SWMTKN-w", "Manager": "SWMTKN-m" },
    });
    assert_eq!(shown, object("cluster1", rest));
}

#[tokio::test]
async fn the_block_of_the_cluster_is_there_on_managers_only() {
    let info = manager().get("/info").await;
    let swarm = &info["Swarm"];
    assert_eq!((&info["ServerVersion"], &info["Containers"]), (&json!("0.1.0"), &json!(1)));
    assert_eq!((&swarm["Nodes"], &swarm["Managers"]), (&json!(2), &json!(1)));
    assert_eq!(
        (&swarm["NodeAddr"], &swarm["Cluster"]["ID"]),
        (&json!("10.0.0.1"), &json!("cluster1"))
    );
    let alone = Fake::default();
    alone
        .answers("Local/Info", InfoResponse { version: "0.1.0".into(), ..InfoResponse::default() });
    let expected = json!({
        "NodeID": "", "NodeAddr": "", "LocalNodeState": "inactive", "ControlAvailable": false,
        "Error": "", "RemoteManagers": null,
    });
    assert_eq!(alone.get("/info").await["Swarm"], expected);
    let message =
        "This node is not a swarm manager. Use \"shoal init\" or \"shoal join\" to connect";
    alone.refuses(
        "Control/ListServices",
        ErrorReason::NotAManager.tag(Status::failed_precondition(message)),
    );
    let (status, answer) = alone.ask("GET /services", None).await;
    assert_eq!(status, 503);
    assert!(answer["message"].as_str().unwrap().contains("Use \"docker swarm init\""), "{answer}");
}

#[tokio::test]
async fn a_ping_tells_what_is_spoken() {
    for (method, expected) in [("GET", "OK"), ("HEAD", "")] {
        let request = Request::builder().method(method).uri("/_ping").body(Body::empty()).unwrap();
        let (status, headers, body) = manager().send(request).await;
        assert_eq!((status, &body[..]), (200, expected.as_bytes()));
        assert_eq!(headers["api-version"], "1.56");
        assert_eq!(headers["swarm"], "active/manager");
        assert_eq!(headers["ostype"], "linux");
    }
    let version = manager().get("/v1.30/version").await;
    assert_eq!(
        (&version["ApiVersion"], &version["MinAPIVersion"]),
        (&json!("1.56"), &json!("1.24"))
    );
    assert_eq!(version["Components"][0]["Name"], "Engine");
}

#[tokio::test]
async fn what_is_not_there_says_so() {
    let check = async |line: &str, status: u16, part: &str| {
        let (got, answer) = manager().ask(line, None).await;
        let message = answer["message"].as_str().unwrap_or_default();
        assert!(got == status && message.contains(part), "{line}: {got} {message}");
    };
    check("GET /services/none", 404, "service none not found").await;
    check("GET /nowhere", 404, "page not found").await;
    check("PUT /services", 404, "page not found").await;
    check("POST /containers/create", 501, "there are no containers to create").await;
    check("POST /build", 501, "no Docker Engine responds on this host").await;
    check("POST /v1.41/networks/back/connect", 501, "there are no containers to connect").await;
    check("GET /v1.99/services", 400, "client version 1.99 is too new").await;
    check("GET /v1.12/services", 400, "client version 1.12 is too old").await;
    check("GET /services?filters=%7B", 400, "invalid filters").await;
    check("GET /services/%ff", 400, "UTF-8").await;
}
