//! Tasks of one overlay network, by their own addresses and by their services'.

use std::net::Ipv4Addr;

use shoal_datapath::abi::{
    CLOSED, FINISHED, Flow, FlowKey, HANDSHAKE, Mac, Mark, NO_PREVIOUS_OWNERS, OPEN, PROVISIONAL,
    Peer, RELAYED, UNCONFIRMED, VNI_INGRESS,
};
use shoal_datapath::wire::ip::mapped;
use shoal_datapath::wire::protocol::{ACK, Protocol, RST, SYN};
use shoal_datapath::{InnerSource, Reason, Verdict, hash};

use super::super::packet::{Packet, checksum, frame};
use super::super::{Case, Hook, world::*};

/// A network on which there is nobody here.
const OTHER: u32 = 4_097;
/// On that network only.
const ELSEWHERE: Ipv4Addr = Ipv4Addr::new(10, 1, 0, 50);

/// A flow from port 40000 of one address to port 80 of a local task, asked as `service`.
fn flow(
    client: Ipv4Addr,
    task: Ipv4Addr,
    service: Ipv4Addr,
    protocol: Protocol,
) -> (FlowKey, Flow) {
    let key = FlowKey {
        client: mapped(client.octets()),
        task: mapped(task.octets()),
        client_port: 40_000_u16.to_be(),
        task_port: 80_u16.to_be(),
        protocol: OVERLAY << 8 | u32::from(protocol.number()),
    };
    let flow = Flow {
        frontend: mapped(service.octets()),
        frontend_port: 80_u16.to_be(),
        client_port: key.client_port,
        ..Flow::default()
    };
    (key, flow)
}

/// An ICMP message with a payload, as ping sends it.
fn icmp(kind: u8) -> Vec<u8> {
    let mut bytes = vec![kind, 0, 0, 0, 0x12, 0x34, 0, 1];
    bytes.extend(0..32);
    let sum = checksum(&bytes);
    bytes[2..4].copy_from_slice(&sum.to_be_bytes());
    bytes
}

fn from(mac: Mac, source: Ipv4Addr, destination: Ipv4Addr) -> Packet {
    frame(GATEWAY_MAC, mac).ipv4(source, destination)
}

fn leaves(name: &'static str, packet: &Packet) -> Case {
    Case::new(Hook::OverlayTc, name, packet)
}

fn arrives(name: &'static str, packet: &Packet) -> Case {
    Case::new(Hook::MeshTc, name, packet).through(OVERLAY, THERE)
}

fn request(to: Ipv4Addr) -> Packet {
    from(ASKER_MAC, ASKER, to).tcp(40_000, 80).payload(b"GET /")
}

fn between_tasks() -> Vec<Case> {
    let to_there = |name, packet: Packet| {
        leaves(name, &packet)
            .is(Verdict::redirect(VXLAN), Reason::TaskForwarded)
            .leaves_through(OVERLAY, THERE)
            .becomes(&packet.between(REMOTE_PEER_MAC, NO_PREVIOUS_OWNERS))
    };
    let to_here = |name, packet: Packet| {
        leaves(name, &packet)
            .is(Verdict::peer(INTERFACE), Reason::TaskDelivered)
            .becomes(&packet.between(LOCAL_PEER_MAC, GATEWAY_MAC))
    };
    let dropped = |name, packet: &Packet, reason| leaves(name, packet).is(Verdict::DROP, reason);
    vec![
        to_there("a task of another node is reached in its network's tunnel", request(REMOTE_PEER)),
        to_here("a task of the same node is reached at once", request(LOCAL_PEER)),
        to_here(
            "tasks may send each other whatever IP carries",
            from(ASKER_MAC, ASKER, LOCAL_PEER).protocol(132).payload(&[7; 40]),
        ),
        to_there("tasks ping each other", from(ASKER_MAC, ASKER, REMOTE_PEER).payload(&icmp(8))),
        to_there("a fragment goes where its packet goes", request(REMOTE_PEER).fragment(0x2001)),
        to_there("options are the tasks' own matter", request(REMOTE_PEER).header_words(7)),
        dropped("an address that nobody has", &request(ELSEWHERE), Reason::TaskNoPeer),
        dropped("an address of another network", &request(ELSEWHERE), Reason::TaskNoPeer).when(
            |world| {
                let there = Peer { backend: REMOTE_PEER_BACKEND, ..Peer::default() };
                world.peers.insert(peer_key(OTHER, ELSEWHERE), there);
            },
        ),
        dropped(
            "a task speaks for its own address alone on an overlay, too",
            &from(ASKER_MAC, LOCAL_PEER, REMOTE_PEER).tcp(40_000, 80),
            Reason::TaskSpoofed,
        ),
        dropped(
            "another version of IP under IPv4's type",
            &request(REMOTE_PEER).version(6),
            Reason::TaskMalformed,
        ),
        dropped(
            "a node that is gone takes its tasks with it",
            &request(REMOTE_PEER),
            Reason::TaskNoNode,
        )
        .when(|world| assert!(world.nodes.remove(&2).is_some())),
        dropped(
            "a neighbour that is not attached yet",
            &request(LOCAL_PEER),
            Reason::TaskNoEndpoint,
        )
        .when(|world| assert!(world.endpoints.remove(&LOCAL_PEER_MAC).is_some())),
    ]
}

