//! The end of a search at a task's node: alternate ports, the return path, and who is believed.

use shoal_datapath::abi::CLOSED;
use shoal_datapath::hash::{ALTERNATE_PORTS, alternate_port};

use super::*;
use crate::testbed::cases::flows::unconfirmed;

const SEGMENT: Client = Client(Kind::Segment, THERE);

pub fn cases() -> Vec<Case> {
    [ports(), senders()].concat()
}

/// Node 3 relays a segment that has entered through node 2.
fn last(name: &'static str, flows: &[(FlowKey, Flow)]) -> Case {
    Case::new(Hook::MeshTc, name, &SEGMENT.packet(for_task(TASK_MAC, false)))
        .through(SEGMENT.vni(), THIRD)
        .when(link)
        .when(|world| world.flows.extend(flows.iter().copied()))
}

/// The client's port belongs to another of its flows at the task.
fn ports() -> Vec<Case> {
    let (key, flow) = SEGMENT.flow_at(TASK);
    let other = |client_end| (key, Flow { frontend: bytes(THIRD), client_end, ..flow });
    let port = |turn| alternate_port(40_000, &flow.frontend, 9090, turn);
    let aside = |turn, flow| (FlowKey { client_port: port(turn).to_be(), ..key }, flow);
    let taken = (0..ALTERNATE_PORTS).map(|turn| aside(turn, other(0).1));
    let all_taken: Vec<_> = taken.chain([other(0)]).collect();
    let reaches_by = |turn, case| {
        let inside = SEGMENT.to([TASK_MAC, GATEWAY_MAC], TASK, 90).tcp_with(ACK, port(turn), 90);
        SEGMENT.reaches(case, TASK).becomes(&inside)
    };
    let later = [aside(0, Flow { client_port: 50_000_u16.to_be(), ..flow }), aside(1, flow)];
    vec![
        reaches_by(0, last("an unknown connection leaves another flow its port", &[other(0)]))
            .remembers(aside(0, flow))
            .counts(Reason::FlowAlternate),
        SEGMENT
            .reaches(last("it may replace a flow that has ended", &[other(CLOSED)]), TASK)
            .keeps(unconfirmed((key, flow)))
            .counts(Reason::FlowMoved),
        last("it is dropped if all ports are taken", &all_taken)
            .is(Verdict::DROP, Reason::FlowClash),
        reaches_by(0, last("a found flow has its alternate port", &[aside(0, flow)]))
            .counts(Reason::FlowSecond),
        reaches_by(1, last("a found flow has a later alternate port", &later))
            .counts(Reason::FlowSecond),
        SEGMENT.leaves(
            last("taken ports do not prevent a search", &all_taken).through(VNI_INGRESS, THERE),
            macs(miss(LOCAL_BACKEND)),
            THERE,
        ),
    ]
}

fn senders() -> Vec<Case> {
    let (key, flow) = SEGMENT.flow_at(TASK);
    let dropped = |name, reason| last(name, &[]).is(Verdict::DROP, reason);
    let forged = |name, tunnel| {
        let mut case = dropped(name, Reason::MeshStranger);
        case.context.tunnel = Some(tunnel);
        case
    };
    let name = "a task responds through the ingress node, not through the node that relays";
    let other_kind = SEGMENT.packet([TASK_MAC, [0x06, 3, 0, 13, 0, 14]]);
    let other_kind =
        Case::new(Hook::MeshTc, "a source MAC of another kind is ignored", &other_kind);
    vec![
        SEGMENT
            .reaches(last(name, &[(key, Flow { node: 3, ..flow })]), TASK)
            .remembers((key, flow))
            .counts(Reason::FlowSecond)
            .counts(Reason::FlowMoved),
        SEGMENT.opens_at(other_kind.through(VNI_INGRESS, THERE), TASK),
        dropped("a packet is dropped if its task is gone by then", Reason::MeshNoEndpoint)
            .when(|world| assert!(world.endpoints.remove(&TASK_MAC).is_some())),
        dropped("or if its port is no longer published", Reason::MeshNotPublished)
            .when(|world| assert!(world.frontends.remove(&(Protocol::Tcp, 9090)).is_some())),
        forged("a stranger relays nothing", (SEGMENT.vni(), STRANGER)),
        forged("nothing is relayed for an unknown ingress node", (VNI_RELAY | 9, THIRD)),
        forged("nor for one whose number is out of range", (VNI_RELAY | 0xffff, THIRD)),
    ]
}
