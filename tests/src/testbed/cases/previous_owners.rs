//! Daisy chaining: a segment at a task that does not know its flow goes to who may know it.
//!
//! The ring names `TASK`, whose number is 12. The previous owners are 13, on node 3, and 14,
//! `SECOND`, which is here, too.

use std::net::Ipv4Addr;

use shoal_datapath::abi::{
    CLOSED, FINISHED, Flow, FlowKey, Mac, NO_PREVIOUS_OWNERS, OPEN, VNI_DAISY_CHAIN, VNI_INGRESS,
};
use shoal_datapath::hash::{ALTERNATE_PORTS, alternate_port};
use shoal_datapath::wire::ip::mapped;
use shoal_datapath::wire::protocol::{ACK, FIN, Protocol, RST, SYN};
use shoal_datapath::{PreviousOwners, Reason, Verdict};

use super::super::{Case, Hook, packet::Packet, packet::frame, world::*};
use super::flows::{ACKNOWLEDGED, unconfirmed};
use super::from_client;

type Entry = (FlowKey, Flow);

/// Sent on, after it came in through node 2.
const VNI: u32 = VNI_DAISY_CHAIN | 2;

/// What the inner source MAC says.
fn naming(backends: [u32; 2]) -> Mac {
    PreviousOwners::of(backends).to_mac()
}

/// The same, for a flow that lives.
fn naming_open(backends: [u32; 2]) -> Mac {
    PreviousOwners { open_only: true, ..PreviousOwners::of(backends) }.to_mac()
}

/// The client's flow through node 2 at `TASK`, as both ends left it.
fn at_task(client_end: u8, task_end: u8) -> Entry {
    let (key, flow) = flow(Protocol::Tcp, 90, THERE, 9090, 2);
    (key, Flow { client_end, task_end, ..flow })
}

/// The same at `SECOND`.
fn at_second(client_end: u8, task_end: u8) -> Entry {
    let (key, flow) = at_task(client_end, task_end);
    (FlowKey { task: mapped(SECOND.octets()), ..key }, flow)
}

/// From the client through node 2.
fn segment(flags: u8, macs: (Mac, Mac)) -> Packet {
    frame(macs.0, macs.1).ipv4(CLIENT, THERE).tcp_with(flags, 40_000, 9090).payload(b"GET /")
}

/// What reaches a local task.
fn inside(flags: u8, task: Mac, address: Ipv4Addr) -> Packet {
    frame(task, GATEWAY_MAC).ipv4(CLIENT, address).tcp_with(flags, 40_000, 90).payload(b"GET /")
}

/// On its first way to `TASK`, with these previous owners.
fn first(name: &'static str, flags: u8, previous_owners: Mac, flows: &[Entry]) -> Case {
    Case::new(Hook::MeshTc, name, &segment(flags, (TASK_MAC, previous_owners)))
        .through(VNI_INGRESS, THERE)
        .when(|world| world.flows.extend(flows.iter().copied()))
}

/// Sent on by node 3 to this task.
fn second(name: &'static str, (task, previous_owners): (Mac, Mac), flows: &[Entry]) -> Case {
    Case::new(Hook::MeshTc, name, &segment(ACK, (task, previous_owners)))
        .through(VNI, THIRD)
        .when(|world| world.flows.extend(flows.iter().copied()))
}

/// Ways out of a case.
impl Case {
    fn reaches_task(self, flags: u8) -> Self {
        self.is(Verdict::peer(INTERFACE), Reason::MeshDelivered)
            .becomes(&inside(flags, TASK_MAC, TASK))
    }

    fn reaches_second(self, flags: u8) -> Self {
        self.is(Verdict::peer(INTERFACE), Reason::MeshDelivered)
            .counts(Reason::FlowSecond)
            .becomes(&inside(flags, SECOND_MAC, SECOND))
    }