fn by_service() -> Vec<Case> {
    let asked = flow(ASKER, LOCAL_PEER, LOCAL_VIP, Protocol::Tcp);
    let datagram = flow(ASKER, LOCAL_PEER, LOCAL_VIP, Protocol::Udp);
    let ping = |to| from(ASKER_MAC, ASKER, to);
    let answer = from(LOCAL_PEER_MAC, LOCAL_PEER, ASKER).tcp(80, 40_000).payload(b"200 OK");
    let reset = answer.clone().tcp_with(RST, 80, 40_000);
    let half_open = |mark, task_end| {
        (asked.0, Flow { client_end: UNCONFIRMED | HANDSHAKE | mark, task_end, ..asked.1 })
    };
    vec![
        leaves("a service's task on another node gets the packet as it is", &request(REMOTE_VIP))
            .is(Verdict::redirect(VXLAN), Reason::TaskForwarded)
            .leaves_through(OVERLAY, THERE)
            .serves(REMOTE_RING)
            .becomes(&request(REMOTE_VIP).between(REMOTE_PEER_MAC, NO_PREVIOUS_OWNERS)),
        leaves("a service's task on this node gets it by its own address", &request(LOCAL_VIP))
            .is(Verdict::peer(INTERFACE), Reason::TaskDelivered)
            .counts(Reason::FlowNew)
            .serves(LOCAL_RING)
            .remembers(asked)
            .becomes(&request(LOCAL_PEER).between(LOCAL_PEER_MAC, GATEWAY_MAC)),
        leaves(
            "a service answers datagrams, too",
            &from(ASKER_MAC, ASKER, LOCAL_VIP).udp(40_000, 80).payload(b"question"),
        )
        .is(Verdict::peer(INTERFACE), Reason::TaskDelivered)
        .counts(Reason::FlowNew)
        .serves(LOCAL_RING)
        .remembers(datagram)
        .becomes(
            &frame(LOCAL_PEER_MAC, GATEWAY_MAC)
                .ipv4(ASKER, LOCAL_PEER)
                .udp(40_000, 80)
                .payload(b"question"),
        ),
        leaves("what was asked by the service's address answers from there", &answer)
            .when(|world| world.flows.extend([asked]))
            .is(Verdict::peer(INTERFACE), Reason::TaskDelivered)
            .becomes(
                &frame(ASKER_MAC, GATEWAY_MAC)
                    .ipv4(LOCAL_VIP, ASKER)
                    .tcp(80, 40_000)
                    .payload(b"200 OK"),
            ),
        leaves("the reset of a half-open connection is withheld", &reset)
            .when(|world| world.flows.extend([half_open(0, OPEN)]))
            .is(Verdict::DROP, Reason::TaskResetWithheld)
            .keeps(half_open(PROVISIONAL, CLOSED | 11 << 2)),
        leaves("what was asked by the task's own address answers from there", &answer)
            .is(Verdict::peer(INTERFACE), Reason::TaskDelivered)
            .becomes(&answer.clone().between(ASKER_MAC, GATEWAY_MAC)),
        leaves("a service's address answers pings", &ping(REMOTE_VIP).payload(&icmp(8)))
            .is(Verdict::peer(INTERFACE), Reason::TaskEchoed)
            .becomes(&frame(ASKER_MAC, GATEWAY_MAC).ipv4(REMOTE_VIP, ASKER).payload(&icmp(0))),
        leaves(
            "each part of a large ping is answered",
            &ping(REMOTE_VIP).fragment(0x0010).payload(&[9; 24]),
        )
        .is(Verdict::peer(INTERFACE), Reason::TaskEchoed)
        .becomes(
            &frame(ASKER_MAC, GATEWAY_MAC)
                .ipv4(REMOTE_VIP, ASKER)
                .fragment(0x0010)
                .payload(&[9; 24]),
        ),
        leaves("other messages to a service are dropped", &ping(REMOTE_VIP).payload(&icmp(13)))
            .is(Verdict::DROP, Reason::TaskMalformed),
        leaves("a service without tasks", &request(REMOTE_VIP))
            .when(|world| world.fill(REMOTE_RING, 0, [0; 2]))
            .is(Verdict::DROP, Reason::TaskNoBackend),
    ]
}

