//! Conversions of a service's spec from Docker's JSON, and back.

use serde_json::{Value, json};
use shoal_api::{
    Affinity, ContainerSpec, EndpointSpec, Placement, Platform, PortConfig, ResourceRequirements,
    RestartPolicy, TaskSpec, Ulimit, UpdateConfig,
};

use super::*;

fn text(text: &str) -> String {
    text.to_owned()
}

/// The options that Docker lacks.
fn shoals_own() -> EndpointSpec {
    let (affinity, allow_from) = (Affinity::ClientIp.into(), vec![text("10.0.0.0/8")]);
    EndpointSpec { affinity, allow_from, ..EndpointSpec::default() }
}

/// A spec with the values that are easily lost: zero, false and negative ones. The command line's
/// `round_trip_tests` has one with every field.
fn edge_cases() -> cluster::ServiceSpec {
    let container = ContainerSpec {
        stop_grace_period_ns: Some(0),
        init: Some(false),
        ulimits: vec![Ulimit { name: text("nofile"), soft: 1, hard: -1 }],
        oom_score_adj: -5,
        devices: vec!["/dev/fuse".parse().unwrap()],
        ..ContainerSpec::default()
    };
    let (swap_bytes, memory_swappiness) = (Some(-1), Some(0));
    let platforms = vec![Platform { architecture: text("amd64"), os: text("linux") }];
    let task = TaskSpec {
        container: Some(container),
        restart: Some(RestartPolicy { delay_ns: Some(0), ..<_>::default() }),
        resources: Some(ResourceRequirements { swap_bytes, memory_swappiness, ..<_>::default() }),
        placement: Some(Placement { platforms, ..Placement::default() }),
        ..TaskSpec::default()
    };
    let update = UpdateConfig { parallelism: Some(0), failure_action: 2, ..<_>::default() };
    let ports = vec![PortConfig { target_port: 53, published_port: 0, ..PortConfig::default() }];
    cluster::ServiceSpec {
        task: Some(task.into()),
        endpoint: Some(EndpointSpec { ports, mode: 1, ..shoals_own() }),
        update: Some(update),
        rollback: Some(UpdateConfig::default()),
        ..cluster::ServiceSpec::default()
    }
}

fn read(value: Value) -> Result<cluster::ServiceSpec, Error> {
    serde_json::from_value::<ServiceSpec>(value).unwrap().into_cluster(None)
}

#[test]
fn what_is_read_and_written_back_changes_nothing() {
    let check = |spec: cluster::ServiceSpec| {
        let shown = serde_json::to_value(ServiceSpec::from(spec.clone())).unwrap();
        assert_eq!(read(shown).unwrap(), spec);
    };
    check(edge_cases());
    let container = ContainerSpec { image: text("nginx"), ..ContainerSpec::default() };
    let task = TaskSpec { container: Some(container), ..TaskSpec::default() };
    let least = cluster::ServiceSpec { task: Some(task.into()), ..Default::default() };
    check(least.clone());
    for (mode, replicas, max_concurrent) in [(1, 0, None), (2, 5, Some(2)), (3, 0, None)] {
        check(cluster::ServiceSpec { mode, replicas, max_concurrent, ..least.clone() });
    }
}

#[test]
fn a_client_that_knows_docker_only_keeps_what_is_shoals_own() {
    let mut shown = serde_json::to_value(ServiceSpec::from(edge_cases())).unwrap();
    let endpoint = shown["EndpointSpec"].as_object_mut().unwrap();
    assert_eq!(endpoint.remove("Affinity"), Some(json!("client-ip")));
    assert_eq!(endpoint.remove("AllowFrom"), Some(json!(["10.0.0.0/8"])));
    let container = shown["TaskTemplate"]["ContainerSpec"].as_object_mut().unwrap();
    assert_eq!(container.remove("Devices"), Some(json!([{ "PathOnHost": "/dev/fuse" }])));
    let sent = serde_json::from_value::<ServiceSpec>(shown).unwrap();
    assert_eq!(sent.into_cluster(Some(&edge_cases())).unwrap(), edge_cases());
}

