//! IPv4: a header of 20 bytes with a checksum of its own.

use super::{Coverage, Edit, Family, Ip, ParseError, answer_echo, mapped, unmapped};
use crate::{
    abi::{Address, Backend, Config, Endpoint, PeerKey, Uplink},
    bytes::{put, take},
    checksum,
    flow::Side,
    packet::Packet,
    protocol::{Protocol, TCP, UDP},
};

/// IPv4.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct V4;

/// Most bytes that an IPv4 header can tell.
const LONGEST: u32 = 0xffff;

impl Family for V4 {
    /// Most significant byte first.
    type Bits = u32;

    const NUMBER: u8 = 2;
    const VERSION: u16 = 4;
    const ETHERTYPE: u16 = super::ETHERTYPE_IPV4;
    const HEADER: u32 = 20;
    const TRANSPORT: usize = 14 + 20;
    const ICMP: u8 = 1;
    const ECHO: [u8; 2] = [8, 0];
    const QUOTED: u32 = 14 + 20 + 8 + 20 + 8;
    const KEEPS_SUM: bool = false;

    #[inline(always)] // as a call, the result would have to go through the stack
    fn parse<P: Packet>(packet: &P) -> Result<Ip<Self>, ParseError> {
        let Some(head) = packet.head::<42>() else {
            // Too short for ports, which neither every protocol nor every part has.
            let later = |head: &[u8; 24]| u16::from_be_bytes(take(head, 20)) & 0x1fff != 0;
            return Err(match Self::protocol(packet) {
                Some(TCP | UDP) if packet.head().is_some_and(later) => ParseError::Fragment,
                Some(TCP | UDP) | None => ParseError::Malformed,
                Some(_) => ParseError::Foreign,
            });
        };
        let protocol = Protocol::of(head[23]).ok_or(ParseError::Foreign)?;
        match head[14] {
            0x45 => {}
            0x46..=0x4f => return Err(ParseError::Options),
            _ => return Err(ParseError::Malformed),
        }
        // More fragments to come, or an offset.
        if u16::from_be_bytes(take(head, 20)) & 0x3fff != 0 {
            return Err(ParseError::Fragment);
        }
        let mut length = u32::from(u16::from_be_bytes(take(head, 16)));
        if length < 20 + protocol.header() || !packet.holds(14 + length) {
            // Segments that the kernel has put together may be more than the field can tell: then
            // it writes zero, and the packet is as long as its buffer.
            if length != 0 || !packet.holds(14 + LONGEST + 1) {
                return Err(ParseError::Malformed);
            }
            length = LONGEST;
        }
        Ok(Ip {
            protocol,
            length,
            congestion: head[15] & 3,
            source: u32::from_be_bytes(take(head, 26)),
            destination: u32::from_be_bytes(take(head, 30)),
            source_port: u16::from_be_bytes(take(head, 34)),
            destination_port: u16::from_be_bytes(take(head, 36)),
            coverage: Coverage::Whole,
        })
    }

    #[inline(always)]
    fn part<P: Packet>(packet: &P) -> Option<(Ip<Self>, u32)> {
        let head = packet.head::<34>().filter(|head| head[14] == 0x45)?;
        let protocol = Protocol::of(head[23])?;
        let length = u32::from(u16::from_be_bytes(take(head, 16)));
        let id = u32::from(u16::from_be_bytes(take(head, 18)));
        let is_first = u16::from_be_bytes(take(head, 20)) & 0x1fff == 0;
        let least = if is_first { 20 + protocol.header() } else { 21 };
        if length < least || !packet.holds(14 + length) {
            return None;
        }
        let (mut ports, mut coverage) = ([0; 4], Coverage::Later);
        if is_first {
            (ports, coverage) = (take(packet.head::<38>()?, 34), Coverage::Whole);
        }
        let [a, b, c, d] = ports;
        let ip = Ip {
            protocol,
            length,
            congestion: head[15] & 3,
            source: u32::from_be_bytes(take(head, 26)),
            destination: u32::from_be_bytes(take(head, 30)),
            source_port: u16::from_be_bytes([a, b]),
            destination_port: u16::from_be_bytes([c, d]),
            coverage,
        };
        Some((ip, id))
    }

    #[inline(always)]
    fn addresses<P: Packet>(packet: &P) -> Option<[u32; 2]> {
        let head = packet.head::<34>().filter(|head| head[14] >> 4 == 4)?;
        Some([u32::from_be_bytes(take(head, 26)), u32::from_be_bytes(take(head, 30))])
    }

    #[inline(always)]
    fn protocol<P: Packet>(packet: &P) -> Option<u8> {
        packet.head::<24>().map(|head| head[23])
    }

