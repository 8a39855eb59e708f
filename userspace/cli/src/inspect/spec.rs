//! A service's or task's spec with Docker's field names. What is not set is left out, as Docker
//! leaves it out, but for what scripts look for.

use serde_json::{Map, Value, json};
use shoal_api::{
    Affinity, ContainerSpec, EndpointMode, EndpointSpec, FailureAction, FileReference,
    GenericResource, HealthConfig, Mount, MountType, NetworkAttachmentConfig, Placement,
    PortConfig, PublishMode, ResourceRequirements, RestartCondition, RestartPolicy, ServiceMode,
    ServiceSpec, TaskSpec, UpdateConfig, UpdateOrder, generic_resource, single_ports,
};

/// Takes out what says nothing: null, false, 0, "", [] and {}, except under the names to keep.
fn set(value: Value, keep: &[&str]) -> Value {
    let Value::Object(fields) = value else { return value };
    let says = |value: &Value| match value {
        Value::Null | Value::Bool(false) => false,
        Value::Number(number) => number.as_f64() != Some(0.0),
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => !items.is_empty(),
        Value::Object(fields) => !fields.is_empty(),
        Value::Bool(true) => true,
    };
    let kept = |(name, value): &(String, Value)| keep.contains(&name.as_str()) || says(value);
    Value::Object(fields.into_iter().filter(kept).collect())
}

/// As Docker shows a service's spec, with the defaults of what it leaves unset.
pub fn service(spec: &ServiceSpec) -> Value {
    let spec = spec.clone().with_defaults();
    let mode = match spec.mode() {
        ServiceMode::Replicated => json!({ "Replicated": { "Replicas": spec.replicas } }),
        ServiceMode::Global => json!({ "Global": {} }),
        ServiceMode::ReplicatedJob => json!({
            "ReplicatedJob": {
                "MaxConcurrent": spec.tasks_at_once(),
                "TotalCompletions": spec.replicas,
            },
        }),
        ServiceMode::GlobalJob => json!({ "GlobalJob": {} }),
    };
    let mut document = json!({
        "Name": spec.name,
        "Labels": spec.labels,
        "TaskTemplate": spec.task.as_deref().map(task).unwrap_or_default(),
        "Mode": mode,
        "EndpointSpec": endpoint(&spec.endpoint.unwrap_or_default()),
    });
    for (name, config) in [("UpdateConfig", spec.update), ("RollbackConfig", spec.rollback)] {
        if let Some(config) = config {
            document[name] = update(&config);
        }
    }
    document
}

/// What runs, where, and with what.
pub fn task(spec: &TaskSpec) -> Value {
    let container = spec.container.as_ref().map(|container| self::container(spec, container));
    let log_driver = spec
        .log_driver
        .as_ref()
        .map(|driver| set(json!({ "Name": driver.name, "Options": driver.options }), &["Name"]));
    let mut document = json!({
        "ContainerSpec": container.unwrap_or_default(),
        "Resources": spec.resources.as_ref().map(resources),
        "RestartPolicy": restart(spec.restart_policy()),
        "Placement": spec.placement.as_ref().map(placement),
        "LogDriver": log_driver,
        "Networks": spec.networks.iter().map(network).collect::<Vec<_>>(),
    });
    document = set(document, &["ContainerSpec"]);
    document["ForceUpdate"] = spec.force_update.into();
    document["Runtime"] = "container".into();
    document
}

fn network(network: &NetworkAttachmentConfig) -> Value {
    set(json!({ "Target": network.target, "Aliases": network.aliases }), &[])
}

