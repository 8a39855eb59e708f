//! Cases of the programs inside tasks. `e2e/ingress/listeners.rs` has them with real sockets.

use std::cell::{OnceCell, RefCell};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use shoal_datapath::Verdict;
use shoal_datapath::abi::Address;
use shoal_datapath::steering::nat64::{
    Clients, PseudoFlow, RealEnds, nat64_in_tc, nat64_out_tc, pseudo_address,
};
use shoal_datapath::steering::redirect::{embedded, steer_in_tc, steer_out_tc};
use shoal_datapath::steering::{Receiver, Sockets, TaskAddresses};
use shoal_datapath::wire::ip::Family;
use shoal_datapath::wire::protocol::Protocol;

use super::Buffer;
use crate::testbed::packet::{Packet, frame};
use crate::testbed::{Context, Hook};

const OWN: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 2);
const OWN6: Ipv6Addr = Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0x0a00, 2);
const HOSTNAME: Ipv4Addr = Ipv4Addr::new(10, 0, 1, 3);
const HOSTNAME6: Ipv6Addr = Ipv6Addr::new(0xfd01, 0, 0, 0, 0, 0, 0x0a00, 0x103);
const CLIENT: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 7);
const CLIENT6: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 7);
const SECRET: u64 = 0x1234_5678_9abc_def0;
const ADDRESSES: TaskAddresses = TaskAddresses {
    ipv6: OWN6.octets(),
    hostname6: HOSTNAME6.octets(),
    ipv4: OWN.to_bits(),
    hostname: HOSTNAME.to_bits(),
};

/// A task with one flow, and a socket at some of its addresses.
#[derive(Default)]
struct Task {
    sockets: Vec<(IpAddr, Receiver)>,
    recent: RefCell<Option<(PseudoFlow, &'static RealEnds)>>,
    in_socket: OnceCell<RealEnds>,
}

impl Task {
    fn with(sockets: &[(IpAddr, Receiver)]) -> Self {
        Self { sockets: sockets.into(), ..Self::default() }
    }

    fn at(&self, address: IpAddr) -> Receiver {
        self.sockets.iter().find(|it| it.0 == address).map_or(Receiver::None, |it| it.1)
    }
}

impl Sockets for Task {
    fn receiver<F: Family>(&self, _: Protocol, [_, own]: [&Address; 2], _: u32) -> Receiver {
        self.at(Ipv6Addr::from(*own).to_canonical())
    }
}

impl Clients for Task {
    fn secret(&self) -> u64 {
        SECRET
    }

    fn recent(&self, flow: &PseudoFlow) -> Option<&RealEnds> {
        self.recent.borrow().filter(|it| it.0 == *flow).map(|it| it.1)
    }

    fn remember(&self, flow: &PseudoFlow, ends: &RealEnds) {
        self.recent.replace(Some((*flow, Box::leak(Box::new(*ends)))));
    }

