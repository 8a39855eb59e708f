//! Packets between nodes that know each other's next hops: TC writes their outer headers and takes
//! them off.

use std::net::Ipv4Addr;

use shoal_datapath::abi::{
    DECAP_GSO, Mac, NO_PREVIOUS_OWNERS, SLOW_PATH_MS, SLOW_PATHS_MAX, VNI_INGRESS, VNI_RETURN,
    node_hint,
};
use shoal_datapath::wire::ip::mapped;
use shoal_datapath::wire::protocol::{Protocol, RST};
use shoal_datapath::{Reason, Verdict, hash};

use super::super::{Case, Hook, packet::Packet, packet::frame, world::*};
use super::fragments::{last, told};
use super::{datagram, from_client, request};

/// Has the same place as node 2's address among the hints for nodes' numbers.
const ALIKE: Ipv4Addr = Ipv4Addr::new(10, 88, 16, 2);

/// The index of arriving requests' slow path, by their outer source port.
const SLOW_PATH: u32 = 50_000 * 2 % SLOW_PATHS_MAX;
const NOW_MS: u32 = NOW * 1_000;

/// Knows the next hop to node 2.
fn next_hop(world: &mut World) {
    world.nodes.get_mut(&2).expect("node 2").ifindex = INTERFACE;
}

/// What leaves for node 2.
///
/// * `hash` - what tells its flow from others.
fn wrapped(inner: &Packet, vni: u32, hash: u32) -> Packet {
    frame(THERE_MAC, UPLINK_MAC)
        .ipv4(HERE, THERE)
        .id(0)
        .fragment(0)
        .udp_without_checksum(0xc000 | u16::try_from(hash & 0x1ff).expect("masked"), VXLAN_PORT)
        .vxlan(vni, inner)
}

fn to_task(packet: &Packet) -> Packet {
    packet.clone().between(REMOTE_MAC, NO_PREVIOUS_OWNERS)
}

fn forwarded(name: &'static str, packet: &Packet) -> Case {
    let hash = hash::hash(&mapped(CLIENT.octets()), 40_000, REMOTE_SERVICE);
    Case::new(Hook::IngressTc, name, packet)
        .when(next_hop)
        .serves(REMOTE_SERVICE)
        .is(Verdict::redirect(INTERFACE), Reason::TcForwarded)
        .leaves_through(VNI_INGRESS, THERE)
        .becomes(&wrapped(&to_task(packet), VNI_INGRESS, hash))
}

/// It leaves by the VXLAN device.
fn left_to_device(name: &'static str, packet: &Packet, segments: u32) -> Case {
    Case::new(Hook::IngressTc, name, packet)
        .of_segments(segments)
        .when(next_hop)
        .serves(REMOTE_SERVICE)
        .is(Verdict::redirect(VXLAN), Reason::TcForwarded)
        .leaves_through(VNI_INGRESS, THERE)
        .becomes(&to_task(packet))
}

/// A datagram with so many bytes of payload.
fn huge(bytes: usize) -> Packet {
    datagram(5353).payload(&vec![7; bytes])
}

/// What a task on the overlay network sends.
fn on_overlay(destination: Ipv4Addr, macs: [Mac; 2]) -> Packet {
    frame(macs[0], macs[1]).ipv4(ASKER, destination).tcp(40_000, 80)
}

/// What node 2 sends here, between these MACs.
fn from_there(macs: [Mac; 2]) -> Packet {
    frame(macs[0], macs[1]).ipv4(THERE, HERE).id(0)
}