fn container(task: &TaskSpec, spec: &ContainerSpec) -> Value {
    let grace_ns = u64::try_from(task.stop_grace_period().as_nanos()).unwrap_or(u64::MAX);
    let dns = spec.dns.as_ref().map(|dns| {
        let fields = json!({
            "Nameservers": dns.nameservers,
            "Search": dns.search,
            "Options": dns.options,
        });
        set(fields, &[])
    });
    let limit = |limit: &shoal_api::Ulimit| json!({ "Name": limit.name, "Hard": limit.hard, "Soft": limit.soft });
    let files = |files: &[FileReference], id: &str, name: &str| -> Value {
        files.iter().map(|it| json!({ "File": file(it), id: it.id, name: it.name })).collect()
    };
    let document = json!({
        "Image": spec.image,
        "Labels": spec.labels,
        "Command": spec.command,
        "Args": spec.args,
        "Hostname": spec.hostname,
        "Env": spec.env,
        "Dir": spec.dir,
        "User": spec.user,
        "Groups": spec.groups,
        "StopSignal": spec.stop_signal,
        "TTY": spec.tty,
        "ReadOnly": spec.read_only,
        "Mounts": spec.mounts.iter().map(mount).collect::<Vec<_>>(),
        "StopGracePeriod": grace_ns,
        "Hosts": spec.hosts,
        "DNSConfig": dns,
        "Init": spec.init,
        "Sysctls": spec.sysctls,
        "CapabilityAdd": spec.cap_add,
        "CapabilityDrop": spec.cap_drop,
        "Ulimits": spec.ulimits.iter().map(limit).collect::<Vec<_>>(),
        "OomScoreAdj": spec.oom_score_adj,
        "Healthcheck": spec.healthcheck.as_ref().map(health),
        "Secrets": files(&spec.secrets, "SecretID", "SecretName"),
        "Configs": files(&spec.configs, "ConfigID", "ConfigName"),
        "Isolation": "default",
    });
    let init = if spec.init.is_some() { "Init" } else { "" };
    set(document, &["Image", "Args", "Env", "StopGracePeriod", init])
}

fn health(health: &HealthConfig) -> Value {
    let fields = json!({
        "Test": health.test,
        "Interval": health.interval_ns,
        "Timeout": health.timeout_ns,
        "StartPeriod": health.start_period_ns,
        "StartInterval": health.start_interval_ns,
        "Retries": health.retries,
    });
    set(fields, &[])
}

/// Docker's owners are texts.
fn file(reference: &FileReference) -> Value {
    json!({
        "Name": reference.target,
        "UID": reference.uid.to_string(),
        "GID": reference.gid.to_string(),
        "Mode": reference.mode_bits(),
    })
}

fn mount(mount: &Mount) -> Value {
    let mut document = json!({
        "Type": mount.r#type().word(),
        "Source": mount.source,
        "Target": mount.target,
        "ReadOnly": mount.read_only,
    });
    let (name, options) = match mount.r#type() {
        MountType::Bind => {
            let propagation = match mount.propagation() {
                shoal_api::BindPropagation::Rprivate => "",
                other => other.word(),
            };
            let options =
                json!({ "Propagation": propagation, "NonRecursive": mount.non_recursive });
            ("BindOptions", set(options, &[]))
        }
        MountType::Volume => {
            let driver = json!({ "Name": mount.driver, "Options": mount.driver_options });
            let options = json!({
                "NoCopy": mount.no_copy,
                "Labels": mount.labels,
                "Subpath": mount.subpath,
                "DriverConfig": set(driver, &[]),
            });
            ("VolumeOptions", set(options, &[]))
        }
        MountType::Tmpfs => {
            let options = json!({ "SizeBytes": mount.tmpfs_size_bytes, "Mode": mount.tmpfs_mode });
            ("TmpfsOptions", set(options, &[]))
        }
    };
    document[name] = options;
    set(document, &["Type", "Target"])
}

fn resources(spec: &ResourceRequirements) -> Value {
    let limits = spec.limits.as_ref().map(|limits| {
        let fields = json!({
            "NanoCPUs": limits.nano_cpus,
            "MemoryBytes": limits.memory_bytes,
            "Pids": limits.pids,
        });
        set(fields, &[])
    });
    let reservations = spec.reservations.as_ref().map(|reserved| {
        let fields = json!({
            "NanoCPUs": reserved.nano_cpus,
            "MemoryBytes": reserved.memory_bytes,
            "GenericResources": generic(&reserved.generic),
        });
        set(fields, &[])
    });
    let mut document = set(json!({ "Limits": limits, "Reservations": reservations }), &[]);
    // 0 of these is something that was said.
    let given = [("SwapBytes", spec.swap_bytes), ("MemorySwappiness", spec.memory_swappiness)];
    for (name, value) in given {
        if let Some(value) = value {
            document[name] = value.into();
        }
    }
    document
}

/// Named and discrete ones, as a node has them or a service asks for them.
pub fn generic(resources: &[GenericResource]) -> Value {
    let resource = |resource: &GenericResource| match &resource.value {
        Some(generic_resource::Value::Named(name)) => {
            json!({ "NamedResourceSpec": { "Kind": resource.kind, "Value": name } })
        }
        Some(generic_resource::Value::Discrete(count)) => {
            json!({ "DiscreteResourceSpec": { "Kind": resource.kind, "Value": count } })
        }
        None => json!({ "DiscreteResourceSpec": { "Kind": resource.kind, "Value": 0 } }),
    };
    resources.iter().map(resource).collect()
}

