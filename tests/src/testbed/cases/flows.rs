//! Two flows of one client that only their frontends tell apart, and how flows end.
//!
//! The client's port 40000 is `ELDER`'s: a flow through another ingress node to the same task.

use std::net::Ipv4Addr;

use shoal_datapath::abi::{
    CLOSED, FINISHED, Flow, FlowKey, INGRESS_MARKS, NO_PREVIOUS_OWNERS, OPEN, TIME_WAIT,
    UNCONFIRMED, VIA_INGRESS, VNI_INGRESS,
};
use shoal_datapath::hash::{ALTERNATE_PORTS, alternate_port};
use shoal_datapath::wire::protocol::{ACK, FIN, Protocol, RST, SYN};
use shoal_datapath::{InnerSource, Reason, Verdict, expecting};

use super::super::{Case, Hook, packet::Packet, packet::frame, world::*};
use super::from_client;

type Entry = (FlowKey, Flow);

/// The task's end, which all packets here acknowledge.
pub(super) const ACKNOWLEDGED: u8 = FINISHED | 8 << 2;
/// The task's open end after a segment that all packets here acknowledge.
pub(super) const EXPECTED: u8 = expecting(8);
/// Node 3.
const ELDER: Ipv4Addr = Ipv4Addr::new(10, 88, 0, 3);

/// The client's flow through node 3, as both ends left it.
fn elder(client_end: u8, task_end: u8) -> Entry {
    let (key, flow) = flow(Protocol::Tcp, 90, ELDER, 9090, 3);
    (key, Flow { client_end, task_end, ..flow })
}

/// The port that the task sees in place of the client's.
fn alternate(frontend: Ipv4Addr, port: u16) -> u16 {
    alternate_port(40_000, &bytes(frontend), port, 0)
}

/// The same flow under its first alternate.
fn moved_aside(entry: Entry) -> Entry {
    at_alternate(0, entry)
}

fn at_alternate(turn: u8, (key, flow): Entry) -> Entry {
    let port = alternate_port(40_000, &flow.frontend, u16::from_be(flow.frontend_port), turn);
    (FlowKey { client_port: port.to_be(), ..key }, flow)
}

/// Flows of other client ports that got the first `count` alternates of this one, and are like it
/// otherwise.
fn squatters(count: u8, entry: Entry) -> Vec<Entry> {
    let entries = (0..count).map(|turn| at_alternate(turn, entry));
    entries.map(|(key, flow)| (key, Flow { client_port: 50_000_u16.to_be(), ..flow })).collect()
}

/// The client's flow through node 2, as both ends left it.
pub(super) fn ours(client_end: u8, task_end: u8) -> Entry {
    let (key, flow) = flow(Protocol::Tcp, 90, THERE, 9090, 2);
    (key, Flow { client_end, task_end, ..flow })
}

/// Another client port's flow that got the alternate of ours first.
fn squatter(client_end: u8, task_end: u8) -> Entry {
    squatters(1, ours(client_end, task_end))[0]
}

/// From the client through node 2.
fn request(flags: u8) -> Packet {
    request_to(9090, flags)
}

fn request_to(port: u16, flags: u8) -> Packet {
    let payload: &[u8] = if flags & SYN != 0 { b"" } else { b"GET /" };
    frame(TASK_MAC, NO_PREVIOUS_OWNERS)
        .ipv4(CLIENT, THERE)
        .tcp_with(flags, 40_000, port)
        .payload(payload)
}

/// The same at the task, from this client port.
fn at_task(flags: u8, port: u16) -> Packet {
    request(flags).between(TASK_MAC, GATEWAY_MAC).ipv4(CLIENT, TASK).tcp_with(flags, port, 90)
}

fn with(name: &'static str, flows: &[Entry], packet: &Packet) -> Case {
    Case::new(Hook::MeshTc, name, packet)
        .when(|world| {
            world.flows.extend(flows.iter().copied());
            let second = world.frontends[&(Protocol::Tcp, 9090)];
            world.frontends.insert((Protocol::Tcp, 9091), second);
        })
        .through(VNI_INGRESS, THERE)
}

