//! A spec's way from Docker's names to the cluster's own, and back.

use serde_json::{Value, json};
use shoal_api::{
    Affinity, ContainerSpec, DnsConfig, EndpointSpec, FileReference, GenericResource, HealthConfig,
    LogDriver, Mount, MountType, NetworkAttachmentConfig, Placement, PlacementPreference, Platform,
    PortConfig, ResourceLimits, ResourceRequirements, ResourceReservations, RestartPolicy,
    TaskSpec, Ulimit, UpdateConfig, generic_resource,
};

use super::*;

fn text(text: &str) -> String {
    text.to_owned()
}

fn texts() -> Texts {
    [(text("k"), text("v"))].into()
}

/// A spec in which everything is said that a spec can say.
fn whole() -> cluster::ServiceSpec {
    let mount = Mount {
        r#type: MountType::Bind.into(),
        source: text("/srv"),
        target: text("/data"),
        read_only: true,
        propagation: 2,
        non_recursive: true,
        ..Mount::default()
    };
    let volume = Mount {
        r#type: MountType::Volume.into(),
        source: text("v"),
        target: text("/v"),
        no_copy: true,
        driver: text("local"),
        driver_options: texts(),
        labels: texts(),
        subpath: text("a"),
        ..Mount::default()
    };
    let tmpfs = Mount {
        r#type: MountType::Tmpfs.into(),
        target: text("/t"),
        tmpfs_size_bytes: 7,
        tmpfs_mode: Some(0o700),
        ..Mount::default()
    };
    let file = FileReference {
        id: text("id"),
        name: text("name"),
        target: text("target"),
        uid: 1,
        gid: 2,
        mode: Some(0o400),
    };
    let container = ContainerSpec {
        image: text("nginx"),
        command: vec![text("c")],
        args: vec![text("a")],
        env: vec![text("A=b")],
        dir: text("/d"),
        stop_grace_period_ns: Some(0),
        user: text("1:2"),
        groups: vec![text("3")],
        hostname: text("h"),
        labels: texts(),
        mounts: vec![mount, volume, tmpfs],
        stop_signal: text("HUP"),
        hosts: vec![text("10.0.0.1 x")],
        dns: Some(DnsConfig {
            nameservers: vec![text("1.1.1.1")],
            search: vec![text("s")],
            options: vec![text("o")],
        }),
        tty: true,
        read_only: true,
        init: Some(false),
        ulimits: vec![Ulimit { name: text("nofile"), soft: 1, hard: -1 }],
        cap_add: vec![text("NET_ADMIN")],
        cap_drop: vec![text("ALL")],
        sysctls: texts(),
        oom_score_adj: -5,
        secrets: vec![file.clone()],
        configs: vec![file],
        pull_options: None,
        healthcheck: Some(HealthConfig {
            test: vec![text("CMD"), text("true")],
            interval_ns: 1,
            timeout_ns: 2,
            retries: 3,
            start_period_ns: 4,
            start_interval_ns: 5,
        }),
    };
    let generic = |value| GenericResource { kind: text("SSD"), value: Some(value) };
    let task = TaskSpec {
        container: Some(container),
        restart: Some(RestartPolicy {
            condition: 1,
            delay_ns: Some(0),
            max_attempts: 3,
            window_ns: 4,
        }),
        force_update: 2,
        // No client has such tasks.
        attached_container: String::new(),
        resources: Some(ResourceRequirements {
            limits: Some(ResourceLimits { nano_cpus: 1, memory_bytes: 2, pids: 3 }),
            reservations: Some(ResourceReservations {
                nano_cpus: 1,
                memory_bytes: 2,
                generic: vec![generic(generic_resource::Value::Discrete(3))],
            }),
            swap_bytes: Some(-1),
            memory_swappiness: Some(0),
        }),
        placement: Some(Placement {
            constraints: vec![text("node.role==worker")],
            preferences: vec![PlacementPreference { spread: text("node.labels.zone") }],
            max_replicas: 2,
            platforms: vec![Platform { architecture: text("amd64"), os: text("linux") }],
            reschedule_after_ns: None,
        }),
        log_driver: Some(LogDriver { name: text("local"), options: texts() }),
        networks: vec![NetworkAttachmentConfig { target: text("n"), aliases: vec![text("db")] }],
    };
    let update = UpdateConfig {
        parallelism: Some(0),
        delay_ns: 1,
        failure_action: 2,
        monitor_ns: Some(3),
        max_failure_ratio: 0.25,
        order: 1,
    };
    cluster::ServiceSpec {
        name: text("web"),
        labels: texts(),
        task: Some(task.into()),
        replicas: 3,
        endpoint: Some(EndpointSpec {
            ports: vec![PortConfig {
                protocol: 1,
                target_port: 53,
                published_port: 0,
                publish_mode: 1,
                count: 0,
            }],
            mode: 1,
            affinity: Affinity::ClientIp.into(),
            allow_from: vec![text("10.0.0.0/8")],
        }),
        update: Some(update),
        rollback: Some(update),
        ..cluster::ServiceSpec::default()
    }
}

