//! Random policies and random packets, with what the text of the rules means for each packet.
//!
//! The tables come from the real parsers and the real compiler. The meaning shares no code with
//! them.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use shoal_api::assignment_change::Item;
use shoal_api::policy::{CLUSTER_NUMBER, Caller, allow_list, egress_list};
use shoal_api::{
    AssignmentChange, Assignments, Attachment, BackendNames, NetworkPolicy, RouteBackend,
    RouteCaller, RoutePolicy, Task,
};
use shoal_datapath::Verdict;
use shoal_datapath::abi::{CallEvent, Guard, HAS_EGRESS_RULES, HAS_POLICY, NO_PREVIOUS_OWNERS};
use shoal_datapath::wire::protocol::{ACK, SYN};
use shoal_routing::policy::{Guards, Lists, Policies};
use shoal_tests::testbed::packet::{Packet, frame};
use shoal_tests::testbed::policy::{OWN_NAMESPACE, Tables};
use shoal_tests::testbed::world::*;
use shoal_tests::testbed::{Case, Hook, Outcome, host};

use crate::dice::Dice;

/// Packets that are drawn for each policy.
const PACKETS: usize = 24;
/// Where the port ranges of rules begin and end. Packets have these ports, or their neighbours.
const PORTS: [u16; 8] = [1, 53, 80, 255, 256, 443, 8_191, 65_535];
/// The callers' names and addresses. The last is a container, which no rule names.
const CALLERS: [(&str, Ipv4Addr); 4] =
    [("api", ASKER), ("web", REMOTE_PEER), ("api", Ipv4Addr::new(10, 1, 0, 8)), ("api", CONTAINER)];
const CONTAINER: Ipv4Addr = Ipv4Addr::new(10, 1, 0, 9);
const NETWORKS: [&str; 10] = [
    "all",
    "0.0.0.0/0",
    "198.51.0.0/16",
    "198.51.100.0/25",
    "198.51.100.7",
    "203.0.113.8/31",
    "[::/0]",
    "[2001:db8::/32]",
    "[2001:db8::/65]",
    "[2001:db8::7]",
];
const SERVERS: [&str; 10] = [
    "198.51.100.7",
    "198.51.100.127",
    "198.51.100.128",
    "203.0.113.9",
    "203.0.113.10",
    "2001:db8::7",
    "2001:db8::6",
    "2001:db8::8000:0:0:7",
    "2001:db8:1::7",
    "3fff::7",
];

/// What a policy does with a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Ruling {
    Allowed,
    Logged,
    Denied,
}

/// The options of the local task's service and of the cluster, as a user writes them.
#[derive(Debug)]
struct Policy {
    allow: String,
    egress: String,
    cluster_egress: String,
    logs_only: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Syn,
    /// A segment of a connection that its sender has begun.
    Segment,
    /// A segment of one that its receiver has begun.
    Response,
    Datagram,
    Ping,
    Sctp,
}

/// What a packet is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Target {
    Task,
    VirtualIp,
    Server,
}

/// A packet, and what must come of it.
pub struct Draw {
    /// Its name says all that was drawn. It expects what the library does.
    pub case: Case,
    /// What sort of packet it is, and whether it has IPv6.
    pub class: (Target, Kind, bool),
    pub meant: Ruling,
}

/// Whether the part of a rule after its colon, if it has one, takes in a packet.
fn has_port(ports: Option<&str>, kind: Kind, port: u16) -> bool {
    let Some(ports) = ports else { return true };
    let (range, protocol) = ports.split_once('/').unwrap_or((ports, "tcp"));
    let (first, last) = range.split_once('-').unwrap_or((range, range));
    matches!((protocol, kind), ("tcp", Kind::Syn | Kind::Segment) | ("udp", Kind::Datagram))
        && (first.parse().unwrap()..=last.parse().unwrap()).contains(&port)
}