pub(super) fn delivered(name: &'static str, flows: &[Entry], flags: u8, port: u16) -> Case {
    with(name, flows, &request(flags))
        .is(Verdict::peer(INTERFACE), Reason::MeshDelivered)
        .becomes(&at_task(flags, port))
}

fn refused(name: &'static str, flows: &[Entry]) -> Case {
    with(name, flows, &request(SYN)).is(Verdict::DROP, Reason::FlowClash)
}

pub(super) fn replied(name: &'static str, flow: Entry, flags: u8) -> Case {
    let (key, value) = flow;
    let reply = frame(GATEWAY_MAC, TASK_MAC).payload(b"200 OK");
    let from = reply.clone().ipv4(TASK, CLIENT);
    Case::new(Hook::TaskTc, name, &from.tcp_with(flags, 90, u16::from_be(key.client_port)))
        .when(|world| world.flows.extend([(key, value)]))
        .is(Verdict::redirect(VXLAN), Reason::TaskTunneled)
        .leaves_through(shoal_datapath::abi::VNI_RETURN, THERE)
        .becomes(&reply.ipv4(THERE, CLIENT).tcp_with(flags, 9090, 40_000))
}

/// A flow of which only the first packet came.
pub(super) fn unconfirmed((key, flow): Entry) -> Entry {
    (key, Flow { client_end: flow.client_end | UNCONFIRMED, ..flow })
}

/// An unconfirmed flow whose task has responded.
pub(super) fn answered(entry: Entry) -> Entry {
    let (key, flow) = unconfirmed(entry);
    (key, Flow { task_end: EXPECTED, ..flow })
}

pub fn cases() -> Vec<Case> {
    [ports_and_ends(), confirmations(), later_alternates(), datagrams(), marks(), time_wait()]
        .concat()
}

/// The task has closed first, for a client that came through node 3 with the same port.
fn time_wait() -> Vec<Case> {
    let closed = |seconds: u8| FINISHED | 0_u8.wrapping_sub((seconds / 8) << 2);
    let (waiting, new) = (|seconds| elder(CLOSED | TIME_WAIT, closed(seconds)), ours(OPEN, OPEN));
    let aside = |name, flow| {
        delivered(name, &[flow], SYN, alternate(THERE, 9090))
            .remembers(moved_aside(new))
            .counts(Reason::FlowAlternate)
    };
    let reuses = |name, flows: &[Entry]| {
        delivered(name, flows, SYN, 40_000).remembers(new).counts(Reason::FlowMoved)
    };
    let crowded = [squatters(ALTERNATE_PORTS, new), vec![waiting(0)]].concat();
    let closing = ours(FINISHED | TIME_WAIT, ACKNOWLEDGED);
    vec![
        aside("a port in TIME_WAIT is not given to another origin", waiting(64)),
        aside("nor one that is about to be", elder(FINISHED | TIME_WAIT, ACKNOWLEDGED)),
        reuses("after a minute it is", &[waiting(72)]),
        reuses("and when no alternate is left", &crowded),
        delivered(
            "its own client may reuse it",
            &[ours(CLOSED | TIME_WAIT, FINISHED)],
            SYN,
            40_000,
        )
        .remembers(new)
        .counts(Reason::FlowNew),
        delivered("the last ACK begins TIME_WAIT", &[closing], ACK, 40_000)
            .remembers(ours(CLOSED | TIME_WAIT, FINISHED)),
    ]
}

/// Only who gets the task's segments can confirm a connection.
fn confirmations() -> Vec<Case> {
    let waiting = |task_end| ours(UNCONFIRMED, task_end);
    let stays = |name, task_end, flags| delivered(name, &[waiting(task_end)], flags, 40_000);
    vec![
        stays("no segment confirms a flow before its task has responded", OPEN, ACK),
        stays("nor one that acknowledges another number", expecting(9), ACK),
        stays("nor one without the flag", EXPECTED, 0),
        stays("nor a SYN-ACK", EXPECTED, SYN | ACK),
        replied("the task's SYN-ACK says what confirms it", waiting(OPEN), SYN | ACK)
            .keeps(waiting(expecting(11))),
        replied("so does each later segment", waiting(expecting(11)), ACK)
            .keeps(waiting(expecting(10))),
        replied("but none after its end", waiting(ACKNOWLEDGED), ACK),
        replied(
            "nor one of a connection to its own address",
            ours(UNCONFIRMED | FINISHED, OPEN),
            ACK,
        ),
    ]
}

