//! Bodies that no client should send: each value of a good one is exchanged for what does not
//! belong there. The answer is Docker's refusal or a success, and no fault of ours.

use serde_json::{Value, json};
use shoal_api::{
    CreateConfigResponse, CreateNetworkResponse, CreateSecretResponse, CreateServiceResponse,
    InitResponse, JoinClusterResponse, Secret, UnlockResponse, UpdateClusterResponse,
    UpdateConfigResponse, UpdateNodeResponse, UpdateServiceResponse,
};

use super::cluster::{manager, network, service};
use super::fake::Fake;
use super::writes;

/// What stands in the place of each value.
fn strangers() -> Vec<Value> {
    let deep = (0..100).fold(json!(1), |inner, _| json!([inner]));
    vec![
        Value::Null,
        json!(true),
        json!(-1),
        json!(0.5),
        json!(1e300),
        json!(u64::MAX),
        json!(i64::MIN),
        json!(""),
        json!("\u{0}\u{202e}/../%ff"),
        json!("x".repeat(100_000)),
        json!([]),
        json!([null]),
        json!({}),
        json!({ "": null }),
        deep,
    ]
}

/// Ways to all values in a document.
fn places(value: &Value, at: &str, found: &mut Vec<String>) {
    found.push(at.to_owned());
    match value {
        Value::Object(fields) => {
            for (name, inner) in fields {
                places(inner, &format!("{at}/{name}"), found);
            }
        }
        Value::Array(items) => {
            for (index, inner) in items.iter().enumerate() {
                places(inner, &format!("{at}/{index}"), found);
            }
        }
        _ => {}
    }
}

/// All writes with a good body.
fn good() -> Vec<(&'static str, Value)> {
    let file = json!({ "Name": "key", "Labels": { "a": "b" }, "Data": "aGVsbG8=",
        "Driver": { "Name": "", "Options": {} }, "Templating": { "Name": "golang" } });
    let network = json!({
        "Name": "back", "Driver": "overlay", "Scope": "swarm", "EnableIPv6": false,
        "IPAM": { "Driver": "default", "Options": {}, "Config": [{ "Subnet": "10.1.0.0/24",
            "IPRange": "10.1.0.0/25", "Gateway": "10.1.0.1",
            "AuxiliaryAddresses": { "nas": "10.1.0.9" } }] },
        "Internal": false, "Attachable": true, "Ingress": false, "ConfigOnly": false,
        "ConfigFrom": { "Network": "" }, "Options": {}, "Labels": { "a": "b" },
    });
    let spec = json!({
        "Name": "default", "Labels": {}, "Orchestration": { "TaskHistoryRetentionLimit": 5 },
        "Raft": { "SnapshotInterval": 10_000, "KeepOldSnapshots": 0, "ElectionTick": 10 },
        "Dispatcher": { "HeartbeatPeriod": 5_000_000_000_u64 },
        "CAConfig": { "NodeCertExpiry": 7_776_000_000_000_000_u64, "ExternalCAs": [
            { "Protocol": "cfssl", "URL": "https://ca/sign", "Options": {}, "CACert": "" }] },
        "EncryptionConfig": { "AutoLockManagers": false },
        "TaskDefaults": {},
    });
    let init = json!({
        "ListenAddr": "0.0.0.0:2377", "AdvertiseAddr": "10.0.0.1", "DataPathAddr": "",
        "DataPathPort": 4789, "DefaultAddrPool": ["10.0.0.0/8"], "SubnetSize": 24,
        "ForceNewCluster": false, "Spec": spec, "AutoLockManagers": false,
        "Availability": "active",
    });
    let join = json!({ "RemoteAddrs": ["10.0.0.1:2377"], "JoinToken": "SWMTKN",
        "ListenAddr": "", "AdvertiseAddr": "", "DataPathAddr": "", "Availability": "active" });
    vec![
        ("POST /services/create", writes::sent()),
        ("POST /services/web/update?version=7", writes::full()),
        ("POST /secrets/create", file.clone()),
        ("POST /configs/create", file.clone()),
        ("POST /configs/motd/update?version=7", file),
        ("POST /networks/create", network),
        (
            "POST /nodes/n2/update?version=7",
            json!({ "Name": "n2", "Labels": {}, "Role": "worker",
            "Availability": "drain" }),
        ),
        ("POST /swarm/init", init),
        ("POST /swarm/update?version=7", spec),
        ("POST /swarm/join", join),
        ("POST /swarm/unlock", json!({ "UnlockKey": "SWMKEY" })),
    ]
}

fn ready() -> Fake {
    let fake = manager();
    let secret = Some(Secret::default());
    fake.answers(
        "Control/CreateService",
        CreateServiceResponse { service: Some(service()), warnings: vec![] },
    )
    .answers(
        "Control/UpdateService",
        UpdateServiceResponse { service: Some(service()), warnings: vec![] },
    )
    .answers("Control/CreateSecret", CreateSecretResponse { secret })
    .answers("Control/CreateConfig", CreateConfigResponse { config: Some(Default::default()) })
    .answers("Control/UpdateConfig", UpdateConfigResponse::default())
    .answers(
        "Control/CreateNetwork",
        CreateNetworkResponse { network: Some(network()), warnings: vec![] },
    )
    .answers("Control/UpdateNode", UpdateNodeResponse::default())
    .answers("Control/UpdateCluster", UpdateClusterResponse::default())
    .answers("Local/Init", InitResponse::default())
    .answers("Local/Join", JoinClusterResponse::default())
    .answers("Local/Unlock", UnlockResponse {});
    fake
}

#[tokio::test]
async fn no_value_in_any_place_is_a_fault_of_the_server() {
    let fake = ready();
    let mut answers = 0;
    for (line, good) in good() {
        let (status, answer) = fake.ask(line, Some(good.clone())).await;
        assert!(status < 300, "{line} takes {good}: {answer}");
        let mut found = Vec::new();
        places(&good, "", &mut found);
        for place in found {
            for stranger in strangers() {
                let mut body = good.clone();
                *body.pointer_mut(&place).expect("it was found there") = stranger.clone();
                let (status, answer) = fake.ask(line, Some(body)).await;
                let message = answer["message"].as_str().unwrap_or_default();
                // Docker answers so where a service names what there is not.
                let is_dockers = status == 500 && message.ends_with("not found");
                let shown: String = stranger.to_string().chars().take(40).collect();
                assert!(
                    status < 500 || status == 501 || is_dockers,
                    "{line}: {shown} at {place}: {status} {message}"
                );
                assert!(status < 400 || !message.is_empty(), "{line}: {shown} at {place}");
                answers += 1;
            }
        }
    }
    assert!(answers > 2_000, "{answers}");
}
