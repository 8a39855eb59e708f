//! From the client to the server.

use shoal_datapath::NO_ROUTE;
use shoal_datapath::abi::{CLOSED, FINISHED, FragmentKey};
use shoal_datapath::wire::protocol::{ACK, FIN, RST, SYN};

use super::*;

pub(super) fn cases(tcp: Setup) -> Vec<Case> {
    [segments(tcp), routes(tcp), refusals(tcp), irregular(tcp)].concat()
}

fn segments(tcp: Setup) -> Vec<Case> {
    let (open, udp) = (tcp.binding(Binding::CONFIRMED), tcp.udp());
    let syn = |name, padding, mss: u16| {
        let request = with_mss(tcp.request(SYN), padding, mss);
        let case = tcp.case(name, &request, None).when(|world| world.flows.clear());
        let sent = with_mss(tcp.sent(SYN), padding, mss.min(tcp.mss()));
        tracked_as(tcp.sends(case, &sent, tcp.binding(Binding::NEW)), Hook::IngressTc, &request)
    };
    let step = |name, setup: Setup, flags, before, after| {
        let case = setup.case(name, &setup.request(flags), Some(before));
        tracked_as(
            setup.sends(case, &setup.sent(flags), after),
            Hook::IngressTc,
            &setup.request(flags),
        )
    };
    let answered = |sequence| Binding { sequence, ..tcp.binding(Binding::ANSWERED) };
    vec![
        syn("a SYN gets a port, and an MSS that fits the tunnel", 0, 1_460),
        syn("so does one with the MSS at an odd offset", 1, 8_960),
        syn("a small MSS stays", 0, 536),
        step("an established flow's segment changes no binding", tcp, ACK, open, open),
        step(
            "the handshake's ACK confirms the binding",
            tcp,
            ACK,
            answered(0x0506_0707),
            Binding { sequence: 0x0506_0707, ..open },
        ),
        step("a blind ACK does not", tcp, ACK, answered(0x0506_0708), answered(0x0506_0708)),
        step(
            "the client's FIN is noted",
            tcp,
            FIN | ACK,
            open,
            Binding { client_end: FINISHED, ..open },
        ),
        step(
            "a reset was forged if its side goes on",
            tcp,
            ACK,
            Binding { client_end: CLOSED, ..open },
            open,
        ),
        step(
            "a SYN restarts a binding that has ended",
            tcp,
            SYN,
            Binding { server_end: CLOSED, ..open },
            tcp.binding(Binding::NEW),
        ),
        step(
            "a datagram after a response confirms its binding",
            udp,
            0,
            udp.binding(Binding::ANSWERED),
            udp.binding(Binding::CONFIRMED),
        ),
        step(
            "one before it is counted",
            udp,
            0,
            udp.asked(),
            Binding { sequence: 2, ..udp.asked() },
        ),
    ]
}

fn routes(tcp: Setup) -> Vec<Case> {
    let rerouted = |name, setup: Setup, source| {
        let (open, source) = (setup.binding(Binding::CONFIRMED), setup.far(source));
        let case = setup.case(
            name,
            &setup.request(ACK),
            Some(Binding { routed: NOW - 1, seen: NOW - 1, ..open }),
        );
        let sent = setup.sent(ACK).ip(source, setup.far(SERVER)).id(0).service(0xa1).hops(63);
        let after = Binding { uplink: SECOND_UPLINK, source: bytes(source), ..open };
        let case = setup.sends(case.routed_to(SECOND_UPLINK), &sent, after);
        case.is(Verdict::neighbour(SECOND_UPLINK), Reason::ExternalSent)
    };
    let host = Setup { at: HERE, ..tcp };
    let on_host =
        host.case("a server on this host is reached by the loopback", &host.request(ACK), None);
    let other_port = tcp.case("a backend's own port replaces the target", &tcp.request(ACK), None);
    let other_port = other_port.when(|world| {
        world.external.forwarders.values_mut().for_each(|it| it.port = 81_u16.to_be());
    });
    let new = tcp.resumed();
    let mut other_port = tcp.sends(other_port, &tcp.sent(ACK).tcp_with(ACK, PORT, 81), new);
    other_port.expected.external.put(SnatKey { remote_port: 81_u16.to_be(), ..tcp.key() }, new);
    vec![
        rerouted("a connection follows a new route, and keeps its source", tcp, HERE),
        rerouted("a UDP session changes its source too", tcp.udp(), SECOND_HERE),
        host.sends(on_host, &host.sent(ACK).between([0; 6], [0; 6]), host.resumed())
            .is(Verdict::HOST, Reason::ExternalSent),
        other_port,
    ]
}