/// Flows that their ingress node has marked.
fn marks() -> Vec<Case> {
    let of_node_3 = |marks| {
        let (key, flow) = ours(marks, OPEN);
        (key, Flow { node: 3, ..flow })
    };
    let marked = |name, flows: &[Entry], ingress_marks, flags, port| {
        let source = InnerSource { ingress_marks, ..InnerSource::default() }.to_mac();
        with(name, flows, &request(flags).between(TASK_MAC, source))
            .is(Verdict::peer(INTERFACE), Reason::MeshDelivered)
            .becomes(&at_task(flags, port))
    };
    let (twin, own) = (of_node_3(INGRESS_MARKS), ours(INGRESS_MARKS, OPEN));
    let port = alternate(THERE, 9090);
    vec![
        marked("a new flow keeps its request's marks", &[], INGRESS_MARKS, SYN, 40_000)
            .remembers(own)
            .counts(Reason::FlowNew),
        marked("also when it is confirmed", &[answered(own)], INGRESS_MARKS, ACK, 40_000)
            .remembers(own),
        marked(
            "a twin behind another node's bridge is another flow",
            &[twin],
            INGRESS_MARKS,
            SYN,
            port,
        )
        .remembers(moved_aside(own))
        .counts(Reason::FlowAlternate),
        marked("and stays one", &[twin, moved_aside(own)], INGRESS_MARKS, ACK, port),
        marked(
            "a flow of a private NIC may move",
            &[of_node_3(VIA_INGRESS)],
            VIA_INGRESS,
            ACK,
            40_000,
        )
        .remembers(ours(VIA_INGRESS, OPEN))
        .counts(Reason::FlowMoved),
    ]
}

/// The first alternate port is another flow's, too.
fn later_alternates() -> Vec<Case> {
    let (live, own, ended) = (elder(OPEN, OPEN), ours(OPEN, OPEN), ours(CLOSED, OPEN));
    let last = ALTERNATE_PORTS - 1;
    let port = |turn| u16::from_be(at_alternate(turn, own).0.client_port);
    let behind = |count, others, more: &[Entry]| [&squatters(count, others), more].concat();
    let placed = |name, flows: &[Entry], turn| {
        delivered(name, flows, SYN, port(turn))
            .remembers(at_alternate(turn, own))
            .counts(Reason::FlowAlternate)
    };
    vec![
        placed("a taken alternate port is passed over", &behind(1, own, &[live]), 1),
        placed("so is one whose flow is half closed", &[live, squatter(FINISHED, OPEN)], 1),
        placed("the last alternate port is as good", &behind(last, own, &[live]), last),
        placed(
            "a later alternate port whose flow has ended is free",
            &[live, squatter(OPEN, OPEN), squatters(2, ended)[1]],
            1,
        ),
        refused("with all ports taken a connection is refused", &behind(last + 1, own, &[live])),
        delivered(
            "the client's own port serves, though all alternates are taken",
            &behind(last + 1, own, &[]),
            SYN,
            40_000,
        )
        .remembers(own)
        .counts(Reason::FlowNew),
        delivered(
            "a repeated SYN finds its alternate port, though earlier ones are free by now",
            &behind(2, ended, &[at_alternate(2, own)]),
            SYN,
            port(2),
        )
        .keeps(at_alternate(2, ours(OPEN | VIA_INGRESS, OPEN))),
        delivered(
            "a connection keeps its port when those before it have ended",
            &behind(last, ended, &[at_alternate(last, own)]),
            ACK,
            port(last),
        ),
        delivered("and when one of them is forgotten", &[at_alternate(1, own)], ACK, port(1)),
        delivered("or all of them", &[at_alternate(last, own)], ACK, port(last)),
        delivered(
            "a SYN's search ends at the first unused alternate",
            &[at_alternate(1, own)],
            SYN,
            40_000,
        )
        .remembers(own)
        .counts(Reason::FlowNew),
        delivered(
            "a stray segment gets the first free port",
            &behind(2, ended, &[live]),
            SYN | ACK,
            port(0),
        )
        .keeps(unconfirmed(at_alternate(0, own)))
        .counts(Reason::FlowAlternate),
        replied("a reply to a later alternate port gets the own", at_alternate(last, own), ACK),
    ]
}

