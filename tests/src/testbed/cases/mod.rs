//! The cases, by hook.

mod allowed;
mod bound;
mod bypass;
mod connections;
mod encryption;
mod errors;
mod external;
mod flows;
mod former_tasks;
mod fragments;
mod health;
mod heartbeats;
mod host;
mod host_network;
mod ingress_tc;
mod ingress_xdp;
mod ipv6_underlay;
mod known;
mod l3;
mod large_pings;
mod locality;
mod malformed;
mod mesh_tc;
mod names;
mod other_macs;
mod overlay;
mod path_test;
mod policy;
mod probes;
mod rejections;
mod reply_xdp;
mod screening;
mod search;
mod snat;
mod snat_ports;
mod task_tc;
mod tunnel;
mod unreachable;

use std::net::IpAddr;

use shoal_datapath::wire::protocol::Protocol;

use super::{Case, packet::Packet, packet::frame, twin, world::*};

/// All cases, each with its twin by IPv6 if it has one.
pub fn all() -> Vec<Case> {
    let cases = [
        ingress_xdp::cases(),
        reply_xdp::cases(),
        ingress_tc::cases(),
        mesh_tc::cases(),
        task_tc::cases(),
        flows::cases(),
        search::cases(),
        locality::cases(),
        overlay::cases(),
        malformed::cases(),
        errors::cases(),
        fragments::cases(),
        allowed::cases(),
        screening::cases(),
        host_network::cases(),
        bound::cases(),
        snat::cases(),
        host::cases(),
        tunnel::cases(),
        known::cases(),
        probes::cases(),
        health::cases(),
        unreachable::cases(),
        rejections::cases(),
        snat_ports::cases(),
        former_tasks::cases(),
        connections::cases(),
    ]
    .concat();
    let twins: Vec<Case> = cases.iter().filter_map(twin::of).collect();
    let cases = [cases, twins].concat();
    let encrypted = [encryption::derived(&cases), encryption::cases()].concat();
    let with_bitmap = cases.iter().filter(|case| !case.world.denied.is_empty()).map(|case| {
        let mut case = encryption::renamed(case, "behind the bitmap");
        case.world.has_deny_bitmap = true;
        case
    });
    let derived = encrypted.into_iter().chain(with_bitmap).collect();
    [
        cases,
        derived,
        names::cases(),
        l3::cases(),
        large_pings::cases(),
        ipv6_underlay::cases(),
        other_macs::cases(),
        reply_xdp::next_hops(),
        bypass::cases(),
        heartbeats::cases(),
        path_test::cases(),
        external::cases(),
        policy::cases(),
    ]
    .concat()
}

/// A process of this host has a TCP port that a service publishes, at the addresses of these bits.
fn leave_to_host(world: &mut World, port: u16, bits: u32) {
    world.frontends.get_mut(&(Protocol::Tcp, port)).expect("it is published").flags = bits;
}

/// The ICMP error about a packet, from its destination and without MACs.
///
/// * `ends` - that packet's source and destination.
fn error_about(packet: &Packet, ends: [IpAddr; 2], (kind, code, word): (u8, u8, u32)) -> Packet {
    let error = frame([0; 6], [0; 6]).ip(ends[1], ends[0]).id(0);
    error.icmp(kind, code, word).quotes(packet, 8)
}

/// A client's TCP segment to this node.
fn request(port: u16) -> Packet {
    from_client().tcp(40_000, port).payload(b"GET / HTTP/1.1")
}

/// A client's datagram to this node.
fn datagram(port: u16) -> Packet {
    from_client().udp(40_000, port).payload(b"question")
}

/// The frame that brings a client's packet to this node.
fn from_client() -> Packet {
    frame(UPLINK_MAC, ROUTER_MAC).ipv4(CLIENT, HERE)
}