    /// To the previous owner on node 3, with these to ask after it.
    fn sent_on(self, flags: u8, previous_owners: Mac) -> Self {
        self.is(Verdict::redirect(VXLAN), Reason::MeshSecond)
            .leaves_through(VNI, THIRD)
            .becomes(&segment(flags, (PREVIOUS_MAC, previous_owners)))
    }
}

pub fn cases() -> Vec<Case> {
    [firsts(), seconds(), at_the_uplink(), strays()].concat()
}

/// Segments that nobody knows, at a task where the client's port is another flow's.
fn strays() -> Vec<Case> {
    let ours = at_task(OPEN, OPEN);
    let other = |client_end| (ours.0, Flow { frontend: bytes(THIRD), client_end, ..ours.1 });
    let port = |turn| alternate_port(40_000, &ours.1.frontend, 9090, turn);
    let aside = |turn, flow| (FlowKey { client_port: port(turn).to_be(), ..ours.0 }, flow);
    let squatters = (0..ALTERNATE_PORTS).map(|turn| aside(turn, other(OPEN).1));
    let all_taken: Vec<Entry> = squatters.chain([other(OPEN)]).collect();
    let near = naming([SECOND_BACKEND, 0]);
    let set_aside = |case: Case| {
        let inside = inside(ACK, TASK_MAC, TASK).tcp_with(ACK, port(0), 90);
        let case = case.reaches_task(ACK).becomes(&inside);
        case.remembers(aside(0, ours.1)).counts(Reason::FlowAlternate)
    };
    vec![
        set_aside(first(
            "a search that ends here leaves a flow its port",
            ACK,
            near,
            &[other(OPEN)],
        )),
        set_aside(second(
            "so does one that comes back here",
            (TASK_MAC, NO_PREVIOUS_OWNERS),
            &[other(OPEN)],
        )),
        first("a search that ends here may replace a flow that ended", ACK, near, &[other(CLOSED)])
            .reaches_task(ACK)
            .keeps(unconfirmed(ours))
            .counts(Reason::FlowMoved),
        first("a search that ends where all ports are taken drops", ACK, near, &all_taken)
            .is(Verdict::DROP, Reason::FlowClash),
        first(
            "a task's taken ports do not end a search",
            ACK,
            naming([PREVIOUS_BACKEND, 0]),
            &all_taken,
        )
        .sent_on(ACK, naming([LOCAL_BACKEND, 0])),
    ]
}