    fn of_connection(&self, flow: &PseudoFlow, new: Option<&RealEnds>) -> Option<&RealEnds> {
        (self.at(Ipv4Addr::from(u32::from_be(flow.task)).into()) == Receiver::Connection)
            .then_some(())?;
        new.map(|new| self.in_socket.get_or_init(|| *new)).or_else(|| self.in_socket.get())
    }
}

fn ip(from: impl Into<IpAddr>, to: impl Into<IpAddr>) -> Packet {
    frame([2; 6], [4; 6]).ip(from, to)
}

fn request(from: impl Into<IpAddr>, to: impl Into<IpAddr>) -> Packet {
    ip(from, to).tcp(40_000, 80).payload(b"ping")
}

fn response(from: impl Into<IpAddr>, to: impl Into<IpAddr>) -> Packet {
    ip(from, to).tcp(80, 40_000).payload(b"pong")
}

fn pseudo() -> Ipv4Addr {
    pseudo_address(&CLIENT6.octets(), SECRET).into()
}

/// Returns the packet as it passes, or `None` if it is dropped.
fn run(packet: &Packet, program: impl FnOnce(&mut Buffer) -> Verdict) -> Option<Vec<u8>> {
    let mut buffer = Buffer::new(packet.bytes(), Hook::NamesTc, Context::default());
    (program(&mut buffer) == Verdict::PASS).then_some(buffer.bytes)
}

/// A translated IPv4 header has no identification, and forbids fragments.
fn translated(packet: Packet) -> Option<Vec<u8>> {
    Some(packet.id(0).fragment(0x4000).bytes())
}

#[test]
fn an_ipv6_packet_goes_to_the_family_with_the_better_socket() {
    use Receiver::{Connection, Listener, None};
    for (ipv6, ipv4, is_translated) in [
        (None, Listener, true),
        (None, None, false),
        (Listener, Listener, false),
        (Listener, Connection, true),
        (Connection, Connection, false),
    ] {
        let task = Task::with(&[(OWN6.into(), ipv6), (OWN.into(), ipv4)]);
        let asked = request(CLIENT6, OWN6);
        let expected =
            if is_translated { translated(request(pseudo(), OWN)) } else { Some(asked.bytes()) };
        assert_eq!(
            run(&asked, |it| nat64_in_tc(it, &ADDRESSES, &task)),
            expected,
            "{ipv6:?} {ipv4:?}"
        );
    }
}

#[test]
fn a_connection_outlives_its_entry_and_admits_no_other_client() {
    [OWN, HOSTNAME].into_iter().for_each(check_connection_at);
}

fn check_connection_at(server: Ipv4Addr) {
    let task = Task::with(&[(server.into(), Receiver::Connection)]);
    run(&request(CLIENT6, OWN6), |it| nat64_in_tc(it, &ADDRESSES, &task)).unwrap();
    let (flow, real) = task.recent.take().unwrap();
    let other = RealEnds { client: [7; 16], ..*real };
    for recent in [None, Some(&other)] {
        recent.inspect(|ends| task.remember(&flow, ends));
        let sent = run(&response(OWN, pseudo()), |it| nat64_out_tc(it, &ADDRESSES, &task));
        assert_eq!(sent, Some(response(OWN6, CLIENT6).bytes()));
    }
    let taken = Task::with(&[(OWN.into(), Receiver::Listener)]);
    taken.remember(&flow, &other);
    assert_eq!(run(&request(CLIENT6, OWN6), |it| nat64_in_tc(it, &ADDRESSES, &taken)), None);
}

#[test]
fn a_datagram_is_answered_but_no_fragment_leaves_for_a_pseudo_address() {
    let task = Task::with(&[(OWN.into(), Receiver::Listener)]);
    let answer = ip(OWN, pseudo()).udp(53, 9);
    let send = |packet| run(packet, |it| nat64_out_tc(it, &ADDRESSES, &task));
    assert_eq!(send(&answer), Some(answer.bytes()), "a real host may have an unknown address");
    let asked = run(&ip(CLIENT6, OWN6).udp(9, 53), |it| nat64_in_tc(it, &ADDRESSES, &task));
    assert_eq!(asked, translated(ip(pseudo(), OWN).udp(9, 53)));
    assert_eq!(send(&answer), Some(ip(OWN6, CLIENT6).udp(53, 9).bytes()));
    let (part, usual) = (answer.clone().fragment(0x2000), response(OWN, CLIENT));
    assert_eq!((send(&part), send(&usual)), (None, Some(usual.bytes())));
}

#[test]
fn pseudo_addresses_are_reserved_and_depend_on_the_secret() {
    let of = |secret| (0..=u8::MAX).map(move |last| pseudo_address(&[last; 16], secret));
    assert!(of(1).all(|it| (240..248).contains(&(it >> 24))));
    assert!(of(1).zip(of(2)).all(|(one, other)| one != other));
}

#[test]
fn an_ipv4_packet_goes_to_the_address_with_the_best_socket() {
    use Receiver::{Connection, Listener, None};
    let (asked, inside) = (request(CLIENT, OWN), Ipv6Addr::from(embedded(CLIENT.into())));
    for (own, hostname, ipv6, expected) in [
        (None, None, None, &asked),
        (Listener, Listener, Listener, &asked),
        (Connection, Connection, None, &asked),
        (None, Listener, None, &request(CLIENT, HOSTNAME)),
        (Listener, Connection, None, &request(CLIENT, HOSTNAME)),
        (None, None, Listener, &request(inside, OWN6)),
    ] {
        let task =
            Task::with(&[(OWN.into(), own), (HOSTNAME.into(), hostname), (OWN6.into(), ipv6)]);
        let passed = run(&asked, |it| steer_in_tc(it, &ADDRESSES, &task));
        assert_eq!(passed, Some(expected.bytes()), "{own:?} {hostname:?} {ipv6:?}");
    }
}

#[test]
fn an_error_about_a_response_reaches_the_server_on_its_hostname() {
    let task = Task::with(&[(HOSTNAME.into(), Receiver::Connection)]);
    let too_big = |own| ip(CLIENT, own).icmp(3, 4, 1_300).quotes(&response(own, CLIENT), 8);
    let passed = run(&too_big(OWN), |it| steer_in_tc(it, &ADDRESSES, &task));
    assert_eq!(passed, Some(too_big(HOSTNAME).bytes()));
}

#[test]
fn a_response_leaves_with_the_addresses_that_its_client_knows() {
    let send = |packet: Packet| run(&packet, |it| steer_out_tc(it, &ADDRESSES));
    let (known, inside) = (response(OWN, CLIENT), Ipv6Addr::from(embedded(CLIENT.into())));
    assert_eq!(send(response(HOSTNAME, CLIENT)), Some(known.bytes()));
    assert_eq!(send(known.clone()), Some(known.bytes()));
    assert_eq!(send(response(OWN6, inside)), translated(known));
    assert_eq!(send(response(OWN6, CLIENT6)), Some(response(OWN6, CLIENT6).bytes()));
    assert_eq!(send(ip(OWN6, inside).icmp(1, 4, 0)), None);
}

#[test]
fn a_server_on_its_ipv6_hostname_gets_both_families() {
    let task = Task::with(&[(HOSTNAME6.into(), Receiver::Listener)]);
    let inside = Ipv6Addr::from(embedded(CLIENT.into()));
    let receive = |packet: Packet| run(&packet, |it| steer_in_tc(it, &ADDRESSES, &task));
    assert_eq!(receive(request(CLIENT6, OWN6)), Some(request(CLIENT6, HOSTNAME6).bytes()));
    assert_eq!(receive(request(CLIENT, OWN)), Some(request(inside, HOSTNAME6).bytes()));
    let send = |packet: Packet| run(&packet, |it| steer_out_tc(it, &ADDRESSES));
    assert_eq!(send(response(HOSTNAME6, CLIENT6)), Some(response(OWN6, CLIENT6).bytes()));
    assert_eq!(send(response(HOSTNAME6, inside)), translated(response(OWN, CLIENT)));
}
