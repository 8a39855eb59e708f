//! TC at the loopback: the host's own clients, tasks' answers to them, and tasks that ask their
//! host.

use std::net::Ipv4Addr;

use shoal_datapath::abi::{
    DIRECT_RETURN, ELSEWHERE, Flow, FlowKey, Frontend, HOST_LINK_MAC, Mac, NODE_LOCAL, SnatEntry,
    SnatKey, TO_FLOATING_IP, VNI_INGRESS, VNI_RETURN,
};
use shoal_datapath::wire::ip::mapped;
use shoal_datapath::wire::protocol::{ACK, Protocol, RST, SYN};
use shoal_datapath::{PortProbe, Reason, Verdict};

use super::super::{Case, Hook, packet::Packet, packet::frame, world::*};
use super::bound::{FLOATER, float};

/// The loopback's own packets have no MACs.
const NONE: Mac = [0; 6];
/// Source MAC of a task's answer to a client on its way to the host's stack.
const ANSWER_MAC: Mac = [2, 0, 0, 0, 0, 0];
/// Inner source MAC of a request whose client is on the ingress node.
pub(super) const OF_LOCAL_CLIENT: Mac = [2 | NODE_LOCAL, 0, 0, 0, 0, 0];
/// Source MAC of a task's packet for its own node.
const FROM_TASK: Mac = [6, 0, 0, 0, 0, 0];
const LOCALHOST: Ipv4Addr = Ipv4Addr::LOCALHOST;
/// What Debian resolves the host name to.
const HOST_NAME: Ipv4Addr = Ipv4Addr::new(127, 0, 1, 1);

/// From the host to itself.
fn on_host(source: Ipv4Addr, destination: Ipv4Addr) -> Packet {
    frame(NONE, NONE).ipv4(source, destination)
}

/// On its way to the local task.
fn to_task() -> Packet {
    frame(TASK_MAC, GATEWAY_MAC).ipv4(HERE, TASK)
}

/// The flow of a client on this host at port 40000 to port 9090 of an address.
fn own_flow(frontend: Ipv4Addr, node: u16) -> (FlowKey, Flow) {
    let (key, flow) = flow(Protocol::Tcp, 90, frontend, 9090, node);
    (FlowKey { client: mapped(HERE.octets()), ..key }, Flow { client_end: NODE_LOCAL, ..flow })
}

/// The flow of `LEAVER` from its port 40000 to a port of this host.
fn question(protocol: u8, port: u16) -> (SnatKey, SnatEntry) {
    question_at(HERE, protocol, port)
}

/// The same to another of its addresses.
fn question_at(address: Ipv4Addr, protocol: u8, port: u16) -> (SnatKey, SnatEntry) {
    let remote = mapped(address.octets());
    let mut key = SnatKey { remote, remote_port: port.to_be(), port: 0, protocol: protocol.into() };
    let owner = SnatEntry::owner(LEAVER_MAC, 40_000_u16.to_be());
    let flow = SnatEntry {
        address: remote,
        owner,
        seen: NOW,
        by_default_uplink: 1,
        ..SnatEntry::default()
    };
    key.port = PortProbe::of(&key, &flow).next().to_be();
    (key, flow)
}

fn serve_loopback(world: &mut World) {
    world.addresses.push(LOCALHOST.into());
    world.addresses.push(beside(LOCALHOST).into());
}

fn host(name: &'static str, packet: &Packet) -> Case {
    Case::new(Hook::HostTc, name, packet).when(serve_loopback)
}

fn passes(name: &'static str, packet: &Packet) -> Case {
    host(name, packet).is(Verdict::PASS, Reason::HostForeign)
}

pub fn cases() -> Vec<Case> {
    [clients(), answers(), tasks(), filtered_tasks(), at_a_floating_ip()].concat()
}