/// A task that asks the service that it is of.
fn by_itself() -> Vec<Case> {
    let own = from(LOCAL_PEER_MAC, LOCAL_PEER, LOCAL_VIP);
    let back = || frame(LOCAL_PEER_MAC, GATEWAY_MAC).ipv4(LOCAL_VIP, LOCAL_PEER);
    let known = flow(LOCAL_VIP, LOCAL_PEER, LOCAL_VIP, Protocol::Tcp);
    let returned = |name, packet: &Packet| {
        leaves(name, packet).is(Verdict::peer(INTERFACE), Reason::TaskReturned)
    };
    vec![
        returned("a task may be its own service", &own.clone().tcp(40_000, 80))
            .remembers(known)
            .serves(LOCAL_RING)
            .becomes(&back().tcp(40_000, 80)),
        returned("its SYN needs no search", &own.clone().tcp_with(SYN, 40_000, 80))
            .keeps((known.0, Flow { client_end: UNCONFIRMED, ..known.1 }))
            .becomes(&back().tcp_with(SYN, 40_000, 80)),
        returned("a task that is its own service answers itself", &own.clone().tcp(80, 40_000))
            .when(|world| world.flows.extend([known]))
            .becomes(&back().tcp(80, 40_000)),
        returned(
            "a task stays its own service when the ring changes",
            &own.clone().tcp_with(ACK, 40_000, 80),
        )
        .when(|world| {
            world.flows.extend([known]);
            world.fill(LOCAL_RING, REMOTE_PEER_BACKEND, [0; 2]);
        })
        .becomes(&back().tcp_with(ACK, 40_000, 80)),
        leaves("a service's task reaches another one of the service", &own.clone().tcp(40_000, 80))
            .when(|world| world.fill(LOCAL_RING, REMOTE_PEER_BACKEND, [0; 2]))
            .is(Verdict::redirect(VXLAN), Reason::TaskForwarded)
            .leaves_through(OVERLAY, THERE)
            .serves(LOCAL_RING)
            .becomes(&own.tcp(40_000, 80).between(REMOTE_PEER_MAC, NO_PREVIOUS_OWNERS)),
    ]
}

