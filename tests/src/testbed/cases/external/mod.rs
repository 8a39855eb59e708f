//! Flows to an external backend, for each pair of IP families. `TASK` and `LOCAL_PEER` are its
//! forwarders.

mod accounts;
mod cookies;
mod failures;
mod ports;
mod requests;
mod responses;
mod splices;
mod xdp;

use std::net::{IpAddr, Ipv4Addr};

use shoal_datapath::abi::{
    Binding, FORWARDER, Flow, FlowKey, Forwarder, Mark, RING_SIZE, Slot, SnatKey, TaskKey,
};
use shoal_datapath::wire::protocol::Protocol;
use shoal_datapath::{Reason, Side, Verdict};

use super::super::{Case, Hook, Outcome, host, packet::Packet, packet::frame, world::*};

const SERVER: Ipv4Addr = Ipv4Addr::new(10, 88, 0, 50);
/// The node's only spare port. It is in the share of each client.
const PORT: u16 = 2_010;

/// ICMP's "port unreachable", by IPv4 and by IPv6.
const REFUSED: [(u8, u8, u32); 2] = [(3, 3, 0), (1, 4, 0)];

/// Whether client and server have IPv6, and the flow's protocol.
#[derive(Clone, Copy)]
struct Setup {
    client6: bool,
    server6: bool,
    protocol: Protocol,
    /// Where the server is.
    at: Ipv4Addr,
}

pub fn cases() -> Vec<Case> {
    let mut all = Vec::new();
    for (client6, server6) in [(false, false), (true, true), (false, true), (true, false)] {
        let tcp = Setup { client6, server6, protocol: Protocol::Tcp, at: SERVER };
        let mut cases =
            [requests::cases(tcp), responses::cases(tcp), failures::cases(tcp)].concat();
        cases.extend(xdp::cases(tcp));
        if !tcp.crosses() {
            let others = [ports::cases, accounts::cases, splices::cases, cookies::cases];
            cases.extend(others.into_iter().flat_map(|cases| cases(tcp)));
        }
        let [from, to] = [client6, server6].map(|is_ipv6| if is_ipv6 { 6 } else { 4 });
        for case in &mut cases {
            case.name = format!("{} (IPv{from} to an external IPv{to} backend)", case.name).leak();
        }
        all.append(&mut cases);
    }
    all
}

fn of_family(address: Ipv4Addr, is_ipv6: bool) -> IpAddr {
    if is_ipv6 { beside(address).into() } else { address.into() }
}

/// A SYN or SYN-ACK with this MSS, behind so many bytes of padding.
fn with_mss(packet: Packet, padding: usize, mss: u16) -> Packet {
    let mut options = [1; 8];
    options[padding..padding + 4].copy_from_slice(&(0x0204_0000 | u32::from(mss)).to_be_bytes());
    packet.tcp_words(7).payload(&options)
}

impl Setup {
    const fn udp(self) -> Self {
        Self { protocol: Protocol::Udp, ..self }
    }

    const fn crosses(self) -> bool {
        self.client6 != self.server6
    }

    /// What it is clamped to.
    const fn mss(self) -> u16 {
        match (self.client6, self.server6) {
            (false, false) => 1_410,
            (true, true) => 1_390,
            _ => 1_220,
        }
    }

    /// An address in the client's family.
    fn near(self, address: Ipv4Addr) -> IpAddr {
        of_family(address, self.client6)
    }

    /// An address in the server's.
    fn far(self, address: Ipv4Addr) -> IpAddr {
        of_family(address, self.server6)
    }

    /// The published port and its target.
    const fn ports(self) -> [u16; 2] {
        if matches!(self.protocol, Protocol::Tcp) { [9090, 90] } else { [9053, 53] }
    }

    fn packet(self, [from, to]: [(IpAddr, u16); 2], flags: u8) -> Packet {
        // An IPv6 packet has no ID to keep.
        let ip = frame(UPLINK_MAC, ROUTER_MAC).ip(from.0, to.0).id(0).service(0xa1);
        match self.protocol {
            Protocol::Tcp => ip.tcp_with(flags, from.1, to.1),
            Protocol::Udp => ip.udp(from.1, to.1).payload(b"question"),
        }
    }

    fn request(self, flags: u8) -> Packet {
        self.packet([(self.near(CLIENT), 40_000), (self.near(HERE), self.ports()[0])], flags)
    }