fn clients() -> Vec<Case> {
    let asked = |at| on_host(HERE, at).tcp_with(SYN, 40_000, 9090);
    let at_loopback = on_host(LOCALHOST, LOCALHOST).tcp_with(SYN, 40_000, 9090);
    let remote = |from, at| on_host(from, at).tcp_with(SYN, 40_000, 8080);
    let delivered = to_task().tcp_with(SYN, 40_000, 90);
    vec![
        host("a client on the host reaches a local task at the host's address", &asked(HERE))
            .is(Verdict::peer(INTERFACE), Reason::TcDelivered)
            .counts(Reason::FlowNew)
            .serves(LOCAL_SERVICE)
            .becomes(&delivered)
            .remembers(own_flow(HERE, 1)),
        host("a client on the host is answered where the service allows others only", &asked(HERE))
            .when(|world| world.restrict(&[STRANGER], 32))
            .is(Verdict::peer(INTERFACE), Reason::TcDelivered)
            .counts(Reason::FlowNew)
            .serves(LOCAL_SERVICE)
            .becomes(&delivered)
            .remembers(own_flow(HERE, 1)),
        host("a client on the host reaches a local task at the loopback's address", &at_loopback)
            .is(Verdict::peer(INTERFACE), Reason::TcDelivered)
            .counts(Reason::FlowNew)
            .serves(LOCAL_SERVICE)
            .becomes(&delivered)
            .remembers(own_flow(LOCALHOST, 1)),
        host("a client on the host reaches a remote task", &remote(HERE, HERE))
            .is(Verdict::redirect(VXLAN), Reason::TcForwarded)
            .leaves_through(VNI_INGRESS, THERE)
            .serves(REMOTE_SERVICE)
            .becomes(&remote(HERE, HERE).between(REMOTE_MAC, OF_LOCAL_CLIENT)),
        host(
            "a client on the host reaches a remote task at the loopback's address",
            &remote(LOCALHOST, LOCALHOST),
        )
        .is(Verdict::redirect(VXLAN), Reason::TcForwarded)
        .leaves_through(VNI_INGRESS, THERE)
        .serves(REMOTE_SERVICE)
        .becomes(&remote(HERE, LOCALHOST).between(REMOTE_MAC, OF_LOCAL_CLIENT)),
        passes("what is for no published port is the host's", &on_host(HERE, HERE).tcp(40_000, 22)),
        passes("what is neither TCP nor UDP is the host's", &on_host(HERE, HERE).payload(&[8; 16])),
        passes(
            "an address that does not serve is not asked",
            &on_host(STRANGER, STRANGER).tcp(40_000, 9090),
        ),
        passes(
            "a client by another of the host's addresses could not be answered",
            &on_host(STRANGER, HERE).tcp(40_000, 9090),
        ),
        passes(
            "nor could one at another address of the loopback",
            &on_host(HOST_NAME, LOCALHOST).tcp(40_000, 9090),
        ),
        passes("IP options are the host's to refuse", &asked(HERE).header_words(6)),
        host("a service without tasks is refused by the host", &{
            on_host(LOCALHOST, LOCALHOST).tcp_with(SYN, 40_000, 7070)
        })
        .is(Verdict::PASS, Reason::TcNoBackend),
        passes("before the configuration all is the host's", &asked(HERE))
            .when(|world| world.config = Default::default()),
    ]
}

