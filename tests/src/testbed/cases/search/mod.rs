//! Searches, one step at a time.
//!
//! The service has `TASK` and `SECOND` here, and a task on each of the other nodes. The ring names
//! `TASK`, unless a case says otherwise.

mod at_ingress;
mod at_task;
mod end;
mod overlay;
mod pins;
mod too_big;

use std::net::Ipv4Addr;

use shoal_datapath::abi::{
    Flow, FlowKey, Links, Mac, Message, MessageKind, NO_PREVIOUS_OWNERS, NODE_LOCAL, RING_SIZE,
    Slot, VNI_INGRESS, VNI_RELAY,
};
use shoal_datapath::wire::protocol::{ACK, Protocol, SYN};
use shoal_datapath::{InnerSource, Reason, Verdict};

use crate::testbed::packet::{ACKNOWLEDGED, Packet, frame};
use crate::testbed::search::{Cache, Sought};
use crate::testbed::{Case, Hook, world::*};

/// What a search of the three nodes costs, in queries.
const COST: u16 = 4;
/// A UDP port that is not that of DNS.
const GAME: u16 = 7777;
/// Minutes of affinity.
const MINUTES: u16 = 10;

pub fn cases() -> Vec<Case> {
    [
        at_task::cases(),
        at_ingress::cases(),
        end::cases(),
        pins::cases(),
        overlay::cases(),
        too_big::cases(),
    ]
    .concat()
}

/// The kinds of packet.
#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Segment,
    /// A segment that acknowledges so many bytes more than the others.
    Ahead(u32),
    Syn,
    Datagram,
    Dns,
}

/// A packet of the client, to a published port at this address.
#[derive(Clone, Copy)]
struct Client(Kind, Ipv4Addr);

impl Client {
    fn sought(self) -> Sought {
        let (protocol, [published, target]) = match self.0 {
            Kind::Segment | Kind::Ahead(_) | Kind::Syn => (Protocol::Tcp, [9090, 90]),
            Kind::Datagram => (Protocol::Udp, [GAME, GAME]),
            Kind::Dns => (Protocol::Udp, [9053, 53]),
        };
        let ports = [40_000, published, target];
        Sought { ends: [CLIENT, self.1], ports, protocol, service: LOCAL_SERVICE, vni: 0 }
    }

    fn to(self, [destination, source]: [Mac; 2], address: Ipv4Addr, port: u16) -> Packet {
        let packet = frame(destination, source).ipv4(CLIENT, address);
        match self.0 {
            Kind::Segment => packet.tcp_with(ACK, 40_000, port).payload(b"GET /"),
            Kind::Ahead(bytes) => packet
                .tcp_with(ACK, 40_000, port)
                .numbers(0, ACKNOWLEDGED.wrapping_add(bytes))
                .payload(b"GET /"),
            Kind::Syn => packet.tcp_with(SYN, 40_000, port),
            Kind::Datagram | Kind::Dns => packet.udp(40_000, port).payload(b"move"),
        }
    }

    fn packet(self, macs: [Mac; 2]) -> Packet {
        self.to(macs, self.1, self.sought().ports[1])
    }

    /// The number of its ingress node.
    fn ingress(self) -> u16 {
        self.1.octets()[3].into()
    }

    fn vni(self) -> u32 {
        VNI_RELAY | u32::from(self.ingress())
    }

    fn flow_at(self, task: Ipv4Addr) -> (FlowKey, Flow) {
        let Sought { protocol, ports: [_, published, target], .. } = self.sought();
        let (key, flow) = flow(protocol, target, self.1, published, self.ingress());
        (FlowKey { task: bytes(task), ..key }, flow)
    }

    /// The MACs of a query or of `Absent`. Only a segment's name the task that has missed it.
    fn macs_of(self, message: Message) -> [Mac; 2] {
        macs(if self.0 == Kind::Segment { message } else { Message { task: 0, ..message } })
    }

    /// From another node, in a search.
    fn relayed(self, name: &'static str, macs: [Mac; 2]) -> Case {
        Case::new(Hook::MeshTc, name, &self.packet(macs)).through(self.vni(), THERE).when(link)
    }

    /// From the client, at this node.
    fn arriving(self, name: &'static str) -> Case {
        let packet = self.packet([UPLINK_MAC, ROUTER_MAC]);
        Case::new(Hook::IngressTc, name, &packet).when(link).serves(LOCAL_SERVICE)
    }

    fn leaves(self, case: Case, macs: [Mac; 2], to: Ipv4Addr) -> Case {
        let reason = if case.hook == Hook::MeshTc { Reason::MeshSecond } else { Reason::TcSecond };
        case.is(Verdict::redirect(VXLAN), reason)
            .leaves_through(self.vni(), to)
            .becomes(&self.packet(macs))
    }