/// Single packets of a flow whose GRO ones went to the VXLAN device.
fn following() -> Vec<Case> {
    let inner = frame(TASK_MAC, NO_PREVIOUS_OWNERS).ipv4(CLIENT, THERE).tcp(40_000, 9090);
    let outer = from_there([UPLINK_MAC, THERE_MAC]).udp_without_checksum(50_000, VXLAN_PORT);
    let reply = outer.clone().vxlan(VNI_RETURN, &inner);
    let packet = outer.vxlan(VNI_INGRESS, &inner);
    let with = |name, slow_path: (u32, u32)| {
        let case = Case::new(Hook::IngressTc, name, &packet).verifies(2).when(next_hop);
        case.when(|world| world.slow_paths.extend([slow_path]))
    };
    let follows = |name, slow_path| with(name, slow_path).is(Verdict::PASS, Reason::TcForeign);
    let unwrapped = |name, slow_path| {
        let case = with(name, slow_path).is(Verdict::INSIDE, Reason::TcUnwrapped);
        case.leaves_through(VNI_INGRESS, THERE).becomes(&inner)
    };
    vec![
        follows(
            "a packet follows a GRO one to the VXLAN device",
            (SLOW_PATH, NOW_MS + SLOW_PATH_MS),
        ),
        follows("and does not prolong the slow path", (SLOW_PATH, NOW_MS)),
        unwrapped("a slow path that is over is cleared", (SLOW_PATH, NOW_MS - 1))
            .leaves_slow_paths(&[]),
        unwrapped(
            "another flow's slow path holds up nobody",
            (SLOW_PATH + 2, NOW_MS + SLOW_PATH_MS),
        ),
        unwrapped("nor does a reply's hold up a request", (SLOW_PATH + 1, NOW_MS + SLOW_PATH_MS)),
        Case::new(Hook::IngressTc, "a GRO reply prolongs its slow path", &reply)
            .of_segments(2)
            .when(next_hop)
            .when(|world| world.slow_paths.extend([(SLOW_PATH + 1, NOW_MS + 1)]))
            .verifies(2)
            .is(Verdict::PASS, Reason::TcForeign)
            .leaves_slow_paths(&[(SLOW_PATH + 1, NOW_MS + SLOW_PATH_MS)]),
    ]
}

/// GSO packets from a node. All end at the VXLAN device here, since a test run decapsulates none;
/// what differs is whether the kernel is asked to.
fn gso() -> Vec<Case> {
    let case = |name, flags: u32, vni, source: Mac| {
        let inner = frame(TASK_MAC, source).ipv4(CLIENT, THERE).tcp(40_000, 9090);
        let outer = from_there([UPLINK_MAC, THERE_MAC]).udp_without_checksum(50_000, VXLAN_PORT);
        Case::new(Hook::IngressTc, name, &outer.vxlan(vni, &inner))
            .of_segments(2)
            .when(next_hop)
            .when(|world| world.config.flags |= flags)
            .verifies(2)
            .is(Verdict::PASS, Reason::TcForeign)
            .leaves_slow_paths(&[(SLOW_PATH + u32::from(vni == VNI_RETURN), NOW_MS + SLOW_PATH_MS)])
    };
    let none = NO_PREVIOUS_OWNERS;
    vec![
        case("a kernel without the fix never decapsulates a GSO request", 0, VNI_INGRESS, none),
        case("nor a GSO packet of an overlay network", 0, OVERLAY, none),
        case("a fixed kernel is asked to decapsulate a GSO request", DECAP_GSO, VNI_INGRESS, none)
            .tries_decap(),
        case("and a GSO packet of an overlay network", DECAP_GSO, OVERLAY, none).tries_decap(),
        case("but no GSO reply, which leaves by a device", DECAP_GSO, VNI_RETURN, none),
        case("nor one that may go on to a previous owner", DECAP_GSO, VNI_INGRESS, REMOTE_MAC),
    ]
}

