//! What `inspect` adds to the [documents](document) of the Engine API: Shoal's own fields, and
//! empty ones that scripts rely on.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use shoal_api::{Attachment, Config, FileSpec, Network, Node, Secret, Service, Task};
use shoal_docker_model::document::{self, File, Managers, Roots};
use shoal_tools::overview::Scaling;

use super::spec::{self, fill};

/// An object that can be shown without knowing others.
pub trait Document {
    /// All of it, with Docker's names.
    fn document(&self) -> Value;
}

impl Document for Service {
    fn document(&self) -> Value {
        let mut shown = document::service(self, true);
        for (name, spec) in [("Spec", &self.spec), ("PreviousSpec", &self.previous_spec)] {
            spec.iter().for_each(|it| shown[name] = spec::service(it));
        }
        shown["Endpoint"]["Spec"] = shown["Spec"]["EndpointSpec"].clone();
        fill(&mut shown, "/Endpoint", json!({ "Ports": [] }));
        fill(&mut shown, "/UpdateStatus", json!({ "Message": "" }));
        if self.update_status.as_ref().is_some_and(|it| it.stable_version != 0) {
            fill(&mut shown, "/UpdateStatus", json!({ "Canary": true }));
        }
        if let Some(scaling) = &self.last_scaling {
            shown["LastScaling"] = json!(Scaling::from(scaling));
        }
        // Runs count from 1 here, and from 0 in Docker.
        if let Some(job) = &self.job_status {
            shown["JobStatus"]["JobIteration"]["Index"] = job.iteration.into();
        }
        shown
    }
}

/// A task, also with its endpoint on the ingress network, which comes last.
pub fn task(task: &Task, networks: &BTreeMap<String, Network>) -> Value {
    let mut shown = document::task(task, networks);
    let container = json!({ "ContainerID": "", "PID": task.status.as_ref().map_or(0, |it| it.pid), "ExitCode": 0 });
    fill(&mut shown, "", json!({ "Name": task.name(), "Slot": 0, "NodeID": "" }));
    fill(&mut shown, "/Status", json!({ "ContainerStatus": container }));
    shown["Spec"] = task.spec.as_deref().map(spec::task).unwrap_or_default();
    let mut attachments = Vec::from_iter(&task.attachments);
    attachments.sort_by_key(|it| networks.get(&it.network_id).is_some_and(Network::is_ingress));
    let attachment = |it: &Attachment| {
        let mut shown = document::attachment(it, networks);
        shown["MacAddress"] = it.mac.as_str().into();
        shown
    };
    shown["NetworksAttachments"] = attachments.into_iter().map(attachment).collect();
    if let Some(traffic) = task.traffic() {
        shown["Status"]["Traffic"] = traffic.into();
    }
    if !task.generic.is_empty() {
        shown["AssignedGenericResources"] = spec::generic(&task.generic);
    }
    if task.job_iteration != 0 {
        shown["JobIteration"]["Index"] = task.job_iteration.into();
    }
    shown
}

/// A node, as the store has it and the leader sees it.
pub fn node(node: &Node, managers: &Managers, roots: &Roots) -> Value {
    let mut shown = document::node(node, managers, roots);
    let name = node.spec.as_ref().map_or("", |it| &it.name);
    fill(&mut shown, "", json!({ "Spec": { "Name": name }, "Status": { "Message": "" } }));
    if let Some(it) = node.description.as_ref().filter(|it| !it.runtime.is_empty()) {
        shown["Description"]["Engine"]["Runtime"] = it.runtime.as_str().into();
    }
    shown
}

impl Document for Network {
    fn document(&self) -> Value {
        document::object(&self.id, self.meta.as_ref(), json!(document::Network::of(self, true)))
    }
}

impl Document for Secret {
    fn document(&self) -> Value {
        let spec = FileSpec { data: <_>::default(), ..self.spec.clone().unwrap_or_default() };
        json!(File::of(&self.id, self.meta.as_ref(), &spec))
    }
}

impl Document for Config {
    fn document(&self) -> Value {
        json!(File::of(&self.id, self.meta.as_ref(), &self.spec.clone().unwrap_or_default()))
    }
}

#[cfg(test)]
mod tests {
    use shoal_api::{
        ContainerSpec, EndpointSpec, JobStatus, Meta, PortConfig, Protocol, ServiceSpec, TaskSpec,
        TaskState, TaskStatus, UpdateState, UpdateStatus,
    };

    use super::*;