fn restart(policy: RestartPolicy) -> Value {
    let condition = match policy.condition() {
        RestartCondition::Any => "any",
        RestartCondition::OnFailure => "on-failure",
        RestartCondition::None => "none",
    };
    let document = json!({
        "Condition": condition,
        "Delay": u64::try_from(policy.delay().as_nanos()).unwrap_or(u64::MAX),
        "MaxAttempts": policy.max_attempts,
        "Window": policy.window_ns,
    });
    set(document, &["Delay", "MaxAttempts"])
}

fn placement(placement: &Placement) -> Value {
    let spread = |preference: &shoal_api::PlacementPreference| json!({ "Spread": { "SpreadDescriptor": preference.spread } });
    let platform = |platform: &shoal_api::Platform| {
        set(json!({ "Architecture": platform.architecture, "OS": platform.os }), &[])
    };
    let document = json!({
        "Constraints": placement.constraints,
        "Preferences": placement.preferences.iter().map(spread).collect::<Vec<_>>(),
        "MaxReplicas": placement.max_replicas,
        "Platforms": placement.platforms.iter().map(platform).collect::<Vec<_>>(),
        "RescheduleAfter": placement.reschedule_after_ns.map(|after| match after {
            shoal_api::duration::NEVER_NS => "never".to_owned(),
            after => crate::human::go_duration(after),
        }),
    });
    set(document, &[])
}

fn update(config: &UpdateConfig) -> Value {
    let action = match config.failure_action() {
        FailureAction::Pause => "pause",
        FailureAction::Continue => "continue",
        FailureAction::Rollback => "rollback",
    };
    let order = match config.order() {
        UpdateOrder::StopFirst => "stop-first",
        UpdateOrder::StartFirst => "start-first",
    };
    let monitor = u64::try_from(config.monitor().as_nanos()).unwrap_or(u64::MAX);
    let document = json!({
        "Parallelism": config.parallelism,
        "Delay": config.delay_ns,
        "FailureAction": action,
        "Monitor": monitor,
        "MaxFailureRatio": config.max_failure_ratio,
        "Order": order,
    });
    set(document, &["Parallelism", "Monitor", "MaxFailureRatio"])
}

/// How a service is reached, as the user wished.
pub fn endpoint(spec: &EndpointSpec) -> Value {
    let mode = match spec.mode() {
        EndpointMode::Vip => "vip",
        EndpointMode::Dnsrr => "dnsrr",
    };
    let mut document = Map::new();
    document.insert("Mode".to_owned(), mode.into());
    document.insert("Ports".to_owned(), ports(&spec.ports));
    if spec.affinity() == Affinity::ClientIp {
        document.insert("Affinity".to_owned(), "client-ip".into());
    }
    if !spec.allow_from.is_empty() {
        document.insert("AllowFrom".to_owned(), json!(spec.allow_from));
    }
    Value::Object(document)
}

/// Ports with their modes; one that is not chosen yet has no published port.
pub fn ports(ports: &[PortConfig]) -> Value {
    let port = |port: PortConfig| {
        let mode = match port.publish_mode() {
            PublishMode::Ingress => "ingress",
            PublishMode::Host => "host",
        };
        let document = json!({
            "Protocol": port.protocol().word(),
            "TargetPort": port.target_port,
            "PublishedPort": port.published_port,
            "PublishMode": mode,
        });
        set(document, &[])
    };
    single_ports(ports).map(port).collect()
}

#[cfg(test)]
mod tests {
    use shoal_api::{LogDriver, PlacementPreference, ResourceLimits, ResourceReservations, Ulimit};

    use super::*;
    use crate::parse;

