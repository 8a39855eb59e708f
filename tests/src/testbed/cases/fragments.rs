//! Datagrams in several parts: only the first has ports, and each must find the same task.

use std::net::Ipv4Addr;

use shoal_datapath::abi::{FragmentKey, NO_PREVIOUS_OWNERS, VNI_INGRESS, VNI_RETURN};
use shoal_datapath::wire::protocol::{Protocol, UDP};
use shoal_datapath::{Reason, Verdict};

use super::super::{Case, Hook, packet::Packet, packet::frame, world::*};
use super::from_client;

/// More parts to come.
const FIRST: u16 = 0x2000;
/// The last one, behind 1,480 bytes.
const LAST: u16 = 185;

/// What the first part of a datagram tells the others.
pub(super) fn told(
    vni: u32,
    [source, destination]: [Ipv4Addr; 2],
    ports: (u16, u16),
) -> (FragmentKey, u32) {
    let key = FragmentKey {
        source: bytes(source),
        destination: bytes(destination),
        protocol: vni << 8 | u32::from(UDP),
        id: 0x1234,
    };
    (key, u32::from(ports.0) << 16 | u32::from(ports.1))
}

/// The last part of a datagram, as short as one may be.
pub(super) fn last(packet: Packet) -> Packet {
    packet.protocol(UDP).fragment(LAST).payload(b"!")
}

pub fn cases() -> Vec<Case> {
    [from_clients(), from_tasks(), on_an_overlay(), to_the_loopback()].concat()
}

fn to_the_loopback() -> Vec<Case> {
    let localhost = Ipv4Addr::LOCALHOST;
    let answer = |to| frame([0; 6], [2, 0, 0, 0, 0, 0]).ipv4(localhost, to);
    let first = |to| answer(to).udp(9053, 40_000).fragment(FIRST).payload(b"much");
    let told = told(0, [localhost, HERE], (9053, 40_000));
    vec![
        Case::new(Hook::HostTc, "the first part of an answer goes to the loopback", &first(HERE))
            .is(Verdict::PASS, Reason::HostAnswered)
            .tells(told)
            .becomes(&first(localhost)),
        Case::new(Hook::HostTc, "the last part follows it to the loopback", &last(answer(HERE)))
            .when(|world| world.fragments.extend([told]))
            .is(Verdict::PASS, Reason::HostAnswered)
            .becomes(&last(answer(localhost))),
    ]
}

fn from_clients() -> Vec<Case> {
    let to_local = told(0xff_ffff, [CLIENT, HERE], (40_000, 9053));
    let to_remote = told(0xff_ffff, [CLIENT, HERE], (40_000, 5353));
    let in_mesh = told(0, [CLIENT, THERE], (40_000, 9053));
    let inner = || frame(TASK_MAC, NO_PREVIOUS_OWNERS).ipv4(CLIENT, THERE);
    let at_task = || frame(TASK_MAC, GATEWAY_MAC).ipv4(CLIENT, TASK);
    let uplink = |name, packet: &Packet| Case::new(Hook::IngressTc, name, packet);
    let first = |port| from_client().udp(40_000, port).fragment(FIRST).payload(b"much");
    vec![
        uplink("the first part of a datagram reaches the local task", &first(9053))
            .is(Verdict::peer(INTERFACE), Reason::TcDelivered)
            .serves(LOCAL_SERVICE)
            .counts(Reason::FlowNew)
            .remembers(flow(Protocol::Udp, 53, HERE, 9053, 1))
            .tells(to_local)
            .becomes(&at_task().udp(40_000, 53).fragment(FIRST).payload(b"much")),
        uplink(
            "the last part of a datagram follows the first to the local task",
            &last(from_client()),
        )
        .when(|world| {
            world.flows.extend([flow(Protocol::Udp, 53, HERE, 9053, 1)]);
            world.fragments.extend([to_local]);
        })
        .is(Verdict::peer(INTERFACE), Reason::TcDelivered)
        .serves(LOCAL_SERVICE)
        .becomes(&last(at_task())),
        uplink("the first part of a datagram goes to the node of its task", &first(5353))
            .is(Verdict::redirect(VXLAN), Reason::TcForwarded)
            .serves(REMOTE_SERVICE)
            .leaves_through(VNI_INGRESS, THERE)
            .tells(to_remote)
            .becomes(&first(5353).between(REMOTE_MAC, NO_PREVIOUS_OWNERS)),
        uplink("the last part of a datagram goes to the node of its task", &last(from_client()))
            .when(|world| world.fragments.extend([to_remote]))
            .is(Verdict::redirect(VXLAN), Reason::TcForwarded)
            .serves(REMOTE_SERVICE)
            .leaves_through(VNI_INGRESS, THERE)
            .becomes(&last(from_client()).between(REMOTE_MAC, NO_PREVIOUS_OWNERS)),
        uplink("no part reaches a task that its client may not ask", &first(9053))
            .when(|world| world.restrict(&[STRANGER], 32))
            .tells(to_local)
            .is(Verdict::DROP, Reason::TcNotAllowed),
        uplink("no last part reaches a task that its client may not ask", &last(from_client()))
            .when(|world| {
                world.restrict(&[STRANGER], 32);
                world.fragments.extend([to_local]);
            })
            .is(Verdict::DROP, Reason::TcNotAllowed),
        uplink("a part whose first one never came is the stack's", &last(from_client()))
            .is(Verdict::PASS, Reason::TcForeign),
        Case::new(Hook::MeshTc, "the first part in a tunnel reaches its task", &{
            inner().udp(40_000, 9053).fragment(FIRST).payload(b"much")
        })
        .through(VNI_INGRESS, THERE)
        .is(Verdict::peer(INTERFACE), Reason::MeshDelivered)
        .counts(Reason::FlowNew)
        .remembers(flow(Protocol::Udp, 53, THERE, 9053, 2))
        .tells(in_mesh)
        .becomes(&at_task().udp(40_000, 53).fragment(FIRST).payload(b"much")),
        Case::new(Hook::MeshTc, "the last part in a tunnel follows it", &last(inner()))
            .when(|world| {
                world.flows.extend([flow(Protocol::Udp, 53, THERE, 9053, 2)]);
                world.fragments.extend([in_mesh]);
            })
            .through(VNI_INGRESS, THERE)
            .is(Verdict::peer(INTERFACE), Reason::MeshDelivered)
            .becomes(&last(at_task())),
        Case::new(Hook::MeshTc, "a part in a tunnel whose first one never came", &last(inner()))
            .through(VNI_INGRESS, THERE)
            .is(Verdict::DROP, Reason::MeshMalformed),
    ]
}

