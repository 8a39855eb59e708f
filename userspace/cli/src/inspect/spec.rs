//! The spec of a service or task in the output of `inspect`.
//!
//! The fields are those of `shoal-docker-model`, as in the Engine API. This file has only the
//! differences that scripts rely on: defaults are filled in, a few empty fields are written, and
//! empty objects are not.

use serde_json::{Value, json};
use shoal_api::{GenericResource, ServiceSpec, TaskSpec};
use shoal_docker_model as docker;

use super::options::{ServiceOptions, TaskOptions};

/// Objects of a task template that are omitted if empty: parent and name, inner ones first.
const OMITTED: [(&str, &str); 6] = [
    ("/ContainerSpec", "DNSConfig"),
    ("/ContainerSpec", "Healthcheck"),
    ("/Resources", "Limits"),
    ("/Resources", "Reservations"),
    ("", "Resources"),
    ("", "Placement"),
];

/// A service's spec, with the defaults of what it leaves unset.
pub fn service(spec: &ServiceSpec) -> Value {
    let mut document = json!(docker::ServiceSpec::from(spec.clone().with_defaults()));
    document["TaskTemplate"] = spec.task.as_deref().map(task).unwrap_or_default();
    fill(&mut document, "", json!({ "Name": "" }));
    fill(&mut document, "/EndpointSpec", json!({ "Ports": [] }));
    fill(&mut document, "", json!(ServiceOptions::from(spec)));
    for config in ["/UpdateConfig", "/RollbackConfig"] {
        fill(&mut document, config, json!({ "Monitor": 0 }));
        if let Some(ratio) = document.pointer_mut(&format!("{config}/MaxFailureRatio")) {
            *ratio = ratio.as_f64().into();
        }
    }
    document
}

/// A task template, with the defaults of what it leaves unset.
pub fn task(spec: &TaskSpec) -> Value {
    let service = ServiceSpec { task: Some(spec.clone().into()), ..ServiceSpec::default() };
    let mut document = json!(docker::ServiceSpec::from(service.with_defaults()).task);
    fill(&mut document, "", json!({ "ContainerSpec": null }));
    fill(&mut document, "/ContainerSpec", json!({ "Image": "", "Args": [], "Env": [] }));
    fill(&mut document, "/LogDriver", json!({ "Name": "" }));
    if let Some(reserved) = spec.reservations().filter(|it| !it.generic.is_empty()) {
        document["Resources"]["Reservations"]["GenericResources"] = generic(&reserved.generic);
    }
    fill(&mut document, "", json!(TaskOptions::from(spec)));
    for (parent, name) in OMITTED {
        if let Some(Value::Object(fields)) = document.pointer_mut(parent) {
            fields.retain(|key, value| key != name || *value != json!({}));
        }
    }
    document
}

/// The generic resources that a node offers or a service reserves.
pub fn generic(resources: &[GenericResource]) -> Value {
    let resource = |resource| {
        let mut document = json!(resource);
        fill(&mut document, "/DiscreteResourceSpec", json!({ "Value": 0 }));
        document
    };
    docker::generic(resources).into_iter().map(resource).collect()
}

/// Adds the `fields` that the object at `pointer` lacks at any depth, if there is such an object.
pub fn fill(document: &mut Value, pointer: &str, fields: Value) {
    if let (Some(Value::Object(object)), Value::Object(fields)) =
        (document.pointer_mut(pointer), fields)
    {
        for (name, value) in fields {
            fill(object.entry(name).or_insert_with(|| value.clone()), "", value);
        }
    }
}

#[cfg(test)]
mod tests {
    use shoal_api::{
        ContainerSpec, LogDriver, Mount, MountType, Placement, PlacementPreference, ResourceLimits,
        ResourceRequirements, ResourceReservations, ServiceMode, Ulimit,
    };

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
        let port = shoal_api::PortConfig { target_port: 80, publish_mode: 1, ..<_>::default() };
        let expected = json!([{ "Protocol": "tcp", "TargetPort": 80, "PublishMode": "host" }]);
        assert_eq!(json!(docker::ports(&[port])), expected);
    }
}