    #[test]
    fn a_service_shows_defaults_and_both_port_lists() {
        let port = |published_port| PortConfig {
            protocol: Protocol::Tcp.into(),
            target_port: 80,
            published_port,
            ..PortConfig::default()
        };
        let service = Service {
            id: "s".into(),
            meta: Some(Meta { version: 9, ..Meta::default() }),
            spec: Some(ServiceSpec {
                name: "web".into(),
                replicas: 3,
                task: Some(
                    TaskSpec {
                        container: Some(ContainerSpec {
                            image: "rootfs:/".into(),
                            ..ContainerSpec::default()
                        }),
                        ..TaskSpec::default()
                    }
                    .into(),
                ),
                endpoint: Some(EndpointSpec { ports: vec![port(0)], ..EndpointSpec::default() }),
                ..ServiceSpec::default()
            }),
            ports: vec![port(30_000)],
            ..Service::default()
        };
        let document = service.document();
        assert_eq!(document["Version"]["Index"], 9);
        assert_eq!(document["Spec"]["Mode"]["Replicated"]["Replicas"], 3);
        let template = &document["Spec"]["TaskTemplate"];
        assert_eq!(template["ContainerSpec"]["StopGracePeriod"], 10_000_000_000u64);
        assert_eq!(template["RestartPolicy"]["Delay"], 5_000_000_000u64);
        assert_eq!(document["Endpoint"]["Ports"][0]["PublishedPort"], 30_000);
        assert_eq!(document["Endpoint"]["Spec"]["Ports"][0].get("PublishedPort"), None);
    }

    #[test]
    fn a_task_shows_an_error_only_when_there_is_one() {
        let mut task = Task {
            service_name: "web".into(),
            slot: 2,
            status: Some(TaskStatus { state: TaskState::Running.into(), ..TaskStatus::default() }),
            ..Task::default()
        };
        let document = super::task(&task, &BTreeMap::new());
        assert_eq!(document["Status"]["State"], "running");
        assert_eq!(document["Status"].get("Err"), None);
        assert_eq!(document["Name"], "web.2");
        task.status = Some(TaskStatus { err: "boom".into(), ..TaskStatus::default() });
        assert_eq!(super::task(&task, &BTreeMap::new())["Status"]["Err"], "boom");
    }

    #[test]
    fn an_update_and_a_job_are_shown_when_there_are_any() {
        let spec = || ServiceSpec { name: "web".into(), ..ServiceSpec::default() };
        let mut service = Service { spec: Some(spec()), ..Service::default() };
        service.update_status = Some(UpdateStatus::default());
        let document = service.document();
        for name in ["PreviousSpec", "UpdateStatus", "JobStatus"] {
            assert_eq!(document.get(name), None, "{name}");
        }
        service.previous_spec = Some(spec());
        service.job_status =
            Some(JobStatus { iteration: 3, started_at_ns: 1_000_000_000, ..<_>::default() });
        service.update_status = Some(UpdateStatus {
            state: UpdateState::Paused.into(),
            started_at_ns: 1_000_000_000,
            message: "why".into(),
            ..UpdateStatus::default()
        });
        let document = service.document();
        assert_eq!(document["PreviousSpec"]["Name"], "web");
        let status =
            json!({ "State": "paused", "Message": "why", "StartedAt": "1970-01-01T00:00:01Z" });
        assert_eq!(document["UpdateStatus"], status);
        assert_eq!(document["JobStatus"]["JobIteration"]["Index"], 3);
    }

    #[test]
    fn a_task_shows_the_ports_of_its_node() {
        let port = |publish_mode| PortConfig {
            target_port: 80,
            published_port: 8080,
            publish_mode,
            ..PortConfig::default()
        };
        let task = Task { ports: vec![port(0), port(1)], job_iteration: 2, ..Task::default() };
        let document = super::task(&task, &BTreeMap::new());
        let ports = &document["Status"]["PortStatus"]["Ports"];
        assert_eq!(
            (ports.as_array().unwrap().len(), &ports[0]["PublishMode"]),
            (1, &json!("host"))
        );
        assert_eq!(document["JobIteration"]["Index"], 2);
        assert_eq!(
            super::task(&Task::default(), &BTreeMap::new())["Status"]["PortStatus"],
            json!({})
        );
    }

    #[test]
    fn a_network_with_ipv6_shows_both_subnets() {
        let mut network = Network {
            subnet: "10.1.0.0/24".into(),
            gateway: "10.1.0.1/24".into(),
            ..Network::default()
        };
        let four = json!({ "Subnet": "10.1.0.0/24", "Gateway": "10.1.0.1" });
        let document = network.document();
        assert_eq!(
            (&document["EnableIPv6"], &document["IPAM"]["Config"]),
            (&json!(false), &json!([four]))
        );
        network.subnet6 = "fd00:1::/64".into();
        let six = json!({ "Subnet": "fd00:1::/64", "Gateway": "fd00:1::a01:1" });
        let document = network.document();
        assert_eq!(
            (&document["EnableIPv6"], &document["IPAM"]["Config"]),
            (&json!(true), &json!([four, six]))
        );
    }
}
