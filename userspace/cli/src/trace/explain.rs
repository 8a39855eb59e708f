//! `shoal trace --explain`: the way that a client's packet would take by this node.

use anyhow::bail;
use serde_json::{Value, json};
use shoal_api::{Candidate, ExplainRequest, ExplainResponse, Protocol, Task};
use shoal_client::Client;
use shoal_terminal::listing::{Format, short};
use shoal_terminal::output::json_line;

use super::nodes::Nodes;
use crate::{doctor, say};

/// Prints the way.
///
/// # Errors
/// Why the client would not be served, or what the daemon answered.
pub async fn run(client: &Client, (from, to): (&str, &str), format: &Format) -> anyhow::Result<()> {
    let target = to;
    let (to, protocol) = match to.rsplit_once('/') {
        Some((to, "udp")) => (to, Protocol::Udp),
        Some((to, "tcp")) => (to, Protocol::Tcp),
        _ => (to, Protocol::Tcp),
    };
    let request = ExplainRequest {
        client: from.to_owned(),
        destination: to.to_owned(),
        protocol: protocol.into(),
    };
    let nodes = Nodes::read(client).await?;
    let way = client.local().await?.explain(request).await?.into_inner();
    if !way.refusal.is_empty()
        && let Some(args) = doctor::to_virtual_ip(client, (from, target), format).await
    {
        return doctor::run(client, &args).await;
    }
    // Only managers know.
    let tasks = match way.refusal.is_empty() {
        true => client.tasks_and_forwarders(&[], &[]).await.unwrap_or_default(),
        false => Vec::new(),
    };
    let lacks = lacks(&way, &tasks);
    match format {
        Format::Table if way.refusal.is_empty() => {
            say(&text(&way, &nodes));
            if let Some(lacks) = lacks {
                say(&format!("But:       {lacks}\n"));
            }
        }
        Format::Table => {}
        Format::Json => say(&format!("{}\n", json_line(&document(&way, &nodes, lacks)))),
        Format::Template(template) | Format::Columns(template) => {
            say(&format!("{}\n", template.render(&document(&way, &nodes, lacks))));
        }
    }
    if !way.refusal.is_empty() {
        bail!("{from} would not be served at {to}: {}", way.refusal);
    }
    Ok(())
}

fn text(way: &ExplainResponse, nodes: &Nodes) -> String {
    let mut text = format!("Service:   {}, port {} of its tasks\n", way.service, way.target_port);
    for (flag, value) in &way.options {
        text += &format!("Option:    --{flag} {value}\n");
    }
    let ring = if way.local_ring { "this node's local ring" } else { "its ring" };
    text += &match way.slot {
        Some(slot) => format!("Slot:      {slot} of {ring} (hash {:#010x})\n", way.hash),
        None => "Slot:      none: the port maps directly to this task\n".to_owned(),
    };
    for (index, candidate) in way.candidates.iter().enumerate() {
        let role = if index == 0 { "Task:" } else { "Before:" };
        text += &format!("{role:<10} {}\n", place(candidate, nodes));
    }
    if way.candidates.len() > 1 {
        text += "An established connection stays on its original task.\n";
        if way.options.contains_key("affinity") {
            text += "A client with session affinity also stays on its original task.\n";
        }
    }
    text
}

/// What the client's task has not got, such as a process that listens there.
fn lacks<'t>(way: &ExplainResponse, tasks: &'t [Task]) -> Option<&'t str> {
    let id = &way.candidates.first()?.task.as_ref()?.task_id;
    let task = tasks.iter().find(|task| task.id == *id)?;
    let err = &task.status.as_ref()?.err;
    (!err.is_empty()).then_some(err.as_str())
}