#[test]
fn an_empty_list_removes_the_devices() {
    let sent = json!({ "TaskTemplate": { "ContainerSpec": { "Devices": [] } } });
    let sent = serde_json::from_value::<ServiceSpec>(sent).unwrap();
    let task = sent.into_cluster(Some(&edge_cases())).unwrap().task.unwrap().into_inner();
    assert_eq!(task.container.unwrap().devices, []);
}

#[test]
fn a_spec_comes_back_as_it_was_sent() {
    let sent = json!({
        "Name": "web",
        "Labels": {},
        "TaskTemplate": {
            "ContainerSpec": {
                "Image": "nginx", "OpenStdin": true, "Isolation": "default",
                "DNSConfig": {}, "Healthcheck": {},
                "Privileges": {
                    "CredentialSpec": null,
                    "SELinuxContext": { "Disable": true, "User": "", "Role": "", "Type": "", "Level": "" },
                    "Seccomp": { "Mode": "custom", "Profile": "e30=" },
                    "AppArmor": { "Mode": "default" },
                    "NoNewPrivileges": true,
                },
                "Mounts": [{
                    "Type": "bind", "Source": "/a", "Target": "/a",
                    "BindOptions": { "Propagation": "rprivate" },
                }],
            },
            "Resources": { "Reservations": { "GenericResources": [
                { "DiscreteResourceSpec": { "Kind": "gpu", "Value": 1 } },
                { "NamedResourceSpec": { "Kind": "gpu", "Value": "test" } },
            ] } },
            "RestartPolicy": { "Condition": "any", "MaxAttempts": 0, "Window": 0 },
            "Placement": { "Preferences": [{ "Spread": { "SpreadDescriptor": "com.example" } }] },
            "Networks": [{ "Target": "back", "DriverOpts": { "foo": "bar" } }],
            "LogDriver": { "Options": { "tag": "web" } },
            "ForceUpdate": 0,
            "Runtime": "container",
        },
        "Mode": { "Replicated": { "Replicas": 1 } },
        "EndpointSpec": { "Mode": "vip", "Ports": [
            { "Name": "http", "Protocol": "tcp", "TargetPort": 80, "PublishMode": "ingress" },
            { "Protocol": "udp", "TargetPort": 80, "PublishMode": "ingress" },
        ] },
    });
    let mut stored = read(sent.clone()).unwrap();
    crate::keep_newer_fields(&mut stored, None, 44);
    cluster::validate::service_spec(&stored).unwrap();
    assert_eq!(json!(ServiceSpec::from(stored.clone())), sent);
    let ports = vec![PortConfig { published_port: 30_000, ..stored.ports()[0] }];
    let service = cluster::Service { ports, spec: Some(stored), ..<_>::default() };
    assert_eq!(crate::service_ports(&service)[0].name, "http");
}

#[test]
fn a_client_that_sends_no_endpoint_keeps_what_is_shoals_own() {
    let mut shown = serde_json::to_value(ServiceSpec::from(edge_cases())).unwrap();
    shown.as_object_mut().unwrap().remove("EndpointSpec");
    assert_eq!(read(shown.clone()).unwrap().endpoint, None);
    let sent = serde_json::from_value::<ServiceSpec>(shown).unwrap();
    assert_eq!(sent.into_cluster(Some(&edge_cases())).unwrap().endpoint, Some(shoals_own()));
}

