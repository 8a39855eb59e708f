//! A network, as `docker network inspect` shows it.

use serde_json::{Map, Value, json};
use shoal_api::{Network as Stored, Task, TaskState, template};

use crate::time;
use crate::{Ipam, Texts, ipam, object};

/// Docker's name for the number of a network in the packets between nodes.
const VXLAN_ID: &str = "com.docker.network.driver.overlay.vxlanid_list";

object! {
    /// In Docker's order, which users see.
    Network {
        name: String = "Name" always,
        id: String = "Id" always,
        created: String = "Created" always,
        scope: String = "Scope" always,
        driver: String = "Driver" always,
        ipv4: bool = "EnableIPv4",
        ipv6: bool = "EnableIPv6" always,
        ipam: Ipam = "IPAM" always,
        internal: bool = "Internal" always,
        attachable: bool = "Attachable" always,
        ingress: bool = "Ingress" always,
        config_from: ConfigFrom = "ConfigFrom" always,
        config_only: bool = "ConfigOnly" always,
        containers: Option<Texts> = "Containers" always,
        options: Texts = "Options" always,
        labels: Texts = "Labels" always,
    }

    /// Which Shoal's networks do not have.
    ConfigFrom { network: String = "Network" always, }
}

impl Network {
    /// * `knows_ipv4` - whether the client knows the field `EnableIPv4`.
    #[must_use]
    pub fn of(network: &Stored, knows_ipv4: bool) -> Self {
        let spec = network.spec.clone().unwrap_or_default();
        let mut options = spec.options;
        if network.vni != 0 {
            options.insert(VXLAN_ID.into(), network.vni.to_string());
        }
        Self {
            name: spec.name,
            id: network.id.clone(),
            created: time::rfc3339(network.meta.unwrap_or_default().created_at_ns),
            scope: network.scope().into(),
            driver: network.driver().into(),
            ipv4: knows_ipv4,
            ipv6: network.cidr6().is_some(),
            ipam: ipam(network),
            internal: spec.internal,
            ingress: spec.ingress,
            attachable: spec.attachable,
            options,
            labels: spec.labels,
            ..Self::default()
        }
    }
}

/// The name of a task's container: `web.1.ID`, or that of an attached one.
#[must_use]
pub fn container_name(task: &Task) -> String {
    if task.attached_container().is_some() { task.name() } else { template::task_name(task) }
}

/// The id under which its runtime has it: the task's, or that of an engine's container.
#[must_use]
pub fn container_id(task: &Task) -> &str {
    let reported = task.status.as_ref().map(|status| status.container_id.as_str());
    task.attached_container().or(reported).filter(|id| !id.is_empty()).unwrap_or(&task.id)
}

/// The field `Containers`: those of a node's tasks that are on the network.
#[must_use]
pub fn containers<'t>(network: &Stored, tasks: impl Iterator<Item = &'t Task>) -> Value {
    let member = |task: &Task| {
        let is_predefined =
            task.predefined_network().is_some_and(|it| it.network().id == network.id);
        let endpoint =
            task.attachment(&network.id).cloned().or_else(|| is_predefined.then(<_>::default))?;
        let shown = json!({
            "Name": container_name(task),
            "EndpointID": endpoint.backend.to_string(),
            "MacAddress": endpoint.mac,
            "IPv4Address": endpoint.address,
            "IPv6Address": endpoint.address6,
        });
        Some((container_id(task).to_owned(), shown))
    };
    let running = tasks.filter(|it| matches!(it.state(), TaskState::Starting | TaskState::Running));
    let members: Map<_, _> = running.filter_map(member).collect();
    if members.is_empty() || network.is_ingress() { Value::Null } else { members.into() }
}