fn refusals(tcp: Setup) -> Vec<Case> {
    let (udp, request) = (tcp.udp(), tcp.udp().request(0));
    let dropped = |case: Case, reason, left: Packet| {
        case.is(Verdict::DROP, reason).serves(LOCAL_SERVICE).becomes(&left)
    };
    let mut unrouted = udp.case("a datagram without a route is rejected", &request, None);
    unrouted.context.route = NO_ROUTE;
    let tunnel = udp.case("so is one for the VXLAN port", &request, None).when(|world| {
        world.external.forwarders.values_mut().for_each(|it| it.port = VXLAN_PORT.to_be());
    });
    let long = udp.request(0).payload(&vec![7; if tcp.server6 { 1_453 } else { 1_473 }]);
    let mtu = 1_500 + 20 * u32::from(tcp.client6) - 20 * u32::from(tcp.server6);
    let reset = tcp.case("a reset gets no port", &tcp.request(RST), None);
    vec![
        udp.rejects(unrouted, &request, Reason::ExternalNoRoute, [(3, 0, 0), (1, 0, 0)]),
        udp.rejects(tunnel, &request, Reason::ExternalForbidden, [(3, 3, 0), (1, 4, 0)]),
        udp.rejects(
            udp.known("and one above the MTU", &long),
            &long,
            Reason::ExternalTooBig,
            [(3, 4, mtu), (2, 0, mtu)],
        ),
        dropped(
            tcp.known("no request circles for ever", &tcp.request(ACK).hops(1)),
            Reason::ExternalExpired,
            tcp.delivered(ACK).hops(1),
        ),
        tracked_as(
            dropped(reset, Reason::ExternalNoFlow, tcp.delivered(RST)),
            Hook::IngressTc,
            &tcp.request(RST),
        ),
    ]
}

/// What only IPv4 clients send in this form.
fn irregular(tcp: Setup) -> Vec<Case> {
    if tcp.client6 {
        return Vec::new();
    }
    let udp = tcp.udp();
    let outcome = |case: Case, delivered: Packet, sent: Packet| match tcp.crosses() {
        true => case
            .is(Verdict::DROP, Reason::ExternalOtherFamily)
            .serves(LOCAL_SERVICE)
            .becomes(&delivered.hops(63)),
        false => udp.sends(case, &sent, udp.binding(Binding::CONFIRMED)),
    };
    let bare = udp.known(
        "a datagram without a checksum stays in IPv4",
        &udp.request(0).udp_without_checksum(40_000, 9053),
    );
    let [request, delivered, sent] =
        [udp.request(0), udp.delivered(0), udp.sent(0)].map(|it| it.fragment(0x2000));
    let part = |to, protocol| FragmentKey {
        source: bytes(CLIENT),
        destination: bytes(to),
        protocol,
        id: 0,
    };
    vec![
        outcome(
            bare,
            udp.delivered(0).udp_without_checksum(40_000, 53),
            udp.sent(0).udp_without_checksum(PORT, 53),
        ),
        outcome(udp.known("so does a fragment", &request), delivered, sent)
            .tells((part(HERE, 0xffff_ff11), 40_000 << 16 | 9053))
            .tells((part(TASK, 17), 40_000 << 16 | 53)),
    ]
}
