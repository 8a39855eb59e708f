//! Packets from clients, nodes and tasks: the datapath on the host, with the tables of its cases.

use std::cell::RefCell;
use std::net::Ipv4Addr;
use std::sync::LazyLock;

use shoal_datapath::Verdict;
use shoal_tests::testbed::packet::checksum;
use shoal_tests::testbed::{Case, Hook, cases, host};

/// What a packet may come by: each hook as its first cases have it, in a tunnel and not.
static WAYS: LazyLock<Vec<Case>> = LazyLock::new(|| {
    let mut ways: Vec<Case> = Vec::new();
    for case in cases::all() {
        let way =
            |other: &Case| (other.hook as u8, other.context.tunnel, other.world.config.encryption);
        if ways.iter().all(|other| way(other) != way(&case)) {
            ways.push(case);
        }
    }
    ways
});

thread_local! {
    /// A case has many tables to copy, so one is used again and again.
    static CASE: RefCell<Option<(usize, Case)>> = const { RefCell::new(None) };
}

/// A packet that is passed on stays as it was, but on a loopback, where answers come home, and
/// where it gets an Ethernet header. One that goes somewhere has right checksums if it came with
/// right ones.
pub fn run(input: &[u8]) {
    let (way, packet) = crate::input::choice(input);
    let way = usize::from(way) % WAYS.len();
    CASE.with_borrow_mut(|held| {
        let case = match held.take() {
            Some((index, case)) if index == way => case,
            _ => WAYS[way].clone(),
        };
        let (_, case) = held.insert((way, case));
        case.packet = packet.to_vec();
        let outcome = host::run(case);
        match outcome.verdict {
            Verdict::PASS if !matches!(case.hook, Hook::HostTc | Hook::NamesTc | Hook::L3Tc) => {
                assert_eq!(outcome.packet, packet);
            }
            Verdict::DROP => {}
            Verdict::INSIDE if case.hook == Hook::DecryptedTc => {
                assert_eq!(outcome.packet, packet[50..]);
            }
            _ if outcome.packet == packet => {}
            _ => {
                let header = [&[0; 12][..], &[0x08, 0x00]].concat();
                let header = if case.hook == Hook::L3Tc { &header[..] } else { &[] };
                let frame = [header, packet].concat();
                assert!(is_right(&outcome.packet) || !is_right(&frame), "{outcome:02x?}");
            }
        }
    });
}

/// Whether the checksums of an IPv4 packet with TCP or UDP are right; those of others are taken for
/// right.
fn is_right(frame: &[u8]) -> bool {
    let Some(header) = frame.get(14..34).filter(|header| header[0] == 0x45) else { return true };
    if frame[12..14] != [0x08, 0x00] {
        return true;
    }
    if checksum(header) != 0 {
        return false;
    }
    let length = usize::from(u16::from_be_bytes([header[2], header[3]]));
    let is_part = u16::from_be_bytes([header[6], header[7]]) & 0x3fff != 0;
    let Some(transport) = frame.get(34..14 + length).filter(|_| !is_part) else { return true };
    let has_none = header[9] == 17 && transport.get(6..8) == Some(&[0, 0]);
    if has_none || !matches!(header[9], 6 | 17) {
        return true;
    }
    let length = u16::try_from(transport.len()).expect("the header's length is one");
    let pseudo = [&header[12..20], &[0, header[9]], &length.to_be_bytes()].concat();
    checksum(&[&pseudo, transport].concat()) == 0
}

/// The cases' own packets, each with the way that it comes by.
pub fn seeds() -> Vec<Vec<u8>> {
    let tunnel = |case: &Case| case.context.tunnel.map(|(vni, from): (u32, Ipv4Addr)| (vni, from));
    let mut seeds = Vec::new();
    for case in cases::all().into_iter().filter(|case| case.packet.len() < 2_048) {
        let is_its = |way: &Case| way.hook == case.hook && tunnel(way) == tunnel(&case);
        if let Some(way) = WAYS.iter().position(is_its) {
            let way = u8::try_from(way).expect("there are few ways");
            seeds.push([&[way][..], &case.packet].concat());
        }
    }
    seeds
}
