//! Nodes whose data-path addresses are IPv6 ones.

use std::net::Ipv4Addr;

use shoal_datapath::abi::{NO_PREVIOUS_OWNERS, TUNNEL_IN_VPN, VNI_INGRESS};
use shoal_datapath::respond::probe::{REQUEST_PORT, RESPONSE_PORT};
use shoal_datapath::{Reason, Verdict};

use super::super::{Case, Hook, packet::Packet, packet::frame, world::*};
use super::probes::{ROUND, payload};
use super::{datagram, error_about, request};

const NO_IPV4: [u8; 4] = [198, 18, 0, 8];

fn case(hook: Hook, name: &'static str, packet: &Packet) -> Case {
    Case::new(hook, name, packet).when(|world| {
        for (node, address) in world.nodes.values_mut().zip([HERE, THERE, THIRD]) {
            (node.address, node.ifindex) = (bytes(beside(address)), INTERFACE);
            (node.mtu, node.inner_mtu) = (0, 1_430);
        }
        let numbers = world.nodes.iter().map(|(number, node)| (node.address, u32::from(*number)));
        world.node_numbers = numbers.collect();
        (world.config.address, world.config.address4) = (bytes(beside(HERE)), NO_IPV4);
    })
}

pub fn cases() -> Vec<Case> {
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
        forwarded("a request for an IPv6 node takes the VXLAN device", request(8080)),
        forwarded("in a VPN, while the routes lead there", request(8080))
            .when(|world| world.config.flags |= TUNNEL_IN_VPN)
            .routed_to(UPLINK),
        case(Hook::IngressTc, "but not past a VPN that is down", &request(8080))
            .when(|world| world.config.flags |= TUNNEL_IN_VPN)
            .routed_to(77)
            .is(Verdict::DROP, Reason::TcRefused)
            .becomes(&request(8080).between(REMOTE_MAC, NO_PREVIOUS_OWNERS)),
        forwarded("also one that just fits", datagram(5353).payload(&[7; 1_402])),
        case(Hook::IngressXdp, "a request for an IPv6 node is left to TC", &request(8080))
            .is(Verdict::PASS, Reason::XdpNoNextHop),
        case(Hook::IngressTc, "a client hears that its packet does not fit the tunnel", &big)
            .is(Verdict::neighbour(UPLINK), Reason::TcTooBig)
            .becomes(&too_big.between(UPLINK_MAC, ROUTER_MAC)),
        passes("an IPv6 node's packet is verified", &tunneled).verifies(2),
        passes(
            "not if it came from another MAC",
            &tunneled.clone().between(UPLINK_MAC, ROUTER_MAC),
        ),
        passes("nor at another port", &between(THERE, HERE).udp(50_000, 9)),
        case(Hook::IngressTc, "a probe by IPv6 is answered", &probe.clone().hops(1))
            .is(Verdict::redirect(INTERFACE), Reason::TcProbeAnswered)
            .becomes(&response(HERE, THERE, 1).between(THERE_MAC, UPLINK_MAC)),
        case(Hook::IngressTc, "a response by IPv6 is stored", &response(THERE, HERE, 2))
            .is(Verdict::CONSUME, Reason::TcProbeStored)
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
        ),
        case(
            Hook::HostTc,
            "a client on a host without IPv4 gets a fallback address",
            &on_host([127, 0, 0, 1]),
        )
        .when(|world| {
            world.addresses.push(Ipv4Addr::LOCALHOST.into());
            world.uplinks.values_mut().for_each(|uplink| uplink.address = [0; 16]);
        })
        .is(Verdict::redirect(VXLAN), Reason::TcForwarded)
        .serves(REMOTE_SERVICE)
        .leaves_through(VNI_INGRESS, THERE)
        .becomes(&on_host(NO_IPV4).between(REMOTE_MAC, NO_PREVIOUS_OWNERS)),
    ]
}
