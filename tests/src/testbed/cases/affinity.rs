//! Session affinity: a SYN or an unknown datagram goes to the task that has its client or flow.
//!
//! The ring names `TASK`. Its previous owners are one on node 3, and `SECOND`, which is here.

use std::net::Ipv4Addr;

use shoal_datapath::abi::{Backend, Flow, FlowKey, Mac, VNI_DAISY_CHAIN, VNI_INGRESS};
use shoal_datapath::wire::protocol::{Protocol, SYN};
use shoal_datapath::{PreviousOwners, Reason, Verdict};

use super::super::{Case, Hook, packet::Packet, packet::frame, world::*};
use super::from_client;

const MINUTES: u16 = 10;
const VNI: u32 = VNI_DAISY_CHAIN | 2;
const NEAR: [u32; 2] = [SECOND_BACKEND, 0];
const FAR: [u32; 2] = [PREVIOUS_BACKEND, SECOND_BACKEND];

/// A SYN or a datagram, with its published port and its target port.
#[derive(Clone, Copy)]
struct Opener(Protocol, u16, u16);

const TCP: Opener = Opener(Protocol::Tcp, 9090, 90);
const UDP: Opener = Opener(Protocol::Udp, 9053, 53);

impl Opener {
    fn to(self, packet: Packet, port: u16) -> Packet {
        match self.0 {
            Protocol::Tcp => packet.tcp_with(SYN, 40_000, port),
            Protocol::Udp => packet.udp(40_000, port).payload(b"question"),
        }
    }

    fn in_tunnel(self, task: Mac, previous_owners: [u32; 2]) -> Packet {
        let macs = frame(task, PreviousOwners::of(previous_owners).to_mac());
        self.to(macs.ipv4(CLIENT, THERE), self.1)
    }

    fn flow_at(self, task: Ipv4Addr) -> (FlowKey, Flow) {
        let (key, flow) = flow(self.0, self.2, THERE, self.1, 2);
        (FlowKey { task: bytes(task), ..key }, flow)
    }

    /// From the ingress node.
    fn first(self, name: &'static str, previous_owners: [u32; 2]) -> Case {
        Case::new(Hook::MeshTc, name, &self.in_tunnel(TASK_MAC, previous_owners))
            .through(VNI_INGRESS, THERE)
            .when(|world| keep_for(world, MINUTES))
    }

    /// From another task's node.
    fn later(self, name: &'static str, task: Mac, rest: [u32; 2]) -> Case {
        Case::new(Hook::MeshTc, name, &self.in_tunnel(task, rest))
            .through(VNI, THIRD)
            .when(|world| keep_for(world, MINUTES))
    }

    fn reaches(self, case: Case, task: Ipv4Addr) -> Case {
        let mac = if task == TASK { TASK_MAC } else { SECOND_MAC };
        case.is(Verdict::peer(INTERFACE), Reason::MeshDelivered)
            .becomes(&self.to(frame(mac, GATEWAY_MAC).ipv4(CLIENT, task), self.2))
    }

    /// As a new flow of a task that has the client from now on.
    fn opens_at(self, case: Case, task: Ipv4Addr) -> Case {
        renewed(
            self.reaches(case, task).remembers(self.flow_at(task)).counts(Reason::FlowNew),
            task,
        )
    }

    fn goes_on(self, case: Case, rest: [u32; 2]) -> Case {
        case.is(Verdict::redirect(VXLAN), Reason::MeshSecond)
            .leaves_through(VNI, THIRD)
            .becomes(&self.in_tunnel(PREVIOUS_MAC, rest))
    }
}

fn keep_for(world: &mut World, affinity: u16) {
    let own = world.backends.values_mut().filter(|backend| backend.service == LOCAL_SERVICE);
    own.for_each(|backend| backend.affinity = affinity);
}

fn had(task: Ipv4Addr, seconds_left: i64) -> impl FnOnce(&mut World) {
    move |world| world.kept.extend([(task, seconds_left)])
}

fn drains(number: u32) -> impl FnOnce(&mut World) {
    move |world| world.backends.get_mut(&number).expect("it is there").affinity = 0
}

fn renewed(mut case: Case, task: Ipv4Addr) -> Case {
    case.expected.kept.insert(task, 60 * i64::from(MINUTES));
    case
}

