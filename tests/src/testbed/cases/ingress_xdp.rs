//! XDP at the uplink.

use shoal_datapath::abi::{
    BIG_RING_SIZE, Frontend, NO_PREVIOUS_OWNERS, RING_SIZE, Slot, VNI_INGRESS,
};
use shoal_datapath::wire::inner_source::InnerSource;
use shoal_datapath::wire::ip::mapped;
use shoal_datapath::wire::protocol::{Protocol, SYN};
use shoal_datapath::{Reason, Verdict, hash};

use super::super::{Case, Hook, host::FIRST_PART, packet::Packet, packet::frame, world::*};
use super::{datagram, from_client, request};

/// What leaves for node 2: the packet between its new MACs, in VXLAN.
fn encapsulated(inner: &Packet, previous_owners: [u8; 6], service: u16, congestion: u8) -> Packet {
    let hash = hash::hash(&mapped(CLIENT.octets()), 40_000, service);
    frame(THERE_MAC, UPLINK_MAC)
        .ipv4(HERE, THERE)
        .id(0)
        .fragment(0)
        .service(congestion)
        .udp_without_checksum(0xc000 | u16::try_from(hash & 0x1ff).expect("masked"), VXLAN_PORT)
        .vxlan(VNI_INGRESS, &inner.clone().between(REMOTE_MAC, previous_owners))
}

fn forwarded(name: &'static str, packet: &Packet) -> Case {
    Case::new(Hook::IngressXdp, name, packet)
        .is(Verdict::TRANSMIT, Reason::XdpForwarded)
        .serves(REMOTE_SERVICE)
        .becomes(&encapsulated(packet, NO_PREVIOUS_OWNERS, REMOTE_SERVICE, 0))
}

fn to_big(name: &'static str) -> Case {
    let packet = request(6060);
    Case::new(Hook::IngressXdp, name, &packet)
        .is(Verdict::TRANSMIT, Reason::XdpForwarded)
        .serves(BIG_SERVICE)
        .becomes(&encapsulated(&packet, NO_PREVIOUS_OWNERS, BIG_SERVICE, 0))
}

fn passed(name: &'static str, packet: &Packet, reason: Reason) -> Case {
    Case::new(Hook::IngressXdp, name, packet).is(Verdict::PASS, reason)
}

/// A ring of `size` slots that leads to one backend where the test client's hash falls, and
/// elsewhere to another.
fn ring(size: usize, service: u16, [client, others]: [u32; 2]) -> Vec<Slot> {
    let mut ring = vec![Slot::new(others, [0; 2]); size];
    let hash = hash::hash(&mapped(CLIENT.octets()), 40_000, service);
    ring[hash::slot(hash, size)] = Slot::new(client, [0; 2]);
    ring
}

fn has_moved(world: &mut World) {
    let slot = Slot::new(REMOTE_BACKEND, [0; 2]).with(Slot::MOVED);
    world.rings.insert(REMOTE_SERVICE, vec![slot; RING_SIZE].into());
}

