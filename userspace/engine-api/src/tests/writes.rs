//! Write requests of clients.

use axum::body::Body;
use axum::http::Request;
use serde_json::{Value, json};
use shoal_api::{
    CreateConfigRequest, CreateConfigResponse, CreateNetworkRequest, CreateNetworkResponse,
    CreateSecretRequest, CreateSecretResponse, CreateServiceRequest, CreateServiceResponse,
    ErrorReason, GetUnlockKeyResponse, InitRequest, InitResponse, JoinClusterRequest,
    JoinClusterResponse, LeaveRequest, LeaveResponse, RemoveNetworkRequest, RemoveNetworkResponse,
    RemoveNodeRequest, RemoveNodeResponse, RemoveSecretRequest, RemoveSecretResponse,
    RemoveServiceRequest, RemoveServiceResponse, ResolveImageRequest, ResolveImageResponse, Secret,
    Service, UnlockResponse, UpdateClusterRequest, UpdateClusterResponse, UpdateConfigRequest,
    UpdateConfigResponse, UpdateNodeRequest, UpdateNodeResponse, UpdateServiceRequest,
    UpdateServiceResponse,
};
use tonic::Status;

use super::cluster::{manager, network, service};
use super::fake::Fake;

/// What `docker service create --name web --network back --publish 80 nginx:1` sends.
pub fn sent() -> Value {
    json!({
        "Name": "web",
        "Labels": {},
        "TaskTemplate": {
            "ContainerSpec": { "Image": "nginx:1", "Init": false, "DNSConfig": {} },
            "Resources": { "Limits": {}, "Reservations": {} },
            "RestartPolicy": { "Condition": "any", "Delay": 5_000_000_000u64, "MaxAttempts": 0 },
            "Placement": {},
            "Networks": [{ "Target": "back" }],
            "ForceUpdate": 0,
        },
        "Mode": { "Replicated": { "Replicas": 1 } },
        "UpdateConfig": {
            "Parallelism": 1, "FailureAction": "pause", "Monitor": 5_000_000_000u64,
            "MaxFailureRatio": 0, "Order": "stop-first",
        },
        "EndpointSpec": {
            "Mode": "vip",
            "Ports": [{ "Protocol": "tcp", "TargetPort": 80, "PublishMode": "ingress" }],
        },
    })
}

