//! XDP at the uplink: replies from other nodes' tasks.

use shoal_datapath::abi::{
    Mac, NO_PREVIOUS_OWNERS, RETURN_BY_XDP, TAG_OFFER, VNI_INGRESS, VNI_RETURN,
};
use shoal_datapath::wire::protocol::{RST, SYN};
use shoal_datapath::{Reason, Verdict};

use super::super::{Case, Hook, packet::Packet, packet::frame, world::*};

/// MAC of the client's next hop.
const CLIENT_MAC: Mac = [0x02, 0, 0, 0xc1, 0, 1];

/// What a task answers to a client of this node.
fn reply() -> Packet {
    frame([0; 6], NO_PREVIOUS_OWNERS).ipv4(HERE, CLIENT).tcp(8080, 40_000).payload(b"here it is")
}

/// The same as it comes from node 2.
fn in_vxlan(vni: u32, reply: &Packet) -> Packet {
    let outer = frame(UPLINK_MAC, THERE_MAC).ipv4(THERE, HERE).id(0);
    outer.udp_without_checksum(50_000, VXLAN_PORT).vxlan(vni, reply)
}

/// At a node whose XDP is in the driver, and whose routes lead back.
fn at_uplink(name: &'static str, packet: &Packet) -> Case {
    Case::new(Hook::IngressXdp, name, packet)
        .when(|world| world.config.flags = RETURN_BY_XDP)
        .back_to(CLIENT_MAC, UPLINK_MAC)
}

fn returned(name: &'static str, reply: &Packet) -> Case {
    at_uplink(name, &in_vxlan(VNI_RETURN, reply))
        .is(Verdict::TRANSMIT, Reason::XdpReturned)
        .becomes(&reply.clone().between(CLIENT_MAC, UPLINK_MAC))
}

fn left(name: &'static str, packet: &Packet) -> Case {
    at_uplink(name, packet).is(Verdict::PASS, Reason::XdpForeign)
}

pub fn cases() -> Vec<Case> {
    let left_inside = |name, reply: &Packet| left(name, &in_vxlan(VNI_RETURN, reply));
    let of = |flags| frame([0; 6], NO_PREVIOUS_OWNERS).ipv4(HERE, CLIENT).tcp_with(flags, 80, 9);
    let mut no_way = left_inside("a reply whose next hop is not known is left to TC", &reply());
    no_way.context.next_hop = None;
    vec![
        returned("a reply leaves its tunnel and goes to the client", &reply()),
        returned("an empty segment does too", &of(shoal_datapath::wire::protocol::ACK)),
        no_way,
        left_inside(
            "the offer of a tag is left to TC",
            &reply().between([0; 6], [2 | TAG_OFFER, 0, 0, 0, 0, 0]),
        ),
        left_inside("in the stack, where packets may be merged, a reply is left to TC", &reply())
            .when(|world| world.config.flags = 0),
        left_inside("the answer to a SYN is left to TC, which asks for the next hop", &of(SYN)),
        left_inside("a reset is left to TC, so that it overtakes nothing", &of(RST)),
        left_inside(
            "a datagram is left to TC",
            &frame([0; 6], NO_PREVIOUS_OWNERS)
                .ipv4(HERE, CLIENT)
                .udp(5353, 40_000)
                .payload(&[7; 9]),
        ),
        left_inside(
            "a reply from an address that is not this node's is left to TC, which drops it",
            &frame([0; 6], NO_PREVIOUS_OWNERS).ipv4(THERE, CLIENT).tcp(8080, 40_000),
        ),
        left("a request is left to TC", &in_vxlan(VNI_INGRESS, &reply())),
        left(
            "a reply from another MAC than its node's next hop is left to TC",
            &in_vxlan(VNI_RETURN, &reply()).between(UPLINK_MAC, ROUTER_MAC),
        ),
        left(
            "a reply in another host's frame is left to TC, which lets it be",
            &in_vxlan(VNI_RETURN, &reply()).between(ROUTER_MAC, THERE_MAC),
        ),
        left_inside("a reply with IP options is left to TC", &reply().header_words(6)),
        left(
            "a datagram to another port is left alone",
            &frame(UPLINK_MAC, THERE_MAC).ipv4(THERE, HERE).udp(50_000, 4000).payload(&[7; 80]),
        ),
    ]
}
