//! The program inside a flooded task. The kernel's test runs cannot create sockets, so the flood
//! tests of the cluster suite cover it there.

use std::cell::RefCell;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use shoal_datapath::cookie::accept::{Acceptor, accept_tc};
use shoal_datapath::cookie::cookie_of;
use shoal_datapath::wire::ip::{Family, Ip, V4};
use shoal_datapath::wire::options::{Offer, Options, Stamps};
use shoal_datapath::wire::protocol::ACK;

use super::buffer::Buffer;
use crate::testbed::packet::{Packet, frame};
use crate::testbed::{Context, Hook};

const OFFER: Offer = Offer { mss: 536, scale: 7, has_sack: true };

#[derive(Default)]
struct Task {
    remembered: RefCell<Vec<u64>>,
    accepted: RefCell<Option<Offer>>,
    has_connection: bool,
}

impl Acceptor for Task {
    fn secret(&self) -> u64 {
        42
    }

    fn remember(&self, hash: u64) {
        self.remembered.borrow_mut().push(hash);
    }

    fn remembers(&self, hash: u64) -> bool {
        self.remembered.borrow().contains(&hash)
    }

    fn parse_options(&self, options: &mut Options) {
        options.parse();
    }

    fn is_for_listener<F: Family>(&self, _: &Ip<F>) -> bool {
        !self.has_connection
    }

    fn accept<F: Family>(&self, _: &Ip<F>, offer: Offer, _: Stamps) {
        self.accepted.replace(Some(offer));
    }
}

impl Task {
    /// The options with which the packet has completed a handshake, if it has.
    fn gets(&self, packet: &Packet, is_marked: bool) -> Option<Offer> {
        assert!(self.passes(packet, is_marked));
        self.accepted.take()
    }

    fn passes(&self, packet: &Packet, is_marked: bool) -> bool {
        let mut buffer = Buffer::new(packet.bytes(), Hook::TaskTc, Context::default());
        let passes = accept_tc(&mut buffer, is_marked, self);
        assert_eq!(buffer.bytes, packet.bytes());
        passes
    }
}

fn ack(address: impl Into<IpAddr> + Copy, port: u16, sequence: u32) -> Packet {
    let cookie = cookie_of(&Ip::<V4>::none(), 0, OFFER, [1, 2]);
    let packet = frame([2; 6], [4; 6]).ip(address, address).tcp_with(ACK, port, 80);
    packet.numbers(sequence, cookie.wrapping_add(1))
}

#[test]
fn only_a_marked_segment_and_its_retransmissions_complete_a_handshake() {
    let (task, client) = (Task::default(), Ipv4Addr::new(192, 0, 2, 1));
    assert_eq!(task.gets(&ack(client, 4_000, 1), false), None);
    assert_eq!(task.gets(&ack(client, 4_000, 1), true), Some(OFFER));
    assert_eq!(task.gets(&ack(client, 4_000, 1).payload(b"GET"), false), Some(OFFER));
    let others = [ack(client, 4_000, 2), ack(client, 4_001, 1), ack([192, 0, 2, 2], 4_000, 1)];
    assert_eq!(others.map(|it| task.gets(&it, false)), [None; 3]);
}

#[test]
fn data_that_may_have_overtaken_its_marked_ack_is_dropped_once() {
    let data = ack(Ipv4Addr::new(192, 0, 2, 1), 4_000, 1).payload(b"GET");
    let task = Task::default();
    assert!(!task.passes(&data, false));
    assert_eq!(task.gets(&data, false), None);
    assert_eq!(Task { has_connection: true, ..Task::default() }.gets(&data, false), None);
}

#[test]
fn an_ipv6_connection_gets_the_smallest_mss_that_the_kernel_takes() {
    let accepted = Task::default().gets(&ack(Ipv6Addr::LOCALHOST, 4_000, 1), true);
    assert_eq!(accepted, Some(Offer { mss: 1_220, ..OFFER }));
}