fn has_address(network: &str, address: IpAddr) -> bool {
    let digits = |address| match address {
        IpAddr::V4(address) => format!("4{:032b}", address.to_bits()),
        IpAddr::V6(address) => format!("6{:0128b}", address.to_bits()),
    };
    let network = network.trim_matches(['[', ']']);
    let (first, bits) = network.split_once('/').unwrap_or((network, "128"));
    let prefix = || {
        digits(first.parse().unwrap())
            .chars()
            .take(1 + bits.parse::<usize>().unwrap())
            .collect::<String>()
    };
    network == "all" || digits(address).starts_with(&prefix())
}

/// The rules of a list, each split at the colon before its ports.
fn rules(list: &str) -> impl Iterator<Item = (&str, Option<&str>)> {
    list.split(", ").map(|rule| match rule.rsplit_once(':') {
        Some((head, ports)) if !ports.ends_with(']') => (head, Some(ports)),
        _ => (rule, None),
    })
}

impl Policy {
    /// What it means for a call to the task: any rule may allow it.
    fn of_call(&self, (name, address): (&str, Ipv4Addr), kind: Kind, port: u16) -> Ruling {
        let is_named = |caller| caller == "all" || caller == name && address != CONTAINER;
        let allows = |(caller, ports)| is_named(caller) && has_port(ports, kind, port);
        self.ruling(kind == Kind::Response || rules(&self.allow).any(allows))
    }

    /// What it means for a call by the task: in both lists, the first rule that matches decides.
    fn of_egress(&self, server: IpAddr, kind: Kind, port: u16) -> Ruling {
        let allows = |list| {
            let first = rules(list).filter(|(head, _)| *head != "none").find(|(head, ports)| {
                has_address(head.trim_start_matches("deny "), server)
                    && has_port(*ports, kind, port)
            });
            first.is_some_and(|(head, _)| !head.starts_with("deny "))
        };
        if allows(&self.cluster_egress) {
            self.ruling(allows(&self.egress))
        } else {
            Ruling::Denied
        }
    }

    const fn ruling(&self, is_allowed: bool) -> Ruling {
        match (is_allowed, self.logs_only) {
            (true, _) => Ruling::Allowed,
            (false, true) => Ruling::Logged,
            (false, false) => Ruling::Denied,
        }
    }

    fn draw(dice: &mut Dice) -> Self {
        let egress = |dice: &mut Dice| {
            let denies = if dice.below(3) == 0 { "deny " } else { "" };
            format!("{denies}{}", dice.pick(NETWORKS).unwrap())
        };
        let caller = |dice: &mut Dice| dice.pick(["api", "web", "cron", "all"]).unwrap().to_owned();
        let is_egress = |list: &str| egress_list(list).is_ok();
        Self {
            allow: draw_list(dice, caller, |list| allow_list(list).is_ok()),
            egress: draw_list(dice, egress, is_egress),
            cluster_egress: match dice.below(2) {
                0 => "all".to_owned(),
                _ => draw_list(dice, egress, is_egress),
            },
            logs_only: dice.below(4) == 0,
        }
    }

    /// The assignments of a node with one task, which is `LOCAL_PEER` and `LEAVER`.
    fn assignments(&self) -> Assignments {
        let stored = NetworkPolicy { allow: allow_list(&self.allow).unwrap(), ..<_>::default() };
        let callers = stored.allow_rules().into_iter().flatten().map(|rule| RouteCaller {
            service: if let Caller::Service(name) = rule.caller { name } else { String::new() },
            ports: rule.ports.to_string(),
        });
        let own = RoutePolicy {
            number: 1,
            service_id: "db".into(),
            is_closed: stored.is_closed(),
            callers: callers.collect(),
            egress: egress_list(&self.egress).unwrap(),
            logs_only: self.logs_only,
        };
        let egress = egress_list(&self.cluster_egress).unwrap();
        let cluster = RoutePolicy { number: CLUSTER_NUMBER, egress, ..RoutePolicy::default() };
        let mac = LEAVER_MAC.map(|byte| format!("{byte:02x}")).join(":");
        let attachments = vec![
            Attachment { vni: OVERLAY, address: format!("{LOCAL_PEER}/24"), ..<_>::default() },
            Attachment { mac, ..<_>::default() },
        ];
        let task = Task { service_id: "db".into(), attachments, ..Task::default() };
        let items = [Item::Policy(own), Item::Policy(cluster), Item::Task(task)];
        let changes = items.map(|item| AssignmentChange { remove: false, item: Some(item) });
        Assignments { changes: changes.into(), ..Assignments::default() }
    }