    #[inline(always)]
    fn tcp_flags<P: Packet>(packet: &P) -> Option<u8> {
        packet.head::<48>().map(|head| head[47])
    }

    #[inline(always)]
    fn tcp_numbers<P: Packet>(packet: &P) -> Option<[u8; 2]> {
        packet.head::<48>().map(|head| [head[41], head[45]])
    }

    #[inline(always)]
    fn tcp_header<P: Packet>(packet: &P) -> u32 {
        packet.head::<48>().map_or(0, |head| u32::from(head[46] >> 4) * 4)
    }

    #[inline(always)]
    fn write_address<P: Packet>(packet: &mut P, edit: &Edit<Self>) -> bool {
        let Some(head) = packet.head_mut::<34>() else {
            return false;
        };
        put_ipv4(head, 14, edit.side, edit.address);
        true
    }

    #[inline(always)]
    fn write_ports<P: Packet>(packet: &mut P, ports: u32) -> bool {
        let Some(head) = packet.head_mut::<38>() else {
            return false;
        };
        put(head, 34, ports.to_be_bytes());
        true
    }

    /// Its first parts look like whole packets.
    #[inline(always)]
    fn write_first<P: Packet>(_packet: &mut P, _edit: &Edit<Self>) -> bool {
        false
    }

    #[inline(always)]
    fn quoted<P: Packet>(packet: &P) -> Option<Ip<Self>> {
        let head = packet.head::<70>().filter(|head| is_error(head))?;
        Some(Ip {
            protocol: Protocol::of(head[51])?,
            length: u32::from(u16::from_be_bytes(take(head, 16))),
            congestion: head[15] & 3,
            source: u32::from_be_bytes(take(head, 54)),
            destination: u32::from_be_bytes(take(head, 58)),
            source_port: u16::from_be_bytes(take(head, 62)),
            destination_port: u16::from_be_bytes(take(head, 64)),
            coverage: Coverage::Quoted,
        })
    }

    #[inline(always)]
    fn write_quoted<P: Packet>(packet: &mut P, edit: &Edit<Self>) -> bool {
        let Some(head) = packet.head_mut::<70>() else {
            return false;
        };
        put_ipv4(head, 14, edit.side, edit.address);
        put_ipv4(head, 42, edit.side.other(), edit.address);
        // With its own checksum right, the quoted header's sum is what it was.
        let ports = edit.ports.rotate_left(16).to_be();
        let difference = checksum::difference(u32::from_ne_bytes(take(head, 62)), ports);
        put(head, 62, ports.to_ne_bytes());
        let sum = u16::from_ne_bytes(take(head, 36));
        put(head, 36, checksum::grow(sum, difference).to_ne_bytes());
        true
    }

    #[inline(always)]
    fn destination_port<P: Packet>(packet: &P) -> Option<(Protocol, u16, Address)> {
        let head = packet.head::<38>()?;
        // A later fragment has no ports.
        let begins = u16::from_be_bytes(take(head, 20)) & 0x1fff == 0;
        let protocol = Protocol::of(head[23]).filter(|_| begins)?;
        Some((protocol, u16::from_be_bytes(take(head, 36)), mapped(take(head, 30))))
    }

    #[inline(always)]
    fn echo<P: Packet>(packet: &mut P) -> bool {
        let Some(head) = packet.head_mut::<42>().filter(|head| head[14] == 0x45) else {
            return false;
        };
        let is_later = u16::from_be_bytes(take(head, 20)) & 0x1fff != 0;
        is_later || answer_echo(head, 34, Self::ECHO)
    }

    #[inline(always)]
    fn echo_id<P: Packet>(packet: &P) -> Option<(u8, u16)> {
        let is_whole = |head: &&[u8; 42]| {
            [head[14], head[23], head[35]] == [0x45, Self::ICMP, 0]
                && u16::from_be_bytes(take(head, 20)) & 0x3fff == 0
        };
        let head = packet.head().filter(is_whole)?;
        Some((head[34], u16::from_be_bytes(take(head, 38))))
            .filter(|(kind, _)| Self::ECHO.contains(kind))
    }

    #[inline(always)]
    fn write_echo_id<P: Packet>(packet: &mut P, side: Side, address: [u32; 2], id: u16) -> bool {
        let Some(head) = packet.head_mut::<42>() else {
            return false;
        };
        put_ipv4(head, 14, side, address);
        put_id(head, 34, id);
        true
    }

