//! Tasks and external networks: what leaves by a port of source NAT, and what comes back there.

use std::net::{Ipv4Addr, Ipv6Addr};

use shoal_datapath::abi::{CLOSED, EGRESS, FINISHED, FragmentKey, Mac, SnatEntry, SnatKey};
use shoal_datapath::wire::ip::mapped;
use shoal_datapath::wire::protocol::{ACK, FIN, Protocol, RST, SYN};
use shoal_datapath::{PortProbe, Reason, Verdict};

use super::super::{Case, Hook, packet::Packet, packet::frame, world::*};
use super::error_about;

/// Somebody's server.
pub(super) const SERVER: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 7);
/// The port that `LEAVER` asks from.
pub(super) const OWN_PORT: u16 = 40_000;
/// The identifier that it sends echo requests with.
const OWN_ID: u16 = 77;

/// A flow from `LEAVER` to the server, by the n-th port that it may get.
pub(super) fn flow(protocol: u8, own_port: u16, port: u16, nth: usize) -> (SnatKey, SnatEntry) {
    flow_of(LEAVER_MAC, protocol, (own_port, port), nth)
}

fn flow_of(
    task: Mac,
    protocol: u8,
    (own_port, port): (u16, u16),
    nth: usize,
) -> (SnatKey, SnatEntry) {
    let mut key = SnatKey {
        remote: mapped(SERVER.octets()),
        remote_port: port.to_be(),
        port: 0,
        protocol: protocol.into(),
    };
    let owner = SnatEntry::owner(task, own_port.to_be());
    let address = mapped(HERE.octets());
    let flow = SnatEntry { address, owner, seen: NOW, by_default_uplink: 1, ..Default::default() };
    let mut probe = PortProbe::of(&key, &flow);
    for _ in 0..=nth {
        key.port = probe.next().to_be();
    }
    (key, flow)
}

/// The connection from `OWN_PORT` to the server's port 443.
pub(super) fn connection(nth: usize) -> (SnatKey, SnatEntry) {
    flow(6, OWN_PORT, 443, nth)
}

pub(super) fn port((key, _): (SnatKey, SnatEntry)) -> u16 {
    u16::from_be(key.port)
}

/// The same flow, of another task.
pub(super) fn others((key, flow): (SnatKey, SnatEntry)) -> (SnatKey, SnatEntry) {
    let owner = SnatEntry::owner(TASK_MAC, OWN_PORT.to_be());
    (key, SnatEntry { owner, answered: 1, ..flow })
}

pub(super) fn from_leaver() -> Packet {
    frame(GATEWAY_MAC, LEAVER_MAC).ipv4(LEAVER, SERVER)
}

pub(super) fn from_node() -> Packet {
    frame(GATEWAY_MAC, LEAVER_MAC).ipv4(HERE, SERVER)
}

pub(super) fn to_node() -> Packet {
    frame(UPLINK_MAC, ROUTER_MAC).ipv4(SERVER, HERE)
}

pub(super) fn to_leaver() -> Packet {
    frame(LEAVER_MAC, GATEWAY_MAC).ipv4(SERVER, LEAVER)
}

pub(super) fn syn() -> Packet {
    from_leaver().tcp_with(SYN, OWN_PORT, 443)
}

fn echo(packet: Packet, kind: u8, id: u16) -> Packet {
    packet.icmp(kind, 0, u32::from(id) << 16 | 1).payload(b"abcdefgh")
}

pub(super) fn leaves(name: &'static str, packet: &Packet) -> Case {
    Case::new(Hook::TaskTc, name, packet).is(Verdict::neighbour(UPLINK), Reason::TaskLeft)
}

fn stays(name: &'static str, packet: &Packet, reason: Reason) -> Case {
    Case::new(Hook::TaskTc, name, packet).is(Verdict::DROP, reason)
}

