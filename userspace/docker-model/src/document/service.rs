//! The response body of a service.

use serde_json::{Value, json};
use shoal_api::{Service, ServiceStatus, UpdateStatus, VirtualIp};

use super::job::job_status;
use super::object;
use crate::time;
use crate::{ServiceSpec, service_ports};

/// The service.
///
/// * `defaults` - shows what holds where the user said nothing.
#[must_use]
pub fn service(service: &Service, defaults: bool) -> Value {
    let spec = service.spec.clone().unwrap_or_default();
    let spec = ServiceSpec::from(if defaults { spec.with_defaults() } else { spec });
    // Without an address there is nothing to reach, as Docker sees it.
    let is_reached = !service.ports.is_empty() || !service.virtual_ips.is_empty();
    let mut endpoint = json!({ "Spec": if is_reached { json!(spec.endpoint) } else { json!({}) } });
    if !service.ports.is_empty() {
        endpoint["Ports"] = json!(service_ports(service));
    }
    if !service.virtual_ips.is_empty() {
        let shown = |it: &VirtualIp| json!({ "NetworkID": it.network_id, "Addr": it.address });
        endpoint["VirtualIPs"] = service.virtual_ips.iter().map(shown).collect();
    }
    let mut rest = json!({ "Spec": spec, "Endpoint": endpoint });
    if let Some(previous) = &service.previous_spec {
        rest["PreviousSpec"] = json!(ServiceSpec::from(previous.clone()));
    }
    if let Some(update) = service.update_status.as_ref().and_then(update) {
        rest["UpdateStatus"] = update;
    }
    if let Some(job) = &service.job_status {
        rest["JobStatus"] = job_status(job);
    }
    object(&service.id, service.meta.as_ref(), rest)
}

/// How many tasks a service has.
#[must_use]
pub fn status(status: &ServiceStatus) -> Value {
    json!({
        "RunningTasks": status.running_tasks,
        "DesiredTasks": status.desired_tasks,
        "CompletedTasks": status.completed_tasks,
    })
}

/// `None` where there was no update yet.
fn update(status: &UpdateStatus) -> Option<Value> {
    let mut shown = json!({ "State": status.state().word()? });
    let times = [("StartedAt", status.started_at_ns), ("CompletedAt", status.completed_at_ns)];
    for (name, at) in times.into_iter().filter(|(_, at)| *at != 0) {
        shown[name] = time::rfc3339(at).into();
    }
    let message = status.member_wait().unwrap_or_else(|| status.message.clone());
    if !message.is_empty() {
        shown["Message"] = message.into();
    }
    Some(shown)
}