#[allow(clippy::too_many_lines, reason = "a table, one entry per case")]
pub fn cases() -> Vec<Case> {
    let tcp = request(8080);
    let padded = from_client().udp(40_000, 5353).payload(b"?").padded_by(17);
    let largest = from_client().tcp(40_000, 8080).payload(&[7; 1410]);
    let too_big = from_client().tcp(40_000, 8080).payload(&[7; 1411]);
    let jumbo = from_client().tcp(40_000, 8080).payload(&[7; 8000]);
    vec![
        forwarded("a TCP segment for a remote task leaves in VXLAN", &tcp),
        forwarded("a datagram for a remote task leaves in VXLAN", &datagram(5353)),
        forwarded(
            "a UDP checksum of zero stays zero",
            &from_client().udp_without_checksum(40_000, 5353).payload(b"?"),
        ),
        passed(
            "an IPv4-mapped destination is not the node's IPv4 address",
            &tcp.clone().ipv6(beside(CLIENT), HERE.to_ipv6_mapped()),
            Reason::XdpForeign,
        ),
        forwarded("an empty datagram is whole", &from_client().udp(40_000, 5353)),
        forwarded("hops left stay as they are", &tcp.clone().hops(1)),
        {
            let marked = tcp.clone().service(0xb3);
            forwarded("congestion bits go into the outer header, the rest does not", &marked)
                .becomes(&encapsulated(&marked, NO_PREVIOUS_OWNERS, REMOTE_SERVICE, 3))
        },
        // The outer lengths are the packet's, so that the far end cuts the padding off.
        {
            let mut case = forwarded("padding stays outside of the outer length", &padded);
            let inner = from_client().udp(40_000, 5353).payload(b"?");
            let mut bytes = encapsulated(&inner, NO_PREVIOUS_OWNERS, REMOTE_SERVICE, 0).bytes();
            bytes.resize(bytes.len() + 17, 0);
            case.expected.packet = bytes;
            case.of_bytes(14 + 20 + 8 + 1)
        },
        forwarded("what fills the path to the last byte still leaves", &largest),
        forwarded("a packet of several pages leaves", &jumbo)
            .when(|world| world.nodes.get_mut(&2).expect("node 2").mtu = 9000),
        forwarded("the slot's previous owners are named, whoever they are", &tcp)
            .when(|world| world.fill(REMOTE_SERVICE, REMOTE_BACKEND, [0x5_1234, 0x3_fedc]))
            .becomes(&encapsulated(&tcp, [2, 0x74, 0x12, 0x34, 0xfe, 0xdc], REMOTE_SERVICE, 0)),
        forwarded("one previous owner is the first of two", &tcp)
            .when(|world| world.fill(REMOTE_SERVICE, REMOTE_BACKEND, [PREVIOUS_BACKEND, 0]))
            .becomes(&encapsulated(&tcp, [2, 8, 0, 13, 0, 0], REMOTE_SERVICE, 0)),
        passed("a frontend's own backend is left to TC", &request(2020), Reason::XdpLocal).when(
            |world| {
                let sole = Frontend {
                    service: REMOTE_SERVICE,
                    backend: LOCAL_BACKEND,
                    ..Default::default()
                };
                world.frontends.insert((Protocol::Tcp, 2020), sole);
            },
        ),
        forwarded("only the slot of the client's hash is asked", &tcp).when(|world| {
            let ring = ring(RING_SIZE, REMOTE_SERVICE, [REMOTE_BACKEND, LOCAL_BACKEND]);
            world.rings.insert(REMOTE_SERVICE, ring.into());
        }),
        passed("the slots beside it do not matter", &tcp, Reason::XdpLocal).when(|world| {
            let ring = ring(RING_SIZE, REMOTE_SERVICE, [LOCAL_BACKEND, REMOTE_BACKEND]);
            world.rings.insert(REMOTE_SERVICE, ring.into());
        }),
        forwarded("a segment in a moved slot is not marked", &tcp).when(has_moved),
        {
            let syn = from_client().tcp_with(SYN, 40_000, 8080);
            let marked = InnerSource { may_be_elsewhere: true, ..InnerSource::default() }.to_mac();
            forwarded("a SYN in a moved slot leaves with a mark", &syn)
                .when(has_moved)
                .becomes(&encapsulated(&syn, marked, REMOTE_SERVICE, 0))
        },
        to_big("a big service's packet goes by its own ring"),
        to_big("only the part of a slot that has the client's hash is asked").when(|world| {
            let ring = ring(BIG_RING_SIZE, BIG_SERVICE, [REMOTE_BACKEND, LOCAL_BACKEND]);
            world.rings.insert(BIG_SERVICE, ring.into());
        }),
        passed("a packet for a local task is left to TC", &request(9090), Reason::XdpLocal),
        passed("a port that is not published is left alone", &request(8081), Reason::XdpForeign),
        passed("TCP's ports are not UDP's", &datagram(8080), Reason::XdpForeign),
        passed(
            "an address that serves no frontend is left alone",
            &frame(UPLINK_MAC, ROUTER_MAC).ipv4(CLIENT, THERE).tcp(40_000, 8080),
            Reason::XdpForeign,
        ),
        passed("a ring without backends is left to TC", &request(7070), Reason::XdpNoBackend),
        passed("a service without a ring is left to TC", &request(7171), Reason::XdpNoBackend),
        passed("a slot that names a free backend is left to TC", &tcp, Reason::XdpNoBackend)
            .when(|world| assert!(world.backends.remove(&REMOTE_BACKEND).is_some())),
        passed("one byte too much for the path is left to TC", &too_big, Reason::XdpTooBig),
        passed(
            "a length that would not fit with the headers on is left to TC",
            &from_client().tcp(40_000, 8080).payload(&vec![7; 65_460]),
            Reason::XdpTooBig,
        )
        .when(|world| world.nodes.get_mut(&2).expect("node 2").mtu = 1 << 17)
        .of_bytes(FIRST_PART.into()),
        passed("an unknown next hop is left to TC", &tcp, Reason::XdpNoNextHop)
            .when(|world| world.nodes.get_mut(&2).expect("node 2").ifindex = 0),
        passed("a next hop behind another interface is left to TC", &tcp, Reason::XdpNoNextHop)
            .when(|world| world.nodes.get_mut(&2).expect("node 2").ifindex = UPLINK),
        passed("a node that is not known is left to TC", &tcp, Reason::XdpNoNextHop)
            .when(|world| assert!(world.nodes.remove(&2).is_some())),
        passed(
            "a frame for another host's MAC is left alone",
            &tcp.clone().between(THERE_MAC, ROUTER_MAC),
            Reason::XdpOtherHost,
        ),
        passed("before the configuration is written all passes", &tcp, Reason::NoConfig)
            .when(|world| world.config = Default::default()),
        passed("without room before it a packet is left to TC", &tcp, Reason::XdpNoRoom)
            .without_headroom(),
    ]
}
