//! Uplinks without Ethernet headers.

use std::net::IpAddr;

use shoal_datapath::abi::{FlowKey, HAS_FLOATING, L3_MAC, Mark};
use shoal_datapath::wire::protocol::Protocol;
use shoal_datapath::{Reason, Verdict};

use super::super::{Case, Hook, packet::Packet, packet::frame, world::*};

/// The case of a frame that comes without its header.
fn bare(name: &'static str, packet: &Packet) -> Case {
    let mut case = Case::new(Hook::L3Tc, name, packet);
    case.packet.drain(..14);
    case.expected.packet.clone_from(&case.packet);
    case
}

/// It reaches `ingress_tc`, and is the host's after all.
fn framed(name: &'static str, packet: &Packet) -> Case {
    passed(name, packet, Reason::TcForeign)
}

fn with_options(name: &'static str, packet: &Packet) -> Case {
    passed(name, packet, Reason::TcOptions)
}

fn passed(name: &'static str, packet: &Packet, reason: Reason) -> Case {
    bare(name, packet)
        .is(Verdict::PASS, reason)
        .becomes(packet)
        .of_bytes(packet.bytes().len() as u64)
}

pub fn cases() -> Vec<Case> {
    let v4 = || frame(L3_MAC, L3_MAC).ipv4(CLIENT, HERE);
    let v6 = || frame(L3_MAC, L3_MAC).ipv6(beside(CLIENT), beside(HERE));
    let served = |name, [client, here, task]: [IpAddr; 3]| {
        let request = v4().ip(client, here).tcp(40_000, 9090);
        let (key, mut flow) = flow(Protocol::Tcp, 90, HERE, 9090, 1);
        flow.frontend = bytes(here);
        bare(name, &request)
            .is(Verdict::peer(INTERFACE), Reason::TcDelivered)
            .counts(Reason::FlowNew)
            .serves(LOCAL_SERVICE)
            .of_bytes(request.bytes().len() as u64)
            .remembers((FlowKey { client: bytes(client), task: bytes(task), ..key }, flow))
            .becomes(&frame(TASK_MAC, GATEWAY_MAC).ip(client, task).tcp(40_000, 90))
    };
    vec![
        served("a client on a VPN reaches a task", [CLIENT, HERE, TASK].map(IpAddr::V4)),
        served("by IPv6, too", [CLIENT, HERE, TASK].map(|it| beside(it).into())),
        bare("the host's own packets stay untouched", &v4().tcp(40_000, 22)),
        bare("also those of IPv6", &v6().udp(40_000, 22)),
        bare("and other protocols", &v4().protocol(47).payload(&[0; 8])),
        with_options("options may hide a screened port", &v4().header_words(6).tcp(40_000, 9090)),
        with_options("so may extension headers", &v6().protocol(60).payload(&[59; 8])),
        framed("what may answer a task gets a header", &v4().tcp(443, 61_000)),
        framed("also at a spare port", &v6().tcp(443, 2_000)).when(|world| {
            world.marks.insert((Mark::Snat, 2_000));
        }),
        framed("the tunnel's packets get one", &v4().udp(50_000, VXLAN_PORT)),
        framed("so does everything while there are floating IPs", &v4().tcp(40_000, 22))
            .when(|world| world.config.flags |= HAS_FLOATING),
        framed("ICMP gets one", &v4().icmp(8, 0, 1)),
        framed("ICMPv6 gets one", &v6().icmp(128, 0, 1)),
        framed("a fragment gets one", &v4().protocol(17).fragment(4).payload(&[7; 24])),
    ]
}