fn answers() -> Vec<Case> {
    let answer = frame(GATEWAY_MAC, TASK_MAC).ipv4(TASK, HERE).tcp(90, 40_000).payload(b"200 OK");
    let to_host = |from| frame(NONE, ANSWER_MAC).ipv4(from, HERE).tcp(9090, 40_000);
    let home = |name, frontend: Ipv4Addr| {
        Case::new(Hook::TaskTc, name, &answer)
            .when(|world| world.flows.extend([own_flow(frontend, 1)]))
            .is(Verdict::HOST, Reason::TaskReplied)
            .becomes(&to_host(frontend).payload(b"200 OK"))
    };
    let returned = |name, from| {
        let packet = |macs: [Mac; 2]| {
            frame(macs[0], macs[1]).ipv4(from, HERE).tcp(8080, 40_000).payload(b"200 OK")
        };
        Case::new(Hook::MeshTc, name, &packet([GATEWAY_MAC, REMOTE_MAC]))
            .when(serve_loopback)
            .through(VNI_RETURN, THERE)
            .is(Verdict::HOST, Reason::MeshReturned)
            .becomes(&packet([NONE, ANSWER_MAC]))
    };
    // Replies leave straight here, but a node's own client hears from its own node alone.
    let direct = |name, client: Ipv4Addr| {
        let (key, flow) = flow(Protocol::Tcp, 90, THERE, 9090, 2);
        let key = FlowKey { client: mapped(client.octets()), ..key };
        let answer = |from, port| frame(GATEWAY_MAC, TASK_MAC).ipv4(from, client).tcp(port, 40_000);
        Case::new(Hook::TaskTc, name, &answer(TASK, 90))
            .when(|world| world.flows.extend([(key, flow)]))
            .when(|world| world.config.flags = DIRECT_RETURN)
            .is(Verdict::redirect(VXLAN), Reason::TaskTunneled)
            .leaves_through(VNI_RETURN, THERE)
            .becomes(&answer(THERE, 9090))
    };
    vec![
        direct("another node's own client is answered through that node", THERE),
        direct("this node's own client is answered through the node that it asked", HERE),
        home("the answer to a client on the host goes to the host", HERE),
        home("the answer to a client at the loopback goes to the host", LOCALHOST),
        returned("a remote task's answer goes to the host", HERE),
        returned("a remote task's answer from the loopback's address goes to the host", LOCALHOST),
        host("an answer passes, whatever its port is to others", &{
            frame(NONE, ANSWER_MAC).ipv4(HERE, HERE).tcp(9090, 8080)
        })
        .is(Verdict::PASS, Reason::HostAnswered),
        host("who was not asked does not answer", &{
            frame(NONE, ANSWER_MAC).ipv4(LOCALHOST, HERE).tcp(6379, 40_000)
        })
        .is(Verdict::DROP, Reason::HostUnasked),
        host("an answer begins no connection", &{
            frame(NONE, ANSWER_MAC).ipv4(LOCALHOST, HERE).tcp_with(SYN, 9090, 6379)
        })
        .is(Verdict::DROP, Reason::HostUnasked),
        host("an answer from the loopback's address goes to the loopback", &to_host(LOCALHOST))
            .is(Verdict::PASS, Reason::HostAnswered)
            .becomes(&frame(NONE, ANSWER_MAC).ipv4(LOCALHOST, LOCALHOST).tcp(9090, 40_000)),
        host("so does one from the host name's address", &to_host(HOST_NAME))
            .is(Verdict::PASS, Reason::HostAnswered)
            .becomes(&frame(NONE, ANSWER_MAC).ipv4(HOST_NAME, LOCALHOST).tcp(9090, 40_000)),
    ]
}

