//! Egress rules, by which `LEAVER` may call the server's port 80.

use shoal_datapath::abi::{EGRESS, HAS_EGRESS_RULES};
use shoal_datapath::wire::protocol::{ACK, Protocol, RST, SYN};

use super::super::snat::SERVER;
use super::*;
use crate::testbed::packet::ACKNOWLEDGED;

const EGRESS_INTERFACE: InterfaceKey = InterfaceKey::egress(LEAVER_MAC);

/// A call from `LEAVER` to the address and the port that a [`Call`] has called.
#[derive(Clone, Copy)]
struct Egress(Call);

impl Egress {
    fn packet(self, content: impl Fn(Packet) -> Packet) -> Packet {
        content(self.0.ip(LEAVER, self.0.called)).between(GATEWAY_MAC, LEAVER_MAC)
    }

    fn sends(self, name: &'static str, content: impl Fn(Packet) -> Packet) -> Case {
        let mut case = Case::new(Hook::TaskTc, name, &self.packet(content));
        watch(&mut case, EGRESS_INTERFACE, [SERVER.into(), beside(SERVER).into()], ALLOWED);
        case.world.endpoints.entry(LEAVER_MAC).and_modify(|it| it.flags |= HAS_EGRESS_RULES);
        case
    }

    fn segment(self, name: &'static str, flags: u8) -> Case {
        self.sends(name, |ip| ip.tcp_with(flags, FROM, self.0.port))
    }

    fn key(self, protocol: u8, event: CallEvent) -> CallKey {
        let remote = bytes(self.0.address(self.0.called));
        CallKey { interface: EGRESS_INTERFACE, remote, ..self.0.key(protocol, event) }
    }

    fn refuses(self, case: Case, protocol: u8, response: impl Fn(Packet) -> Packet) -> Case {
        let response = response(self.0.ip(self.0.called, LEAVER).id(0));
        case.is(Verdict::peer(INTERFACE), Reason::EgressDenied)
            .becomes(&response.between(LEAVER_MAC, GATEWAY_MAC))
            .notes(self.key(protocol, CallEvent::Denied))
    }

    fn refuses_syn(self, case: Case) -> Case {
        let reset = |ip: Packet| ip.tcp_with(RST | ACK, self.0.port, FROM).numbers(0, 0x0102_0305);
        self.refuses(case, TCP, reset)
    }

    /// A packet that must get an ICMP error.
    fn refused(self, name: &'static str, protocol: u8, content: impl Fn(Packet) -> Packet) -> Case {
        let packet = self.packet(&content);
        self.refuses(self.sends(name, content), protocol, |ip| self.0.unreachable(ip, &packet, 8))
    }
}

/// The packet must go to the uplink, exactly as it would without rules.
fn as_without_rules(mut case: Case, reason: Reason) -> Case {
    let mut free = case.clone();
    free.world.endpoints.values_mut().for_each(|it| it.flags &= !HAS_EGRESS_RULES);
    case.expected.packet = host::run(&free).packet;
    case.is(Verdict::neighbour(UPLINK), reason)
}

fn leaves(case: Case) -> Case {
    as_without_rules(case, Reason::TaskLeft)
}

pub(super) fn cases(call: Call) -> Vec<Case> {
    let call = Call { called: SERVER, ..call };
    [new_flows(call), logged(call), open_flows(call), irregular(call)].concat()
}

fn new_flows(call: Call) -> Vec<Case> {
    let (allowed, other) = (Egress(call), Egress(call.forbidden()));
    let neighbour = Egress(Call { called: Ipv4Addr::new(198, 51, 100, 8), ..call });
    let host = Egress(Call { called: HERE, ..call });
    let datagram = |port| move |ip: Packet| ip.udp(FROM, port).payload(b"question");
    let allow_network = |world: &mut World| {
        let network = bytes(call.address(Ipv4Addr::new(198, 51, 100, 0)));
        world.policy.rules.insert(RuleKey::new(LIST, network, 120), PORTS);
    };
    let deny_server = |world: &mut World| {
        world.policy.rules.insert(RuleKey::new(LIST, bytes(call.address(SERVER)), 128), PORTS + 1);
    };
    let excepted = allowed.segment("a longer prefix takes precedence", SYN);
    let mut cases = vec![
        leaves(allowed.segment("egress rules let an allowed SYN leave", SYN)),
        leaves(allowed.sends("and an allowed datagram", datagram(ALLOWED))),
        other.refuses_syn(other.segment("they refuse a SYN for another port", SYN)),
        other.refused("and a datagram for it", UDP, datagram(other.0.port)),
        neighbour.refuses_syn(neighbour.segment("and a SYN for another address", SYN)),
        host.refuses_syn(host.segment("even if it is the node's own", SYN)),
        leaves(neighbour.segment("a rule may name a network", SYN).when(allow_network)),
        allowed.refuses_syn(excepted.when(allow_network).when(deny_server)),
        leaves(
            (other.segment("egress rules that are being removed refuse nothing", SYN))
                .when(|world| world.policy.guards.clear()),
        ),
    ];
    if call.is_ipv6 {
        let mut summed = other.refuses_syn(other.segment("a full map loses the address too", SYN));
        let key = CallKey { remote: [0; 16], port: Port(0), ..other.key(TCP, CallEvent::Denied) };
        summed.world.policy.is_full = true;
        *summed.noted() = Noted { other_calls: [(key, 1)].into(), ..Noted::default() };
        cases.push(summed);
    }
    cases
}