pub(super) fn rejected(
    name: &'static str,
    packet: &Packet,
    reason: Reason,
    response: &Packet,
) -> Case {
    Case::new(Hook::TaskTc, name, packet)
        .is(Verdict::peer(INTERFACE), reason)
        .becomes(&response.clone().between(LEAVER_MAC, GATEWAY_MAC))
}

/// A SYN that finds no port.
fn no_port(name: &'static str) -> Case {
    let reset = to_leaver().id(0).tcp_with(RST | ACK, 443, OWN_PORT).numbers(0, 0x0102_0305);
    rejected(name, &syn(), Reason::TaskNoPort, &reset)
}

pub(super) fn returns(name: &'static str, packet: &Packet) -> Case {
    Case::new(Hook::IngressTc, name, packet).is(Verdict::peer(INTERFACE), Reason::TcAnswered)
}

pub(super) fn passes(name: &'static str, packet: &Packet) -> Case {
    Case::new(Hook::IngressTc, name, packet).is(Verdict::PASS, Reason::TcForeign)
}

pub fn cases() -> Vec<Case> {
    [
        leaving(),
        by_ipv6(),
        by_several_ways(),
        searching(),
        datagrams(),
        refused(),
        returning(),
        errors(),
        parts(),
    ]
    .concat()
}

/// What has no ports has no twin either.
fn by_ipv6() -> Vec<Case> {
    let flow = |protocol: u8, own_port: u16, port: u16| {
        let (mut key, mut flow) = flow(protocol, own_port, port, 0);
        (key.remote, flow.address) = (bytes(beside(SERVER)), bytes(beside(HERE)));
        key.port = PortProbe::of(&key, &flow).next().to_be();
        (key, flow)
    };
    let packet = |macs: [Mac; 2], source, destination| {
        frame(macs[0], macs[1]).ipv6(beside(source), beside(destination))
    };
    let (out, back) = ([GATEWAY_MAC, LEAVER_MAC], [LEAVER_MAC, GATEWAY_MAC]);
    let comes = [UPLINK_MAC, ROUTER_MAC];
    let answered = |(key, flow): (SnatKey, SnatEntry)| (key, SnatEntry { answered: 1, ..flow });
    let (ping, udp) = (flow(58, OWN_ID, 0), flow(17, OWN_PORT, 53));
    let asks = |to: Ipv6Addr| echo(frame(out[0], out[1]).ipv6(beside(LEAVER), to), 128, OWN_ID);
    let refused = |packet: Packet, about: &Packet| packet.icmp(1, 4, 0).quotes(about, 16);
    let question = |source, port| packet(out, source, SERVER).udp_without_checksum(port, 53);
    vec![
        leaves("an echo request leaves by IPv6", &asks(beside(SERVER)))
            .becomes(&echo(packet(out, HERE, SERVER), 128, port(ping)))
            .translates(ping),
        returns(
            "the answer to an echo request comes back by IPv6",
            &echo(packet(comes, SERVER, HERE), 129, port(ping)),
        )
        .when(|world| world.snat.extend([ping]))
        .becomes(&echo(packet(back, SERVER, LEAVER), 129, OWN_ID))
        .translates(answered(ping)),
        returns("that nobody listens is said by IPv6, too", &{
            refused(packet(comes, SERVER, HERE), &question(HERE, port(udp)))
        })
        .when(|world| world.snat.extend([udp]))
        .becomes(&refused(packet(back, SERVER, LEAVER), &question(LEAVER, OWN_PORT)))
        .translates(udp),
        returns("an error about an echo request comes back by IPv6, too", &{
            refused(packet(comes, SERVER, HERE), &echo(packet(out, HERE, SERVER), 128, port(ping)))
        })
        .when(|world| world.snat.extend([ping]))
        .becomes(&refused(
            packet(back, SERVER, LEAVER),
            &echo(packet(out, LEAVER, SERVER), 128, OWN_ID),
        ))
        .translates(ping),
        stays(
            "a neighbour's own address is not for those behind the node",
            &asks(Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 1)),
            Reason::TaskArp,
        ),
        stays(
            "the host's loopback is not for those behind the node",
            &asks(Ipv6Addr::LOCALHOST),
            Reason::TaskForbidden,
        ),
        stays(
            "the host's loopback is not for them under a mapped address either",
            &asks(Ipv4Addr::LOCALHOST.to_ipv6_mapped()),
            Reason::TaskForbidden,
        ),
        rejected(
            "without an IPv6 address nothing leaves by it",
            &asks(beside(SERVER)),
            Reason::TaskNoRoute,
            &error_about(
                &asks(beside(SERVER)),
                [LEAVER, SERVER].map(|it| beside(it).into()),
                (1, 0, 0),
            ),
        )
        .when(|world| world.uplinks.values_mut().for_each(|it| it.address6 = [0; 16])),
    ]
}

