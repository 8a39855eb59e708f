//! TC at the uplink.

use shoal_datapath::abi::{
    ANY_IPV4, ANY_IPV6, BY_CLIENT_ADDRESS, DIRECT_RETURN, Flow, Frontend, INGRESS_MARKS,
    LEFT_TO_HOST, NO_PREVIOUS_OWNERS, RING_SIZE, Slot, VNI_INGRESS,
};
use shoal_datapath::wire::protocol::Protocol;
use shoal_datapath::{InnerSource, Reason, Verdict, hash};

use super::super::{Case, Hook, packet::Packet, packet::frame, world::*};
use super::unreachable::reset;
use super::{datagram, from_client, leave_to_host, request};

/// What reaches the local task.
fn at_task() -> Packet {
    frame(TASK_MAC, GATEWAY_MAC).ipv4(CLIENT, TASK)
}

fn delivered(name: &'static str, packet: &Packet) -> Case {
    Case::new(Hook::IngressTc, name, packet)
        .is(Verdict::peer(INTERFACE), Reason::TcDelivered)
        .serves(LOCAL_SERVICE)
}

fn forwarded(name: &'static str, packet: &Packet) -> Case {
    Case::new(Hook::IngressTc, name, packet)
        .is(Verdict::redirect(VXLAN), Reason::TcForwarded)
        .serves(REMOTE_SERVICE)
        .becomes(&packet.clone().between(REMOTE_MAC, NO_PREVIOUS_OWNERS))
        .leaves_through(VNI_INGRESS, THERE)
}

fn passed(name: &'static str, packet: &Packet, reason: Reason) -> Case {
    Case::new(Hook::IngressTc, name, packet).is(Verdict::PASS, reason)
}

fn dropped(name: &'static str, packet: &Packet, reason: Reason) -> Case {
    Case::new(Hook::IngressTc, name, packet).is(Verdict::DROP, reason)
}

/// Makes the interface that packets arrive by an uplink whose flows are marked.
fn private_uplink(world: &mut World) {
    let mut uplink = world.uplinks[&SECOND_UPLINK];
    uplink.flags = DIRECT_RETURN | u32::from(INGRESS_MARKS);
    world.uplinks.insert(INTERFACE, uplink);
}