    /// The request as its forwarder gets it.
    fn delivered(self, flags: u8) -> Packet {
        let ends = [(self.near(CLIENT), 40_000), (self.near(TASK), self.ports()[1])];
        self.packet(ends, flags).between(TASK_MAC, TASK_MAC)
    }

    /// The request as its server gets it.
    fn sent(self, flags: u8) -> Packet {
        let ends = [(self.far(HERE), PORT), (self.far(self.at), self.ports()[1])];
        self.packet(ends, flags).between(TASK_MAC, TASK_MAC).hops(63)
    }

    fn response(self, flags: u8) -> Packet {
        self.packet([(self.far(self.at), self.ports()[1]), (self.far(HERE), PORT)], flags)
    }

    /// The response as its client gets it.
    fn returned(self, flags: u8) -> Packet {
        let ends = [(self.near(HERE), self.ports()[0]), (self.near(CLIENT), 40_000)];
        self.packet(ends, flags).between(TASK_MAC, TASK_MAC)
    }

    fn flow(self) -> (FlowKey, Flow) {
        let (key, flow) = flow(self.protocol, self.ports()[1], HERE, self.ports()[0], 1);
        let [client, task, frontend] = [CLIENT, TASK, HERE].map(|it| bytes(self.near(it)));
        (FlowKey { client, task, ..key }, Flow { frontend, ..flow })
    }

    fn key(self) -> SnatKey {
        let (remote, protocol) = (bytes(self.far(self.at)), self.protocol.number().into());
        SnatKey { remote, remote_port: self.ports()[1].to_be(), port: PORT.to_be(), protocol }
    }

    fn binding(self, phase: u8) -> Binding {
        let (flow, source) = (self.flow().0, bytes(self.far(HERE)));
        let (uplink, mtu) = if self.at == HERE { (0, 1 << 16) } else { (UPLINK, 1_500) };
        Binding { flow, source, uplink, mtu, routed: NOW, seen: NOW, phase, ..<_>::default() }
    }

    /// The binding that a client's datagram opens.
    fn asked(self) -> Binding {
        Binding { sequence: 1, ..self.binding(Binding::NEW) }
    }

    /// The binding that a client's ACK opens.
    fn resumed(self) -> Binding {
        Binding { sequence: 0x0506_0707, ..self.binding(Binding::NEW) }
    }

    /// A packet from the uplink. The flow is tracked, and has this binding.
    fn case(self, name: &'static str, packet: &Packet, binding: Option<Binding>) -> Case {
        Case::new(Hook::IngressTc, name, packet).when(|world| {
            world.config.spare_ports = [PORT, 1];
            for mac in [TASK_MAC, LOCAL_PEER_MAC] {
                let endpoint = world.endpoints.get_mut(&mac).expect("it is a local task");
                (endpoint.ifindex, endpoint.gateway) = (FORWARDER, mac);
                let server = bytes(self.far(self.at));
                let forwarder =
                    Forwarder { server, mac, mtu: 1_500, inner_mtu: 1_450, ..<_>::default() };
                world
                    .external
                    .forwarders
                    .insert(TaskKey::new(endpoint.vni, &endpoint.address), forwarder);
            }
            world.flows.extend([self.flow()]);
            if let Some(binding) = binding {
                world.external.put(self.key(), binding);
                world.marks.insert((Mark::Snat, PORT));
            }
        })
    }

    /// The same for an established flow.
    fn known(self, name: &'static str, packet: &Packet) -> Case {
        self.case(name, packet, Some(self.binding(Binding::CONFIRMED)))
    }

    /// The request must leave as `packet`, and the port be bound so.
    fn sends(self, case: Case, packet: &Packet, binding: Binding) -> Case {
        let case = case.is(Verdict::neighbour(UPLINK), Reason::ExternalSent).serves(LOCAL_SERVICE);
        self.forwards(case.becomes(packet), Side::Client, binding)
    }

    /// The same for a response.
    fn returns(self, case: Case, packet: &Packet, binding: Binding) -> Case {
        let case = replies(case.counts(Reason::ExternalReceived), packet);
        self.forwards(case, Side::Task, binding)
    }

    fn forwards(self, mut case: Case, side: Side, binding: Binding) -> Case {
        let (counter, tables) = (case.counter(), &mut case.expected.external);
        tables.put(self.key(), binding);
        tables
            .forwarders
            .entry(TaskKey::of(&binding.flow))
            .and_modify(|it| it.traffic[side as usize] = counter);
        case.marks(Mark::Snat, PORT)
    }