fn out_of_the_tunnel() -> Vec<Case> {
    let direct = frame(LOCAL_PEER_MAC, NO_PREVIOUS_OWNERS).ipv4(REMOTE_PEER, LOCAL_PEER);
    let request = direct.clone().tcp(40_000, 80).payload(b"GET /");
    let to_service =
        frame(LOCAL_PEER_MAC, NO_PREVIOUS_OWNERS).ipv4(REMOTE_PEER, LOCAL_VIP).tcp(40_000, 80);
    let delivered = |name, packet: &Packet| {
        arrives(name, packet).is(Verdict::peer(INTERFACE), Reason::MeshDelivered)
    };
    let dropped = |name, packet: &Packet, reason| arrives(name, packet).is(Verdict::DROP, reason);
    let naming = InnerSource { is_relayed: true, ..InnerSource::naming([0; 2]) }.to_mac();
    assert_eq!(naming[1], RELAYED);
    vec![
        delivered("a task's packet reaches the other as it was sent", &request)
            .becomes(&request.clone().between(LOCAL_PEER_MAC, GATEWAY_MAC)),
        delivered(
            "a task's fragment reaches the other as it was sent",
            &request.clone().fragment(0x2001),
        )
        .becomes(&request.clone().fragment(0x2001).between(LOCAL_PEER_MAC, GATEWAY_MAC)),
        delivered("a packet for a service gets its task's address", &to_service)
            .counts(Reason::FlowNew)
            .remembers(flow(REMOTE_PEER, LOCAL_PEER, LOCAL_VIP, Protocol::Tcp))
            .becomes(
                &frame(LOCAL_PEER_MAC, GATEWAY_MAC).ipv4(REMOTE_PEER, LOCAL_PEER).tcp(40_000, 80),
            ),
        delivered("at the end of a search, a task takes a segment that nobody knows", &{
            to_service.clone().tcp_with(ACK, 40_000, 80).between(LOCAL_PEER_MAC, naming)
        })
        .counts(Reason::FlowNew)
        .remembers(flow(REMOTE_PEER, LOCAL_PEER, LOCAL_VIP, Protocol::Tcp))
        .becomes(
            &frame(LOCAL_PEER_MAC, GATEWAY_MAC)
                .ipv4(REMOTE_PEER, LOCAL_PEER)
                .tcp_with(ACK, 40_000, 80),
        ),
        dropped("a MAC does not open another network", &request, Reason::MeshNoPeer)
            .through(OTHER, THERE),
        dropped(
            "the ingress network's VNI does not open an overlay network",
            &to_service,
            Reason::MeshNoEndpoint,
        )
        .through(VNI_INGRESS, THERE)
        .when(|world| {
            let published = world.frontends[&(Protocol::Tcp, 9090)];
            world.frontends.insert((Protocol::Tcp, 80), published);
        }),
        dropped("a stranger is in no network", &request, Reason::MeshStranger)
            .through(OVERLAY, STRANGER),
        dropped(
            "a task that has gone",
            &request.clone().between([0x06, 0, 0x10, 0, 0, 99], NO_PREVIOUS_OWNERS),
            Reason::MeshNoEndpoint,
        ),
        dropped(
            "a service's address leads to its own tasks only",
            &to_service.between(ASKER_MAC, NO_PREVIOUS_OWNERS),
            Reason::MeshOtherService,
        )
        .when(|world| {
            world
                .backends
                .get_mut(&ASKER_BACKEND)
                .expect("a service's address that is there leads to its task")
                .service = REMOTE_RING;
        }),
        dropped("what is no IP", &request.ethertype(0x0806), Reason::MeshMalformed),
    ]
}