fn read(value: Value) -> Result<cluster::ServiceSpec, Error> {
    serde_json::from_value::<ServiceSpec>(value).unwrap().into_cluster(None)
}

#[test]
fn what_is_read_and_written_back_changes_nothing() {
    let check = |spec: cluster::ServiceSpec| {
        let shown = serde_json::to_value(ServiceSpec::of(&spec)).unwrap();
        assert_eq!(read(shown).unwrap(), spec);
    };
    check(whole());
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
    let mut shown = serde_json::to_value(ServiceSpec::of(&whole())).unwrap();
    let endpoint = shown["EndpointSpec"].as_object_mut().unwrap();
    assert_eq!(endpoint.remove("Affinity"), Some(json!("client-ip")));
    assert_eq!(endpoint.remove("AllowFrom"), Some(json!(["10.0.0.0/8"])));
    let sent = serde_json::from_value::<ServiceSpec>(shown).unwrap();
    assert_eq!(sent.into_cluster(Some(&whole())).unwrap(), whole());
}

#[test]
fn so_does_one_that_sends_no_endpoint() {
    let mut shown = serde_json::to_value(ServiceSpec::of(&whole())).unwrap();
    shown.as_object_mut().unwrap().remove("EndpointSpec");
    assert_eq!(read(shown.clone()).unwrap().endpoint, None);
    let sent = serde_json::from_value::<ServiceSpec>(shown).unwrap();
    let kept = EndpointSpec {
        affinity: Affinity::ClientIp.into(),
        allow_from: vec![text("10.0.0.0/8")],
        ..EndpointSpec::default()
    };
    assert_eq!(sent.into_cluster(Some(&whole())).unwrap().endpoint, Some(kept));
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
    let task = TaskSpec { container: Some(container), ..TaskSpec::default() };
    let expected = cluster::ServiceSpec {
        name: text("web"),
        replicas: 1,
        task: Some(task.into()),
        ..cluster::ServiceSpec::default()
    };
    assert_eq!(spec.unwrap(), expected);
}

#[test]
fn what_shoal_has_not_is_refused_by_name() {
    let check = |template: Value, status: u16, expected: &str| {
        let error = read(json!({ "TaskTemplate": template })).unwrap_err();
        assert_eq!((error.status.as_u16(), error.message.as_str()), (status, expected));
    };
    let container = |field: &str, value: Value| json!({ "ContainerSpec": { field: value } });
    check(json!({}), 400, "mismatched Runtime and *Spec fields");
    check(json!({ "Runtime": "plugin" }), 501, "Shoal runs containers only, not \"plugin\"");
    check(
        container("Privileges", json!({ "NoNewPrivileges": true })),
        501,
        "ContainerSpec.Privileges is not supported by Shoal",
    );
    check(
        container("Mounts", json!([{ "Type": "cluster" }])),
        501,
        "mounts of type cluster are not supported by Shoal",
    );
    check(container("Mounts", json!([{ "Type": "x" }])), 400, "invalid mount type: \"x\"");
    check(container("Secrets", json!([{}])), 400, "malformed file secret reference");
    let both = json!({ "TaskTemplate": { "ContainerSpec": {} }, "Mode": { "Global": {}, "Replicated": {} } });
    assert_eq!(read(both).unwrap_err().message, "must specify only one service mode");
}
