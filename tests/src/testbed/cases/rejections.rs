//! Packets that go no further, and what their senders are told.

use std::net::{IpAddr, Ipv4Addr};

use shoal_datapath::abi::{FragmentKey, Peer};
use shoal_datapath::wire::protocol::{ACK, RST, SYN};
use shoal_datapath::{NO_ROUTE, Reason, Verdict};

use super::super::{Case, Hook, packet::Packet, packet::frame, world::*};
use super::error_about;
use super::snat::{OWN_PORT, SERVER, from_leaver, rejected, syn};

/// An address of the overlay network that nobody has.
const NOBODY: Ipv4Addr = Ipv4Addr::new(10, 1, 0, 60);

pub fn cases() -> Vec<Case> {
    [egress(), on_an_overlay()].concat()
}

fn egress() -> Vec<Case> {
    let ends: [IpAddr; 2] = [LEAVER.into(), SERVER.into()];
    let ends6: [IpAddr; 2] = [LEAVER, SERVER].map(|end| beside(end).into());
    let by_ipv6 = || from_leaver().ip(ends6[0], ends6[1]);
    let no_route = |name, packet: &Packet, route| {
        rejected(name, packet, Reason::TaskNoRoute, &error_about(packet, ends, (3, 0, 0)))
            .routed_to(route)
    };
    let untold = |name, packet: &Packet| {
        Case::new(Hook::TaskTc, name, packet)
            .routed_to(NO_ROUTE)
            .is(Verdict::DROP, Reason::TaskNoRoute)
    };
    let too_big = |name, packet: Packet, ends, kind: (u8, u8)| {
        let packet = packet.udp(OWN_PORT, 53).payload(&[7; 1_253]);
        rejected(
            name,
            &packet,
            Reason::TaskTooBig,
            &error_about(&packet, ends, (kind.0, kind.1, 1_280)),
        )
        .routed_to(SECOND_UPLINK)
        .when(|world| world.uplinks.get_mut(&SECOND_UPLINK).expect("it").mtu = 1_280)
    };
    // More to come; then the UDP header.
    let fragment = [[17, 0, 0, 1, 0, 0, 0, 9], [0x9c, 0x40, 0, 53, 0, 99, 1, 1], [7; 8]].concat();
    let fragment = by_ipv6().protocol(44).payload(&fragment);
    let key =
        FragmentKey { source: bytes(ends6[0]), destination: bytes(ends6[1]), protocol: 17, id: 9 };
    vec![
        no_route("what the host has no route for is rejected", &syn(), NO_ROUTE),
        no_route("so is what an interface leads to that is no uplink", &syn(), 99),
        no_route("and a ping", &from_leaver().icmp(8, 0, 1 << 16).payload(b"abcd"), NO_ROUTE),
        untold("no error is sent about a multicast", &{
            from_leaver().ipv4(LEAVER, [224, 0, 0, 251].into()).udp(OWN_PORT, 5_353)
        }),
        too_big("a packet that is too big for a VPN is rejected", from_leaver(), ends, (3, 4)),
        too_big("by IPv6 as well", by_ipv6(), ends6, (2, 0)),
        rejected(
            "an error about a first IPv6 fragment quotes its ports",
            &fragment,
            Reason::TaskNoRoute,
            &error_about(&fragment, ends6, (1, 0, 0)).quotes(&fragment, 16),
        )
        .routed_to(NO_ROUTE)
        .tells((key, 40_000 << 16 | 53)),
    ]
}

fn on_an_overlay() -> Vec<Case> {
    let to = |address| frame(GATEWAY_MAC, ASKER_MAC).ipv4(ASKER, address);
    let reset = |from| frame(ASKER_MAC, GATEWAY_MAC).ipv4(from, ASKER).id(0);
    let told = |name, packet: &Packet, reason, response: Packet| {
        Case::new(Hook::OverlayTc, name, packet)
            .is(Verdict::peer(INTERFACE), reason)
            .becomes(&response.between(ASKER_MAC, GATEWAY_MAC))
    };
    let refused = |name, address, reason| {
        let response = reset(address).tcp_with(RST | ACK, 80, 40_000).numbers(0, 0x0102_0305);
        told(name, &to(address).tcp_with(SYN, 40_000, 80), reason, response)
    };
    let untold = |name, packet: &Packet, reason| {
        Case::new(Hook::OverlayTc, name, packet).is(Verdict::DROP, reason)
    };
    let ended = |world: &mut World| {
        world
            .peers
            .insert(peer_key(OVERLAY, NOBODY), Peer { state: Peer::ENDED, ..Peer::default() });
    };
    let datagram = to(NOBODY).udp(40_000, 53).payload(b"question");
    vec![
        refused(
            "a connection to an address that nobody has is refused",
            NOBODY,
            Reason::TaskNoPeer,
        )
        .logs_refusal(ASKER, true),
        refused("so is one to a service without tasks", REMOTE_VIP, Reason::TaskNoBackend)
            .logs_refusal(ASKER, true)
            .when(|world| world.fill(REMOTE_RING, 0, [0; 2])),
        refused("and one to a task that has ended", NOBODY, Reason::TaskPeerEnded)
            .when(ended)
            .logs_refusal(ASKER, false),
        told(
            "a datagram to an address that nobody has is refused",
            &datagram,
            Reason::TaskNoPeer,
            error_about(&datagram, [ASKER.into(), NOBODY.into()], (3, 3, 0)),
        ),
        told(
            "an open connection to a task that has ended is reset",
            &to(NOBODY).tcp(40_000, 80).payload(b"GET /"),
            Reason::TaskPeerEnded,
            reset(NOBODY).tcp_with(RST, 80, 40_000).numbers(0x0506_0708, 0),
        )
        .when(ended),
        untold("a reset causes none", &to(NOBODY).tcp_with(RST, 40_000, 80), Reason::TaskPeerEnded)
            .when(ended),
        untold(
            "a client that this node does not know yet may ask again",
            &to(NOBODY).tcp_with(SYN | ACK, 80, 40_000),
            Reason::TaskNoPeer,
        ),
        untold(
            "an ICMP error causes none",
            &to(NOBODY).icmp(3, 3, 0).quotes(&datagram, 8),
            Reason::TaskNoPeer,
        ),
    ]
}