    #[test]
    fn a_spec_that_says_little_shows_what_holds() {
        let spec = ServiceSpec {
            name: "web".into(),
            replicas: 3,
            task: Some(
                TaskSpec {
                    container: Some(ContainerSpec {
                        image: "rootfs:/".into(),
                        ..Default::default()
                    }),
                    ..TaskSpec::default()
                }
                .into(),
            ),
            ..ServiceSpec::default()
        };
        let config = json!({
            "Parallelism": 1,
            "FailureAction": "pause",
            "Monitor": 5_000_000_000u64,
            "MaxFailureRatio": 0.0,
            "Order": "stop-first",
        });
        let expected = json!({
            "Name": "web",
            "Labels": {},
            "TaskTemplate": {
                "ContainerSpec": {
                    "Image": "rootfs:/",
                    "Args": [],
                    "Env": [],
                    "StopGracePeriod": 10_000_000_000u64,
                    "Isolation": "default",
                },
                "RestartPolicy": { "Condition": "any", "Delay": 5_000_000_000u64, "MaxAttempts": 0 },
                "ForceUpdate": 0,
                "Runtime": "container",
            },
            "Mode": { "Replicated": { "Replicas": 3 } },
            "UpdateConfig": config,
            "RollbackConfig": config,
            "EndpointSpec": { "Mode": "vip", "Ports": [] },
        });
        let mut shown = service(&spec);
        // Docker shows empty objects here, where the defaults put them in.
        let template = shown["TaskTemplate"].as_object_mut().unwrap();
        for name in ["Resources", "Placement"] {
            assert!(template.remove(name).is_none_or(|value| value == json!({})), "{name}");
        }
        assert_eq!(shown, expected);
    }

    #[test]
    fn modes_have_dockers_shapes() {
        let mode = |mode: ServiceMode| {
            let spec = ServiceSpec { mode: mode.into(), replicas: 4, ..ServiceSpec::default() };
            service(&ServiceSpec { max_concurrent: Some(2), ..spec })["Mode"].clone()
        };
        assert_eq!(mode(ServiceMode::Global), json!({ "Global": {} }));
        assert_eq!(mode(ServiceMode::GlobalJob), json!({ "GlobalJob": {} }));
        let job = json!({ "ReplicatedJob": { "MaxConcurrent": 2, "TotalCompletions": 4 } });
        assert_eq!(mode(ServiceMode::ReplicatedJob), job);
    }

    #[test]
    fn what_a_task_asks_for_is_shown_whole() {
        let spec = TaskSpec {
            container: Some(ContainerSpec {
                init: Some(false),
                ulimits: vec![Ulimit { name: "core".into(), soft: 0, hard: -1 }],
                mounts: vec![
                    Mount {
                        r#type: MountType::Tmpfs.into(),
                        target: "/tmp".into(),
                        tmpfs_size_bytes: 9,
                        ..Mount::default()
                    },
                    Mount {
                        source: "v".into(),
                        target: "/v".into(),
                        no_copy: true,
                        r#type: 1,
                        ..Mount::default()
                    },
                ],
                ..ContainerSpec::default()
            }),
            resources: Some(ResourceRequirements {
                limits: Some(ResourceLimits { pids: 7, ..ResourceLimits::default() }),
                reservations: Some(ResourceReservations {
                    generic: vec![parse::counted("SSD=3").unwrap()],
                    ..ResourceReservations::default()
                }),
                swap_bytes: Some(0),
                ..ResourceRequirements::default()
            }),
            placement: Some(Placement {
                preferences: vec![PlacementPreference { spread: "node.labels.z".into() }],
                max_replicas: 2,
                ..Placement::default()
            }),
            log_driver: Some(LogDriver { name: "none".into(), ..LogDriver::default() }),
            ..TaskSpec::default()
        };
        let shown = task(&spec);
        let container = &shown["ContainerSpec"];
        assert_eq!(container["Init"], false);
        assert_eq!(container["Ulimits"], json!([{ "Name": "core", "Hard": -1, "Soft": 0 }]));
        let mounts = json!([
            { "Type": "tmpfs", "Target": "/tmp", "TmpfsOptions": { "SizeBytes": 9 } },
            { "Type": "volume", "Source": "v", "Target": "/v",
              "VolumeOptions": { "NoCopy": true } },
        ]);
        assert_eq!(container["Mounts"], mounts);
        let generic = json!([{ "DiscreteResourceSpec": { "Kind": "SSD", "Value": 3 } }]);
        let resources = json!({
            "Limits": { "Pids": 7 },
            "Reservations": { "GenericResources": generic },
            "SwapBytes": 0,
        });
        assert_eq!(shown["Resources"], resources);
        let placement = json!({
            "Preferences": [{ "Spread": { "SpreadDescriptor": "node.labels.z" } }],
            "MaxReplicas": 2,
        });
        assert_eq!(shown["Placement"], placement);
        assert_eq!(shown["LogDriver"], json!({ "Name": "none" }));
    }

    #[test]
    fn a_port_that_is_not_chosen_has_no_number() {
        let port = PortConfig { target_port: 80, publish_mode: 1, ..PortConfig::default() };
        let expected = json!([{ "Protocol": "tcp", "TargetPort": 80, "PublishMode": "host" }]);
        assert_eq!(ports(&[port]), expected);
    }
}
