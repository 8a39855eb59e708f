//! A traced packet as a line, for people or for programs.

use serde_json::{Map, Value};
use shoal_api::{PacketEnds, TraceEvent};
use shoal_docker_model::human::rfc3339;

use super::nodes::Nodes;

/// What stands above the lines.
pub const HEADER: &str = "TIME             HOOK         PACKET\n";

/// `10.0.0.9:4000 → 10.0.0.1:8080`.
fn way(ends: &PacketEnds) -> String {
    match (ends.source.as_str(), ends.destination.as_str()) {
        ("", _) | (_, "") => String::new(),
        (source, destination) => format!("{source} → {destination}"),
    }
}

/// The line that people read.
pub fn text(event: &TraceEvent, nodes: &Nodes) -> String {
    let came = event.came.clone().unwrap_or_default();
    let packet = [came.protocol.as_str(), came.note.as_str(), &way(&came)]
        .into_iter()
        .filter(|part| !part.is_empty())
        .collect::<Vec<_>>()
        .join(" ");
    let (name, meaning) = event
        .reasons
        .first()
        .map_or(("", ""), |reason| (reason.name.as_str(), reason.meaning.trim_end_matches('.')));
    let dropped = if event.dropped { "DROPPED " } else { "" };
    let mut line = format!("{} {:<12} {packet}  {dropped}{name}", time(event.time_ns), event.hook);
    let details = details(event, nodes).join(", ");
    if !details.is_empty() {
        line += &format!(": {details}");
    }
    line + &format!(" ({meaning})")
}

/// Who has to do with the packet, as far as this node knows.
fn details(event: &TraceEvent, nodes: &Nodes) -> Vec<String> {
    let mut details = Vec::new();
    let there = event.task.as_ref().map_or("", |task| &task.node_id);
    if let Some(task) = &event.task {
        details.push(format!("task {} on {}", task.name, nodes.name(there)));
    }
    if let Some(slot) = event.slot {
        details.push(format!("slot {slot}"));
    }
    if let Some(left) = &event.left {
        details.push(format!("now {}", way(left)));
    }
    if !event.from_node.is_empty() && event.from_node != there {
        details.push(format!("from {}", nodes.name(&event.from_node)));
    }
    // What becomes of it there, this node does not know.
    if event.to_node.is_empty() {
        if !event.to_interface.is_empty() {
            details.push(format!("into {}", event.to_interface));
        }
    } else if event.to_node == there {
        details.push("continues there".to_owned());
    } else {
        details.push(format!("continues on node {}", nodes.name(&event.to_node)));
    }
    details.extend(event.reasons.iter().skip(1).map(|reason| reason.name.clone()));
    details
}

/// Time of day in UTC, to the microsecond.
fn time(ns: u64) -> String {
    let second = rfc3339(ns - ns % 1_000_000_000);
    let of_day = second.split_once('T').map_or("", |(_, time)| time.trim_end_matches('Z'));
    format!("{of_day}.{:06}Z", ns % 1_000_000_000 / 1_000)
}

/// The object that programs read; what is not known is not there.
pub fn json(event: &TraceEvent, nodes: &Nodes) -> Value {
    let (came, left) = (event.came.clone().unwrap_or_default(), event.left.clone());
    let left = left.unwrap_or_default();
    let task = event.task.clone().unwrap_or_default();
    let node = |id: &str| if id.is_empty() { String::new() } else { nodes.name(id) };
    let (first, others) = event
        .reasons
        .split_first()
        .map_or((None, &[][..]), |(first, others)| (Some(first.clone()), others));
    let first = first.unwrap_or_default();
    let texts = [
        ("Time", rfc3339(event.time_ns)),
        ("Hook", event.hook.clone()),
        ("Interface", event.interface.clone()),
        ("Protocol", came.protocol),
        ("Source", came.source),
        ("Destination", came.destination),
        ("Note", came.note),
        ("NewSource", left.source),
        ("NewDestination", left.destination),
        ("Reason", first.name),
        ("Meaning", first.meaning),
        ("Task", task.name),
        ("TaskID", task.task_id),
        ("TaskNode", node(&task.node_id)),
        ("Service", task.service),
        ("FromNode", node(&event.from_node)),
        ("ToNode", node(&event.to_node)),
        ("ToInterface", event.to_interface.clone()),
    ];
    let texts = texts.into_iter().filter(|(_, text)| !text.is_empty());
    let mut object: Map<String, Value> =
        texts.map(|(key, text)| (key.to_owned(), text.into())).collect();
    object.insert("Bytes".into(), event.bytes.into());
    object.insert("Dropped".into(), event.dropped.into());
    if let Some(slot) = event.slot {
        object.insert("Slot".into(), slot.into());
    }
    if !others.is_empty() {
        let names = others.iter().map(|reason| reason.name.as_str().into()).collect();
        object.insert("OtherReasons".into(), Value::Array(names));
    }
    object.into()
}

#[cfg(test)]
mod tests {
    use shoal_api::{ReasonCount, TaskPlace};

    use super::*;

    #[test]
    fn a_line_says_who_what_and_why_and_where_it_goes_on() {
        let reason = ReasonCount {
            name: "xdp_forwarded".into(),
            meaning: "XDP sent it on to the node of its backend.".into(),
            ..ReasonCount::default()
        };
        let came = PacketEnds {
            protocol: "tcp".into(),
            source: "10.0.0.9:4000".into(),
            destination: "10.0.0.1:8080".into(),
            note: "S".into(),
        };
        let task = TaskPlace { name: "web.2".into(), node_id: "abc".into(), ..<_>::default() };
        let event = TraceEvent {
            time_ns: 1_766_000_000_000_001_000,
            hook: "ingress_xdp".into(),
            interface: "eth0".into(),
            came: Some(came),
            reasons: vec![reason],
            task: Some(task),
            slot: Some(17),
            to_node: "abc".into(),
            ..TraceEvent::default()
        };
        let nodes = Nodes([("abc".to_owned(), "n2".to_owned())].into());
        assert_eq!(
            text(&event, &nodes),
            "19:33:20.000001Z ingress_xdp  tcp S 10.0.0.9:4000 → 10.0.0.1:8080  xdp_forwarded: task \
             web.2 on n2, slot 17, continues there (XDP sent it on to the node of its backend)"
        );
        let object = json(&event, &nodes);
        assert_eq!((&object["Task"], &object["ToNode"]), (&"web.2".into(), &"n2".into()));
        assert_eq!(object.get("NewSource"), None);
        let dropped = TraceEvent { dropped: true, ..event };
        assert!(text(&dropped, &nodes).contains("  DROPPED xdp_forwarded"));
    }
}
