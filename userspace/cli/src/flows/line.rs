//! One connection event as a line, and as JSON.

use serde_json::{Value, json};
use shoal_api::{FlowEvent, rfc3339};
use shoal_docker_model::human::{go_duration, rfc3339};

pub const HEADER: &str = "TIME (UTC)    EVENT         CLIENT                 DESTINATION            \
                          INGRESS     TASK              NODE        HANDSHAKE\n";

/// * `node` - the name of the task's node.
pub fn text(event: &FlowEvent, node: &str) -> String {
    let access = event.access.as_ref().map(ToString::to_string);
    let task = if event.task.is_empty() { &event.service } else { &event.task };
    let FlowEvent { time_ns, event, client, destination, ingress_node, handshake_ns, .. } = event;
    let time = rfc3339::instant(*time_ns).strftime("%H:%M:%S%.3f");
    let ingress = if ingress_node.is_empty() { "-" } else { ingress_node };
    let handshake = if *handshake_ns == 0 { String::new() } else { go_duration(*handshake_ns) };
    let last = access.unwrap_or(handshake);
    let line = format!(
        "{time}  {event:<12}  {client:<21}  {destination:<21}  {ingress:<10}  {task:<16}  {node:<10}  {last}"
    );
    line.trim_end().to_owned()
}

pub fn json(event: &FlowEvent, node: &str) -> Value {
    let access = event.access.as_ref();
    json!({
        "Time": rfc3339(event.time_ns),
        "Event": event.event,
        "Client": event.client,
        "Destination": event.destination,
        "IngressNode": event.ingress_node,
        "Service": event.service,
        "Task": event.task,
        "TaskID": event.task_id,
        "Node": node,
        "HandshakeSeconds": (event.handshake_ns != 0).then(|| event.handshake_ns as f64 / 1e9),
        "Protocol": access.map_or("tcp", |it| &it.protocol),
        "SNAT": access.map(|it| &it.snat),
        "Backend": access.map(|it| &it.backend),
        "ReceivedBytes": access.map(|it| it.received_bytes),
        "SentBytes": access.map(|it| it.sent_bytes),
        "DurationSeconds": access.map(|it| it.duration_ns as f64 / 1e9),
        "End": access.map(|it| &it.end),
    })
}