/// Packets that come out of the tunnel at the uplink, or are left to the VXLAN device.
fn arriving() -> Vec<Case> {
    let inner = frame(TASK_MAC, NO_PREVIOUS_OWNERS).ipv4(CLIENT, THERE).tcp(40_000, 9090);
    let sent = |outer: Packet, inner: &Packet| {
        outer.udp_without_checksum(50_000, VXLAN_PORT).vxlan(VNI_INGRESS, inner)
    };
    let plain = sent(from_there([UPLINK_MAC, THERE_MAC]), &inner);
    let inner_v6 = frame(TASK_MAC, NO_PREVIOUS_OWNERS).ipv6(beside(CLIENT), beside(THERE));
    let unwrapped_v6 = |name, inner: Packet| {
        Case::new(Hook::IngressTc, name, &sent(from_there([UPLINK_MAC, THERE_MAC]), &inner))
            .when(next_hop)
            .is(Verdict::INSIDE, Reason::TcUnwrapped)
            .verifies(2)
            .leaves_through(VNI_INGRESS, THERE)
            .becomes(&inner)
    };
    let doubted = |name, packet: &Packet| {
        Case::new(Hook::IngressTc, name, packet).when(next_hop).is(Verdict::PASS, Reason::TcForeign)
    };
    let left = |name, packet: &Packet| doubted(name, packet).verifies(2);
    vec![
        Case::new(Hook::IngressTc, "a node's packet comes out of the tunnel", &plain)
            .when(next_hop)
            .is(Verdict::INSIDE, Reason::TcUnwrapped)
            .verifies(2)
            .leaves_through(VNI_INGRESS, THERE)
            .becomes(&inner),
        unwrapped_v6(
            "a request with IPv6 inside leaves its tunnel",
            inner_v6.clone().tcp(40_000, 9090),
        ),
        unwrapped_v6("and so does one by IPv4", inner.clone().udp(40_000, 9053)),
        unwrapped_v6("a short datagram leaves its tunnel", inner_v6.clone().udp(40_000, 9053)),
        doubted(
            "a packet by another interface than its node's is left to the VXLAN device",
            &plain,
        )
        .when(|world| world.nodes.get_mut(&2).expect("node 2").ifindex = UPLINK),
        doubted("a stranger's packet is left to the VXLAN device", &{
            sent(frame(UPLINK_MAC, THERE_MAC).ipv4(STRANGER, HERE), &inner)
        }),
        doubted("a stranger whose address ends like a node's is a stranger", &{
            sent(frame(UPLINK_MAC, THERE_MAC).ipv4(ALIKE, HERE), &inner)
        }),
        Case::new(Hook::IngressTc, "a node whose address ends like another's is itself", &plain)
            .when(|world| {
                next_hop(world);
                let alike = mapped(ALIKE.octets());
                assert_eq!(node_hint(&alike), node_hint(&mapped(THERE.octets())));
                world.nodes.get_mut(&3).expect("node 3").address = alike;
                world.node_numbers.insert(alike, 3);
            })
            .is(Verdict::INSIDE, Reason::TcUnwrapped)
            .verifies(2)
            .leaves_through(VNI_INGRESS, THERE)
            .becomes(&inner),
        doubted("a packet to another of the node's addresses is left to the VXLAN device", &{
            sent(frame(UPLINK_MAC, THERE_MAC).ipv4(THERE, SECOND_HERE), &inner)
        }),
        left("what met congestion is the VXLAN device's, which tells the inner packet", &{
            sent(from_there([UPLINK_MAC, THERE_MAC]).service(3), &inner)
        }),
        left("a part of a packet is left to the VXLAN device", &{
            sent(from_there([UPLINK_MAC, THERE_MAC]).fragment(0x2000), &inner)
        }),
        left("a packet with an outer checksum is left to the VXLAN device", &{
            let outer = from_there([UPLINK_MAC, THERE_MAC]).udp(50_000, VXLAN_PORT);
            outer.vxlan(VNI_INGRESS, &inner)
        }),
        left(
            "a part inside, which must not overtake the first one, is left to the VXLAN device",
            &{ sent(from_there([UPLINK_MAC, THERE_MAC]), &inner.clone().fragment(0x0010)) },
        ),
        left("a reset, which must not overtake data, is left to the VXLAN device", &{
            let inner = frame(TASK_MAC, NO_PREVIOUS_OWNERS).ipv4(CLIENT, THERE);
            sent(from_there([UPLINK_MAC, THERE_MAC]), &inner.tcp_with(RST, 40_000, 9090))
        }),
        left("a reset by IPv6 is left to the VXLAN device", &{
            let inner = inner_v6.clone().tcp_with(RST, 40_000, 9090);
            sent(from_there([UPLINK_MAC, THERE_MAC]), &inner)
        }),
        left("other IPv6 than TCP and UDP is left to the VXLAN device", &{
            let inner = inner_v6.clone().icmp(128, 0, 1);
            sent(from_there([UPLINK_MAC, THERE_MAC]), &inner)
        }),
        left("what is no VXLAN is left to the VXLAN device", &{
            let outer = from_there([UPLINK_MAC, THERE_MAC]);
            outer.udp_without_checksum(50_000, VXLAN_PORT).payload(&[1; 60])
        }),
        doubted("a datagram to another port is left alone", &{
            let outer = from_there([UPLINK_MAC, THERE_MAC]);
            outer.udp_without_checksum(50_000, 8472).vxlan(VNI_INGRESS, &inner)
        }),
        doubted("a later part has no port to be verified by", &{
            sent(from_there([UPLINK_MAC, THERE_MAC]).fragment(0x0010), &inner)
        }),
        left("a packet too short to leave its tunnel here is verified", &{
            let inner = frame(TASK_MAC, NO_PREVIOUS_OWNERS).ipv4(CLIENT, THERE).tcp(40_000, 9090);
            sent(from_there([UPLINK_MAC, THERE_MAC]), &inner.cut_to(47))
        }),
    ]
}