fn by_several_ways() -> Vec<Case> {
    let (key, flow) = connection(0);
    let second =
        (key, SnatEntry { address: mapped(SECOND_HERE.octets()), by_default_uplink: 0, ..flow });
    let older = |(key, flow)| (key, SnatEntry { seen: NOW - 1, ..flow });
    let udp = self::flow(17, OWN_PORT, 53, 0);
    let from = |address| frame(GATEWAY_MAC, LEAVER_MAC).ipv4(address, SERVER);
    let segment = |address| from(address).tcp(port(connection(0)), 443);
    let question = |address, port| from(address).udp_without_checksum(port, 53);
    let goes_on = from_leaver().tcp(OWN_PORT, 443);
    let answer = |to| frame(UPLINK_MAC, ROUTER_MAC).ipv4(SERVER, to).tcp(443, port((key, flow)));
    let leaves_by = |interface, name, packet| {
        Case::new(Hook::TaskTc, name, packet)
            .routed_to(interface)
            .is(Verdict::neighbour(interface), Reason::TaskLeft)
    };
    vec![
        leaves_by(
            SECOND_UPLINK,
            "a connection gets the address of the uplink that it leaves by",
            &syn(),
        )
        .becomes(&from(SECOND_HERE).tcp_with(SYN, port(connection(0)), 443))
        .translates(second),
        leaves_by(SECOND_UPLINK, "and keeps it when another uplink leads there", &goes_on)
            .when(|world| world.snat.extend([older(connection(0))]))
            .becomes(&segment(HERE))
            .translates((key, SnatEntry { by_default_uplink: 0, ..flow })),
        leaves_by(SECOND_UPLINK, "but one whose address is gone gets another", &goes_on)
            .when(|world| {
                world.snat.extend([older(connection(0))]);
                world.addresses.clear();
            })
            .becomes(&segment(SECOND_HERE))
            .translates(second),
        leaves_by(SECOND_UPLINK, "and so do datagrams", &question(LEAVER, OWN_PORT))
            .when(|world| world.snat.extend([older(udp)]))
            .becomes(&question(SECOND_HERE, port(udp)))
            .translates((
                udp.0,
                SnatEntry { address: second.1.address, by_default_uplink: 0, ..udp.1 },
            )),
        leaves("the routes are asked once a second", &question(LEAVER, OWN_PORT))
            .routed_to(SECOND_UPLINK)
            .when(|world| world.snat.extend([udp]))
            .becomes(&question(HERE, port(udp))),
        leaves_by(SECOND_UPLINK, "but for each packet that leaves by another uplink", &goes_on)
            .when(|world| world.snat.extend([second]))
            .becomes(&segment(SECOND_HERE)),
        returns("an answer comes back by any uplink", &answer(SECOND_HERE))
            .when(|world| world.snat.extend([second]))
            .becomes(&to_leaver().tcp(443, OWN_PORT))
            .translates((key, SnatEntry { answered: 1, ..second.1 })),
        passes("an answer comes back to no other address than the flow's", &answer(HERE))
            .when(|world| world.snat.extend([second])),
    ]
}