#[allow(clippy::too_many_lines, reason = "a table, one entry per case")]
fn ports_and_ends() -> Vec<Case> {
    let live = elder(OPEN, OPEN);
    // The number of the byte after a reply and its end.
    let next = 11 << 2;
    let own = ours(OPEN, OPEN);
    let aside = moved_aside(own);
    let other_port = alternate(THERE, 9090);
    let again =
        |(key, flow): Entry| (key, Flow { client_end: flow.client_end | VIA_INGRESS, ..flow });
    let mut cases = vec![
        delivered("a new connection from a taken port gets another", &[live], SYN, other_port)
            .remembers(aside)
            .counts(Reason::FlowAlternate),
        delivered(
            "the segments of a connection with another port go the same way",
            &[live, aside],
            ACK,
            other_port,
        ),
        delivered(
            "the acknowledgement of the task's segment brings a flow among those that stay",
            &[answered(own)],
            ACK,
            40_000,
        )
        .remembers(own),
        delivered("a repeated SYN does not confirm a flow", &[answered(own)], SYN, 40_000)
            .keeps(again(answered(own))),
        delivered("and is remembered in the connection", &[again(answered(own))], ACK, 40_000)
            .keeps(again(own)),
        delivered("and when that ends", &[again(own)], FIN | ACK, 40_000)
            .keeps(again(ours(FINISHED, OPEN))),
        delivered(
            "an unconfirmed flow has its port all the same",
            &[unconfirmed(live)],
            SYN,
            other_port,
        )
        .remembers(aside)
        .counts(Reason::FlowAlternate),
        delivered(
            "the repeated SYN of an unconfirmed flow finds its entry",
            &[live, aside],
            SYN,
            other_port,
        )
        .keeps(again(aside)),
        delivered(
            "an unconfirmed flow stays so when the older one is forgotten",
            &[aside],
            ACK,
            other_port,
        ),
        delivered(
            "a repeated SYN does not bring an unconfirmed flow to the client's own port",
            &[aside],
            SYN,
            other_port,
        )
        .keeps(again(aside)),
        delivered(
            "an unconfirmed flow is passed over when the older one has ended",
            &[elder(CLOSED, OPEN), aside],
            ACK,
            other_port,
        ),
        delivered("the elder keeps the client's own port", &[own, moved_aside(live)], ACK, 40_000),
        delivered(
            "a connection that the client has finished goes on",
            &[elder(FINISHED, OPEN)],
            SYN,
            other_port,
        )
        .remembers(aside)
        .counts(Reason::FlowAlternate),
        delivered(
            "a connection that the task has finished goes on",
            &[elder(OPEN, FINISHED)],
            SYN,
            other_port,
        )
        .remembers(aside)
        .counts(Reason::FlowAlternate),
        delivered(
            "a port is free once both ends have finished",
            &[elder(FINISHED, FINISHED)],
            SYN,
            40_000,
        )
        .remembers(own)
        .counts(Reason::FlowMoved),
        delivered("a port is free once the task refused", &[elder(OPEN, CLOSED)], SYN, 40_000)
            .remembers(own)
            .counts(Reason::FlowMoved),
        delivered("a port is free once the client broke off", &[elder(CLOSED, OPEN)], SYN, 40_000)
            .remembers(own)
            .counts(Reason::FlowMoved),
        delivered(
            "an alternate port whose flow has ended is free",
            &[live, squatter(FINISHED, FINISHED)],
            SYN,
            other_port,
        )
        .remembers(aside)
        .counts(Reason::FlowAlternate),
        delivered("a stray segment leaves a connection its port", &[live], ACK, other_port)
            .remembers(aside)
            .counts(Reason::FlowAlternate),
        delivered("so does a stray reset", &[live], RST, other_port)
            .remembers(moved_aside(ours(CLOSED, OPEN)))
            .counts(Reason::FlowAlternate),
        delivered(
            "a stray segment may have the port of one that ended",
            &[elder(CLOSED, OPEN)],
            ACK,
            40_000,
        )
        .keeps(unconfirmed(own))
        .counts(Reason::FlowMoved),
        with("another published port is another frontend", &[own], &request_to(9091, SYN))
            .is(Verdict::peer(INTERFACE), Reason::MeshDelivered)
            .becomes(&at_task(SYN, alternate(THERE, 9091)))
            .remembers({
                let (key, flow) = own;
                moved_aside((key, Flow { frontend_port: 9091_u16.to_be(), ..flow }))
            })
            .counts(Reason::FlowAlternate),
        // What would make a task's answer a packet of the mesh.
        with(
            "a datagram from the tunnels' port is refused",
            &[],
            &frame(TASK_MAC, NO_PREVIOUS_OWNERS).ipv4(CLIENT, THERE).udp(VXLAN_PORT, 9053),
        )
        .is(Verdict::DROP, Reason::FlowReflected),
        Case::new(
            Hook::IngressTc,
            "a datagram from the tunnels' port is refused at the ingress node",
            &from_client().udp(VXLAN_PORT, 9053),
        )
        .is(Verdict::DROP, Reason::FlowReflected),
        {
            let (mut key, mut flow) = own;
            key.client_port = VXLAN_PORT.to_be();
            flow.client_port = key.client_port;
            let asked = |mac, source| frame(TASK_MAC, mac).ipv4(CLIENT, source);
            with(
                "TCP may come from the tunnels' port",
                &[],
                &asked(NO_PREVIOUS_OWNERS, THERE).tcp_with(SYN, VXLAN_PORT, 9090),
            )
            .is(Verdict::peer(INTERFACE), Reason::MeshDelivered)
            .becomes(&asked(GATEWAY_MAC, TASK).tcp_with(SYN, VXLAN_PORT, 90))
            .remembers((key, flow))
            .counts(Reason::FlowNew)
        },
        // How flows end.
        delivered("the client's end is noted", &[own], FIN | ACK, 40_000)
            .remembers(ours(FINISHED, OPEN)),
        delivered(
            "the client's end of an unconfirmed flow is noted",
            &[live, aside],
            FIN | ACK,
            other_port,
        )
        .remembers(moved_aside(ours(FINISHED, OPEN))),
        delivered(
            "who ends after the task says no more",
            &[ours(OPEN, ACKNOWLEDGED)],
            FIN | ACK,
            40_000,
        )
        .remembers(ours(CLOSED | TIME_WAIT, FINISHED)),
        delivered(
            "who ended before the task acknowledges its end and says no more",
            &[ours(FINISHED, ACKNOWLEDGED)],
            ACK,
            40_000,
        )
        .remembers(ours(CLOSED, ACKNOWLEDGED)),
        delivered(
            "who ends while the task does has still to acknowledge its end",
            &[ours(OPEN, FINISHED | next)],
            FIN | ACK,
            40_000,
        )
        .remembers(ours(FINISHED | TIME_WAIT, FINISHED | next)),
        delivered(
            "who ended before the task may still acknowledge what came before",
            &[ours(FINISHED, FINISHED | next)],
            ACK,
            40_000,
        ),
        delivered("a reset is noted over an end", &[ours(FINISHED, OPEN)], RST, 40_000)
            .remembers(ours(CLOSED, OPEN)),
        delivered("an end does not take a reset back", &[ours(CLOSED, OPEN)], FIN | ACK, 40_000),
        delivered(
            "a segment that comes late does not take a reset back",
            &[ours(CLOSED, FINISHED)],
            ACK,
            40_000,
        ),
        delivered("a flow first seen at its end has ended so far", &[], FIN | ACK, 40_000)
            .remembers(ours(FINISHED, OPEN))
            .counts(Reason::FlowNew),
        delivered(
            "a connection may begin again where it ended",
            &[ours(FINISHED, FINISHED)],
            SYN,
            40_000,
        )
        .remembers(own)
        .counts(Reason::FlowNew),
        delivered(
            "a flow that moves keeps its ends",
            &[{
                let (key, flow) = ours(FINISHED, FINISHED);
                (key, Flow { node: 3, ..flow })
            }],
            ACK,
            40_000,
        )
        .remembers(ours(FINISHED, FINISHED))
        .counts(Reason::FlowMoved),
        replied("a reply gets the client's own port back", aside, ACK),
        replied("the task's end is noted", own, FIN | ACK).remembers(ours(OPEN, FINISHED | next)),
        replied("the task's end of an unconfirmed flow is noted", aside, FIN | ACK)
            .remembers(moved_aside(ours(OPEN, FINISHED | next))),
        replied("the task's reset is noted", ours(FINISHED, OPEN), RST | ACK)
            .remembers(ours(FINISHED, CLOSED | next)),
        replied("an end noted once stays as it is", ours(OPEN, CLOSED), FIN | ACK),
    ];
    let local = |name| {
        Case::new(Hook::IngressTc, name, &from_client().tcp_with(SYN, 40_000, 9090))
            .when(|world| world.flows.extend([live]))
    };
    let here = flow(Protocol::Tcp, 90, HERE, 9090, 1);
    cases.push(
        local("a new connection from a taken port gets another at the ingress node")
            .is(Verdict::peer(INTERFACE), Reason::TcDelivered)
            .serves(LOCAL_SERVICE)
            .becomes(&frame(TASK_MAC, GATEWAY_MAC).ipv4(CLIENT, TASK).tcp_with(
                SYN,
                alternate(HERE, 9090),
                90,
            ))
            .remembers(moved_aside(here))
            .counts(Reason::FlowAlternate),
    );
    cases.push(
        local("with all ports taken a connection is refused at the ingress node")
            .when(|world| world.flows.extend(squatters(ALTERNATE_PORTS, here)))
            .is(Verdict::DROP, Reason::FlowClash),
    );
    cases
}