pub fn cases() -> Vec<Case> {
    [arriving(), following(), gso(), leaving()].concat()
}

fn leaving() -> Vec<Case> {
    let reply = |source, port| {
        frame(GATEWAY_MAC, TASK_MAC).ipv4(source, CLIENT).tcp(port, 40_000).payload(b"200 OK")
    };
    let to_peer = |macs| on_overlay(REMOTE_PEER, macs);
    let largest = from_client().tcp(40_000, 8080).payload(&[7; 1410]);
    let too_big = from_client().tcp(40_000, 8080).payload(&[7; 1411]);
    vec![
        forwarded("a request leaves in headers of our own", &request(8080)),
        forwarded(
            "a request that fills the path to the last byte leaves in headers of our own",
            &largest,
        ),
        left_to_device("one byte too much is the VXLAN device's to send in parts", &too_big, 0),
        left_to_device(
            "what the kernel does not let us encapsulate is the VXLAN device's",
            &request(8080),
            3,
        ),
        left_to_device("an outer packet may have 65,535 bytes", &huge(65_457), 0),
        Case::new(Hook::IngressTc, "but no more", &huge(65_458))
            .when(next_hop)
            .is(Verdict::DROP, Reason::TcRefused)
            .becomes(&to_task(&huge(65_458))),
        left_to_device("a later part of a packet is the VXLAN device's", &last(from_client()), 0)
            .when(|world| {
                world.fragments.extend([told(0xff_ffff, [CLIENT, HERE], (40_000, 5353))]);
            }),
        Case::new(Hook::TaskTc, "a reply leaves in headers of our own", &reply(TASK, 90))
            .when(next_hop)
            .when(|world| world.flows.extend([flow(Protocol::Tcp, 90, THERE, 9090, 2)]))
            .is(Verdict::redirect(INTERFACE), Reason::TaskTunneled)
            .leaves_through(VNI_RETURN, THERE)
            .becomes(&wrapped(&reply(THERE, 9090), VNI_RETURN, 90 ^ 40_000)),
        Case::new(Hook::OverlayTc, "and so does a task's packet to another", &{
            to_peer([GATEWAY_MAC, ASKER_MAC])
        })
        .when(next_hop)
        .is(Verdict::redirect(INTERFACE), Reason::TaskForwarded)
        .leaves_through(OVERLAY, THERE)
        .becomes(&wrapped(
            &to_peer([REMOTE_PEER_MAC, NO_PREVIOUS_OWNERS]),
            OVERLAY,
            40_000 ^ 80,
        )),
    ]
}