    /// The datagram must be rejected with this ICMP error, by IPv4 or IPv6.
    fn rejects(
        self,
        case: Case,
        request: &Packet,
        reason: Reason,
        errors: [(u8, u8, u32); 2],
    ) -> Case {
        let (kind, code, word) = errors[usize::from(self.client6)];
        let mut quoted = request.bytes()[14..].to_vec();
        quoted.truncate(if self.client6 { 48 } else { 28 });
        // The quoted UDP checksum is that of the delivered datagram: no NAT restores it.
        let payload = &case.packet[14 + quoted.len()..];
        let sum = quoted.len() - 2..quoted.len();
        quoted[sum.clone()].copy_from_slice(&self.delivered(0).payload(payload).bytes()[14..][sum]);
        let error = frame(TASK_MAC, TASK_MAC).ip(self.near(HERE), self.near(CLIENT)).id(0);
        replies(
            case.counts(reason).serves(LOCAL_SERVICE),
            &error.icmp(kind, code, word).payload(&quoted),
        )
    }
}

/// A case that states its verdict, its reason, and the tables that `expect` writes. The cases above
/// say what becomes of the counters and of the other tables, so those must only be the same in the
/// kernel as on the host.
fn outcome(
    mut case: Case,
    (verdict, reason): (Verdict, Reason),
    expect: impl FnOnce(&mut Outcome),
) -> Case {
    case.expected = Outcome { verdict, ..host::run(&case) };
    case.expected.reasons.entry(reason).or_default();
    expect(&mut case.expected);
    case
}

/// What [`outcome`] takes for a packet that leaves for the server, and for the client.
const SENT: (Verdict, Reason) = (Verdict::neighbour(UPLINK), Reason::ExternalSent);
const RETURNED: (Verdict, Reason) = (Verdict::neighbour(UPLINK), Reason::TaskReplied);

/// Gives the forwarder's endpoint a flag.
fn flag_forwarder(world: &mut World, flag: u16) {
    world.endpoints.entry(TASK_MAC).and_modify(|it| it.flags |= flag);
}

/// Gives all slots of the forwarder's ring these flags.
fn flag_slots(world: &mut World, flags: u64) {
    let slot = Slot::new(LOCAL_BACKEND, [0; 2]).with(flags);
    world.rings.insert(LOCAL_SERVICE, vec![slot; RING_SIZE].into());
}

/// A segment with these words of options, and these data.
fn with_options(packet: Packet, words: &[u32], data: &[u8]) -> Packet {
    let options = words.iter().flat_map(|it| it.to_be_bytes());
    let bytes = Vec::from_iter(options.chain(data.iter().copied()));
    packet.tcp_words(5 + u8::try_from(words.len()).expect("there are few")).payload(&bytes)
}

/// The option of timestamps, with its padding.
const fn stamps(value: u32, echo: u32) -> [u32; 3] {
    [0x0101_080a, value, echo]
}

/// The options of a SYN of Linux.
const fn offer(mss: u16, [value, echo]: [u32; 2], scale: u8) -> [u32; 5] {
    [0x0204_0000 | mss as u32, 0x0402_080a, value, echo, 0x0103_0300 | scale as u32]
}

/// An ICMP error must not count as a response of the server.
fn without_traffic(mut case: Case) -> Case {
    case.expected.external.forwarders.values_mut().for_each(|it| it.traffic = <_>::default());
    case
}

/// The forwarder must send this to the client.
fn replies(case: Case, packet: &Packet) -> Case {
    let mut case = case.is(Verdict::neighbour(UPLINK), Reason::TaskReplied).becomes(packet);
    let bytes = case.expected.packet.len() as u64;
    case.expected.reasons.entry(Reason::TaskReplied).and_modify(|it| it.bytes = bytes);
    case
}

/// The flow must be as a task's would be after `packet`: the cases of tasks say how that is.
fn tracked_as(mut case: Case, hook: Hook, packet: &Packet) -> Case {
    let mut of_task = Case::new(hook, case.name, packet);
    of_task.world.flows.clone_from(&case.world.flows);
    let outcome = host::run(&of_task);
    case.expected.flows = outcome.flows;
    case.expected.reasons.extend(outcome.reasons.into_iter().filter(|(it, _)| it.is_on_top()));
    case
}