#[allow(clippy::too_many_lines, reason = "a table, one entry per case")]
fn firsts() -> Vec<Case> {
    let far = PREVIOUS_BACKEND;
    let near = SECOND_BACKEND;
    let home = LOCAL_BACKEND;
    let (live, elder) = (at_task(OPEN, OPEN), at_second(OPEN, OPEN));
    let port = alternate_port(40_000, &elder.1.frontend, 9090, 0);
    let apart = (FlowKey { client_port: port.to_be(), ..elder.0 }, elder.1);
    let later_port = alternate_port(40_000, &elder.1.frontend, 9090, 1);
    let further = (FlowKey { client_port: later_port.to_be(), ..elder.0 }, elder.1);
    let squatter = (apart.0, Flow { client_port: 50_000_u16.to_be(), ..elder.1 });
    let remembered = |case: Case| case.remembers(live).counts(Reason::FlowNew);
    vec![
        first("a flow known where the ring sends it stays", ACK, naming([far, near]), &[live])
            .reaches_task(ACK),
        first(
            "a flow known where the ring sends it stays, even if a previous owner knows one, too",
            ACK,
            naming([near, 0]),
            &[live, elder],
        )
        .reaches_task(ACK),
        first(
            "a flow unknown here goes to its first previous owner",
            ACK,
            naming([far, near]),
            &[],
        )
        .sent_on(ACK, naming([near, home])),
        first(
            "the end of a flow unknown here goes to its first previous owner",
            FIN | ACK,
            naming([far, near]),
            &[],
        )
        .sent_on(FIN | ACK, naming([near, home])),
        first(
            "the reset of a flow unknown here goes to its first previous owner",
            RST,
            naming([far, 0]),
            &[],
        )
        .sent_on(RST, naming([home, 0])),
        remembered(first("a SYN is never sent on", SYN, naming([far, near]), &[]))
            .reaches_task(SYN),
        first("an answer to a SYN is never sent on", SYN | ACK, naming([far, near]), &[])
            .reaches_task(SYN | ACK)
            .remembers(live)
            .counts(Reason::FlowNew),
        remembered(first(
            "without previous owners a flow unknown begins",
            ACK,
            NO_PREVIOUS_OWNERS,
            &[],
        ))
        .reaches_task(ACK),
        remembered(first("the mark of an older release names nobody", ACK, *b"\x02SHOAL", &[]))
            .reaches_task(ACK),
        remembered(first("a MAC of another kind names nobody", ACK, [0x06, 0, 0, 13, 0, 14], &[]))
            .reaches_task(ACK),
        first("a previous owner here that knows it gets it", ACK, naming([near, far]), &[elder])
            .reaches_second(ACK),
        first(
            "a previous owner here gets the segments of a flow that has ended",
            ACK,
            naming([near, far]),
            &[at_second(CLOSED, FINISHED)],
        )
        .reaches_second(ACK),
        first(
            "a previous owner here knows a flow by a later alternate port",
            ACK,
            naming([near, far]),
            &[squatter, further],
        )
        .is(Verdict::peer(INTERFACE), Reason::MeshDelivered)
        .counts(Reason::FlowSecond)
        .becomes(
            &frame(SECOND_MAC, GATEWAY_MAC)
                .ipv4(CLIENT, SECOND)
                .tcp_with(ACK, later_port, 90)
                .payload(b"GET /"),
        ),
        first(
            "a previous owner here knows a flow by its alternate port",
            ACK,
            naming([near, far]),
            &[apart],
        )
        .is(Verdict::peer(INTERFACE), Reason::MeshDelivered)
        .counts(Reason::FlowSecond)
        .becomes(
            &frame(SECOND_MAC, GATEWAY_MAC)
                .ipv4(CLIENT, SECOND)
                .tcp_with(ACK, port, 90)
                .payload(b"GET /"),
        ),
        first(
            "a previous owner here that does not know a flow is passed over",
            ACK,
            naming([near, far]),
            &[],
        )
        .sent_on(ACK, naming([home, 0])),
        remembered(first(
            "a flow that nobody here knows begins where the ring sends it",
            ACK,
            naming([near, 0]),
            &[],
        ))
        .reaches_task(ACK),
        first("a previous owner that has left is passed over", ACK, naming([NO_BACKEND, far]), &[])
            .sent_on(ACK, naming([home, 0])),
        remembered(first(
            "a flow whose previous owners have all left begins where the ring sends it",
            ACK,
            naming([NO_BACKEND; 2]),
            &[],
        ))
        .reaches_task(ACK),
        remembered(
            first(
                "a previous owner whose node has left is passed over",
                ACK,
                naming([far, 0]),
                &[],
            )
            .when(|world| assert!(world.nodes.remove(&3).is_some())),
        )
        .reaches_task(ACK),
        first(
            "a local previous owner whose task is gone is passed over",
            ACK,
            naming([near, far]),
            &[],
        )
        .when(|world| assert!(world.endpoints.remove(&SECOND_MAC).is_some()))
        .sent_on(ACK, naming([home, 0])),
        remembered(
            first("a task without a number asks nobody", ACK, naming([far, near]), &[]).when(
                |world| world.endpoints.get_mut(&TASK_MAC).expect("the task").backend_low = 0,
            ),
        )
        .reaches_task(ACK),
        first("a task that is not here asks nobody", ACK, naming([far, near]), &[])
            .when(|world| assert!(world.endpoints.remove(&TASK_MAC).is_some()))
            .is(Verdict::DROP, Reason::MeshNoEndpoint),
        // The port may be used again by a connection that a previous owner has had since before.
        first(
            "of a flow that has ended here, the previous owners are asked for one that lives",
            ACK,
            naming([far, near]),
            &[at_task(CLOSED, FINISHED)],
        )
        .sent_on(ACK, naming_open([near, home])),
        first(
            "the client's answer to the task's end asks nobody else",
            ACK,
            naming([near, far]),
            &[at_task(FINISHED, ACKNOWLEDGED), elder],
        )
        .reaches_task(ACK)
        .remembers(at_task(CLOSED, ACKNOWLEDGED)),
        first(
            "a previous owner here that has one that lives gets it",
            ACK,
            naming([near, 0]),
            &[at_task(CLOSED, OPEN), elder],
        )
        .reaches_second(ACK),
        first(
            "a flow that has ended here and there stays here",
            ACK,
            naming([near, 0]),
            &[at_task(CLOSED, FINISHED), at_second(CLOSED, FINISHED)],
        )
        .reaches_task(ACK),
        first(
            "a flow that is half closed has not ended",
            ACK,
            naming([near, 0]),
            &[at_task(FINISHED, OPEN), elder],
        )
        .reaches_task(ACK),
        {
            let asked = frame(TASK_MAC, naming([near, far])).ipv4(CLIENT, THERE);
            Case::new(
                Hook::MeshTc,
                "a datagram follows the ring at once",
                &asked.udp(40_000, 9053).payload(b"?"),
            )
            .through(VNI_INGRESS, THERE)
            .is(Verdict::peer(INTERFACE), Reason::MeshDelivered)
            .becomes(&frame(TASK_MAC, GATEWAY_MAC).ipv4(CLIENT, TASK).udp(40_000, 53).payload(b"?"))
            .remembers(flow(Protocol::Udp, 53, THERE, 9053, 2))
            .counts(Reason::FlowNew)
        },
    ]
}