/// A service with every part that Docker's clients know.
pub fn full() -> Value {
    json!({
        "Name": "web",
        "Labels": { "tier": "front" },
        "TaskTemplate": {
            "ContainerSpec": {
                "Image": "nginx:1", "Labels": { "a": "b" }, "Command": ["sh"], "Args": ["-c", "x"],
                "Hostname": "web", "Env": ["A=1"], "Dir": "/srv", "User": "www", "Groups": ["1"],
                "TTY": false, "OpenStdin": false, "ReadOnly": true, "StopSignal": "SIGTERM",
                "StopGracePeriod": 10_000_000_000_u64, "Init": true, "Isolation": "default",
                "Mounts": [
                    { "Type": "volume", "Source": "data", "Target": "/data", "ReadOnly": false,
                        "VolumeOptions": { "NoCopy": true, "Labels": {}, "Subpath": "",
                            "DriverConfig": { "Name": "local", "Options": {} } } },
                    { "Type": "bind", "Source": "/srv", "Target": "/srv",
                        "BindOptions": { "Propagation": "rprivate" } },
                    { "Type": "tmpfs", "Target": "/tmp",
                        "TmpfsOptions": { "SizeBytes": 1024, "Mode": 448 } },
                ],
                "HealthCheck": { "Test": ["CMD", "true"], "Interval": 1_000_000_000,
                    "Timeout": 1_000_000_000, "Retries": 3, "StartPeriod": 0 },
                "Hosts": ["10.0.0.1 db"],
                "DNSConfig": { "Nameservers": ["10.0.0.2"], "Search": ["x"], "Options": ["y"] },
                "Secrets": [{ "SecretID": "sec1", "SecretName": "password",
                    "File": { "Name": "p", "UID": "0", "GID": "0", "Mode": 292 } }],
                "Configs": [{ "ConfigID": "cfg1", "ConfigName": "motd",
                    "File": { "Name": "/m", "UID": "0", "GID": "0", "Mode": 292 } }],
                "Sysctls": { "net.core.somaxconn": "9" }, "CapabilityAdd": ["CAP_SYS_TIME"],
                "CapabilityDrop": ["CAP_CHOWN"], "Ulimits": [{ "Name": "nofile", "Soft": 9,
                    "Hard": 9 }],
            },
            "Resources": {
                "Limits": { "NanoCPUs": 1_000_000_000, "MemoryBytes": 1 << 30, "Pids": 10 },
                "Reservations": { "NanoCPUs": 1, "MemoryBytes": 1, "GenericResources": [
                    { "DiscreteResourceSpec": { "Kind": "SSD", "Value": 3 } }] },
            },
            "RestartPolicy": { "Condition": "on-failure", "Delay": 1, "MaxAttempts": 1, "Window": 1 },
            "Placement": { "Constraints": ["node.role==worker"], "MaxReplicas": 2,
                "Preferences": [{ "Spread": { "SpreadDescriptor": "node.labels.zone" } }],
                "Platforms": [{ "Architecture": "x86_64", "OS": "linux" }] },
            "Networks": [{ "Target": "back", "Aliases": ["w"], "DriverOpts": {} }],
            "LogDriver": { "Name": "json-file", "Options": { "max-size": "1m" } },
            "ForceUpdate": 1,
        },
        "Mode": { "Replicated": { "Replicas": 1 } },
        "UpdateConfig": { "Parallelism": 1, "Delay": 1, "FailureAction": "pause", "Monitor": 1,
            "MaxFailureRatio": 0.1, "Order": "start-first" },
        "RollbackConfig": { "Parallelism": 1, "FailureAction": "pause", "Order": "stop-first" },
        "EndpointSpec": { "Mode": "vip", "Ports": [{ "Name": "", "Protocol": "tcp",
            "TargetPort": 80, "PublishedPort": 8080, "PublishMode": "ingress" }] },
    })
}

pub fn ready() -> Fake {
    let fake = manager();
    fake.answers(
        "Control/CreateService",
        CreateServiceResponse { service: Some(service()), warnings: vec![] },
    )
    .answers(
        "Control/UpdateService",
        UpdateServiceResponse { service: Some(service()), warnings: vec![] },
    );
    fake
}

#[tokio::test]
async fn a_service_is_created_as_the_client_wishes() {
    let fake = ready();
    let answer = fake.ask("POST /v1.41/services/create", Some(sent())).await;
    assert_eq!(answer, (201, json!({ "ID": "svc1" })));
    let spec = fake.asked::<CreateServiceRequest>("Control/CreateService").spec.unwrap();
    let task = spec.task.clone().unwrap().into_inner();
    assert_eq!((spec.name.as_str(), spec.replicas, spec.ports().len()), ("web", 1, 1));
    assert_eq!(task.networks[0].target, "net1", "a name became an id");
    assert_eq!(task.container.unwrap().init, Some(false));
}

#[tokio::test]
async fn a_login_goes_to_the_cluster_and_an_empty_one_keeps_what_is_stored() {
    let fake = ready();
    let login = |value: &'static str| {
        Request::post("/services/create")
            .header("content-type", "application/json")
            .header("x-registry-auth", value)
            .body(Body::from(sent().to_string()))
            .unwrap()
    };
    for (header, expected) in [("eyJ4IjoxfQ==", "eyJ4IjoxfQ=="), ("e30=", "")] {
        assert_eq!(fake.send(login(header)).await.0, 201);
        let spec = fake.asked::<CreateServiceRequest>("Control/CreateService").spec.unwrap();
        let options = spec.task.unwrap().into_inner().container.unwrap().pull_options.unwrap();
        assert_eq!(options.registry_auth, expected);
    }
}

