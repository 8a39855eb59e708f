//! Counts a service's clients and refusals of the last minutes, in bounded memory.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use shoal_api::{FlowEvent, FlowsResponse, Service};
use shoal_docker_model::human::rfc3339;

/// The counts are kept in slices of time, so that old ones can be forgotten.
const SLICE: Duration = Duration::from_mins(1);
const WINDOW: Duration = Duration::from_mins(5);
/// The clients of one slice, and its kinds of refusals. Further ones are only added up.
const KEYS_MAX: usize = 1_024;
/// Rows of each list in the document.
const ROWS_MAX: usize = 10;
/// The events that are refusals.
const REASONS: [&str; 2] = ["no-task", "refused"];

/// The counts of one service.
#[derive(Default)]
pub struct Tally {
    virtual_ips: Vec<Ipv4Addr>,
    /// Each with its beginning, the oldest first.
    slices: VecDeque<(Instant, Counts)>,
}

#[derive(Default)]
struct Counts {
    /// Of published ports. `None` stands for those beyond the limit.
    clients: BTreeMap<Option<IpAddr>, Connections>,
    refusals: BTreeMap<Cause, Refusals>,
    /// Events that the nodes have left out.
    lost: u64,
}

#[derive(Clone, Copy, Default)]
struct Connections {
    all: u64,
    refused: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Cause {
    reason: &'static str,
    /// What the client connected to. `None` stands for the ports beyond the limit.
    port: Option<u16>,
    is_published: bool,
}

#[derive(Clone, Copy, Default)]
struct Refusals {
    count: u64,
    /// The time and the client of the latest one.
    last: Option<(u64, IpAddr)>,
}

impl Tally {
    /// Notes the service's current virtual IPs.
    pub fn follow(&mut self, service: &Service) {
        let addresses = service.virtual_ips.iter().filter_map(|it| it.address.split('/').next());
        self.virtual_ips = addresses.filter_map(|it| it.parse().ok()).collect();
    }

    /// Counts what a node has logged. The first response begins the time that the counts cover.
    pub fn add(&mut self, response: &FlowsResponse, now: Instant) {
        self.slices.retain(|(began, _)| now - *began < WINDOW);
        if self.slices.back().is_none_or(|(began, _)| now - *began >= SLICE) {
            self.slices.push_back((now, Counts::default()));
        }
        let (_, counts) = self.slices.back_mut().expect("there is a slice now");
        counts.lost = counts.lost.saturating_add(response.lost);
        for event in &response.events {
            counts.add(event, &self.virtual_ips);
        }
    }

    /// The busiest clients and the most frequent refusals. `Seconds` is the time that they cover,
    /// or null if no node has responded.
    pub fn document(&self, now: Instant) -> Value {
        let slices = || self.slices.iter().filter(|(began, _)| now - *began < WINDOW);
        let mut sum = Counts::default();
        for (_, counts) in slices() {
            sum.lost = sum.lost.saturating_add(counts.lost);
            for (client, connections) in &counts.clients {
                sum.clients.entry(*client).or_default().add(*connections);
            }
            for (cause, refusals) in &counts.refusals {
                sum.refusals.entry(*cause).or_default().add(*refusals);
            }
        }
        let connections: u64 = sum.clients.values().map(|it| it.all).sum();
        let refused: u64 = sum.refusals.values().map(|it| it.count).sum();
        let mut clients = Vec::from_iter(sum.clients.iter().filter(|(it, _)| it.is_some()));
        clients.sort_by_key(|(_, it)| Reverse(it.all));
        let clients = clients.iter().take(ROWS_MAX).map(|(address, it)| {
            json!({ "Address": address, "Connections": it.all, "Refused": it.refused })
        });
        let mut refusals = Vec::from_iter(&sum.refusals);
        refusals.sort_by_key(|(_, it)| Reverse(it.count));
        let refusals = refusals.iter().take(ROWS_MAX).map(|(cause, it)| {
            json!({
                "Reason": cause.reason,
                "Port": cause.port,
                "Published": cause.is_published,
                "Count": it.count,
                "LastTime": it.last.map(|(time_ns, _)| rfc3339(time_ns)),
                "LastClient": it.last.map(|(_, client)| client),
            })
        });
        json!({
            "Seconds": slices().next().map(|(began, _)| (now - *began).as_secs()),
            "Connections": connections,
            "Clients": Value::from_iter(clients),
            "Refused": refused,
            "Refusals": Value::from_iter(refusals),
            "Lost": sum.lost,
        })
    }
}

impl Counts {
    /// Nodes are not trusted, so none of an event's text is kept.
    fn add(&mut self, event: &FlowEvent, virtual_ips: &[Ipv4Addr]) {
        let reason = REASONS.into_iter().find(|it| *it == event.event);
        if reason.is_none() && event.event != "accepted" {
            return;
        }
        let Ok(client) = event.client.parse::<SocketAddr>().map(|it| it.ip()) else { return };
        let Ok(destination) = event.destination.parse::<SocketAddr>() else { return };
        // Without a task, an event never names an ingress node.
        let is_published = match reason {
            Some("no-task") => !virtual_ips.iter().any(|it| is_virtual_ip(destination.ip(), *it)),
            _ => !event.ingress_node.is_empty(),
        };
        if is_published {
            let key = within_limit(&self.clients, Some(client), None);
            let connection = Connections { all: 1, refused: reason.is_some().into() };
            self.clients.entry(key).or_default().add(connection);
        }
        if let Some(reason) = reason {
            let cause = Cause { reason, port: Some(destination.port()), is_published };
            let key = within_limit(&self.refusals, cause, Cause { port: None, ..cause });
            let refusal = Refusals { count: 1, last: Some((event.time_ns, client)) };
            self.refusals.entry(key).or_default().add(refusal);
        }
    }
}

impl Connections {
    fn add(&mut self, other: Self) {
        self.all += other.all;
        self.refused += other.refused;
    }
}

impl Refusals {
    fn add(&mut self, other: Self) {
        self.count += other.count;
        self.last = self.last.max(other.last);
    }
}

/// A virtual IPv6 address ends in the IPv4 one.
fn is_virtual_ip(address: IpAddr, virtual_ip: Ipv4Addr) -> bool {
    match address {
        IpAddr::V4(address) => address == virtual_ip,
        IpAddr::V6(address) => address.octets().ends_with(&virtual_ip.octets()),
    }
}

/// Returns `key`, or `rest` if the map has no room for it.
fn within_limit<K: Ord, V>(map: &BTreeMap<K, V>, key: K, rest: K) -> K {
    if map.len() < KEYS_MAX || map.contains_key(&key) { key } else { rest }
}

#[cfg(test)]
mod tests {
    use shoal_api::VirtualIp;

