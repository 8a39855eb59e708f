//! XDP at the uplink: replies from other nodes' tasks.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use shoal_datapath::abi::{
    Mac, NO_PREVIOUS_OWNERS, NextHop, RETURN_BY_XDP, TAG_OFFER, VNI_INGRESS, VNI_RETURN,
};
use shoal_datapath::tunnel::next_hop::{CLASSES_LEASE_MS, LIFETIME_MS};
use shoal_datapath::wire::protocol::{ACK, RST, SYN};
use shoal_datapath::{Reason, Verdict};

use super::super::{Case, Hook, packet::Packet, packet::frame, world::*};
use super::encryption::renamed;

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

/// A fresh entry for the replies to an address, whose MAC differs from what a lookup finds.
pub(super) fn cached(to: IpAddr, state: u32) -> NextHop {
    let from = if to.is_ipv4() { HERE.into() } else { IpAddr::from(beside(HERE)) };
    let words = [bytes(from), bytes(to)].concat();
    NextHop {
        addresses: std::array::from_fn(|nth| u64::from_le_bytes(words.as_chunks().0[nth])),
        macs: mac_words([ROUTER_MAC, UPLINK_MAC]),
        interface: INTERFACE,
        since: NOW * 1_000,
        state,
    }
}

/// The cache of next hops, with clients of both families.
pub fn next_hops() -> Vec<Case> {
    let ipv4 = with_cache([HERE, CLIENT, Ipv4Addr::new(1, 2, 0, 1)].map(IpAddr::from));
    let stand_in = Ipv6Addr::new(0x0102, 0, 0, 0, 0, 0, 0, 1);
    let client = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 100);
    let ipv6 = with_cache([beside(HERE), client, stand_in].map(IpAddr::from));
    let serving = |case: &Case| {
        renamed(case, "IPv6").when(|world| world.addresses.extend([IpAddr::from(beside(HERE))]))
    };
    ipv4.into_iter().chain(ipv6.iter().map(serving)).collect()
}

fn with_cache([own, client, stand_in]: [IpAddr; 3]) -> Vec<Case> {
    let segment = |flags| frame([0; 6], NO_PREVIOUS_OWNERS).ip(own, client).tcp_with(flags, 80, 9);
    let (ack, syn_ack) = (segment(ACK), segment(SYN | ACK));
    let looked_up = |name, entry| returned(name, &ack).when(|world| world.next_hop = entry);
    let from_cache = |name, reply: &Packet, entry| {
        let case = returned(name, reply).when(|world| world.next_hop = entry);
        case.becomes(&reply.clone().between(ROUTER_MAC, UPLINK_MAC))
    };
    let to_tc = |name, reply: &Packet, entry| {
        left(name, &in_vxlan(VNI_RETURN, reply)).when(|world| world.next_hop = entry)
    };
    let classified = |world: &mut World| {
        let prefix = bytes(client).as_chunks().0[if client.is_ipv4() { 6 } else { 0 }];
        world.route_classes.insert((client.is_ipv6(), prefix), [1, 2]);
    };
    let (of_client, shared) = (|state| cached(client, state), cached(stand_in, NextHop::CHECKED));
    let old = NextHop { since: NOW * 1_000 - LIFETIME_MS, ..of_client(NextHop::CHECKED) };
    vec![
        from_cache("a cached next hop needs no lookup", &ack, of_client(NextHop::FOUND)),
        from_cache("a later SYN-ACK uses it too", &syn_ack, of_client(NextHop::CHECKING)),
        to_tc("the first SYN-ACK has it checked", &syn_ack, of_client(NextHop::FOUND)),
        to_tc("a lookup that failed is not repeated", &ack, of_client(NextHop::UNKNOWN)),
        looked_up("a next hop that is too old is looked up again", old),
        looked_up("so is one that TC has only claimed", of_client(NextHop::CLAIMED)),
        looked_up("a client without a class does not use the shared next hop", shared),
        to_tc("and its SYN-ACK goes to TC while the entry is taken", &syn_ack, shared),
        from_cache("the clients of a class share a next hop", &syn_ack, shared).when(classified),
        looked_up("classes are not trusted without the daemon", shared)
            .when(classified)
            .when(|world| world.config.managed_at = NOW - CLASSES_LEASE_MS / 1_000),
    ]
}

pub fn cases() -> Vec<Case> {
    let left_inside = |name, reply: &Packet| left(name, &in_vxlan(VNI_RETURN, reply));
    let of = |flags| frame([0; 6], NO_PREVIOUS_OWNERS).ipv4(HERE, CLIENT).tcp_with(flags, 80, 9);
    let mut no_way = left_inside("a reply whose next hop is not known is left to TC", &reply());
    no_way.context.next_hop = None;
    vec![
        returned("a reply leaves its tunnel and goes to the client", &reply()),
        returned("an empty segment does too", &of(ACK)),
        no_way,
        left_inside(
            "the offer of a tag is left to TC",
            &reply().between([0; 6], [2 | TAG_OFFER, 0, 0, 0, 0, 0]),
        ),
        left_inside("in the stack, where packets may be merged, a reply is left to TC", &reply())
            .when(|world| world.config.flags = 0),
        left_inside("the first SYN-ACK of a next hop is left to TC", &of(SYN)),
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