#[test]
fn what_docker_sends_though_nothing_is_said_says_nothing() {
    let spec = read(json!({
        "Name": "web",
        "TaskTemplate": {
            "ContainerSpec": {
                "Image": "nginx", "DNSConfig": {}, "Isolation": "default",
                "Privileges": { "CredentialSpec": null, "SELinuxContext": null },
            },
            "Resources": { "Limits": {}, "Reservations": {} },
            "RestartPolicy": { "Condition": "any", "MaxAttempts": 0 },
            "Placement": {},
            "ForceUpdate": 0,
        },
        "Mode": { "Replicated": {} },
        "EndpointSpec": { "Mode": "vip" },
        "FromTheFuture": { "A": 1 },
    }));
    let container = ContainerSpec { image: text("nginx"), ..ContainerSpec::default() };
    let restart = Some(RestartPolicy::default());
    let task = TaskSpec { container: Some(container), restart, ..TaskSpec::default() };
    let expected = cluster::ServiceSpec {
        name: text("web"),
        replicas: 1,
        task: Some(task.into()),
        ..cluster::ServiceSpec::default()
    };
    let mut spec = spec.unwrap();
    spec.task = spec.task.map(|task| task.into_inner().normalized().into());
    assert_eq!(spec, expected);
}

#[test]
fn what_shoal_has_not_is_refused_by_name() {
    let check = |template: Value, kind: fn(String) -> Error, expected: &str| {
        let error = read(json!({ "TaskTemplate": template })).unwrap_err();
        assert_eq!(error, kind(text(expected)));
    };
    let container = |field: &str, value: Value| json!({ "ContainerSpec": { field: value } });
    check(json!({}), Error::Invalid, "mismatched Runtime and *Spec fields");
    check(
        json!({ "Runtime": "plugin" }),
        Error::Unsupported,
        "unsupported runtime \"plugin\": Shoal runs only containers",
    );
    check(
        container("Privileges", json!({ "CredentialSpec": { "File": "a.json" } })),
        Error::Unsupported,
        "ContainerSpec.Privileges.CredentialSpec is supported only on Windows nodes",
    );
    check(
        container("Mounts", json!([{ "Type": "cluster" }])),
        Error::Unsupported,
        "mounts of type cluster are not supported by Shoal",
    );
    check(
        container("Mounts", json!([{ "Type": "x" }])),
        Error::Invalid,
        "invalid mount type: \"x\"",
    );
    check(container("Secrets", json!([{}])), Error::Invalid, "malformed file secret reference");
    let both = json!({ "TaskTemplate": { "ContainerSpec": {} }, "Mode": { "Global": {}, "Replicated": {} } });
    assert_eq!(read(both).unwrap_err().to_string(), "must specify only one service mode");
}

#[test]
fn a_port_keeps_its_addresses_when_a_client_drops_or_merges_them() {
    let ports = |ports: Value, stored: Option<&cluster::ServiceSpec>| {
        let sent = json!({
            "TaskTemplate": { "ContainerSpec": { "Image": "nginx" } },
            "EndpointSpec": { "Ports": ports },
        });
        serde_json::from_value::<ServiceSpec>(sent).unwrap().into_cluster(stored).unwrap()
    };
    let on = |ip: Option<&str>| json!({ "PublishedPort": 443, "TargetPort": 80, "HostIP": ip });
    let stored = ports(json!([on(Some("192.0.2.80")), on(Some("::1"))]), None);
    assert_eq!(stored.ports().iter().filter_map(PortConfig::ip).count(), 2);
    for sent in [json!([on(None)]), json!([on(None), on(None)])] {
        assert_eq!(ports(sent, Some(&stored)), stored);
    }
    for published in [0, 443] {
        let to = |target, ip: Option<&str>| json!({ "PublishedPort": published, "TargetPort": target, "HostIP": ip });
        let stored = ports(json!([to(5432, Some("127.0.0.1")), to(80, None)]), None);
        assert_eq!(ports(json!([to(5432, None), to(80, None)]), Some(&stored)), stored);
    }
    let opened = ports(json!([on(Some("0.0.0.0"))]), Some(&stored));
    assert_eq!(opened.ports().iter().map(PortConfig::ip).collect::<Vec<_>>(), [None]);
}