/// New connections to a task itself, from a port that asked it by its service's address before.
fn by_both_addresses() -> Vec<Case> {
    let begins = |client: Ipv4Addr, macs: [Mac; 2]| {
        frame(macs[0], macs[1]).ipv4(client, LOCAL_PEER).tcp_with(SYN, 40_000, 80)
    };
    let ended = |client, ends: [u8; 2]| {
        let (key, flow) = flow(client, LOCAL_PEER, LOCAL_VIP, Protocol::Tcp);
        (key, Flow { client_end: ends[0], task_end: ends[1], ..flow })
    };
    // Over as soon as the task says so.
    let direct = |client| {
        let (key, flow) = flow(client, LOCAL_PEER, LOCAL_PEER, Protocol::Tcp);
        (key, Flow { client_end: FINISHED, ..flow })
    };
    let from_there = begins(REMOTE_PEER, [LOCAL_PEER_MAC, NO_PREVIOUS_OWNERS]);
    let from_here = begins(ASKER, [GATEWAY_MAC, ASKER_MAC]);
    let arrives = |name, known| {
        arrives(name, &from_there)
            .when(|world| world.flows.extend([known]))
            .is(Verdict::peer(INTERFACE), Reason::MeshDelivered)
            .becomes(&from_there.clone().between(LOCAL_PEER_MAC, GATEWAY_MAC))
    };
    let leaves_for = |name, known| {
        leaves(name, &from_here)
            .when(|world| world.flows.extend([known]))
            .is(Verdict::peer(INTERFACE), Reason::TaskDelivered)
            .becomes(&from_here.clone().between(LOCAL_PEER_MAC, GATEWAY_MAC))
    };
    let port = |turn| hash::alternate_port(40_000, &bytes(LOCAL_PEER), 80, turn);
    let alternate = port(0);
    let aside =
        |(key, flow): (FlowKey, Flow)| (FlowKey { client_port: alternate.to_be(), ..key }, flow);
    let at_task = |client| frame(LOCAL_PEER_MAC, GATEWAY_MAC).ipv4(client, LOCAL_PEER);
    let late = from(LOCAL_PEER_MAC, LOCAL_PEER, ASKER).tcp_with(ACK, 80, 40_000);
    vec![
        arrives(
            "a new connection to the task itself ends the translation of one that is over",
            ended(REMOTE_PEER, [FINISHED; 2]),
        )
        .remembers(direct(REMOTE_PEER)),
        arrives(
            "a new connection to the task itself gets an alternate port beside one that lives",
            ended(REMOTE_PEER, [FINISHED, 0]),
        )
        .keeps({
            let (key, flow) = aside(direct(REMOTE_PEER));
            (key, Flow { client_end: FINISHED | HANDSHAKE, ..flow })
        })
        .marks(Mark::Alternate, 40_000)
        .counts(Reason::FlowAlternate)
        .becomes(&at_task(REMOTE_PEER).tcp_with(SYN, alternate, 80)),
        leaves_for(
            "a new connection from the same node ends the translation of one that is over",
            ended(ASKER, [CLOSED, 0]),
        )
        .remembers(direct(ASKER)),
        leaves("a connection to the task itself is remembered when it begins", &from_here)
            .is(Verdict::peer(INTERFACE), Reason::TaskDelivered)
            .remembers(direct(ASKER))
            .becomes(&at_task(ASKER).tcp_with(SYN, 40_000, 80)),
        leaves("not where the task has no service's address", &from_here)
            .when(|world| world.backends.get_mut(&LOCAL_PEER_BACKEND).expect("it").service = 0)
            .is(Verdict::peer(INTERFACE), Reason::TaskDelivered)
            .becomes(&at_task(ASKER).tcp_with(SYN, 40_000, 80)),
        leaves("its later segments keep the alternate port", &from_here.clone().tcp(40_000, 80))
            .when(|world| {
                world.flows.extend([ended(ASKER, [0; 2]), aside(direct(ASKER))]);
                world.marks.insert((Mark::Alternate, 40_000));
            })
            .is(Verdict::peer(INTERFACE), Reason::TaskDelivered)
            .becomes(&at_task(ASKER).tcp(alternate, 80)),
        leaves("others from that port stay as they are", &from_here.clone().tcp(40_000, 80))
            .when(|world| world.marks.extend([(Mark::Alternate, 40_000)]))
            .is(Verdict::peer(INTERFACE), Reason::TaskDelivered)
            .becomes(&at_task(ASKER).tcp(40_000, 80)),
        leaves("without any port left, the SYN is dropped", &from_here)
            .when(|world| {
                let (key, taken) = ended(ASKER, [0; 2]);
                let ports = (0..hash::ALTERNATE_PORTS).map(port).chain([40_000]);
                world
                    .flows
                    .extend(ports.map(|it| (FlowKey { client_port: it.to_be(), ..key }, taken)));
            })
            .is(Verdict::DROP, Reason::FlowClash)
            .becomes(&at_task(ASKER).tcp_with(SYN, 40_000, 80)),
        leaves(
            "a datagram to the task itself gets an alternate port, too",
            &from_here.clone().udp(40_000, 80),
        )
        .when(|world| world.flows.extend([flow(ASKER, LOCAL_PEER, LOCAL_VIP, Protocol::Udp)]))
        .is(Verdict::peer(INTERFACE), Reason::TaskDelivered)
        .counts(Reason::FlowAlternate)
        .keeps(aside(flow(ASKER, LOCAL_PEER, LOCAL_PEER, Protocol::Udp)))
        .becomes(&at_task(ASKER).udp(alternate, 80)),
        leaves("what the task still says of a connection that is over comes from itself", &late)
            .when(|world| world.flows.extend([direct(ASKER)]))
            .is(Verdict::peer(INTERFACE), Reason::TaskDelivered)
            .becomes(&late.clone().between(ASKER_MAC, GATEWAY_MAC)),
    ]
}

pub fn cases() -> Vec<Case> {
    [between_tasks(), by_service(), by_both_addresses(), by_itself(), out_of_the_tunnel()].concat()
}