    /// Compiles it, and writes the result as the daemon does.
    fn apply(&self, world: &mut World) {
        let backends = CALLERS.map(|(name, address)| {
            let (service, is_container) = (vec![name.into()], address == CONTAINER);
            let names = Some(BackendNames { service, is_container, ..<_>::default() });
            RouteBackend { vni: OVERLAY, address: address.to_string(), names, ..<_>::default() }
        });
        let mut policies = Policies::default();
        policies.follow(&self.assignments());
        let Guards { interfaces, port_sets, lists } = policies.guards(backends.iter());
        world.policy = Tables::watched();
        world.policy.rules = lists;
        world.policy.rules.extend(port_sets.into_iter().map(|key| (key, Guards::MEMBER)));
        for (key, lists) in interfaces.into_iter().filter(|(_, it)| *it != Lists::default()) {
            let (mac, flag) = match key.on_overlay() {
                Some(_) => (LOCAL_PEER_MAC, HAS_POLICY),
                None => (LEAVER_MAC, HAS_EGRESS_RULES),
            };
            world.endpoints.get_mut(&mac).unwrap().flags |= flag;
            let Lists { enforced, logged } = lists;
            let guard = Guard { enforced, logged, namespace: Guard::NO_NAMESPACE, pad: 0 };
            world.policy.guards.insert(key, guard);
        }
        let remote = world.peers[&peer_key(OVERLAY, REMOTE_PEER)];
        world.peers.extend(CALLERS[2..].iter().map(|(_, it)| (peer_key(OVERLAY, *it), remote)));
    }
}

/// Draws lists until the product accepts one.
fn draw_list(
    dice: &mut Dice,
    head: impl Fn(&mut Dice) -> String,
    is_valid: impl Fn(&str) -> bool,
) -> String {
    let rule = |dice: &mut Dice| {
        let mut ends = [(); 2].map(|()| dice.pick(PORTS).unwrap());
        ends.sort_unstable();
        let ([first, last], protocol) = (ends, dice.pick(["", "/tcp", "/udp", "/udp"]).unwrap());
        match (head(dice), dice.below(4)) {
            (head, 0) => head,
            (head, 1) => format!("{head}:{first}{protocol}"),
            (head, _) => format!("{head}:{first}-{last}{protocol}"),
        }
    };
    let list = || match dice.below(16) {
        0 => "none".to_owned(),
        1 => "all".to_owned(),
        count => Vec::from_iter((0..count / 2).map(|_| rule(dice))).join(", "),
    };
    std::iter::repeat_with(list).find(|list| is_valid(list)).unwrap()
}

fn packet(kind: Kind, [source, destination]: [IpAddr; 2], port: u16) -> Packet {
    let ip = frame([0; 6], [0; 6]).ip(source, destination);
    match kind {
        Kind::Syn => ip.tcp_with(SYN, 40_000, port),
        Kind::Segment => ip.tcp(40_000, port).payload(b"request"),
        Kind::Response => ip.tcp_with(ACK, 40_000, port).payload(b"response"),
        Kind::Datagram => ip.udp(40_000, port).payload(b"question"),
        Kind::Ping => ip.icmp(if source.is_ipv6() { 128 } else { 8 }, 0, 1).payload(b"abcdefgh"),
        // It begins with ports too.
        Kind::Sctp => {
            ip.protocol(132).payload(&[40_000, port, 0, 0].map(u16::to_be_bytes).concat())
        }
    }
}