/// One socket that asks two nodes.
fn datagrams() -> Vec<Case> {
    let udp = |address, node| flow(Protocol::Udp, 53, address, 9053, node);
    let at_port = |port: u16, (key, flow): (FlowKey, Flow)| {
        (FlowKey { client_port: port.to_be(), ..key }, flow)
    };
    let alternate = |turn| alternate_port(40_000, &bytes(THERE), 9053, turn);
    // The stamp counts steps of eight seconds, in its upper six bits.
    let silent = |steps: u8, (key, flow): (FlowKey, Flow)| {
        (key, Flow { task_end: 0_u8.wrapping_sub(4 * steps), ..flow })
    };
    let asked = frame(TASK_MAC, NO_PREVIOUS_OWNERS).ipv4(CLIENT, THERE).udp(40_000, 9053);
    let arrives = |name, known: Vec<(FlowKey, Flow)>, port| {
        Case::new(Hook::MeshTc, name, &asked)
            .through(VNI_INGRESS, THERE)
            .when(|world| world.flows.extend(known))
            .is(Verdict::peer(INTERFACE), Reason::MeshDelivered)
            .becomes(&frame(TASK_MAC, GATEWAY_MAC).ipv4(CLIENT, TASK).udp(port, 53))
    };
    let (first, second) = (udp(ELDER, 3), udp(THERE, 2));
    let all = (0..ALTERNATE_PORTS).map(|turn| at_port(alternate(turn), first));
    vec![
        arrives(
            "a datagram to a second node gets an alternate port",
            vec![silent(3, first)],
            alternate(0),
        )
        .remembers(at_port(alternate(0), second))
        .counts(Reason::FlowAlternate),
        arrives(
            "and keeps it when the first flow has gone idle",
            vec![silent(9, first), at_port(alternate(0), second)],
            alternate(0),
        ),
        arrives("a datagram takes the port of an idle flow over", vec![silent(4, first)], 40_000)
            .keeps(unconfirmed(second))
            .counts(Reason::FlowMoved),
        arrives("and that of a busy one if no other is left", all.chain([first]).collect(), 40_000)
            .keeps(unconfirmed(second))
            .counts(Reason::FlowMoved),
        arrives("each datagram renews its flow's stamp", vec![silent(2, second)], 40_000)
            .keeps(second),
    ]
}