    fn reaches(self, case: Case, task: Ipv4Addr) -> Case {
        let mac = if task == TASK { TASK_MAC } else { SECOND_MAC };
        let is_mesh = case.hook == Hook::MeshTc;
        let reason = if is_mesh { Reason::MeshDelivered } else { Reason::TcDelivered };
        case.is(Verdict::peer(INTERFACE), reason).becomes(&self.to(
            [mac, GATEWAY_MAC],
            task,
            self.sought().ports[2],
        ))
    }

    fn opens_at(self, case: Case, task: Ipv4Addr) -> Case {
        self.reaches(case, task).remembers(self.flow_at(task)).counts(Reason::FlowNew)
    }

    fn caches(self, case: Case, before: Cache, after: Cache) -> Case {
        case.searching(self.sought(), before, after)
    }
}

/// The MACs of a message, spelled out so that a change of the format fails here.
fn macs(message: Message) -> [Mac; 2] {
    let [high, low] = message.start.to_be_bytes();
    let first = (message.kind as u8) << 6 | message.flags << 4 | high;
    let backends = [message.backend, message.task];
    let source = InnerSource { is_relayed: true, ..InnerSource::naming(backends) };
    [[0x0e, b'S', b'H', b'L', first, low], source.to_mac()]
}

/// The MACs of a packet for a task, with or without the mark `MAY_BE_ELSEWHERE`.
fn for_task(task: Mac, may_be_elsewhere: bool) -> [Mac; 2] {
    let marked = InnerSource { may_be_elsewhere, ..InnerSource::default() }.to_mac();
    [task, if may_be_elsewhere { marked } else { NO_PREVIOUS_OWNERS }]
}

/// The source MAC of a datagram that is pinned to node 3, and renews its note.
fn renewal() -> Mac {
    InnerSource { may_be_elsewhere: true, ..InnerSource::naming([0, PREVIOUS_BACKEND]) }.to_mac()
}

fn miss(task: u32) -> Message {
    Message { task, ..Message::default() }
}

/// Of a search that `TASK`'s miss has begun.
fn message(kind: MessageKind, backend: u32, start: u16) -> Message {
    Message { backend, start, kind, ..miss(LOCAL_BACKEND) }
}

/// The response of a node that was queried by the name of one backend, and has the flow at a task.
fn found_at(task: u32, backend: u32, start: u16) -> Message {
    Message { task, ..message(MessageKind::Found, backend, start) }
}

fn link(world: &mut World) {
    let game = world.frontends[&(Protocol::Udp, 9053)];
    world.frontends.entry((Protocol::Udp, GAME)).or_insert(game).target_port = GAME;
    let chain = [
        (LOCAL_BACKEND, REMOTE_BACKEND, SECOND_BACKEND),
        (SECOND_BACKEND, REMOTE_BACKEND, LOCAL_BACKEND),
        (REMOTE_BACKEND, PREVIOUS_BACKEND, LOCAL_BACKEND),
        (PREVIOUS_BACKEND, LOCAL_BACKEND, LOCAL_BACKEND),
    ];
    for (number, next_node, next_local) in chain {
        let backend = world.backends.get_mut(&number).expect("it is there");
        backend.service = LOCAL_SERVICE;
        backend.links = Links { next_node, next_local, cost: COST, suspected: 0 };
    }
}

/// Node 3 does not respond.
fn suspect_third(world: &mut World) {
    world.backends.entry(PREVIOUS_BACKEND).and_modify(|it| it.links.suspected = 1);
    let link = LOCAL_BACKEND | Links::SKIPS;
    world.backends.entry(REMOTE_BACKEND).and_modify(|it| it.links.next_node = link);
}

fn sticky(world: &mut World) {
    let own = world.backends.values_mut().filter(|backend| backend.service == LOCAL_SERVICE);
    own.for_each(|backend| backend.affinity = MINUTES);
}

fn ring(backend: u32, previous_owner: u32, flags: u64) -> impl FnOnce(&mut World) {
    let slot = Slot::new(backend, [previous_owner, 0]).with(flags);
    move |world| drop(world.rings.insert(LOCAL_SERVICE, vec![slot; RING_SIZE].into()))
}

fn having(entry: (FlowKey, Flow)) -> impl FnOnce(&mut World) {
    move |world| world.flows.extend([entry])
}

/// The task must keep the client from now on.
fn keeps(mut case: Case, task: Ipv4Addr) -> Case {
    case.expected.kept.insert(task, 60 * i64::from(MINUTES));
    case
}