    #[inline(always)]
    fn quoted_echo<P: Packet>(packet: &P) -> Option<(u16, u32)> {
        let head = packet.head::<70>().filter(|head| is_error(head))?;
        let is_echo = [head[51], head[62]] == [Self::ICMP, Self::ECHO[0]];
        is_echo.then(|| (u16::from_be_bytes(take(head, 66)), u32::from_be_bytes(take(head, 58))))
    }

    #[inline(always)]
    fn write_quoted_echo<P: Packet>(packet: &mut P, address: [u32; 2], id: u16) -> bool {
        let Some(head) = packet.head_mut::<70>() else {
            return false;
        };
        put_ipv4(head, 14, Side::Client, address);
        put_ipv4(head, 42, Side::Task, address);
        // With both quoted checksums right, the sum over them is what it was.
        put_id(head, 62, id);
        true
    }

    #[inline(always)]
    fn swap_addresses<P: Packet>(packet: &mut P) -> bool {
        let Some(head) = packet.head_mut::<34>() else {
            return false;
        };
        let (source, destination) = (take::<_, 4>(head, 26), take::<_, 4>(head, 30));
        put(head, 26, destination);
        put(head, 30, source);
        true
    }

    #[inline(always)]
    fn difference(from: u32, to: u32) -> u32 {
        checksum::difference(from.to_be(), to.to_be())
    }

    /// As `::ffff:a.b.c.d`.
    #[inline(always)]
    fn wide(address: u32) -> Address {
        mapped(address.to_be_bytes())
    }

    #[inline(always)]
    fn narrow(address: &Address) -> u32 {
        u32::from_be_bytes(unmapped(address))
    }

    #[inline(always)]
    fn address_of(endpoint: &Endpoint) -> Option<u32> {
        Some(Self::narrow(&endpoint.address))
    }

    #[inline(always)]
    fn is_for_neighbours(_destination: u32) -> bool {
        false
    }

    const LOCALHOST: u32 = u32::from_be_bytes([127, 0, 0, 1]);

    #[inline(always)]
    fn node_address(config: &Config) -> u32 {
        u32::from_be_bytes(config.address4)
    }

    #[inline(always)]
    fn snat_address(uplink: &Uplink) -> &Address {
        &uplink.address
    }

    #[inline(always)]
    fn is_host_local(address: u32) -> bool {
        matches!(address >> 24, 0 | 127)
    }

    /// The address itself tells.
    #[inline(always)]
    fn are_neighbours(_own: u32, _other: u32) -> bool {
        true
    }

    #[inline(always)]
    fn reaches(_backend: &Backend) -> bool {
        true
    }

    #[inline(always)]
    fn hop_limit<P: Packet>(packet: &P) -> u8 {
        packet.head::<23>().map_or(0, |head| head[22])
    }

    #[inline(always)]
    fn is_too_big<P: Packet>(packet: &P) -> bool {
        packet.head::<36>().is_some_and(|head| [head[34], head[35]] == [3, 4])
    }

    #[inline(always)]
    fn peer(address: u32, vni: u32) -> PeerKey {
        PeerKey { address: Self::wide(address), vni, pad: 0 }
    }
}

/// Whether an ICMP message is an error about a packet that its receiver sent.
#[inline(always)]
fn is_error(head: &[u8; 70]) -> bool {
    head[14] == 0x45
        // A message in several parts is nobody's.
        && u16::from_be_bytes(take(head, 20)) & 0x3fff == 0
        // Unreachable, time exceeded, a wrong header.
        && matches!(head[34], 3 | 11 | 12)
        && head[42] == 0x45
        && take::<_, 4>(head, 30) == take(head, 54)
}

/// Writes the identifier of the echo message at a constant offset, whose checksum stays right.
#[inline(always)]
fn put_id<const N: usize>(to: &mut [u8; N], at: usize, id: u16) {
    let old = u16::from_be_bytes(take(to, at + 4));
    let sum = checksum::replace(u16::from_be_bytes(take(to, at + 2)), old.into(), id.into());
    put(to, at + 2, sum.to_be_bytes());
    put(to, at + 4, id.to_be_bytes());
}

/// Writes an address into the IPv4 header at a constant offset, whose checksum stays right: the
/// client's packet gets another destination, the task's another source.
#[inline(always)]
fn put_ipv4<const N: usize>(to: &mut [u8; N], at: usize, side: Side, [old, new]: [u32; 2]) {
    let sum = u16::from_be_bytes(take(to, at + 10));
    let sum = checksum::replace(sum, checksum::halves(old), checksum::halves(new));
    put(to, at + 10, sum.to_be_bytes());
    match side {
        Side::Client => put(to, at + 16, new.to_be_bytes()),
        Side::Task => put(to, at + 12, new.to_be_bytes()),
    }
}