fn seconds() -> Vec<Case> {
    let far = PREVIOUS_BACKEND;
    let near = SECOND_BACKEND;
    let elder = at_second(OPEN, OPEN);
    let home = (TASK_MAC, NO_PREVIOUS_OWNERS);
    let dropped = |name, macs, reason| second(name, macs, &[]).is(Verdict::DROP, reason);
    vec![
        second(
            "a flow known to a previous owner goes on there",
            (SECOND_MAC, naming([far, 0])),
            &[elder],
        )
        .reaches_second(ACK),
        second(
            "a previous owner replies through the ingress node, not through who sent the packet on",
            (SECOND_MAC, naming([far, 0])),
            &[{
                let (key, flow) = elder;
                (key, Flow { node: 3, ..flow })
            }],
        )
        .reaches_second(ACK)
        .remembers(elder)
        .counts(Reason::FlowMoved),
        second(
            "a flow unknown to a previous owner goes to the next one",
            (SECOND_MAC, naming([far, 12])),
            &[],
        )
        .sent_on(ACK, naming([12, 0])),
        second("the next previous owner may be the last", (SECOND_MAC, naming([far, 0])), &[])
            .sent_on(ACK, NO_PREVIOUS_OWNERS),
        second(
            "the mark for open flows stays on the way",
            (SECOND_MAC, naming_open([far, 0])),
            &[],
        )
        .sent_on(ACK, naming_open([0, 0])),
        second(
            "an ended flow does not take what is for one that lives",
            (SECOND_MAC, naming_open([far, 0])),
            &[at_second(CLOSED, FINISHED)],
        )
        .sent_on(ACK, naming_open([0, 0])),
        second(
            "an ended flow takes what is for any",
            (SECOND_MAC, naming([far, 0])),
            &[at_second(CLOSED, FINISHED)],
        )
        .reaches_second(ACK),
        second("a flow that nobody knows is taken as new where the search began", home, &[])
            .reaches_task(ACK)
            .remembers(at_task(OPEN, OPEN))
            .counts(Reason::FlowNew),
        second(
            "a flow that ended where the search began is taken there",
            home,
            &[at_task(CLOSED, FINISHED)],
        )
        .counts(Reason::FlowSecond)
        .reaches_task(ACK),
        second(
            "the last previous owner may be here",
            (SECOND_MAC, naming([LOCAL_BACKEND, 0])),
            &[],
        )
        .reaches_task(ACK)
        .remembers(at_task(OPEN, OPEN))
        .counts(Reason::FlowNew),
        second(
            "a previous owner whose task is gone is passed over",
            ([2, 0x42, 10, 0, 0, 99], naming([near, 0])),
            &[elder],
        )
        .reaches_second(ACK),
        dropped(
            "a packet is dropped when nobody is left who could know its flow",
            (SECOND_MAC, naming([NO_BACKEND, 0])),
            Reason::FlowUnknown,
        ),
        dropped(
            "a packet is dropped when the task where the search began is gone",
            ([2, 0x42, 10, 0, 0, 99], NO_PREVIOUS_OWNERS),
            Reason::MeshNoEndpoint,
        ),
        dropped(
            "a packet for a port that is not published is not sent on",
            home,
            Reason::MeshNotPublished,
        )
        .when(|world| assert!(world.frontends.remove(&(Protocol::Tcp, 9090)).is_some())),
        {
            let name = "a stranger sends nothing on";
            let mut case = dropped(name, home, Reason::MeshStranger);
            case.context.tunnel = Some((VNI, STRANGER));
            case
        },
        {
            let name = "nothing is sent on for an ingress node that is none";
            let mut case = dropped(name, home, Reason::MeshStranger);
            case.context.tunnel = Some((VNI_DAISY_CHAIN | 9, THIRD));
            case
        },
        {
            let name = "nothing is sent on for an ingress node that cannot be";
            let mut case = dropped(name, home, Reason::MeshStranger);
            case.context.tunnel = Some((VNI_DAISY_CHAIN | 0xffff, THIRD));
            case
        },
    ]
}