fn leaving() -> Vec<Case> {
    let datagram = flow(17, OWN_PORT, 53, 0);
    let ping = flow(1, OWN_ID, 0, 0);
    let own = flow_of(TASK_MAC, 6, (OWN_PORT, 443), 0);
    vec![
        leaves("a connection leaves with its node's address and a port of its node", &syn())
            .becomes(&from_node().tcp_with(SYN, port(connection(0)), 443))
            .translates(connection(0)),
        leaves(
            "a datagram leaves with its node's address and a port of its node",
            &from_leaver().udp(OWN_PORT, 53).payload(b"question"),
        )
        .becomes(&from_node().udp(port(datagram), 53).payload(b"question"))
        .translates(datagram),
        leaves("an echo request leaves with another identifier", &echo(from_leaver(), 8, OWN_ID))
            .becomes(&echo(from_node(), 8, port(ping)))
            .translates(ping),
        leaves(
            "a task with clients has a way out by the same interface",
            &frame(GATEWAY_MAC, TASK_MAC).ipv4(TASK, SERVER).tcp_with(SYN, OWN_PORT, 443),
        )
        .when(|world| world.endpoints.get_mut(&TASK_MAC).expect("the task").flags = EGRESS)
        .becomes(&frame(GATEWAY_MAC, TASK_MAC).ipv4(HERE, SERVER).tcp_with(SYN, port(own), 443))
        .translates(own),
    ]
}

fn datagrams() -> Vec<Case> {
    let other = Ipv4Addr::new(203, 0, 113, 9);
    let (key, flow) = flow(17, OWN_PORT, 53, 0);
    let to_other = SnatKey { remote: mapped(other.octets()), remote_port: 3478_u16.to_be(), ..key };
    let asks = |source, port| {
        frame(GATEWAY_MAC, LEAVER_MAC).ipv4(source, other).udp_without_checksum(port, 3478)
    };
    let datagram = |port| from_leaver().udp_without_checksum(OWN_PORT, port);
    let taken = |port, silent_s| {
        move |world: &mut World| {
            for nth in 0..8 {
                let (key, flow) = others(self::flow(17, OWN_PORT, port, nth));
                world.snat.insert(key, SnatEntry { seen: NOW - silent_s, ..flow });
            }
        }
    };
    vec![
        leaves("all that a task sends datagrams to see one port", &asks(LEAVER, OWN_PORT))
            .becomes(&asks(HERE, port((key, flow))))
            .translates((to_other, flow)),
        leaves("an answered question for a name keeps its port for 30 seconds", &datagram(53))
            .when(taken(53, 30))
            .becomes(&from_node().udp_without_checksum(port((key, flow)), 53))
            .translates((key, flow)),
        rejected(
            "in a shortage too, because a second response may be due",
            &datagram(53),
            Reason::TaskNoPort,
            &error_about(&datagram(53), [LEAVER.into(), SERVER.into()], (3, 3, 0)),
        )
        .when(taken(53, 29)),
    ]
}

