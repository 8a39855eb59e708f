//! IPv6: a header of 40 bytes, without a checksum.

use super::{Coverage, Edit, Family, Ip, ParseError, WITHIN, answer_echo, mapped, unmapped};
use crate::{
    abi::{Address, Backend, Config, Endpoint, PeerKey, Uplink},
    bytes::{put, take},
    checksum,
    flow::Side,
    packet::Packet,
    protocol::{Protocol, TCP, UDP},
};

/// IPv6.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct V6;

/// Number of the header that a part of a packet has.
const PART: u8 = 44;

impl Family for V6 {
    /// As the bytes lie in memory.
    type Bits = u128;

    const NUMBER: u8 = 10;
    const VERSION: u16 = 6;
    const ETHERTYPE: u16 = super::ETHERTYPE_IPV6;
    const HEADER: u32 = 40;
    const TRANSPORT: usize = 14 + 40;
    const ICMP: u8 = 58;
    const ECHO: [u8; 2] = [128, 129];
    const QUOTED: u32 = 14 + 40 + 8 + 40 + 8;
    const KEEPS_SUM: bool = true;

    #[inline(always)] // as a call, the result would have to go through the stack
    fn parse<P: Packet>(packet: &P) -> Result<Ip<Self>, ParseError> {
        let Some(head) = packet.head::<62>() else {
            return Err(match Self::protocol(packet) {
                Some(TCP | UDP) | None => ParseError::Malformed,
                Some(_) => ParseError::Foreign,
            });
        };
        if head[14] >> 4 != 6 {
            return Err(ParseError::Malformed);
        }
        let protocol = match head[20] {
            // Hop-by-hop and destination options, routing.
            0 | 43 | 60 => return Err(ParseError::Options),
            PART => return Err(ParseError::Fragment),
            number => Protocol::of(number).ok_or(ParseError::Foreign)?,
        };
        let payload = u32::from(u16::from_be_bytes(take(head, 18)));
        if payload < protocol.header() || !packet.holds(54 + payload) {
            return Err(ParseError::Malformed);
        }
        Ok(Ip {
            protocol,
            length: 40 + payload,
            // Version, class and label are of 4, 8 and 20 bits.
            congestion: head[15] >> 4 & 3,
            source: u128::from_ne_bytes(take(head, 22)),
            destination: u128::from_ne_bytes(take(head, 38)),
            source_port: u16::from_be_bytes(take(head, 54)),
            destination_port: u16::from_be_bytes(take(head, 56)),
            coverage: Coverage::Whole,
        })
    }

    /// Only of datagrams, with nothing but the header of parts before theirs: TCP makes no segments
    /// that need parts, and IPv6 has no routers that would make some.
    #[inline(always)]
    fn part<P: Packet>(packet: &P) -> Option<(Ip<Self>, u32)> {
        let head = packet.head::<62>()?;
        if [head[14] >> 4, head[20], head[54]] != [6, PART, UDP] {
            return None;
        }
        let payload = u32::from(u16::from_be_bytes(take(head, 18)));
        let id = u32::from_be_bytes(take(head, 58));
        let is_first = u16::from_be_bytes(take(head, 56)) & !7 == 0;
        let least = if is_first { 16 } else { 9 };
        if payload < least || !packet.holds(54 + payload) {
            return None;
        }
        let (mut ports, mut coverage) = ([0; 4], Coverage::Later);
        if is_first {
            (ports, coverage) = (take(packet.head::<66>()?, 62), Coverage::First);
        }
        let [a, b, c, d] = ports;
        let ip = Ip {
            protocol: Protocol::Udp,
            length: 40 + payload,
            congestion: head[15] >> 4 & 3,
            source: u128::from_ne_bytes(take(head, 22)),
            destination: u128::from_ne_bytes(take(head, 38)),
            source_port: u16::from_be_bytes([a, b]),
            destination_port: u16::from_be_bytes([c, d]),
            coverage,
        };
        Some((ip, id))
    }

    #[inline(always)]
    fn addresses<P: Packet>(packet: &P) -> Option<[u128; 2]> {
        let head = packet.head::<54>().filter(|head| head[14] >> 4 == 6)?;
        Some([u128::from_ne_bytes(take(head, 22)), u128::from_ne_bytes(take(head, 38))])
    }

    #[inline(always)]
    fn protocol<P: Packet>(packet: &P) -> Option<u8> {
        packet.head::<21>().map(|head| head[20])
    }

    #[inline(always)]
    fn tcp_flags<P: Packet>(packet: &P) -> Option<u8> {
        packet.head::<68>().map(|head| head[67])
    }

    #[inline(always)]
    fn tcp_numbers<P: Packet>(packet: &P) -> Option<[u8; 2]> {
        packet.head::<68>().map(|head| [head[61], head[65]])
    }

    #[inline(always)]
    fn tcp_header<P: Packet>(packet: &P) -> u32 {
        packet.head::<68>().map_or(0, |head| u32::from(head[66] >> 4) * 4)
    }