fn at_the_uplink() -> Vec<Case> {
    let asked = || from_client().tcp_with(ACK, 40_000, 9090).payload(b"GET /");
    let here = |address: Ipv4Addr| {
        let (key, value) = flow(Protocol::Tcp, 90, HERE, 9090, 1);
        (FlowKey { task: mapped(address.octets()), ..key }, value)
    };
    let case = |name, previous_owners, flows: &[Entry]| {
        Case::new(Hook::IngressTc, name, &asked()).serves(LOCAL_SERVICE).when(|world| {
            world.fill(LOCAL_SERVICE, LOCAL_BACKEND, previous_owners);
            world.flows.extend(flows.iter().copied());
        })
    };
    vec![
        case("a flow known to the local task stays", [PREVIOUS_BACKEND, 0], &[here(TASK)])
            .is(Verdict::peer(INTERFACE), Reason::TcDelivered)
            .becomes(&inside(ACK, TASK_MAC, TASK)),
        case(
            "a flow unknown to the local task goes to its previous owner",
            [PREVIOUS_BACKEND, SECOND_BACKEND],
            &[],
        )
        .is(Verdict::redirect(VXLAN), Reason::TcSecond)
        .leaves_through(VNI_DAISY_CHAIN | 1, THIRD)
        .becomes(&asked().between(PREVIOUS_MAC, naming([SECOND_BACKEND, LOCAL_BACKEND]))),
        case("a local previous owner that knows it gets it", [SECOND_BACKEND, 0], &[here(SECOND)])
            .is(Verdict::peer(INTERFACE), Reason::TcDelivered)
            .counts(Reason::FlowSecond)
            .becomes(&inside(ACK, SECOND_MAC, SECOND)),
        case("a flow that nobody knows begins at the local task", [SECOND_BACKEND, 0], &[])
            .is(Verdict::peer(INTERFACE), Reason::TcDelivered)
            .becomes(&inside(ACK, TASK_MAC, TASK))
            .remembers(here(TASK))
            .counts(Reason::FlowNew),
    ]
}
