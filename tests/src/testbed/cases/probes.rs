//! Reachability probes: the kernel responds to other nodes' and stores their responses.

use std::net::Ipv4Addr;

use shoal_datapath::{Reason, Verdict};

use super::super::{Case, Hook, packet::Packet, packet::frame, world::*};

pub(super) const ROUND: u64 = 0x0102_0304_0506_0708;
const REQUEST: u16 = 49_152;
const RESPONSE: u16 = 49_153;

/// Spelled out, so that a change of the format fails here.
pub(super) fn payload(is_response: u8, kind: u8, node: u16) -> Vec<u8> {
    [&[0; 8], &b"way?"[..], &[is_response, kind], &ROUND.to_be_bytes(), &node.to_be_bytes()]
        .concat()
}

fn datagram(from: Ipv4Addr, to: Ipv4Addr, port: u16, payload: &[u8]) -> Packet {
    let packet = frame(UPLINK_MAC, THERE_MAC).ipv4(from, to);
    packet.udp_without_checksum(port, VXLAN_PORT).payload(payload)
}

fn from_there(port: u16, payload: &[u8]) -> Packet {
    datagram(THERE, HERE, port, payload)
}

fn next_hop(world: &mut World) {
    world.nodes.get_mut(&2).expect("node 2").ifindex = INTERFACE;
}

fn tc(name: &'static str, packet: &Packet) -> Case {
    Case::new(Hook::IngressTc, name, packet)
}

fn passes(name: &'static str, packet: &Packet) -> Case {
    tc(name, packet).is(Verdict::PASS, Reason::TcForeign)
}

pub fn cases() -> Vec<Case> {
    [requests(), responses(), others()].concat()
}

fn requests() -> Vec<Case> {
    let request = from_there(REQUEST, &payload(0, 3, 1));
    let response = datagram(HERE, THERE, RESPONSE, &payload(1, 3, 1));
    let by_next_hop = |name, request: &Packet| {
        tc(name, request)
            .when(next_hop)
            .is(Verdict::redirect(INTERFACE), Reason::TcProbeAnswered)
            .becomes(&response.clone().between(THERE_MAC, UPLINK_MAC))
    };
    let with_digest = |name, digest: u32| {
        let body = |is_response| [payload(is_response, 3, 1), digest.to_be_bytes().into()].concat();
        tc(name, &from_there(REQUEST, &body(0)))
            .when(|world| world.config.routes_digest = 7)
            .is(Verdict::neighbour(UPLINK), Reason::TcProbeAnswered)
            .becomes(&datagram(HERE, THERE, RESPONSE, &body(1)))
    };
    let with_checks = |name, digest: u32, checked_at| {
        let digests = [7, digest].map(u32::to_be_bytes).concat();
        let body = |is_response| [payload(is_response, 3, 1), digests.clone()].concat();
        tc(name, &from_there(REQUEST, &body(0)))
            .when(|world| (world.config.checks_digest, world.config.checked_at) = (9, checked_at))
            .is(Verdict::neighbour(UPLINK), Reason::TcProbeAnswered)
            .becomes(&datagram(HERE, THERE, RESPONSE, &body(1)))
    };
    vec![
        with_checks("a probe with other check results is noted without a daemon", 8, NOW - 4)
            .stores(0, NOW.into()),
        with_checks("but not while the daemon checks by itself", 8, NOW - 3),
        with_checks("nor one with the same results", 9, NOW - 4),
        with_digest("a probe with other routes is noted", 8).stores(0, NOW.into()),
        with_digest("one with the same is not", 7),
        with_digest("nor is that of a node without a manager", 0),
        by_next_hop("nor that of an older release", &request)
            .when(|world| world.config.routes_digest = 7)
            .verifies(2),
        by_next_hop("a probe is answered by its node's next hop", &request).verifies(2),
        by_next_hop("a probe's response has all its hops", &request.clone().hops(1)).verifies(2),
        by_next_hop(
            "a probe from another MAC is answered by the next hop, too",
            &request.clone().between(UPLINK_MAC, ROUTER_MAC),
        ),
        tc("without a next hop a probe is answered by the neighbour table", &request)
            .is(Verdict::neighbour(UPLINK), Reason::TcProbeAnswered)
            .becomes(&response),
        tc("and by the uplink that the routes choose", &request)
            .routed_to(SECOND_UPLINK)
            .is(Verdict::neighbour(SECOND_UPLINK), Reason::TcProbeAnswered)
            .becomes(&response),
        tc("a node without a number answers no probe", &from_there(REQUEST, &payload(0, 3, 0)))
            .when(|world| world.config.node = 0)
            .is(Verdict::PASS, Reason::NoConfig),
        passes("a probe of another node's number passes", &from_there(REQUEST, &payload(0, 3, 3))),
        passes("a stranger's probe passes", &datagram(STRANGER, HERE, REQUEST, &payload(0, 3, 1))),
        passes(
            "a probe to another address of the node passes",
            &datagram(THERE, SECOND_HERE, REQUEST, &payload(0, 3, 1)),
        ),
        passes("a probe with a UDP checksum passes", &request.clone().udp(REQUEST, VXLAN_PORT)),
        passes("a probe to another port passes", &request.clone().udp_without_checksum(REQUEST, 9)),
        passes("a probe from another port passes", &from_there(49_154, &payload(0, 3, 1))),
        passes(
            "a request from the port of responses passes",
            &from_there(RESPONSE, &payload(0, 3, 1)),
        ),
        Case::new(Hook::IngressXdp, "XDP leaves a probe to TC", &request)
            .is(Verdict::PASS, Reason::XdpForeign),
    ]
}