#[tokio::test]
async fn an_old_clients_image_is_looked_up_for_it() {
    let fake = ready();
    let (status, answer) = fake.ask("POST /v1.29/services/create", Some(sent())).await;
    assert_eq!(status, 201);
    let warning = answer["Warnings"][0].as_str().unwrap();
    assert!(warning.starts_with("image nginx:1 could not be accessed on a registry"), "{warning}");
    let digest = format!("sha256:{}", "0".repeat(64));
    let resolved = ResolveImageResponse { digest: digest.clone(), platforms: Vec::new() };
    fake.answers("Images/Resolve", resolved);
    let answer = fake.ask("POST /v1.29/services/create", Some(sent())).await;
    assert_eq!(answer, (201, json!({ "ID": "svc1" })));
    let spec = fake.asked::<CreateServiceRequest>("Control/CreateService").spec.unwrap();
    let image = spec.task.unwrap().into_inner().container.unwrap().image;
    assert_eq!(image, format!("nginx:1@{digest}"));
    let shown = fake.get("/distribution/team/app:2/json").await;
    assert_eq!(shown["Descriptor"]["digest"], digest);
    assert_eq!(fake.asked::<ResolveImageRequest>("Images/Resolve").image, "team/app:2");
}

#[tokio::test]
async fn an_update_names_the_version_that_was_seen() {
    let fake = ready();
    let line = "POST /services/web/update?version=7&registryAuthFrom=spec";
    assert_eq!(fake.ask(line, Some(sent())).await, (200, json!({ "Warnings": null })));
    let asked = fake.asked::<UpdateServiceRequest>("Control/UpdateService");
    assert_eq!((asked.service_id.as_str(), asked.version, asked.rollback), ("svc1", 7, false));
    let line = "POST /services/web/update?version=7&rollback=previous";
    assert_eq!(fake.ask(line, Some(sent())).await.0, 200);
    let asked = fake.asked::<UpdateServiceRequest>("Control/UpdateService");
    assert_eq!((asked.spec, asked.rollback), (None, true));
    fake.refuses("Control/UpdateService", Status::aborted("update out of sequence"));
    let check = async |query: &str, status: u16, message: &str| {
        let answer = fake.ask(&format!("POST /services/web/update{query}"), Some(sent())).await;
        assert_eq!(answer, (status, json!({ "message": message })));
    };
    check("?version=6", 500, "update out of sequence").await;
    check("", 400, "invalid service version ''").await;
    check("?version=6&rollback=x", 400, "unrecognized rollback option x").await;
}

#[tokio::test]
async fn a_query_may_spell_out_a_default() {
    let fake = ready();
    let line = "POST /services/web/update?version=7&rollback=none";
    assert_eq!(fake.ask(line, Some(sent())).await.0, 200);
    assert!(!fake.asked::<UpdateServiceRequest>("Control/UpdateService").rollback);
    let all = fake.ask("GET /services", None).await;
    for query in ["filters=null", "filters=%7B%22name%22:null%7D", "status=false"] {
        assert_eq!(fake.ask(&format!("GET /services?{query}"), None).await, all, "{query}");
    }
}

#[tokio::test]
async fn a_refused_service_says_why() {
    let fake = ready();
    let check = async |at: &str, value: Value, status: u16, message: &str| {
        let mut body = sent();
        *body.pointer_mut(at).unwrap() = value;
        let answer = fake.ask("POST /services/create", Some(body)).await;
        assert_eq!(answer, (status, json!({ "message": message })));
    };
    let networks = "/TaskTemplate/Networks";
    check(networks, json!([{ "Target": "none1" }]), 500, "network none1 not found").await;
    let wrong = "invalid JSON: TaskTemplate: ContainerSpec: Image: invalid type: integer `1`, \
                 expected a string";
    check("/TaskTemplate/ContainerSpec/Image", json!(1), 400, wrong).await;
    let taken = "name conflicts with an existing object: service web already exists";
    fake.refuses("Control/CreateService", Status::already_exists(taken));
    check("/Name", json!("web"), 409, taken).await;
}

