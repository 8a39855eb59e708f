//! A task, with the networks that it is on.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use shoal_api::{Attachment, Network, PortConfig, Task};

use super::job::iteration;
use super::object;
use crate::time;
use crate::{TaskSpec, generic, ipam, ports};

/// The task.
///
/// * `networks` - those of the cluster by id: proxies look up there which address is on which.
#[must_use]
pub fn task(task: &Task, networks: &BTreeMap<String, Network>) -> Value {
    let status = task.status.clone().unwrap_or_default();
    let own: Vec<PortConfig> = task.ports.iter().filter(|port| port.is_host()).copied().collect();
    let mut shown = json!({
        "Timestamp": time::rfc3339(status.timestamp_ns),
        "State": status.state().word(),
        "Message": status.message,
        "PortStatus": if own.is_empty() { json!({}) } else { json!({ "Ports": ports(&own) }) },
    });
    if !status.err.is_empty() {
        shown["Err"] = status.err.into();
    }
    if !status.container_id.is_empty() || status.exit_code.is_some() {
        shown["ContainerStatus"] = json!({
            "ContainerID": status.container_id,
            "PID": status.pid,
            "ExitCode": status.exit_code.unwrap_or(0),
        });
    }
    let spec = task.spec.as_deref().cloned().map(TaskSpec::from).unwrap_or_default();
    let mut rest = json!({
        "Labels": {},
        "Spec": spec,
        "ServiceID": task.service_id,
        "Status": shown,
        "DesiredState": task.desired_state().word(),
    });
    if task.slot != 0 {
        rest["Slot"] = task.slot.into();
    }
    if !task.node_id.is_empty() {
        rest["NodeID"] = task.node_id.as_str().into();
    }
    // Proxies take any address that they find here, and none on the ingress network answers them.
    let is_ingress =
        |id: &str| networks.get(id).and_then(|it| it.spec.as_ref()).is_some_and(|it| it.ingress);
    let reached = task.attachments.iter().filter(|it| !is_ingress(&it.network_id));
    let reached: Vec<Value> = reached.map(|it| attachment(it, networks)).collect();
    if !reached.is_empty() {
        rest["NetworksAttachments"] = reached.into();
    }
    if !task.generic.is_empty() {
        rest["GenericResources"] = json!(generic(&task.generic));
    }
    if task.job_iteration != 0 {
        rest["JobIteration"] = iteration(task.job_iteration);
    }
    object(&task.id, task.meta.as_ref(), rest)
}

/// One entry of `NetworksAttachments`.
#[must_use]
pub fn attachment(attachment: &Attachment, networks: &BTreeMap<String, Network>) -> Value {
    let both = [&attachment.address, &attachment.address6];
    let addresses: Vec<_> = both.into_iter().filter(|address| !address.is_empty()).collect();
    let network = match networks.get(&attachment.network_id) {
        Some(network) => of_task(network),
        None => json!({ "ID": attachment.network_id }),
    };
    json!({ "Network": network, "Addresses": addresses })
}

/// Tasks have networks in another form than `/networks` has them.
fn of_task(network: &Network) -> Value {
    let spec = network.spec.clone().unwrap_or_default();
    let ipam = ipam(network);
    let mut shown = json!({
        "Name": spec.name,
        "Labels": spec.labels,
        "DriverConfiguration": { "Name": "overlay" },
        "Scope": "swarm",
    });
    for (name, value) in [("Internal", spec.internal), ("Ingress", spec.ingress)] {
        if value {
            shown[name] = value.into();
        }
    }
    let rest = json!({
        "Spec": shown,
        "DriverState": { "Name": "overlay" },
        "IPAMOptions": { "Driver": { "Name": "default" }, "Configs": ipam.config },
    });
    object(&network.id, network.meta.as_ref(), rest)
}
