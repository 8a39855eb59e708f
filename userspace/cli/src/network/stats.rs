//! `shoal network stats`: how much went through this node, by service and task, or by reason.
//!
//! Since the data plane was loaded first, or in an interval. Replies are not counted by service:
//! they do not all come by the node that was asked.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::bail;
use serde_json::Value;
use shoal_api::{Counter, ReasonCount, TaskTraffic, TrafficRequest, TrafficResponse};
use shoal_client::{Client, NAME_LOOKUP_TIMEOUT};
use shoal_docker_model::human::{bytes, natural, parse_duration};
use shoal_terminal::listing::{Listing, Output, short};
use shoal_terminal::say;
use tokio::time::timeout;

/// Flags and arguments of `shoal network stats`.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  shoal network stats web
  shoal network stats --interval 10s
  shoal network stats --reasons --format '{{.Name}} {{.Packets}}'")]
pub struct Args {
    /// Count packets by verdict reason, and explain each reason.
    #[arg(long, conflicts_with = "services")]
    reasons: bool,
    /// Measure over this interval instead of showing totals.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    interval: Option<Duration>,
    #[command(flatten)]
    output: Output,
    /// Service names [default: all].
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

const COLUMNS: &[(&str, &str)] = &[
    ("KIND", "Kind"),
    ("NAME", "Name"),
    ("INTERFACE", "Interface"),
    ("PACKETS IN", "PacketsIn"),
    ("BYTES IN", "BytesIn"),
    ("PACKETS OUT", "PacketsOut"),
    ("BYTES OUT", "BytesOut"),
];

const REASONS: &[(&str, &str)] = &[
    ("REASON", "Name"),
    ("DROPS", "Drops"),
    ("PACKETS", "Packets"),
    ("BYTES", "Bytes"),
    ("MEANING", "Meaning"),
];

/// Prints the counters.
///
/// # Errors
/// A service that this node does not know, or what the daemon answered.
pub async fn run(client: &Client, args: Args) -> anyhow::Result<()> {
    let mut local = client.local().await?;
    let mut traffic = local.traffic(TrafficRequest {}).await?.into_inner();
    if let Some(interval) = args.interval {
        tokio::time::sleep(interval).await;
        let now = local.traffic(TrafficRequest {}).await?.into_inner();
        traffic = since(&traffic, now);
    }
    name(client, &mut traffic).await;
    let listing =
        if args.reasons { reasons(&traffic.reasons) } else { amounts(&traffic, &args.services)? };
    say(&listing.render(&args.output));
    Ok(())
}

/// Names the tasks that are on no network, which a manager knows alone.
async fn name(client: &Client, traffic: &mut TrafficResponse) {
    let nameless = |it: &TaskTraffic| it.task.as_ref().is_none_or(|task| task.name.is_empty());
    if !traffic.tasks.iter().any(nameless) {
        return;
    }
    // Elsewhere their ids must do.
    let Ok(Ok(tasks)) = timeout(NAME_LOOKUP_TIMEOUT, client.tasks_and_forwarders(&[], &[])).await
    else {
        return;
    };
    for place in traffic.tasks.iter_mut().filter_map(|it| it.task.as_mut()) {
        if let Some(task) = tasks.iter().find(|task| task.id == place.task_id) {
            (place.name, place.service) = (task.name(), task.service_name.clone());
        }
    }
}

/// What was counted between the two. Who was not there before began with nothing.
fn since(before: &TrafficResponse, mut now: TrafficResponse) -> TrafficResponse {
    let services: BTreeMap<_, _> = before.services.iter().map(|it| (&it.name, it)).collect();
    for service in &mut now.services {
        if let Some(before) = services.get(&service.name) {
            service.packets = service.packets.saturating_sub(before.packets);
            service.bytes = service.bytes.saturating_sub(before.bytes);
        }
    }
    let reasons: BTreeMap<_, _> = before.reasons.iter().map(|it| (&it.name, it)).collect();
    for reason in &mut now.reasons {
        if let Some(before) = reasons.get(&reason.name) {
            reason.packets = reason.packets.saturating_sub(before.packets);
            reason.bytes = reason.bytes.saturating_sub(before.bytes);
        }
    }
    now.reasons.retain(|reason| reason.packets > 0);
    for task in &mut now.tasks {
        let same = |it: &&TaskTraffic| (&it.task, &it.interface) == (&task.task, &task.interface);
        if let Some(before) = before.tasks.iter().find(same) {
            task.received_packets = task.received_packets.saturating_sub(before.received_packets);
            task.received_bytes = task.received_bytes.saturating_sub(before.received_bytes);
            task.sent_packets = task.sent_packets.saturating_sub(before.sent_packets);
            task.sent_bytes = task.sent_bytes.saturating_sub(before.sent_bytes);
        }
    }
    now
}

fn amounts(traffic: &TrafficResponse, wanted: &[String]) -> anyhow::Result<Listing> {
    let is_wanted = |service: &String| wanted.is_empty() || wanted.contains(service);
    let task = |it: &TaskTraffic| it.task.clone().unwrap_or_default();
    let known = |word: &&String| {
        traffic.services.iter().any(|it| it.name == **word)
            || traffic.tasks.iter().any(|it| task(it).service == **word)
    };
    if let Some(unknown) = wanted.iter().find(|word| !known(word)) {
        bail!("no service {unknown} publishes a port or has a task on this node");
    }
    let mut listing = Listing::new(COLUMNS);
    for Counter { name, packets, bytes: count } in &traffic.services {
        if is_wanted(name) {
            let none = || "-".to_owned();
            let amounts = [packets.to_string(), bytes(*count), none(), none()];
            let cells = ["service".to_owned(), name.clone(), none()].into_iter().chain(amounts);
            let exact = numbers(&[("PacketsIn", *packets), ("BytesIn", *count)]);
            listing.push(name, cells.collect(), exact);
        }
    }
    let mut tasks: Vec<_> = traffic.tasks.iter().collect();
    tasks.sort_by(|a, b| natural(&task(a).name, &task(b).name));
    for it in tasks {
        let task = task(it);
        if is_wanted(&task.service) {
            let name = if task.name.is_empty() { short(&task.task_id) } else { task.name.clone() };
            let cells = vec![
                "task".to_owned(),
                name,
                it.interface.clone(),
                it.received_packets.to_string(),
                bytes(it.received_bytes),
                it.sent_packets.to_string(),
                bytes(it.sent_bytes),
            ];
            let mut exact = numbers(&[
                ("PacketsIn", it.received_packets),
                ("BytesIn", it.received_bytes),
                ("PacketsOut", it.sent_packets),
                ("BytesOut", it.sent_bytes),
            ]);
            exact.push(("TaskID", task.task_id.clone().into()));
            listing.push(&task.task_id, cells, exact);
        }
    }
    Ok(listing)
}

fn reasons(counted: &[ReasonCount]) -> Listing {
    let mut listing = Listing::new(REASONS);
    for it in counted {
        let drops = if it.drops { "yes" } else { "" };
        let (packets, size) = (it.packets.to_string(), bytes(it.bytes));
        let cells = [it.name.as_str(), drops, &packets, &size, &it.meaning];
        let mut exact = numbers(&[("Packets", it.packets), ("Bytes", it.bytes)]);
        exact.push(("Drops", it.drops.into()));
        listing.push(&it.name, cells.map(str::to_owned).into(), exact);
    }
    listing
}

/// For programs, which want no units.
fn numbers(numbers: &[(&'static str, u64)]) -> Vec<(&'static str, Value)> {
    numbers.iter().map(|(key, number)| (*key, (*number).into())).collect()
}

#[cfg(test)]
mod tests {
    use shoal_api::TaskPlace;

    use super::*;

    fn traffic(packets: u64) -> TrafficResponse {
        let task = TaskPlace { name: "db.1".into(), service: "db".into(), ..<_>::default() };
        TrafficResponse {
            services: vec![Counter { name: "web".into(), packets, bytes: 2048 }],
            tasks: vec![TaskTraffic {
                task: Some(task),
                interface: "eth0".into(),
                received_packets: packets,
                ..TaskTraffic::default()
            }],
            reasons: vec![ReasonCount { name: "tc_refused".into(), packets, ..<_>::default() }],
        }
    }

    fn render(listing: &Listing) -> String {
        listing.render(&Output { format: "json".parse().unwrap(), quiet: false })
    }

    #[test]
    fn a_service_has_what_came_and_a_task_both_ways() {
        let all = render(&amounts(&traffic(7), &[]).unwrap());
        assert!(all.contains("\"BytesIn\":2048") && all.contains("\"PacketsOut\":\"-\""), "{all}");
        let one = render(&amounts(&traffic(7), &["db".to_owned()]).unwrap());
        assert!(one.contains("db.1") && !one.contains("web"), "{one}");
        let refused = amounts(&traffic(7), &["nope".to_owned()]).map(|_| ()).unwrap_err();
        assert!(refused.to_string().starts_with("no service nope"), "{refused}");
    }

    #[test]
    fn an_interval_has_only_what_was_counted_in_it() {
        let between = since(&traffic(7), traffic(10));
        assert_eq!((between.services[0].packets, between.services[0].bytes), (3, 0));
        assert_eq!(between.tasks[0].received_packets, 3);
        assert_eq!(between.reasons[0].packets, 3);
        assert!(since(&traffic(7), traffic(7)).reasons.is_empty());
    }
}