fn searching() -> Vec<Case> {
    let segment = from_leaver().tcp(OWN_PORT, 443).payload(b"GET /");
    let sent = |nth| from_node().tcp(port(connection(nth)), 443).payload(b"GET /");
    let with = |change: fn(&mut SnatEntry), nth| {
        let (key, mut flow) = connection(nth);
        change(&mut flow);
        (key, flow)
    };
    let ended = |flow: &mut SnatEntry| flow.remote_end = CLOSED;
    let full = |change: fn(&mut SnatEntry)| {
        move |world: &mut World| {
            for nth in 0..8 {
                let (key, mut flow) = others(connection(nth));
                change(&mut flow);
                world.snat.insert(key, flow);
            }
        }
    };
    vec![
        leaves("a connection keeps its port, and its entry is new once a second", &segment)
            .when(|world| world.snat.extend([with(|flow| flow.seen = NOW - 1, 2)]))
            .becomes(&sent(2))
            .translates(connection(2)),
        leaves("a connection that was forgotten comes back", &segment)
            .becomes(&sent(0))
            .translates(connection(0)),
        leaves(
            "the task's end of an egress connection is noted",
            &from_leaver().tcp_with(FIN | ACK, OWN_PORT, 443),
        )
        .when(|world| world.snat.extend([connection(0)]))
        .becomes(&from_node().tcp_with(FIN | ACK, port(connection(0)), 443))
        .translates(with(|flow| flow.task_end = FINISHED, 0)),
        leaves("a connection that has ended begins again at its port", &syn())
            .when(|world| world.snat.extend([with(ended, 1)]))
            .becomes(&from_node().tcp_with(SYN, port(connection(1)), 443))
            .translates(connection(1)),
        leaves("a port that another flow has is passed over", &syn())
            .when(|world| world.snat.extend([others(connection(0))]))
            .becomes(&from_node().tcp_with(SYN, port(connection(1)), 443))
            .translates(connection(1)),
        leaves("a service's port is not allocated", &syn())
            .when(|world| {
                let service = world.frontends[&(Protocol::Tcp, 8080)];
                world.frontends.insert((Protocol::Tcp, port(connection(0))), service);
            })
            .becomes(&from_node().tcp_with(SYN, port(connection(1)), 443))
            .translates(connection(1)),
        no_port("with all its ports taken, a connection is refused").when(full(|_| {})),
        leaves("the port of a connection that ended is free after a minute", &syn())
            .when(full(ended))
            .when(|world| {
                let (key, flow) = others(connection(3));
                let flow = SnatEntry { remote_end: CLOSED, seen: NOW - 60, ..flow };
                world.snat.insert(key, flow);
            })
            .becomes(&from_node().tcp_with(SYN, port(connection(3)), 443))
            .translates(connection(3)),
        leaves("the port of a connection that ended is free at once, if no other one is", &syn())
            .when(full(ended))
            .becomes(&from_node().tcp_with(SYN, port(connection(0)), 443))
            .translates(connection(0)),
        no_port("a silent connection keeps its port for two hours")
            .when(full(|flow| flow.seen = NOW - 7_439)),
        leaves("a silent connection loses its port after two hours", &syn())
            .when(full(|flow| flow.seen = NOW - 7_440))
            .becomes(&from_node().tcp_with(SYN, port(connection(0)), 443))
            .translates(connection(0)),
        leaves("a connection that nobody answers keeps its port for three minutes", &syn())
            .when(full(|flow| (flow.answered, flow.seen) = (0, NOW - 180)))
            .becomes(&from_node().tcp_with(SYN, port(connection(0)), 443))
            .translates(connection(0)),
    ]
}