    #[inline(always)]
    fn write_address<P: Packet>(packet: &mut P, edit: &Edit<Self>) -> bool {
        let Some(head) = packet.head_mut::<54>() else {
            return false;
        };
        put_ipv6(head, 14, edit.side, edit.address);
        true
    }

    #[inline(always)]
    fn write_ports<P: Packet>(packet: &mut P, ports: u32) -> bool {
        let Some(head) = packet.head_mut::<58>() else {
            return false;
        };
        put(head, 54, ports.to_be_bytes());
        true
    }

    #[inline(always)]
    fn write_first<P: Packet>(packet: &mut P, edit: &Edit<Self>) -> bool {
        let Some(head) = packet.head_mut::<70>() else {
            return false;
        };
        put_ipv6(head, 14, edit.side, edit.address);
        let ports = edit.ports.to_be();
        let of_ports = checksum::difference(u32::from_ne_bytes(take(head, 62)), ports);
        put(head, 62, ports.to_ne_bytes());
        let of_address = Self::difference(edit.address[0], edit.address[1]);
        let difference = checksum::wrap(u64::from(of_address) + u64::from(of_ports));
        let sum = u16::from_ne_bytes(take(head, 68));
        // Zero stands for none.
        if sum != 0 {
            let sum = checksum::grow(sum, difference);
            put(head, 68, if sum == 0 { [0xff; 2] } else { sum.to_ne_bytes() });
        }
        true
    }

    #[inline(always)]
    fn quoted<P: Packet>(packet: &P) -> Option<Ip<Self>> {
        let head = packet.head::<110>().filter(|head| is_error(head))?;
        Some(Ip {
            protocol: Protocol::of(head[68])?,
            length: 40 + u32::from(u16::from_be_bytes(take(head, 18))),
            congestion: head[15] >> 4 & 3,
            source: u128::from_ne_bytes(take(head, 70)),
            destination: u128::from_ne_bytes(take(head, 86)),
            source_port: u16::from_be_bytes(take(head, 102)),
            destination_port: u16::from_be_bytes(take(head, 104)),
            coverage: Coverage::Quoted,
        })
    }

    #[inline(always)]
    fn write_quoted<P: Packet>(packet: &mut P, edit: &Edit<Self>) -> bool {
        let Some(head) = packet.head_mut::<110>() else {
            return false;
        };
        put_ipv6(head, 14, edit.side, edit.address);
        put_ipv6(head, 62, edit.side.other(), edit.address);
        let ports = edit.ports.rotate_left(16).to_be();
        let address = Self::difference(edit.address[0], edit.address[1]);
        let of_ports = checksum::difference(u32::from_ne_bytes(take(head, 102)), ports);
        put(head, 102, ports.to_ne_bytes());
        // Once in the pseudo header, once in the quoted one.
        let difference = checksum::wrap(2 * u64::from(address) + u64::from(of_ports));
        let sum = u16::from_ne_bytes(take(head, 56));
        put(head, 56, checksum::grow(sum, difference).to_ne_bytes());
        true
    }

    #[inline(always)]
    fn destination_port<P: Packet>(packet: &P) -> Option<(Protocol, u16, Address)> {
        let head = packet.head::<58>()?;
        let protocol = Protocol::of(head[20])?;
        Some((protocol, u16::from_be_bytes(take(head, 56)), take(head, 38)))
    }

    #[inline(always)]
    fn echo<P: Packet>(packet: &mut P) -> bool {
        packet.head_mut::<62>().is_some_and(|head| answer_echo(head, 54, Self::ECHO))
    }

    #[inline(always)]
    fn echo_id<P: Packet>(packet: &P) -> Option<(u8, u16)> {
        let is_echo = |head: &&[u8; 62]| {
            [head[14] >> 4, head[20], head[55]] == [6, Self::ICMP, 0]
                && Self::ECHO.contains(&head[54])
        };
        let head = packet.head().filter(is_echo)?;
        Some((head[54], u16::from_be_bytes(take(head, 58))))
    }

    #[inline(always)]
    fn write_echo_id<P: Packet>(packet: &mut P, side: Side, address: [u128; 2], id: u16) -> bool {
        let Some(head) = packet.head_mut::<62>() else {
            return false;
        };
        put_ipv6(head, 14, side, address);
        put_id(head, 54, Self::difference(address[0], address[1]), id);
        true
    }

    #[inline(always)]
    fn quoted_echo<P: Packet>(packet: &P) -> Option<(u16, u128)> {
        let head = packet.head::<110>().filter(|head| is_error(head))?;
        let is_echo = [head[68], head[102]] == [Self::ICMP, Self::ECHO[0]];
        is_echo.then(|| (u16::from_be_bytes(take(head, 106)), u128::from_ne_bytes(take(head, 86))))
    }

    #[inline(always)]
    fn write_quoted_echo<P: Packet>(packet: &mut P, address: [u128; 2], id: u16) -> bool {
        let Some(head) = packet.head_mut::<110>() else {
            return false;
        };
        put_ipv6(head, 14, Side::Client, address);
        put_ipv6(head, 62, Side::Task, address);
        let of_address = Self::difference(address[0], address[1]);
        put_id(head, 102, of_address, id);
        // With the quoted checksum right, only the address before the message makes a difference.
        let sum = u16::from_ne_bytes(take(head, 56));
        put(head, 56, checksum::grow(sum, of_address).to_ne_bytes());
        true
    }