#[tokio::test]
async fn removals_have_dockers_statuses() {
    let fake = manager();
    fake.answers("Control/RemoveService", RemoveServiceResponse {})
        .answers("Control/RemoveSecret", RemoveSecretResponse {})
        .answers("Control/RemoveNetwork", RemoveNetworkResponse {})
        .answers("Control/RemoveNode", RemoveNodeResponse {});
    assert_eq!(fake.ask("DELETE /services/web", None).await, (200, Value::Null));
    assert_eq!(fake.asked::<RemoveServiceRequest>("Control/RemoveService").service_id, "svc1");
    assert_eq!(fake.ask("DELETE /secrets/password", None).await, (204, Value::Null));
    assert_eq!(fake.asked::<RemoveSecretRequest>("Control/RemoveSecret").secret_id, "sec1");
    assert_eq!(fake.ask("DELETE /networks/back", None).await, (204, Value::Null));
    assert_eq!(fake.asked::<RemoveNetworkRequest>("Control/RemoveNetwork").network_id, "net1");
    assert_eq!(fake.ask("DELETE /nodes/n2?force=1", None).await, (200, Value::Null));
    let expected = RemoveNodeRequest { node_id: "work2".into(), force: true };
    assert_eq!(fake.asked::<RemoveNodeRequest>("Control/RemoveNode"), expected);
    fake.refuses("Control/RemoveConfig", Status::failed_precondition("config 'motd' is in use"));
    let answer = fake.ask("DELETE /configs/motd", None).await;
    assert_eq!(answer, (400, json!({ "message": "config 'motd' is in use" })));
}

#[tokio::test]
async fn secrets_configs_and_networks_are_created() {
    let fake = manager();
    let secret = Secret { id: "sec2".into(), ..Secret::default() };
    fake.answers("Control/CreateSecret", CreateSecretResponse { secret: Some(secret) })
        .answers("Control/CreateConfig", CreateConfigResponse { config: Some(Default::default()) })
        .answers("Control/UpdateConfig", UpdateConfigResponse::default())
        .answers(
            "Control/CreateNetwork",
            CreateNetworkResponse { network: Some(network()), warnings: vec![] },
        );
    let file = || Some(json!({ "Name": "key", "Labels": { "a": "b" }, "Data": "aGVsbG8=" }));
    assert_eq!(fake.ask("POST /secrets/create", file()).await, (201, json!({ "ID": "sec2" })));
    let spec = fake.asked::<CreateSecretRequest>("Control/CreateSecret").spec.unwrap();
    assert_eq!((spec.name.as_str(), &spec.data[..], spec.labels.len()), ("key", &b"hello"[..], 1));
    assert_eq!(fake.ask("POST /configs/create", file()).await.0, 201);
    assert_eq!(fake.asked::<CreateConfigRequest>("Control/CreateConfig").spec.unwrap(), spec);
    let answer = fake.ask("POST /configs/motd/update?version=7", file()).await;
    assert_eq!(answer, (200, Value::Null));
    let asked = fake.asked::<UpdateConfigRequest>("Control/UpdateConfig");
    assert_eq!((asked.config_id.as_str(), asked.version), ("cfg1", 7));
    let request = json!({ "Name": "back", "Driver": "overlay", "IPAM": {}, "Options": null });
    let answer = fake.ask("POST /networks/create", Some(request)).await;
    assert_eq!(answer, (201, json!({ "Id": "net1", "Warning": "" })));
    let spec = fake.asked::<CreateNetworkRequest>("Control/CreateNetwork").spec.unwrap();
    assert_eq!(spec.name, "back");
}