fn refused() -> Vec<Case> {
    let to = |address: [u8; 4]| frame(GATEWAY_MAC, LEAVER_MAC).ipv4(LEAVER, address.into());
    vec![
        stays(
            "an answer to a client whose flow was forgotten does not leave by another port",
            &from_leaver().tcp(80, 50_000),
            Reason::TaskNoFlow,
        ),
        stays(
            "a reset to a client whose flow was forgotten does not leave by another port",
            &from_leaver().tcp_with(RST, OWN_PORT, 443),
            Reason::TaskNoFlow,
        ),
        stays(
            "nothing leaves for the underlay's tunnels",
            &from_leaver().udp(OWN_PORT, VXLAN_PORT),
            Reason::TaskForbidden,
        ),
        stays(
            "the host's loopback is the host's",
            &to([127, 0, 0, 1]).tcp_with(SYN, OWN_PORT, 443),
            Reason::TaskForbidden,
        ),
        stays(
            "the host's loopback is the host's for echo requests, too",
            &echo(to([127, 0, 0, 1]), 8, OWN_ID),
            Reason::TaskForbidden,
        ),
        stays("an echo reply asks nobody", &echo(from_leaver(), 0, OWN_ID), Reason::TaskMalformed),
        stays(
            "an echo request has the task's address",
            &echo(from_node(), 8, OWN_ID),
            Reason::TaskSpoofed,
        ),
        stays(
            "another protocol does not leave",
            &from_leaver().protocol(47).payload(&[0; 8]),
            Reason::TaskMalformed,
        ),
        stays("nothing leaves before the uplink is known", &syn(), Reason::NotReady)
            .when(|world| world.config.uplink = 0),
        stays("a task without a way out has none", &syn(), Reason::TaskNoFlow)
            .when(|world| world.endpoints.get_mut(&LEAVER_MAC).expect("it").flags = 0),
        stays(
            "a task without a way out sends no echo requests",
            &echo(from_leaver(), 8, 1),
            Reason::TaskMalformed,
        )
        .when(|world| world.endpoints.get_mut(&LEAVER_MAC).expect("it").flags = 0),
    ]
}

fn returning() -> Vec<Case> {
    let answered = |(key, flow): (SnatKey, SnatEntry)| (key, SnatEntry { answered: 1, ..flow });
    let known = connection(1);
    let datagram = flow(17, OWN_PORT, 53, 0);
    let ping = flow(1, OWN_ID, 0, 0);
    let answer = to_node().tcp(443, port(known)).payload(b"200 OK");
    vec![
        returns("an answer from an external host goes to the task that asked", &answer)
            .when(|world| world.snat.extend([known]))
            .becomes(&to_leaver().tcp(443, OWN_PORT).payload(b"200 OK"))
            .translates(answered(known)),
        returns(
            "a datagram's answer goes to the task that asked",
            &to_node().udp(53, port(datagram)).payload(b"answer"),
        )
        .when(|world| world.snat.extend([datagram]))
        .becomes(&to_leaver().udp(53, OWN_PORT).payload(b"answer"))
        .translates(answered(datagram)),
        returns(
            "the answer to an echo request goes to the task that asked",
            &echo(to_node(), 0, port(ping)),
        )
        .when(|world| world.snat.extend([ping]))
        .becomes(&echo(to_leaver(), 0, OWN_ID))
        .translates(answered(ping)),
        returns("the remote host's end is noted", &to_node().tcp_with(FIN | ACK, 443, port(known)))
            .when(|world| world.snat.extend([answered(known)]))
            .becomes(&to_leaver().tcp_with(FIN | ACK, 443, OWN_PORT))
            .translates((known.0, SnatEntry { answered: 1, remote_end: FINISHED, ..known.1 })),
        passes("who was not asked does not reach a task", &to_node().tcp(444, port(known)))
            .when(|world| world.snat.extend([known])),
        passes("nobody reaches a task at a port that no flow has", &answer),
        passes(
            "nobody reaches a task at another address of the node",
            &frame(UPLINK_MAC, ROUTER_MAC).ipv4(SERVER, STRANGER).tcp(443, port(known)),
        )
        .when(|world| world.snat.extend([known])),
        passes("the answer to a task that is gone is the host's", &answer)
            .when(|world| world.snat.extend([answered(known)]))
            .when(|world| assert!(world.endpoints.remove(&LEAVER_MAC).is_some())),
        passes("the host's own echo reply is the host's", &echo(to_node(), 0, OWN_ID)),
        passes("who pings the host reaches it", &echo(to_node(), 8, port(ping)))
            .when(|world| world.snat.extend([ping])),
    ]
}

