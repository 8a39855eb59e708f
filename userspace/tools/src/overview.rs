//! The leader's overview as JSON, for `shoal top --format` and the dashboard.
//!
//! Figures are plain numbers: seconds, bytes, cores, and rates per second. `null` means unknown.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use shoal_api::{
    DropSample, HistoryPoint, NodeOverview, OverviewResponse, ServiceOverview, TaskOverview,
    TaskState, Usage,
};
use shoal_docker_model::human::rfc3339;
use shoal_terminal::ports;

/// The autoscaler's latest change to a service.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Scaling {
    /// When it happened, in RFC 3339.
    pub time: String,
    /// The replicas before.
    pub from: u64,
    /// The replicas after.
    pub to: u64,
    /// The measurement that caused it.
    pub reason: String,
}

impl From<&shoal_api::Scaling> for Scaling {
    fn from(it: &shoal_api::Scaling) -> Self {
        Self { time: rfc3339(it.at_ns), from: it.from, to: it.to, reason: it.reason.clone() }
    }
}

/// The whole overview.
pub(crate) fn cluster(overview: &OverviewResponse) -> Value {
    let counts = overview.counts.unwrap_or_default();
    let drop = |DropSample { reason, packets, total }: &DropSample| {
        let known = shoal_datapath::Reason::ALL.iter().find(|it| it.name() == reason);
        let meaning = known.map(|it| it.meaning());
        json!({ "Reason": reason, "Meaning": meaning, "Packets": packets, "Total": total })
    };
    json!({
        "Time": rfc3339(overview.time_ns),
        "Counts": {
            "Nodes": counts.nodes,
            "ReadyNodes": counts.ready_nodes,
            "ReportingNodes": counts.reporting_nodes,
            "Services": counts.services,
            "DegradedServices": counts.degraded_services,
            "RunningTasks": counts.running_tasks,
        },
        "Matching": {
            "Services": overview.matching_services,
            "Nodes": overview.matching_nodes,
            "Tasks": overview.matching_tasks,
        },
        "Usage": overview.usage.as_ref().map(usage),
        "History": history(&overview.history),
        "Drops": Value::from_iter(overview.drops.iter().map(drop)),
        "Services": Value::from_iter(overview.services.iter().map(|it| {
            let mut document = service(it);
            document["History"] = history(&it.history);
            document["Labels"] = json!(it.labels);
            document["PreviousImage"] = json!(it.previous_image);
            document
        })),
        "Nodes": Value::from_iter(overview.nodes.iter().map(|it| {
            let mut document = node(it);
            document["TaskList"] = it.tasks.iter().map(task).collect();
            document
        })),
        "Tasks": Value::from_iter(overview.tasks.iter().map(task)),
    })
}

pub(crate) fn service(service: &ServiceOverview) -> Value {
    let update = service.update.as_ref().and_then(|status| {
        Some(json!({
            "State": status.state().word()?,
            "Unfinished": status.state().is_unfinished(),
            "Canary": status.stable_version != 0,
            "Message": status.message,
            "OutdatedTasks": service.outdated_tasks,
        }))
    });
    let autoscale = service.autoscale.as_ref().map(|it| {
        json!({
            "Min": it.min(),
            "Max": it.max_replicas,
            "Targets": Value::from_iter(it.targets.iter().map(ToString::to_string)),
            "LastScaling": service.last_scaling.as_ref().map(Scaling::from),
        })
    });
    json!({
        "ID": service.id,
        "Name": service.name,
        "Mode": service.mode().word(),
        "Image": service.image,
        "Ports": ports::show(&service.ports),
        "RunningTasks": service.running_tasks,
        "DesiredTasks": service.desired_tasks,
        "Backends": service.backends.map(|it| json!({ "Ready": it.ready, "Total": it.total })),
        "Usage": service.usage.as_ref().map(usage),
        "IngressPackets": service.ingress.as_ref().map(|it| it.packets),
        "IngressBytes": service.ingress.as_ref().map(|it| it.bytes),
        "Update": update,
        "Autoscale": autoscale,
        "Options": service.options,
    })
}

pub(crate) fn node(node: &NodeOverview) -> Value {
    let host = node.host.map(|host| {
        json!({ "CPU": host.cpu, "MemoryBytes": host.memory_bytes, "FlowTableFill": host.flow_table_fill })
    });
    json!({
        "ID": node.id,
        "Name": node.name,
        "Role": role(node),
        "State": node.state().word(),
        "Availability": node.availability().word(),
        "Addr": node.addr,
        "Weight": node.weight,
        "CPUs": node.nano_cpus as f64 / 1e9,
        "MemoryBytes": node.memory_bytes,
        "Tasks": node.task_count,
        "Usage": node.usage.as_ref().map(usage),
        "IngressPackets": node.ingress.as_ref().map(|it| it.packets),
        "IngressBytes": node.ingress.as_ref().map(|it| it.bytes),
        "Drops": node.host.map(|_| node.drops),
        "Host": host,
    })
}

pub(crate) fn role(node: &NodeOverview) -> &'static str {
    if node.is_leader { "leader" } else { node.role().word() }
}

pub(crate) fn task(task: &TaskOverview) -> Value {
    json!({
        "ID": task.id,
        "Name": task.name,
        "ServiceID": task.service_id,
        "Service": task.service_name,
        "NodeID": task.node_id,
        "Node": task.node_name,
        "State": state(task),
        "Error": task.error,
        "Outdated": task.is_outdated,
        "Canary": task.is_canary,
        "Traffic": task.traffic,
        "Usage": task.usage.as_ref().map(usage),
    })
}

/// What a task does now, in one word.
pub(crate) fn state(task: &TaskOverview) -> &'static str {
    match task.state() {
        _ if task.is_lost => "lost",
        _ if task.desired_state() > TaskState::Complete => "stopping",
        TaskState::New | TaskState::Pending => "pending",
        TaskState::Running => "running",
        _ => "starting",
    }
}

fn usage(usage: &Usage) -> Value {
    json!({
        "Rate": usage.accepted,
        "Open": usage.open,
        "Failures": usage.failures(),
        "Refused": usage.refused,
        "TaskResets": usage.task_resets,
        "ClientResets": usage.client_resets,
        "HandshakeSeconds": usage.mean_handshake(),
        "RetransmitRatio": usage.retransmit_ratio(),
        "ReceivedBytes": usage.received_bytes,
        "SentBytes": usage.sent_bytes,
        "CPU": usage.cpu,
        "MemoryBytes": usage.memory_bytes,
    })
}

fn history(points: &[HistoryPoint]) -> Value {
    let point = |point: &HistoryPoint| {
        json!({
            "Seconds": point.time_ns / 1_000_000_000,
            "Rate": point.accepted,
            "Open": point.open,
            "Failures": point.failures,
            "Bytes": point.bytes,
            "CPU": point.cpu,
            "HandshakeSeconds": point.handshake_seconds,
        })
    };
    points.iter().map(point).collect()
}
