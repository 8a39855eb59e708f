//! Nodes whose data-path addresses are IPv6 ones.

use std::net::{IpAddr, Ipv4Addr};

use shoal_datapath::abi::{
    NO_PREVIOUS_OWNERS, RETURN_BY_XDP, TUNNEL_IN_VPN, VNI_INGRESS, VNI_RETURN,
};
use shoal_datapath::respond::probe::{REQUEST_PORT, RESPONSE_PORT};
use shoal_datapath::{Reason, Verdict, hash};

use super::super::{Case, Hook, packet::Packet, packet::frame, world::*};
use super::probes::{ROUND, payload};
use super::{datagram, error_about, request};

const NO_IPV4: [u8; 4] = [198, 18, 0, 8];

fn case(hook: Hook, name: &'static str, packet: &Packet) -> Case {
    Case::new(hook, name, packet).when(|world| {
        for (node, address) in world.nodes.values_mut().zip([HERE, THERE, THIRD]) {
            (node.address, node.ifindex) = (bytes(beside(address)), INTERFACE);
            (node.mtu, node.inner_mtu) = (1_500, 1_430);
        }
        let numbers = world.nodes.iter().map(|(number, node)| (node.address, u32::from(*number)));
        world.node_numbers = numbers.collect();
        (world.config.address, world.config.address4) = (bytes(beside(HERE)), NO_IPV4);
    })
}

pub fn cases() -> Vec<Case> {
    [encapsulated(), decapsulated(), others()].concat()
}

/// The expected outer checksums are computed over the whole packet.
fn encapsulated() -> Vec<Case> {
    let (four, six) = (IpAddr::from(CLIENT), IpAddr::from(beside(CLIENT)));
    let by_ipv6 = |packet: Packet| packet.ipv6(beside(CLIENT), beside(HERE));
    let packets = [
        ("a request for an IPv6 node leaves in headers of our own", request(8080), four, 0),
        ("so does an IPv6 client's", by_ipv6(request(8080)), six, 0),
        (
            "and its datagram of odd length, with ECN",
            by_ipv6(datagram(5353)).payload(b"odd"),
            six,
            2,
        ),
        ("and one that just fits", datagram(5353).payload(&[7; 1_402]), four, 0),
    ];
    let both = |(name, packet, client, ecn): (_, Packet, _, _)| {
        let packet = packet.service(ecn);
        let nth = ((hash::hash(&bytes(client), 40_000, REMOTE_SERVICE) & 0x1ff) * 28_231) >> 9;
        let sent = frame(THERE_MAC, UPLINK_MAC)
            .ipv6(beside(HERE), beside(THERE))
            .service(ecn)
            .udp(u16::try_from(32_768 + nth).expect("a port"), VXLAN_PORT)
            .vxlan(VNI_INGRESS, &packet.clone().between(REMOTE_MAC, NO_PREVIOUS_OWNERS));
        let at = |hook| case(hook, name, &packet).serves(REMOTE_SERVICE).becomes(&sent);
        [
            at(Hook::IngressXdp).is(Verdict::TRANSMIT, Reason::XdpForwarded),
            at(Hook::IngressTc)
                .is(Verdict::redirect(INTERFACE), Reason::TcForwarded)
                .leaves_through(VNI_INGRESS, THERE),
        ]
    };
    packets.into_iter().flat_map(both).collect()
}

fn decapsulated() -> Vec<Case> {
    let outer =
        frame(UPLINK_MAC, THERE_MAC).ipv6(beside(THERE), beside(HERE)).udp(50_000, VXLAN_PORT);
    let four = frame(GATEWAY_MAC, REMOTE_MAC).ipv4(HERE, CLIENT).tcp(8080, 40_000);
    let six = four.clone().ipv6(beside(HERE), beside(CLIENT));
    let all = |(name, inner): (_, Packet)| {
        let packet = outer.clone().vxlan(VNI_RETURN, &inner);
        let mut behind = case(Hook::MeshTc, name, &inner).through(VNI_RETURN, THERE).verified(2);
        behind.context.decapsulated = true;
        [
            case(Hook::IngressTc, name, &packet)
                .is(Verdict::INSIDE, Reason::TcUnwrapped)
                .verifies(2)
                .leaves_through(VNI_RETURN, THERE)
                .becomes(&inner),
            behind.is(Verdict::neighbour(UPLINK), Reason::MeshReturned),
            case(Hook::IngressXdp, name, &packet)
                .when(|world| world.config.flags |= RETURN_BY_XDP)
                .back_to(ROUTER_MAC, UPLINK_MAC)
                .is(Verdict::TRANSMIT, Reason::XdpReturned)
                .becomes(&inner.between(ROUTER_MAC, UPLINK_MAC)),
        ]
    };
    [("an IPv6 node's reply needs no VXLAN device", four), ("nor does one to an IPv6 client", six)]
        .into_iter()
        .flat_map(all)
        .collect()
}