#[tokio::test]
async fn a_node_is_changed_by_two_words() {
    let fake = manager();
    fake.answers("Control/UpdateNode", UpdateNodeResponse::default());
    let spec = |role: &str| Some(json!({ "Role": role, "Availability": "drain", "Labels": null }));
    let line = "POST /nodes/n2/update?version=7";
    assert_eq!(fake.ask(line, spec("manager")).await, (200, Value::Null));
    let asked = fake.asked::<UpdateNodeRequest>("Control/UpdateNode");
    let spec_asked = asked.spec.unwrap();
    assert_eq!((asked.node_id.as_str(), spec_asked.role, spec_asked.availability), ("work2", 1, 2));
    let refused = json!({ "message": "invalid Role: \"king\"" });
    assert_eq!(fake.ask(line, spec("king")).await, (400, refused));
}

#[tokio::test]
async fn a_cluster_is_made_joined_changed_and_left() {
    let fake = manager();
    fake.answers("Local/Init", InitResponse { node_id: "node1".into(), ..Default::default() })
        .answers("Local/Join", JoinClusterResponse::default())
        .answers("Local/Leave", LeaveResponse {})
        .answers("Local/Unlock", UnlockResponse {})
        .answers("Control/UpdateCluster", UpdateClusterResponse::default())
        .answers("Control/GetUnlockKey", GetUnlockKeyResponse { unlock_key: "SWMKEY".into() });
    let init = json!({
        "ListenAddr": "0.0.0.0:2377", "AdvertiseAddr": "10.0.0.1", "DataPathAddr": "",
        "DataPathPort": 0, "DefaultAddrPool": null, "SubnetSize": 0, "ForceNewCluster": false,
        "Spec": { "Labels": null, "Orchestration": {}, "Raft": { "ElectionTick": 0 },
            "Dispatcher": {}, "CAConfig": {}, "TaskDefaults": {},
            "EncryptionConfig": { "AutoLockManagers": false } },
        "AutoLockManagers": true, "Availability": "active",
    });
    assert_eq!(fake.ask("POST /swarm/init", Some(init)).await, (200, json!("node1")));
    let asked = fake.asked::<InitRequest>("Local/Init");
    assert_eq!((asked.listen_addr.as_str(), asked.advertise_addr.as_str()), ("", "10.0.0.1"));
    assert!(asked.spec.unwrap().autolock);
    let join = json!({ "RemoteAddrs": ["10.0.0.1:2377"], "JoinToken": "SWMTKN", "ListenAddr": "" });
    assert_eq!(fake.ask("POST /swarm/join", Some(join)).await, (200, Value::Null));
    assert_eq!(fake.asked::<JoinClusterRequest>("Local/Join").token, "SWMTKN");
    assert_eq!(fake.ask("POST /swarm/leave?force=true", None).await, (200, Value::Null));
    assert!(fake.asked::<LeaveRequest>("Local/Leave").force);
    let line = "POST /swarm/update?version=7&rotateWorkerToken=true&rotateManagerToken=false";
    assert_eq!(fake.ask(line, Some(json!({ "Name": "default" }))).await, (200, Value::Null));
    let asked = fake.asked::<UpdateClusterRequest>("Control/UpdateCluster");
    assert!(asked.version == 7 && asked.rotate_worker_token && !asked.rotate_manager_token);
    assert_eq!(fake.get("/swarm/unlockkey").await, json!({ "UnlockKey": "SWMKEY" }));
    let key = Some(json!({ "UnlockKey": "SWMKEY" }));
    assert_eq!(fake.ask("POST /swarm/unlock", key).await, (200, Value::Null));
    let last =
        "You are attempting to leave the swarm on a node that is participating as a manager.";
    fake.refuses("Local/Leave", ErrorReason::ManagerLeaving.tag(Status::failed_precondition(last)));
    let answer = fake.ask("POST /swarm/leave", None).await;
    assert_eq!(answer, (503, json!({ "message": last })));
}

#[tokio::test]
async fn an_answer_without_its_object_is_the_daemons_fault() {
    let fake = manager();
    fake.answers(
        "Control/CreateService",
        CreateServiceResponse { service: None::<Service>, warnings: vec![] },
    );
    let (status, answer) = fake.ask("POST /services/create", Some(sent())).await;
    assert_eq!(status, 500, "{answer}");
}