pub fn cases() -> Vec<Case> {
    let by_udp = |case: Case| Case { name: format!("{}, by UDP", case.name).leak(), ..case };
    [clients(TCP), clients(UDP).into_iter().map(by_udp).collect(), flows(), at_the_uplink()]
        .concat()
}

fn clients(it: Opener) -> Vec<Case> {
    let at_second = |case| it.opens_at(case, SECOND).counts(Reason::FlowSecond);
    let back = [SECOND_BACKEND, LOCAL_BACKEND];
    vec![
        it.opens_at(it.first("a new client gets the ring's task", [0, 0]), TASK),
        it.opens_at(it.first("also if a previous owner does not have it", NEAR), TASK),
        at_second(it.first("a previous owner keeps its client", NEAR).when(had(SECOND, 1))),
        it.opens_at(it.first("not after the timeout", NEAR).when(had(SECOND, 0)), TASK),
        it.opens_at(
            it.first("nor while it drains", NEAR).when(had(SECOND, 1)).when(drains(SECOND_BACKEND)),
            TASK,
        ),
        it.opens_at(
            it.first("the ring's task asks nobody for its own", FAR).when(had(TASK, 1)),
            TASK,
        ),
        it.goes_on(it.first("a previous owner's node is asked", FAR), back),
        at_second(
            it.first("unless it is suspected", FAR)
                .when(had(SECOND, 1))
                .when(drains(PREVIOUS_BACKEND)),
        ),
        at_second(it.first("or unknown", FAR).when(had(SECOND, 1)).when(|world| {
            world.nodes.remove(&3);
        })),
        at_second(
            it.later("an asked owner keeps its client", SECOND_MAC, [PREVIOUS_BACKEND, 0])
                .when(had(SECOND, 1)),
        )
        .provisionally(),
        it.goes_on(it.later("and sends others back", SECOND_MAC, [PREVIOUS_BACKEND, 0]), [0, 0]),
        it.opens_at(it.later("the ring's task takes what comes back", TASK_MAC, [0, 0]), TASK)
            .provisionally(),
        it.later("what cannot go back is dropped", SECOND_MAC, [99, 0])
            .is(Verdict::DROP, Reason::FlowUnknown),
    ]
}

fn flows() -> Vec<Case> {
    let (at_second, at_task) = (UDP.flow_at(SECOND), UDP.flow_at(TASK));
    let known = |name, affinity| {
        UDP.first(name, NEAR).when(|world| {
            keep_for(world, affinity);
            world.flows.extend([at_second]);
        })
    };
    let stays = |case| UDP.reaches(case, SECOND).counts(Reason::FlowSecond);
    let is_new = |case| UDP.reaches(case, TASK).remembers(at_task).counts(Reason::FlowNew);
    vec![
        stays(known("a previous owner keeps its UDP flow", Backend::KEEPS_FLOWS)),
        renewed(stays(known("and with it the client", MINUTES)), SECOND),
        is_new(known("without affinity, a flow follows the ring", 0)),
        is_new(
            UDP.first("a new flow makes no client known", NEAR)
                .when(|world| keep_for(world, Backend::KEEPS_FLOWS)),
        ),
    ]
}

fn at_the_uplink() -> Vec<Case> {
    let syn = TCP.to(from_client(), 9090);
    let case = |name, previous_owners| {
        Case::new(Hook::IngressTc, name, &syn).serves(LOCAL_SERVICE).when(|world| {
            keep_for(world, MINUTES);
            world.fill(LOCAL_SERVICE, LOCAL_BACKEND, previous_owners);
        })
    };
    let back = PreviousOwners::of([SECOND_BACKEND, LOCAL_BACKEND]).to_mac();
    vec![
        renewed(case("a local task keeps a client of its own node", [0, 0]), TASK)
            .is(Verdict::peer(INTERFACE), Reason::TcDelivered)
            .becomes(&TCP.to(frame(TASK_MAC, GATEWAY_MAC).ipv4(CLIENT, TASK), 90))
            .remembers(flow(Protocol::Tcp, 90, HERE, 9090, 1))
            .counts(Reason::FlowNew),
        case("the ingress node asks a previous owner's node", FAR)
            .is(Verdict::redirect(VXLAN), Reason::TcSecond)
            .leaves_through(VNI_DAISY_CHAIN | 1, THIRD)
            .becomes(&syn.clone().between(PREVIOUS_MAC, back)),
    ]
}