    #[inline(always)]
    fn swap_addresses<P: Packet>(packet: &mut P) -> bool {
        let Some(head) = packet.head_mut::<54>() else {
            return false;
        };
        let (source, destination) = (take::<_, 16>(head, 22), take::<_, 16>(head, 38));
        put(head, 22, destination);
        put(head, 38, source);
        true
    }

    #[inline(always)]
    fn difference(from: u128, to: u128) -> u32 {
        let word = |bits: u128, at: u32| (bits >> at & 0xffff_ffff) as u64;
        let words = |bits| word(bits, 96) + word(bits, 64) + word(bits, 32) + word(bits, 0);
        checksum::wrap(words(!from) + words(to))
    }

    #[inline(always)]
    fn wide(address: u128) -> Address {
        address.to_ne_bytes()
    }

    #[inline(always)]
    fn narrow(address: &Address) -> u128 {
        u128::from_ne_bytes(*address)
    }

    #[inline(always)]
    fn address_of(endpoint: &Endpoint) -> Option<u128> {
        let [a, b, c, d, e, f, g, h, i, j, k, l] = endpoint.prefix;
        let [m, n, o, p] = unmapped(&endpoint.address);
        // The first byte of a prefix is never zero.
        (a != 0).then(|| u128::from_ne_bytes([a, b, c, d, e, f, g, h, i, j, k, l, m, n, o, p]))
    }

    const LOCALHOST: u128 = 1_u128.to_be();

    #[inline(always)]
    fn node_address(config: &Config) -> u128 {
        const START: u128 = {
            let [a, b, c, d, e, f, g, h, i, j, k, l] = WITHIN;
            u128::from_le_bytes([a, b, c, d, e, f, g, h, i, j, k, l, 0, 0, 0, 0])
        };
        // As one number: single bytes would each take eight of the stack.
        let end = u32::from_le_bytes(config.address4);
        u128::from_le(START | u128::from(end) << 96)
    }

    #[inline(always)]
    fn snat_address(uplink: &Uplink) -> &Address {
        &uplink.address6
    }

    #[inline(always)]
    fn is_host_local(address: u128) -> bool {
        // As well as those that stand for IPv4 addresses: the tables would take them for these.
        u128::from_be(address) >> 48 == 0
    }

    #[inline(always)]
    fn is_for_neighbours(destination: u128) -> bool {
        // Multicast, or one neighbour's own.
        let [a, b, ..] = destination.to_ne_bytes();
        a == 0xff || [a, b & 0xc0] == [0xfe, 0x80]
    }

    #[inline(always)]
    fn are_neighbours(own: u128, other: u128) -> bool {
        // The first twelve bytes.
        (own.to_le() ^ other.to_le()) & u128::MAX >> 32 == 0
    }

    #[inline(always)]
    fn reaches(backend: &Backend) -> bool {
        // As in a prefix.
        backend.address[0] != 0
    }

    #[inline(always)]
    fn hop_limit<P: Packet>(packet: &P) -> u8 {
        packet.head::<22>().map_or(0, |head| head[21])
    }

    #[inline(always)]
    fn is_too_big<P: Packet>(packet: &P) -> bool {
        packet.head::<55>().is_some_and(|head| head[54] == 2)
    }

    #[inline(always)]
    fn peer(address: u128, vni: u32) -> PeerKey {
        PeerKey { address: mapped(unmapped(&Self::wide(address))), vni, pad: 0 }
    }
}

/// Whether an ICMP message is an error about a packet that its receiver sent.
#[inline(always)]
fn is_error(head: &[u8; 110]) -> bool {
    head[14] >> 4 == 6
        // Unreachable, too big, time exceeded, a wrong header.
        && matches!(head[54], 1..=4)
        && head[62] >> 4 == 6
        && take::<_, 16>(head, 38) == take(head, 70)
}

/// Writes the identifier of the echo message at a constant offset, whose checksum stays right.
///
/// * `of_address` - what the sum grows by for the address that changes before it.
#[inline(always)]
fn put_id<const N: usize>(to: &mut [u8; N], at: usize, of_address: u32, id: u16) {
    let [old, id] = [u16::from_ne_bytes(take(to, at + 4)), id.to_be()];
    let of_id = checksum::difference(old.into(), id.into());
    let difference = checksum::wrap(u64::from(of_address) + u64::from(of_id));
    let sum = u16::from_ne_bytes(take(to, at + 2));
    put(to, at + 2, checksum::grow(sum, difference).to_ne_bytes());
    put(to, at + 4, id.to_ne_bytes());
}

/// Writes an address into the IPv6 header at a constant offset: the client's packet gets another
/// destination, the task's another source.
#[inline(always)]
fn put_ipv6<const N: usize>(to: &mut [u8; N], at: usize, side: Side, [_, new]: [u128; 2]) {
    match side {
        Side::Client => put(to, at + 24, new.to_ne_bytes()),
        Side::Task => put(to, at + 8, new.to_ne_bytes()),
    }
}
