//! The address of a task that drains or has ended.

use std::net::Ipv4Addr;

use shoal_datapath::abi::{Flow, FlowKey, NO_PREVIOUS_OWNERS, Peer, UNCONFIRMED};
use shoal_datapath::wire::protocol::{ACK, RST, SYN};
use shoal_datapath::{Reason, Verdict};

use super::super::{Case, Hook, packet::Packet, packet::frame, world::*};

/// Of a task on node 3, whose service's ring names `REMOTE_PEER`.
const FORMER: Ipv4Addr = Ipv4Addr::new(10, 1, 0, 9);

fn is(state: u16, ring: u16) -> impl FnOnce(&mut World) {
    move |world| {
        let backend = if state == Peer::DRAINING { PREVIOUS_BACKEND } else { 0 };
        world.peers.insert(peer_key(OVERLAY, FORMER), Peer { backend, ring, state });
    }
}

fn is_member(world: &mut World) {
    world.backends.get_mut(&ASKER_BACKEND).expect("it").service = REMOTE_RING;
}

fn segment(flags: u8) -> Packet {
    frame(GATEWAY_MAC, ASKER_MAC).ipv4(ASKER, FORMER).tcp_with(flags, 40_000, 80)
}

pub fn cases() -> Vec<Case> {
    let goes = |name, packet: Packet, state, (mac, node)| {
        Case::new(Hook::OverlayTc, name, &packet)
            .when(is(state, REMOTE_RING))
            .is(Verdict::redirect(VXLAN), Reason::TaskForwarded)
            .leaves_through(OVERLAY, node)
            .becomes(&packet.between(mac, NO_PREVIOUS_OWNERS))
    };
    let led = |name, packet, state| {
        goes(name, packet, state, (REMOTE_PEER_MAC, THERE)).serves(REMOTE_RING)
    };
    let stays = |name, packet| goes(name, packet, Peer::DRAINING, (PREVIOUS_MAC, THIRD));
    let refused = |name, state| {
        let reset = frame(ASKER_MAC, GATEWAY_MAC).ipv4(FORMER, ASKER).id(0);
        Case::new(Hook::OverlayTc, name, &segment(SYN))
            .when(is(state, REMOTE_RING))
            .is(Verdict::peer(INTERFACE), Reason::TaskPeerEnded)
            .becomes(&reset.tcp_with(RST | ACK, 80, 40_000).numbers(0, 0x0102_0305))
    };
    let key = FlowKey {
        client: bytes(ASKER),
        task: bytes(FORMER),
        client_port: 40_000_u16.to_be(),
        task_port: 80_u16.to_be(),
        protocol: OVERLAY << 8,
    };
    let note = (key, Flow { frontend: key.task, client_end: UNCONFIRMED, ..Flow::default() });
    let datagram = || segment(0).udp(40_000, 53);
    let arrives = frame(LOCAL_PEER_MAC, NO_PREVIOUS_OWNERS)
        .ipv4(REMOTE_PEER, FORMER)
        .tcp_with(SYN, 40_000, 80);
    let at_task = FlowKey {
        client: bytes(REMOTE_PEER),
        task: bytes(LOCAL_PEER),
        protocol: OVERLAY << 8 | 6,
        ..key
    };
    let flow = Flow {
        frontend: key.task,
        frontend_port: key.task_port,
        client_port: key.client_port,
        ..Flow::default()
    };
    vec![
        led("a connection to an ended task goes to its service", segment(SYN), Peer::ENDED),
        led("so does a datagram", datagram(), Peer::ENDED),
        led("and the connection goes on after the minute", segment(ACK), Peer::EXPIRED),
        refused("while new ones are refused then", Peer::EXPIRED),
        refused("a task's fellows are not led to another one", Peer::ENDED).when(is_member),
        refused("a virtual IP without a reachable task refuses", Peer::UNREACHABLE),
        refused("its own tasks too", Peer::UNREACHABLE).when(is_member),
        led("but its open connections go on", segment(ACK), Peer::UNREACHABLE),
        led("also those of its own tasks", segment(ACK), Peer::UNREACHABLE).when(is_member),
        stays("a draining task keeps its connections", segment(ACK)),
        stays("and gets datagrams", datagram()),
        Case::new(Hook::MeshTc, "a task takes a connection to a former one's address", &arrives)
            .through(OVERLAY, THERE)
            .when(is(Peer::ENDED, LOCAL_RING))
            .is(Verdict::peer(INTERFACE), Reason::MeshDelivered)
            .counts(Reason::FlowNew)
            .remembers((at_task, flow))
            .becomes(
                &arrives.clone().between(LOCAL_PEER_MAC, GATEWAY_MAC).ipv4(REMOTE_PEER, LOCAL_PEER),
            ),
        led(
            "a new connection to a draining task goes to its service",
            segment(SYN),
            Peer::DRAINING,
        )
        .keeps(note),
        led("and so do its later segments", segment(ACK), Peer::DRAINING)
            .when(|world| world.flows.extend([note])),
    ]
}