/// `web.2 (ID) on n2, via eth0 to 10.0.0.2`.
fn place(candidate: &Candidate, nodes: &Nodes) -> String {
    let task = candidate.task.clone().unwrap_or_default();
    let node = nodes.name(&task.node_id);
    let about = [&[short(&task.task_id).to_owned()], &candidate.traits[..]].concat().join(", ");
    let mut text = format!("{} ({about}) on {node}", task.name);
    if candidate.here {
        let flow = if candidate.remembered { "remembers" } else { "has not seen" };
        text += &format!(", which is this node; it {flow} this flow");
        return text;
    }
    text += &match (candidate.interface.as_str(), candidate.next_hop.as_str()) {
        ("", _) if candidate.encrypted => {
            return text + "; the packet is dropped, since the WireGuard device is missing";
        }
        (device, _) if candidate.encrypted => {
            format!(", encrypted by {device} to {}", candidate.address)
        }
        (interface, hop) if !interface.is_empty() && !hop.is_empty() => {
            format!(", via {interface} to {} (next hop {hop})", candidate.address)
        }
        _ => format!(", at {}, whose next hop is not known yet", candidate.address),
    };
    text + &format!("; the rest of the path can be traced on {node}")
}

fn document(way: &ExplainResponse, nodes: &Nodes, lacks: Option<&str>) -> Value {
    if !way.refusal.is_empty() {
        return json!({ "Served": false, "Refusal": way.refusal });
    }
    let candidate = |candidate: &Candidate| {
        let task = candidate.task.clone().unwrap_or_default();
        let mut object = json!({
            "Backend": candidate.backend,
            "Task": task.name,
            "TaskID": task.task_id,
            "Node": nodes.name(&task.node_id),
            "Here": candidate.here,
            "Traits": candidate.traits,
        });
        if candidate.here {
            object["Remembered"] = candidate.remembered.into();
        } else {
            object["Address"] = candidate.address.clone().into();
            object["Interface"] = candidate.interface.clone().into();
            object["NextHop"] = candidate.next_hop.clone().into();
            object["Encrypted"] = candidate.encrypted.into();
        }
        object
    };
    let (first, others) = way
        .candidates
        .split_first()
        .map_or((Value::Null, &[][..]), |all| (candidate(all.0), all.1));
    json!({
        "Served": true,
        "Service": way.service,
        "TargetPort": way.target_port,
        "Hash": way.hash,
        "Slot": way.slot,
        "LocalRing": way.local_ring,
        "Options": way.options,
        "Backend": first,
        "Problem": lacks.unwrap_or_default(),
        "Alternates": others.iter().map(candidate).collect::<Vec<_>>(),
    })
}

#[cfg(test)]
mod tests {
    use shoal_api::{TaskPlace, TaskStatus};

    use super::*;

    #[test]
    fn a_way_ends_where_this_node_knows_no_more() {
        let candidate = |name: &str, here| Candidate {
            task: Some(TaskPlace { name: name.into(), node_id: "n2".into(), ..<_>::default() }),
            here,
            remembered: here,
            address: "10.0.0.2".into(),
            interface: "eth0".into(),
            next_hop: "02:00:00:00:00:02".into(),
            ..Candidate::default()
        };
        let way = ExplainResponse {
            service: "web".into(),
            target_port: 80,
            slot: Some(17),
            candidates: vec![candidate("web.2", false), candidate("web.1", true)],
            ..ExplainResponse::default()
        };
        let text = text(&way, &Nodes::default());
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines[0], "Service:   web, port 80 of its tasks");
        assert_eq!(lines[1], "Slot:      17 of its ring (hash 0x00000000)");
        assert!(lines[2].ends_with(
            "via eth0 to 10.0.0.2 (next hop 02:00:00:00:00:02); the rest of the path can be \
             traced on n2"
        ));
        assert!(lines[3].starts_with("Before:    web.1") && lines[3].contains("it remembers"));
        assert_eq!(document(&way, &Nodes::default(), None)["Backend"]["Task"], "web.2");
        let status = Some(TaskStatus { err: "nothing listens".into(), ..TaskStatus::default() });
        let deaf = Task { status, ..Task::default() };
        assert_eq!(lacks(&way, &[deaf]), Some("nothing listens"));
        assert_eq!(lacks(&way, &[Task::default()]), None);
    }

    #[test]
    fn an_encrypted_packet_needs_its_device_and_no_next_hop() {
        let by = |device: &str| {
            let (address, interface) = ("10.0.0.2".into(), device.into());
            let candidate = Candidate { address, interface, encrypted: true, ..<_>::default() };
            place(&candidate, &Nodes::default())
        };
        assert!(by("shoal-wg0").contains(", encrypted by shoal-wg0 to 10.0.0.2;"));
        assert!(by("").ends_with("dropped, since the WireGuard device is missing"));
    }
}