fn tasks() -> Vec<Case> {
    let asks = |at| frame(GATEWAY_MAC, LEAVER_MAC).ipv4(LEAVER, at);
    let on_link = |at, protocol, port| {
        let (key, flow) = question_at(at, protocol, port);
        (key, SnatEntry { address: bytes(on_host_link(at)), ..flow })
    };
    let source_port = |(key, _): (SnatKey, SnatEntry)| u16::from_be(key.port);
    let by_link = |name, at, port| {
        let (flow, link) = (on_link(at, 6, port), frame(HOST_LINK_MAC, FROM_TASK));
        Case::new(Hook::TaskTc, name, &asks(at).tcp_with(SYN, 40_000, port))
            .is(Verdict::redirect(HOST_LINK), Reason::TaskHome)
            .becomes(&link.ipv4(on_host_link(at), at).tcp_with(SYN, source_port(flow), port))
            .translates(flow)
    };
    let by_loopback = |name, packet: &Packet, flow| {
        Case::new(Hook::TaskTc, name, packet).is(Verdict::HOST, Reason::TaskHome).translates(flow)
    };
    let back = |name, macs: Packet, to, port, flow: (SnatKey, SnatEntry)| {
        host(name, &macs.ipv4(HERE, to).tcp(port, source_port(flow)))
            .when(move |world| world.snat.extend([flow]))
            .is(Verdict::peer(INTERFACE), Reason::TcAnswered)
            .becomes(&frame(LEAVER_MAC, GATEWAY_MAC).ipv4(HERE, LEAVER).tcp(port, 40_000))
            .translates((flow.0, SnatEntry { answered: 1, ..flow.1 }))
    };
    let from_task = || frame(NONE, FROM_TASK).ipv4(HERE, HERE);
    let (published, hairpin) = (question(6, 9090), question(17, 62_000));
    let ssh = on_link(HERE, 6, 22);
    let idle = (ssh.0, SnatEntry { seen: NOW - 1, ..on_link(SECOND_HERE, 6, 22).1 });
    let on_the_link = frame(HOST_LINK_MAC, FROM_TASK).ipv4(on_host_link(SECOND_HERE), HERE);
    vec![
        by_link("a task reaches its host on the host link", HERE, 22),
        by_link("at any of its addresses", SECOND_HERE, 22),
        by_link("also at a published port of the host network", HERE, 9090)
            .when(on_host_network)
            .translates(on_link(HERE, 6, 9090)),
        Case::new(
            Hook::TaskTc,
            "a connection keeps its address there",
            &asks(HERE).tcp(40_000, 22),
        )
        .when(move |world| world.snat.extend([idle]))
        .is(Verdict::redirect(HOST_LINK), Reason::TaskHome)
        .becomes(&on_the_link.tcp(source_port(ssh), 22))
        .translates((idle.0, SnatEntry { seen: NOW, ..idle.1 })),
        by_loopback(
            "a task reaches a published port of its node on the loopback",
            &asks(HERE).tcp_with(SYN, 40_000, 9090),
            published,
        )
        .becomes(&from_task().tcp_with(SYN, source_port(published), 9090)),
        by_loopback("and another task's SNAT port", &asks(HERE).udp(40_000, 62_000), hairpin)
            .becomes(&from_task().udp(source_port(hairpin), 62_000)),
        back(
            "the host's answer goes to the task that asked",
            frame(HOST_LINK_MAC, HOST_LINK_MAC),
            on_host_link(HERE),
            22,
            ssh,
        )
        .for_another_host(),
        back(
            "another task's answer goes to the task that asked",
            frame(NONE, ANSWER_MAC),
            HERE,
            9090,
            published,
        ),
        passes(
            "a port that no task's flow has is the host's",
            &on_host(HERE, HERE).tcp(22, 61_000),
        ),
    ]
}

fn on_host_network(world: &mut World) {
    let frontend = world.frontends.get_mut(&(Protocol::Tcp, 9090)).expect("it is published");
    frontend.backend = Frontend::HOST_NETWORK;
}