fn logged(call: Call) -> Vec<Case> {
    let (allowed, other) = (Egress(call), Egress(call.forbidden()));
    let log_all =
        |it: &mut World| it.policy.guards.values_mut().for_each(|it| it.logged = LIST + 1);
    vec![
        leaves(other.segment("logged egress leaves and is counted", SYN).when(log_only))
            .notes(other.key(TCP, CallEvent::Logged)),
        leaves(allowed.segment("also if the enforced list allows it", SYN).when(log_all))
            .notes(allowed.key(TCP, CallEvent::Logged)),
        other.refuses_syn(other.segment("but not if that refuses it", SYN).when(log_all)),
    ]
}

fn open_flows(call: Call) -> Vec<Case> {
    let call = Egress(call);
    let after = |name, flags, seconds| {
        call.segment(name, flags).after_packet(&call.segment("", SYN).ago(seconds))
    };
    let forbidden = |name, flags, seconds| after(name, flags, seconds).when(forbid_all);
    let from_port = |ip: Packet| ip.tcp_with(ACK, 90, FROM);
    let response = call.0.ip(TASK, CLIENT).tcp(90, FROM).between(GATEWAY_MAC, TASK_MAC);
    let mut response = Case::new(Hook::TaskTc, "a response at a published port passes", &response);
    watch(&mut response, InterfaceKey::egress(TASK_MAC), [SERVER.into(); 2], ALLOWED);
    let response = response.when(|world| {
        world.endpoints.entry(TASK_MAC).and_modify(|it| it.flags |= EGRESS | HAS_EGRESS_RULES);
        let (mut key, mut flow) = flow(Protocol::Tcp, 90, HERE, 9090, 1);
        [key.client, key.task, flow.frontend] =
            [CLIENT, TASK, HERE].map(|it| bytes(call.0.address(it)));
        world.flows.insert(key, flow);
    });
    vec![
        leaves(after("an allowed egress connection goes on", ACK, 1)),
        leaves(forbidden("a forbidden one goes on until the second ends", ACK, 0)),
        call.refuses(forbidden("and is then reset", ACK, 1), TCP, |ip| {
            ip.tcp_with(RST, ALLOWED, FROM).numbers(ACKNOWLEDGED, 0)
        }),
        forbidden("the task's reset of it is no call", RST, 1)
            .is(Verdict::DROP, Reason::TaskNoFlow),
        (call.sends("nor is a response whose flow was evicted", from_port))
            .is(Verdict::DROP, Reason::TaskNoFlow),
        as_without_rules(response, Reason::TaskReplied),
    ]
}

fn irregular(call: Call) -> Vec<Case> {
    let (allowed, other) = (Egress(call), Egress(call.forbidden()));
    let portless = Egress(Call { port: 0, ..call });
    let part = |to: Egress, name, is_first| to.sends(name, |ip| to.0.fragment(ip, is_first));
    let first = part(allowed, "an allowed datagram leaves in fragments", true);
    let refused = part(other, "a forbidden one's first fragment is refused", true);
    let quoted = other.packet(|ip| other.0.fragment(ip, true));
    let bytes = if call.is_ipv6 { 16 } else { 8 };
    let ping = portless.sends("but a rule for all protocols does", |ip| call.ping(ip));
    vec![
        portless
            .refused("an egress rule with a port allows no ping", call.icmp(), |it| call.ping(it)),
        leaves(ping.when(allow_all_protocols)),
        leaves(part(allowed, "its later fragments follow", false).after_packet(&first)),
        leaves(first),
        (part(other, "its later fragments are dropped", false).after_packet(&refused))
            .is(Verdict::DROP, Reason::EgressDenied)
            .notes(other.key(UDP, CallEvent::Denied)),
        other.refuses(refused, UDP, |ip| call.unreachable(ip, &quoted, bytes)),
    ]
}