fn errors() -> Vec<Case> {
    let (tcp, udp) = (connection(0), flow(17, OWN_PORT, 53, 0));
    let ping = flow(1, OWN_ID, 0, 0);
    let expired = |to: Packet, about: &Packet| to.icmp(11, 0, 0).quotes(about, 16);
    let router = Ipv4Addr::new(203, 0, 113, 1);
    let to_node = || frame(UPLINK_MAC, ROUTER_MAC).ipv4(router, HERE);
    let to_leaver = || frame(LEAVER_MAC, GATEWAY_MAC).ipv4(router, LEAVER);
    // Of a quoted datagram the checksum is left out: see the other errors' cases.
    let segment = |from: Packet, port| from.tcp(port, 443);
    let datagram = |from: Packet, port| from.udp_without_checksum(port, 53).payload(b"question");
    let too_big = |to: Packet, about: &Packet| to.icmp(3, 4, 1400).quotes(about, 8);
    let refused = |to: Packet, about: &Packet| to.icmp(3, 3, 0).quotes(about, 16);
    let complaint = refused(to_node(), &datagram(from_node(), port(udp)));
    vec![
        returns(
            "that a segment is too big is said to the task, about its own segment",
            &too_big(to_node(), &segment(from_node(), port(tcp))),
        )
        .when(|world| world.snat.extend([tcp]))
        .becomes(&too_big(to_leaver(), &segment(from_leaver(), OWN_PORT)))
        .translates(tcp),
        returns("that nobody listens is said to the task, about its own packet", &complaint)
            .when(|world| world.snat.extend([udp]))
            .becomes(&refused(to_leaver(), &datagram(from_leaver(), OWN_PORT)))
            .translates(udp),
        passes("an error about the host's own packet is the host's", &complaint),
        returns(
            "each hop on the way of an echo request tells the task of itself",
            &expired(to_node(), &echo(from_node(), 8, port(ping))),
        )
        .when(|world| world.snat.extend([ping]))
        .becomes(&expired(to_leaver(), &echo(from_leaver(), 8, OWN_ID)))
        .translates(ping),
        passes(
            "an error about the host's own echo request is the host's",
            &expired(to_node(), &echo(from_node(), 8, port(ping))),
        ),
        leaves(
            "a task refuses an answer that came too late",
            &refused(from_leaver(), &self::to_leaver().udp_without_checksum(53, OWN_PORT)),
        )
        .when(|world| world.snat.extend([udp]))
        .becomes(&refused(
            from_node(),
            &frame([0; 6], [0; 6]).ipv4(SERVER, HERE).udp_without_checksum(53, port(udp)),
        ))
        .translates(udp),
        stays(
            "a task that refuses an answer begins nothing by that",
            &refused(from_leaver(), &self::to_leaver().udp_without_checksum(53, OWN_PORT)),
            Reason::TaskNoFlow,
        ),
    ]
}

fn parts() -> Vec<Case> {
    let udp = flow(17, OWN_PORT, 53, 0);
    let first = to_node().udp_without_checksum(53, port(udp)).payload(&[7; 24]).fragment(0x2000);
    let later = to_node().protocol(17).payload(&[7; 24]).fragment(4);
    let known = FragmentKey {
        source: mapped(SERVER.octets()),
        destination: mapped(HERE.octets()),
        protocol: 0xff_ffff << 8 | 17,
        id: 0x1234,
    };
    let ports = 53 << 16 | u32::from(port(udp));
    let (key, waiting) = udp;
    let answered = (key, SnatEntry { answered: 1, ..waiting });
    vec![
        returns("the first part of an answer tells the ports of the others", &first)
            .when(|world| world.snat.extend([answered]))
            .becomes(
                &to_leaver().udp_without_checksum(53, OWN_PORT).payload(&[7; 24]).fragment(0x2000),
            )
            .tells((known, ports)),
        returns("the later parts of an answer go to the task that asked", &later)
            .when(|world| world.snat.extend([answered]))
            .when(|world| world.fragments.extend([(known, ports)]))
            .becomes(&to_leaver().protocol(17).payload(&[7; 24]).fragment(4)),
    ]
}