    use super::*;

    fn event(word: &str, client: &str, port: u16, ingress_node: &str) -> FlowEvent {
        FlowEvent {
            event: word.into(),
            client: format!("{client}:40000"),
            destination: format!("192.0.2.1:{port}"),
            ingress_node: ingress_node.into(),
            ..FlowEvent::default()
        }
    }

    fn response(events: impl IntoIterator<Item = FlowEvent>) -> FlowsResponse {
        FlowsResponse { events: events.into_iter().collect(), lost: 0 }
    }

    #[test]
    fn clients_are_those_of_published_ports_and_refusals_are_those_of_all() {
        let (mut tally, now) = (Tally::default(), Instant::now());
        let events = [
            event("accepted", "198.51.100.1", 8080, "n1"),
            event("closed", "198.51.100.1", 8080, "n1"),
            event("accepted", "[2001:db8::1]", 8080, "n1"),
            event("no-task", "[2001:db8::1]", 8080, ""),
            event("refused", "10.0.1.5", 81, ""),
            event("refused", "no address", 81, ""),
        ];
        tally.add(&response(events), now);
        let document = tally.document(now);
        let clients = json!([
            { "Address": "2001:db8::1", "Connections": 2, "Refused": 1 },
            { "Address": "198.51.100.1", "Connections": 1, "Refused": 0 },
        ]);
        assert_eq!(document["Clients"], clients);
        let refusal = |at: usize| {
            json!(["Reason", "Port", "Published", "Count"].map(|it| &document["Refusals"][at][it]))
        };
        assert_eq!(refusal(0), json!(["no-task", 8080, true, 1]));
        assert_eq!(refusal(1), json!(["refused", 81, false, 1]));
    }

    #[test]
    fn a_refusal_at_a_virtual_ip_is_not_of_a_published_port() {
        let (mut tally, now) = (Tally::default(), Instant::now());
        let virtual_ip = VirtualIp { address: "10.0.1.2/24".into(), ..VirtualIp::default() };
        tally.follow(&Service { virtual_ips: vec![virtual_ip], ..Service::default() });
        let to =
            |it: &str| FlowEvent { destination: it.into(), ..event("no-task", "10.0.1.5", 80, "") };
        tally.add(&response(["10.0.1.2:80", "[fd00::a00:102]:80"].map(to)), now);
        let document = tally.document(now);
        assert_eq!([&document["Connections"], &document["Refused"]], [0, 2]);
    }

    #[test]
    fn many_clients_and_ports_take_bounded_memory_and_still_count() {
        let (mut tally, now) = (Tally::default(), Instant::now());
        let client = |port: u16| Ipv4Addr::from(u32::from(port)).to_string();
        tally.add(&response((1..=5_000).map(|it| event("refused", &client(it), it, "n1"))), now);
        let (_, counts) = &tally.slices[0];
        assert_eq!([counts.clients.len(), counts.refusals.len()], [KEYS_MAX + 1; 2]);
        let document = tally.document(now);
        assert_eq!([&document["Connections"], &document["Refused"]], [5_000; 2]);
    }

    #[test]
    fn counts_older_than_the_window_are_forgotten() {
        let (mut tally, began) = (Tally::default(), Instant::now());
        assert_eq!(tally.document(began)["Seconds"], Value::Null);
        for minute in 0..=20 {
            let accepted = event("accepted", "198.51.100.1", 8080, "n1");
            tally.add(&response([accepted]), began + SLICE * minute);
        }
        let document = tally.document(began + SLICE * 20);
        assert_eq!([&document["Seconds"], &document["Connections"]], [240, 5]);
        assert_eq!(tally.slices.len(), 5);
    }
}