#[allow(clippy::too_many_lines, reason = "a table, one entry per case")]
pub fn cases() -> Vec<Case> {
    let http = b"GET / HTTP/1.1";
    let local_flow = flow(Protocol::Tcp, 90, HERE, 9090, 1);
    let marked = InnerSource { ingress_marks: INGRESS_MARKS, ..InnerSource::default() };
    vec![
        delivered("a flow gets the marks of its uplink", &request(9090))
            .when(private_uplink)
            .becomes(&at_task().tcp(40_000, 90).payload(http))
            .remembers((local_flow.0, Flow { client_end: INGRESS_MARKS, ..local_flow.1 }))
            .counts(Reason::FlowNew),
        forwarded("a request takes the marks of its uplink to its task's node", &request(8080))
            .when(private_uplink)
            .becomes(&request(8080).between(REMOTE_MAC, marked.to_mac())),
        delivered("a TCP segment reaches the local task", &request(9090))
            .becomes(&at_task().tcp(40_000, 90).payload(http))
            .remembers(local_flow)
            .counts(Reason::FlowNew),
        delivered("a datagram reaches the local task", &datagram(9053))
            .becomes(&at_task().udp(40_000, 53).payload(b"question"))
            .remembers(flow(Protocol::Udp, 53, HERE, 9053, 1))
            .counts(Reason::FlowNew),
        delivered(
            "a UDP checksum of zero stays zero on the way to the task",
            &from_client().udp_without_checksum(40_000, 9053).payload(b"question"),
        )
        .becomes(&at_task().udp_without_checksum(40_000, 53).payload(b"question"))
        .remembers(flow(Protocol::Udp, 53, HERE, 9053, 1))
        .counts(Reason::FlowNew),
        delivered("a known flow is not written again", &request(9090))
            .when(|world| world.flows.extend([local_flow]))
            .becomes(&at_task().tcp(40_000, 90).payload(http)),
        delivered("a flow that came through another node before is moved", &request(9090))
            .when(|world| world.flows.extend([flow(Protocol::Tcp, 90, HERE, 9090, 2)]))
            .becomes(&at_task().tcp(40_000, 90).payload(http))
            .remembers(local_flow)
            .counts(Reason::FlowMoved),
        {
            let mut case = delivered("each segment counts as a packet", &request(9090))
                .of_segments(3)
                .becomes(&at_task().tcp(40_000, 90).payload(http))
                .remembers(local_flow)
                .counts(Reason::FlowNew);
            let all = case.expected.reasons.values_mut().chain(case.expected.services.values_mut());
            all.for_each(|counter| counter.packets = 3);
            case
        },
        {
            let merged = vec![7; 70_000];
            delivered(
                "segments merged to more than a length can tell reach the local task",
                &from_client().tcp(40_000, 9090).payload(&merged),
            )
            .becomes(&at_task().tcp(40_000, 90).payload(&merged))
            .remembers(local_flow)
            .counts(Reason::FlowNew)
        },
        {
            let (merged, (mut key, mut flow)) = (vec![7; 70_000], local_flow);
            let [client, here, task] = [CLIENT, HERE, TASK].map(beside);
            [key.client, flow.frontend, key.task] = [client, here, task].map(bytes);
            delivered(
                "so does BIG TCP over IPv6",
                &from_client().ipv6(client, here).tcp(40_000, 9090).payload(&merged),
            )
            .becomes(&at_task().ipv6(client, task).tcp(40_000, 90).payload(&merged))
            .remembers((key, flow))
            .counts(Reason::FlowNew)
        },
        dropped(
            "a short IPv6 packet with a length of zero is malformed",
            &request(9090).ipv6(beside(CLIENT), beside(HERE)).claims_length(0),
            Reason::TcMalformed,
        ),
        dropped(
            "a length of zero is one where a length can tell",
            &from_client().tcp(40_000, 9090).payload(&[7; 65_495]).claims_length(0),
            Reason::TcMalformed,
        ),
        forwarded("a packet for a remote task goes to the VXLAN device", &request(8080)),
        forwarded("a datagram for a remote task goes to the VXLAN device", &datagram(5353)),
        forwarded(
            "what is too big for XDP goes to the VXLAN device",
            &from_client().tcp(40_000, 8080).payload(&[7; 1460]),
        ),
        forwarded("the slot's previous owners are named by TC, too", &request(8080))
            .when(|world| world.fill(REMOTE_SERVICE, REMOTE_BACKEND, [0x1234, 0xfedc]))
            .becomes(&request(8080).between(REMOTE_MAC, [2, 0, 0x12, 0x34, 0xfe, 0xdc])),
        // A port that a task of this node has for itself.
        delivered("a frontend's own backend needs no ring", &request(2020))
            .when(|world| {
                let frontend = Frontend {
                    service: LOCAL_SERVICE,
                    target_port: 90,
                    backend: LOCAL_BACKEND,
                    flags: 0,
                };
                world.frontends.insert((Protocol::Tcp, 2020), frontend);
                world.fill(LOCAL_SERVICE, SECOND_BACKEND, [0; 2]);
            })
            .becomes(&at_task().tcp(40_000, 90).payload(http))
            .remembers(flow(Protocol::Tcp, 90, HERE, 2020, 1))
            .counts(Reason::FlowNew),
        reset("a frontend's own backend that left serves nobody", 2020).when(|world| {
            let sole =
                Frontend { service: LOCAL_SERVICE, backend: NO_BACKEND, ..Default::default() };
            world.frontends.insert((Protocol::Tcp, 2020), sole);
        }),
        forwarded("an unknown next hop is the kernel's to find", &request(8080))
            .when(|world| world.nodes.get_mut(&2).expect("node 2").ifindex = 0),
        passed("TC leaves a port that is not published alone", &request(22), Reason::TcForeign),
        passed(
            "TC leaves an address that serves no frontend alone",
            &frame(UPLINK_MAC, ROUTER_MAC).ipv4(CLIENT, THERE).tcp(40_000, 9090),
            Reason::TcForeign,
        ),
        passed("TC leaves another host's frame alone", &request(9090), Reason::TcForeign)
            .for_another_host(),
        passed("TC leaves a frame of a VLAN alone", &request(9090), Reason::TcForeign).tagged(100),
        delivered("a priority is no VLAN", &request(9090))
            .tagged(0)
            .becomes(&at_task().tcp(40_000, 90).payload(http))
            .remembers(local_flow)
            .counts(Reason::FlowNew),
        reset("a connection to a ring without backends is reset", 7070),
        reset("so is one to a service without a ring", 7171),
        forwarded("a service that keeps its clients together asks for no port", &request(8080))
            .when(|world| {
                let frontend = world.frontends.get_mut(&(Protocol::Tcp, 8080)).expect("8080");
                frontend.flags = BY_CLIENT_ADDRESS;
                let hash = hash::hash(&bytes(CLIENT), 0, REMOTE_SERVICE);
                let mut ring = vec![Slot::new(LOCAL_BACKEND, [0; 2]); RING_SIZE];
                ring[hash::slot(hash, RING_SIZE)] = Slot::new(REMOTE_BACKEND, [0; 2]);
                world.rings.insert(REMOTE_SERVICE, ring.into());
            }),
        passed(
            "no wire leads to the host's loopback",
            &{
                frame(UPLINK_MAC, ROUTER_MAC)
                    .ipv4(CLIENT, std::net::Ipv4Addr::LOCALHOST)
                    .tcp(40_000, 9090)
            },
            Reason::TcForeign,
        )
        .when(|world| world.addresses.push(std::net::Ipv4Addr::LOCALHOST.into())),
        passed("a port that the host has is left to it", &request(9090), Reason::TcForeign)
            .when(|world| leave_to_host(world, 9090, LEFT_TO_HOST)),
        passed("the host keeps a port at the address that it has it at", &request(9090), {
            Reason::TcForeign
        })
        .when(|world| {
            let both = [HERE.into(), beside(HERE).into()].map(|own| world.own_address(own));
            let own = both.iter().flatten().fold(0, |all, it| all | it & !(ANY_IPV4 | ANY_IPV6));
            leave_to_host(world, 9090, own & LEFT_TO_HOST);
        }),
        delivered("a port that the host has at another address is a frontend's", &request(9090))
            .when(|world| leave_to_host(world, 9090, 1 << 31))
            .becomes(&at_task().tcp(40_000, 90).payload(http))
            .remembers(local_flow)
            .counts(Reason::FlowNew),
        passed("TC before the configuration passes", &request(9090), Reason::NoConfig)
            .when(|world| world.config = Default::default()),
        passed(
            "IP options are the stack's to answer",
            &request(9090).header_words(6),
            Reason::TcOptions,
        ),
        passed(
            "a first fragment for another port is left alone",
            &request(22).fragment(0x2000),
            Reason::TcForeign,
        ),
        passed(
            "a later fragment shows no port and is left alone",
            &request(9090).fragment(0x0010),
            Reason::TcForeign,
        ),
        dropped(
            "a local task that is not here drops the packet",
            &request(9090),
            Reason::TcNoEndpoint,
        )
        .when(|world| world.endpoints.clear()),
        dropped("a node that is not known drops the packet", &request(8080), Reason::TcNoNode)
            .when(|world| assert!(world.nodes.remove(&2).is_some())),
    ]
}
