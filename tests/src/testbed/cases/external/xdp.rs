//! XDP forwards the segments of established connections, and leaves all else to TC.

use shoal_datapath::abi::{FINISHED, RETURN_BY_XDP};
use shoal_datapath::wire::protocol::{ACK, FIN};

use super::*;

const NEXT_HOP: [u8; 6] = [0x02, 0, 0, 0xc1, 0, 1];

pub(super) fn in_xdp(mut case: Case) -> Case {
    case.hook = Hook::IngressXdp;
    case.when(|world| world.config.flags |= RETURN_BY_XDP).back_to(NEXT_HOP, UPLINK_MAC)
}

pub(super) fn leaving(packet: Packet) -> Vec<u8> {
    packet.between(NEXT_HOP, UPLINK_MAC).bytes()
}

pub(super) fn cases(tcp: Setup) -> Vec<Case> {
    let open = Binding { uplink: INTERFACE, ..tcp.binding(Binding::CONFIRMED) };
    let case = |name, packet: &Packet, binding| {
        in_xdp(tcp.case(name, packet, binding).when(|world| flag_slots(world, Slot::EXTERNAL)))
    };
    let left = |name, packet: &Packet, binding| {
        case(name, packet, binding).is(Verdict::PASS, Reason::XdpLocal)
    };
    let foreign = |name, packet: &Packet, binding| {
        case(name, packet, binding).is(Verdict::PASS, Reason::XdpForeign)
    };
    let (request, response) =
        (tcp.request(ACK).payload(b"odd"), tcp.response(ACK).payload(b"even"));
    if tcp.crosses() {
        return vec![
            left("XDP changes no request's IP family", &request, Some(open)),
            foreign("nor that of a response", &response, Some(open)),
        ];
    }
    let sent = |name, [packet, after]: [Packet; 2], reason| {
        outcome(
            case(name, &packet, Some(Binding { seen: NOW - 5, ..open })),
            (Verdict::TRANSMIT, reason),
            |it| {
                it.packet = leaving(after);
                it.external.put(tcp.key(), open);
            },
        )
    };
    let mut elsewhere = left("a server behind another uplink is left to TC", &request, Some(open));
    elsewhere.context.next_hop = None;
    vec![
        sent(
            "XDP sends a segment to its server",
            [request.clone(), tcp.sent(ACK).payload(b"odd")],
            Reason::XdpToServer,
        ),
        sent(
            "and one of the server to its client",
            [response.clone(), tcp.returned(ACK).payload(b"even")],
            Reason::XdpFromServer,
        ),
        elsewhere,
        left("so is a flow without a port", &request, None),
        left(
            "and one in its handshake",
            &request,
            Some(Binding { phase: Binding::ANSWERED, ..open }),
        ),
        left(
            "and one with a splice",
            &request,
            Some(Binding { extensions: Binding::SPLICED, ..open }),
        ),
        left("and one whose route is old", &request, Some(Binding { routed: NOW - 60, ..open })),
        left("and a segment above the MTU", &request, Some(Binding { mtu: 40, ..open })),
        left("and one whose hops run out", &request.clone().hops(1), Some(open)),
        left(
            "and one for another host",
            &request.clone().between(THERE_MAC, ROUTER_MAC),
            Some(open),
        ),
        left("and a client's FIN", &tcp.request(FIN | ACK), Some(open)),
        foreign(
            "and a server's FIN",
            &tcp.response(FIN | ACK),
            Some(Binding { client_end: FINISHED, ..open }),
        ),
        foreign(
            "and a response on an aborted connection",
            &response,
            Some(Binding { phase: Binding::ABORTED, ..open }),
        ),
    ]
}