fn responses() -> Vec<Case> {
    let response = from_there(RESPONSE, &payload(1, 3, 2));
    let stored =
        |name, packet: &Packet| tc(name, packet).is(Verdict::CONSUME, Reason::TcProbeStored);
    let misnamed = |name, node| {
        let packet = from_there(RESPONSE, &payload(1, 3, node));
        tc(name, &packet).is(Verdict::DROP, Reason::TcProbeMisnamed)
    };
    vec![
        stored("a response's round is stored", &response).stores(2, ROUND),
        stored("also one that came its node's way", &response)
            .when(next_hop)
            .verifies(2)
            .stores(2, ROUND),
        stored(
            "of two nodes at one address, the named one has responded",
            &from_there(RESPONSE, &payload(1, 3, 3)),
        )
        .when(|world| world.nodes.get_mut(&3).expect("node 3").address = bytes(THERE))
        .stores(3, ROUND),
        misnamed("a response that names another node is dropped", 3),
        misnamed("so is one that names a number beyond all nodes", u16::MAX),
        passes(
            "a stranger's response passes",
            &datagram(STRANGER, HERE, RESPONSE, &payload(1, 3, 2)),
        ),
        passes(
            "a response from the port of requests passes",
            &from_there(REQUEST, &payload(1, 3, 1)),
        ),
        Case::new(Hook::IngressXdp, "XDP leaves a probe's response to TC", &response)
            .is(Verdict::PASS, Reason::XdpForeign),
    ]
}

fn others() -> Vec<Case> {
    let of_kind = |name, kind| passes(name, &from_there(REQUEST, &payload(0, kind, 1)));
    let changed = |name, at: usize| {
        let mut payload = payload(0, 3, 1);
        payload[at] ^= 8;
        passes(name, &from_there(REQUEST, &payload))
    };
    let short = from_there(REQUEST, &payload(0, 3, 1)[..22]);
    vec![
        of_kind("the daemons' short probe passes", 0),
        of_kind("the daemons' long probe passes", 1),
        of_kind("the daemons' probe with a foreign source passes", 2),
        of_kind("a probe of an unknown kind passes", 4),
        passes("the daemons' response passes", &from_there(RESPONSE, &payload(1, 0, 2))),
        changed("VXLAN from the port of probes passes", 0),
        changed("a datagram without a probe's zeros passes", 7),
        changed("a datagram without a probe's magic passes", 11),
        passes("a probe without a node's number passes", &short),
        passes(
            "nor is padding a node's number",
            &from_there(REQUEST, &payload(0, 3, 1)).claims_length(50),
        ),
    ]
}