fn from_tasks() -> Vec<Case> {
    let from_task = || frame(GATEWAY_MAC, TASK_MAC).ipv4(TASK, CLIENT);
    let from_frontend = || frame(GATEWAY_MAC, TASK_MAC).ipv4(THERE, CLIENT);
    let told = told(0, [TASK, CLIENT], (53, 40_000));
    let tunneled = |name, packet: &Packet| {
        Case::new(Hook::TaskTc, name, packet)
            .when(|world| world.flows.extend([flow(Protocol::Udp, 53, THERE, 9053, 2)]))
            .is(Verdict::redirect(VXLAN), Reason::TaskTunneled)
            .leaves_through(VNI_RETURN, THERE)
    };
    vec![
        tunneled("the first part of a long answer goes back", &{
            from_task().udp(53, 40_000).fragment(FIRST).payload(b"much")
        })
        .tells(told)
        .becomes(&from_frontend().udp(9053, 40_000).fragment(FIRST).payload(b"much")),
        tunneled("the last part of a long answer goes back", &last(from_task()))
            .when(|world| world.fragments.extend([told]))
            .becomes(&last(from_frontend())),
        Case::new(Hook::TaskTc, "a part from a task without its first one", &last(from_task()))
            .is(Verdict::DROP, Reason::TaskMalformed),
    ]
}

fn on_an_overlay() -> Vec<Case> {
    let asks = |to| frame(GATEWAY_MAC, ASKER_MAC).ipv4(ASKER, to);
    let told = told(OVERLAY, [ASKER, REMOTE_VIP], (40_000, 53));
    let leaves = |name, packet: &Packet| {
        Case::new(Hook::OverlayTc, name, packet)
            .is(Verdict::redirect(VXLAN), Reason::TaskForwarded)
            .leaves_through(OVERLAY, THERE)
            .serves(REMOTE_RING)
    };
    let first = asks(REMOTE_VIP).udp(40_000, 53).fragment(FIRST).payload(b"much");
    vec![
        leaves("the first part for a service finds a task", &first)
            .tells(told)
            .becomes(&first.clone().between(REMOTE_PEER_MAC, NO_PREVIOUS_OWNERS)),
        leaves("the last part for a service finds the same one", &last(asks(REMOTE_VIP)))
            .when(|world| world.fragments.extend([told]))
            .becomes(&last(asks(REMOTE_VIP)).between(REMOTE_PEER_MAC, NO_PREVIOUS_OWNERS)),
    ]
}