/// The packets of one policy. Each belongs to another flow, and meets the caches that the others
/// have left.
pub fn draws(seed: u64) -> Vec<Draw> {
    use Kind::{Datagram, Ping, Response, Sctp, Segment, Syn};
    let mut dice = Dice(seed);
    let policy = Policy::draw(&mut dice);
    let mut world = Case::new(Hook::TaskTc, "", &frame([0; 6], [0; 6])).world;
    policy.apply(&mut world);
    let (mut flows, mut draws) = (BTreeSet::new(), Vec::new());
    for _ in 0..PACKETS {
        let (target, kinds): (_, &[Kind]) = match dice.below(3) {
            0 => (Target::Task, &[Syn, Segment, Response, Datagram, Ping, Sctp]),
            1 => (Target::VirtualIp, &[Syn, Segment, Datagram]),
            _ => (Target::Server, &[Syn, Segment, Datagram, Ping]),
        };
        let (kind, step) = (*dice.pick(kinds).unwrap(), dice.pick([-1, 0, 1]).unwrap());
        let port = dice.pick(PORTS).unwrap().saturating_add_signed(step).max(1);
        let server: IpAddr = dice.pick(SERVERS).unwrap().parse().unwrap();
        let near = |it: Ipv4Addr| if server.is_ipv6() { beside(it).into() } else { IpAddr::V4(it) };
        let caller = dice.pick(CALLERS).unwrap();
        let (peer, ends, meant) = if target == Target::Server {
            (server, [near(LEAVER), server], policy.of_egress(server, kind, port))
        } else {
            let called = if target == Target::Task { LOCAL_PEER } else { LOCAL_VIP };
            (caller.1.into(), [caller.1, called].map(near), policy.of_call(caller, kind, port))
        };
        if !flows.insert((peer, kind == Datagram, port)) {
            continue;
        }
        let name = format!("seed {seed}: {kind:?} {ends:?} to port {port}, {policy:?}").leak();
        let sent =
            |hook, to, from| Case::new(hook, name, &packet(kind, ends, port).between(to, from));
        let mut case = match (target, caller.1) {
            (Target::Server, _) => sent(Hook::TaskTc, GATEWAY_MAC, LEAVER_MAC),
            (_, ASKER) => sent(Hook::OverlayTc, GATEWAY_MAC, ASKER_MAC),
            _ => sent(Hook::MeshTc, LOCAL_PEER_MAC, NO_PREVIOUS_OWNERS).through(OVERLAY, THERE),
        };
        case.world = world.clone();
        if (target, kind) == (Target::Task, Segment) {
            case.context.listener = Some(port);
            case.world.policy.guards.values_mut().for_each(|it| it.namespace = OWN_NAMESPACE);
        }
        case.expected = host::run(&case);
        world.policy.caches = host::caches(&case);
        draws.push(Draw { case, class: (target, kind, server.is_ipv6()), meant });
    }
    draws
}

impl Draw {
    /// The packet must have reached its target unless it is denied, and be counted as it is meant.
    pub fn check(&self, outcome: &Outcome) {
        let has_arrived = match self.class {
            (Target::Server, ..) => outcome.verdict == Verdict::neighbour(UPLINK),
            _ => {
                outcome.verdict == Verdict::peer(INTERFACE) && outcome.packet[..6] == LOCAL_PEER_MAC
            }
        };
        let calls = &outcome.policy.as_ref().unwrap().calls;
        let is_counted = |event| calls.keys().any(|key| key.event == event as u32);
        assert_eq!(
            [!has_arrived, is_counted(CallEvent::Denied), is_counted(CallEvent::Logged)],
            [Ruling::Denied, Ruling::Denied, Ruling::Logged].map(|it| it == self.meant),
            "{}: {:?}",
            self.case.name,
            outcome.reasons.keys()
        );
    }
}