fn filtered_tasks() -> Vec<Case> {
    let from_task = || frame(NONE, FROM_TASK).ipv4(HERE, HERE);
    let syn = |port| from_task().tcp_with(SYN, 40_000, port);
    let on_link = frame(HOST_LINK_MAC, FROM_TASK).ipv4(on_host_link(HERE), HERE);
    let on_link = on_link.tcp_with(SYN, 40_000, 9090);
    let refused = |name, port| {
        let reset = frame(NONE, ANSWER_MAC).ipv4(HERE, HERE).id(0);
        host(name, &syn(port))
            .is(Verdict::HOST, Reason::TcNoTask)
            .becomes(&reset.tcp_with(RST | ACK, port, 40_000).numbers(0, 0x0102_0305))
    };
    vec![
        host("a task does not pass an allow list at its own node", &syn(9090))
            .when(|world| world.restrict(&[STRANGER], 32))
            .is(Verdict::DROP, Reason::TcNotAllowed),
        host("unless that has the node", &syn(9090))
            .when(|world| world.restrict(&[HERE], 32))
            .is(Verdict::peer(INTERFACE), Reason::TcDelivered)
            .counts(Reason::FlowNew)
            .serves(LOCAL_SERVICE)
            .becomes(&to_task().tcp_with(SYN, 40_000, 90))
            .remembers(own_flow(HERE, 1)),
        host("a task is filtered at a port of the host network", &on_link)
            .when(|world| world.restrict(&[STRANGER], 32))
            .when(on_host_network)
            .is(Verdict::DROP, Reason::TcNotAllowed),
        passes("by its node's address", &on_link)
            .when(|world| world.restrict(&[HERE], 32))
            .when(on_host_network),
        refused("a task opens no connection to the host on the loopback", 22),
        refused("not even at the port of a service without tasks", 7070),
        passes("but one that is open there goes on", &from_task().tcp(40_000, 22)),
        host(
            "a task's packet that cannot be read is dropped there",
            &from_task().payload(&[8; 16]),
        )
        .is(Verdict::DROP, Reason::TaskMalformed),
    ]
}

fn at_a_floating_ip() -> Vec<Case> {
    let own = Ipv4Addr::new(198, 19, 0, 1);
    let floats = |world: &mut World| float(world, ELSEWHERE);
    let syn = |port| on_host(FLOATER, FLOATER).tcp_with(SYN, 40_000, port);
    let from_task = || frame(GATEWAY_MAC, LEAVER_MAC).ipv4(LEAVER, FLOATER);
    let asks = |name, port| {
        Case::new(Hook::TaskTc, name, &from_task().tcp_with(SYN, 40_000, port)).when(floats)
    };
    let (served, (key, entry)) = (question_at(FLOATER, 6, 8080), question_at(FLOATER, 6, 22));
    let reset = frame(NONE, ANSWER_MAC).ipv4(FLOATER, FLOATER).id(0);
    vec![
        asks("a task's own node serves it at a floating IP", 8080)
            .when(|world| world.config.address4 = own.octets())
            .is(Verdict::HOST, Reason::TaskHome)
            .becomes(&frame(NONE, FROM_TASK).ipv4(own, FLOATER).tcp_with(
                SYN,
                u16::from_be(served.0.port),
                8080,
            ))
            .translates((
                served.0,
                SnatEntry { address: bytes(own), by_default_uplink: TO_FLOATING_IP, ..served.1 },
            )),
        asks("the holder decides on other ports", 22)
            .is(Verdict::neighbour(UPLINK), Reason::TaskLeft)
            .becomes(&from_task().ipv4(HERE, FLOATER).tcp_with(SYN, u16::from_be(key.port), 22))
            .translates((key, SnatEntry { address: bytes(HERE), ..entry })),
        host("at a floating IP, a list that has the node admits its clients", &syn(8080))
            .when(floats)
            .when(|world| world.restrict(&[HERE], 32))
            .is(Verdict::redirect(VXLAN), Reason::TcForwarded)
            .serves(REMOTE_SERVICE)
            .becomes(&syn(8080).between(REMOTE_MAC, OF_LOCAL_CLIENT))
            .leaves_through(VNI_INGRESS, THERE),
        host("and one without it drops them", &syn(8080))
            .when(floats)
            .when(|world| world.restrict(&[FLOATER], 32))
            .is(Verdict::DROP, Reason::TcNotAllowed),
        host("a service without tasks refuses them", &syn(7171))
            .when(floats)
            .is(Verdict::HOST, Reason::TcNoTask)
            .becomes(&reset.tcp_with(RST | ACK, 7171, 40_000).numbers(0, 0x0102_0305)),
    ]
}