fn others() -> Vec<Case> {
    let unchecked = || datagram(5353).udp_without_checksum(40_000, 5353);
    let between = |from: Ipv4Addr, to| frame(UPLINK_MAC, THERE_MAC).ipv6(beside(from), beside(to));
    let tunneled = between(THERE, HERE).udp(50_000, VXLAN_PORT).vxlan(VNI_INGRESS, &request(9090));
    let passes = |name, packet: &Packet| {
        case(Hook::IngressTc, name, packet).is(Verdict::PASS, Reason::TcForeign)
    };
    let forwarded = |name, packet: Packet| {
        case(Hook::IngressTc, name, &packet)
            .is(Verdict::redirect(VXLAN), Reason::TcForwarded)
            .serves(REMOTE_SERVICE)
            .leaves_through(VNI_INGRESS, THERE)
            .becomes(&packet.between(REMOTE_MAC, NO_PREVIOUS_OWNERS))
    };
    let big = datagram(5353).payload(&[7; 1_403]);
    let too_big = error_about(&big, [CLIENT.into(), HERE.into()], (3, 4, 1_430));
    let probe = between(THERE, HERE).udp(REQUEST_PORT, VXLAN_PORT).payload(&payload(0, 3, 1));
    let response = |from, to, node| {
        between(from, to).udp(RESPONSE_PORT, VXLAN_PORT).payload(&payload(1, 3, node))
    };
    let on_host = |source: [u8; 4]| {
        frame([0; 6], [0; 6]).ipv4(source.into(), Ipv4Addr::LOCALHOST).tcp(40_000, 8080)
    };
    vec![
        forwarded(
            "a datagram without a checksum for an IPv6 node takes the VXLAN device",
            unchecked(),
        ),
        forwarded("in a VPN, while the routes lead there", unchecked())
            .when(|world| world.config.flags |= TUNNEL_IN_VPN)
            .routed_to(UPLINK),
        case(Hook::IngressTc, "but not past a VPN that is down", &unchecked())
            .when(|world| world.config.flags |= TUNNEL_IN_VPN)
            .routed_to(77)
            .is(Verdict::DROP, Reason::TcRefused)
            .becomes(&unchecked().between(REMOTE_MAC, NO_PREVIOUS_OWNERS)),
        forwarded("also one that just fits", unchecked().payload(&[7; 1_402])),
        case(
            Hook::IngressXdp,
            "a datagram without a checksum for an IPv6 node is left to TC",
            &unchecked(),
        )
        .is(Verdict::PASS, Reason::XdpNoNextHop),
        case(Hook::IngressTc, "a client hears that its packet does not fit the tunnel", &big)
            .is(Verdict::neighbour(UPLINK), Reason::TcTooBig)
            .becomes(&too_big.between(UPLINK_MAC, ROUTER_MAC)),
        passes(
            "an IPv6 node's packet that met congestion is verified for the device",
            &tunneled.clone().service(3),
        )
        .verifies(2),
        Case::new(
            Hook::IngressTc,
            "VXLAN by IPv6 from an IPv4-mapped address is no IPv4 node's",
            &tunneled.clone().ipv6(THERE.to_ipv6_mapped(), HERE.to_ipv6_mapped()),
        )
        .when(|world| world.nodes.get_mut(&2).expect("node 2").ifindex = INTERFACE)
        .is(Verdict::PASS, Reason::TcForeign),
        passes(
            "not if it came from another MAC",
            &tunneled.clone().between(UPLINK_MAC, ROUTER_MAC),
        )
        .when(|world| world.nodes.get_mut(&2).expect("node 2").flags = 0),
        passes("nor at another port", &between(THERE, HERE).udp(50_000, 9)),
        case(Hook::IngressTc, "a probe by IPv6 is answered", &probe.clone().hops(1))
            .is(Verdict::redirect(INTERFACE), Reason::TcProbeAnswered)
            .verifies(2)
            .becomes(&response(HERE, THERE, 1).between(THERE_MAC, UPLINK_MAC)),
        case(Hook::IngressTc, "a response by IPv6 is stored", &response(THERE, HERE, 2))
            .is(Verdict::CONSUME, Reason::TcProbeStored)
            .verifies(2)
            .stores(2, ROUND),
        Case::new(
            Hook::IngressTc,
            "a probe by IPv6 from an IPv4-mapped address is no IPv4 node's",
            &frame(UPLINK_MAC, THERE_MAC)
                .ipv6(THERE.to_ipv6_mapped(), HERE.to_ipv6_mapped())
                .udp(RESPONSE_PORT, VXLAN_PORT)
                .payload(&payload(1, 3, 2)),
        )
        .is(Verdict::PASS, Reason::TcForeign),
        passes(
            "a probe by IPv6 without a checksum passes",
            &probe.udp_without_checksum(REQUEST_PORT, VXLAN_PORT),
        )
        .verifies(2),
        case(
            Hook::HostTc,
            "a client on a host without IPv4 gets a fallback address",
            &on_host([127, 0, 0, 1]),
        )
        .when(|world| {
            world.nodes.get_mut(&2).expect("node 2").ifindex = 0;
            world.addresses.push(Ipv4Addr::LOCALHOST.into());
            world.uplinks.values_mut().for_each(|uplink| uplink.address = [0; 16]);
        })
        .is(Verdict::redirect(VXLAN), Reason::TcForwarded)
        .serves(REMOTE_SERVICE)
        .leaves_through(VNI_INGRESS, THERE)
        .becomes(&on_host(NO_IPV4).between(REMOTE_MAC, super::host::OF_LOCAL_CLIENT)),
    ]
}
