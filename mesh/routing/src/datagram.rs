//! The datagrams between daemons: probes, notices and queries. See
//! [`shoal_datapath::respond::probe`].

use std::net::{IpAddr, SocketAddr};

use shoal_datapath::respond::probe::{MAGIC, REQUEST_PORT, RESPONSE_PORT};

/// Bytes of an IPv4 header without options.
pub const IPV4_HEADER: usize = 20;
/// Bytes of an IPv6 header.
pub const IPV6_HEADER: usize = 40;
/// Bytes without a body: the UDP header, the magic, whether it responds, its kind, and the round.
pub const SHORT: usize = UDP_HEADER + MAGIC.len() + 2 + 8;
const UDP_HEADER: usize = 8;
const UDP: u8 = 17;
const HOPS: u8 = 64;

/// What all of them have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Datagram<'a> {
    /// Whether it responds to a request.
    pub is_response: bool,
    /// What the body means.
    pub kind: u8,
    /// Matches a response to its request.
    pub round: u64,
    /// The rest.
    pub body: &'a [u8],
}

impl<'a> Datagram<'a> {
    /// The whole IP packet.
    ///
    /// # Panics
    /// The body is too long for one.
    #[must_use]
    pub fn write(self, source: IpAddr, to: SocketAddr) -> Vec<u8> {
        let length = u16::try_from(SHORT + self.body.len());
        let length = length.expect("it is no longer than the longest");
        let from = if self.is_response { RESPONSE_PORT } else { REQUEST_PORT };
        let mut udp = [from, to.port(), length, 0].map(u16::to_be_bytes).concat();
        udp.extend_from_slice(&MAGIC);
        udp.extend_from_slice(&[u8::from(self.is_response), self.kind]);
        udp.extend_from_slice(&self.round.to_be_bytes());
        udp.extend_from_slice(self.body);
        let mut packet = ip_packet(source, to.ip(), UDP, &udp);
        if to.is_ipv6() {
            // Both addresses lie right before the datagram.
            let sum = checksum(u32::from(length) + u32::from(UDP), &packet[8..]);
            packet[IPV6_HEADER + 6..][..2].copy_from_slice(&sum.to_be_bytes());
        }
        packet
    }

    /// `None` if it is no such datagram.
    ///
    /// * `packet` - as a raw socket gives it: with IPv4 from its IP header on, with IPv6 without.
    /// * `from` - its sender.
    #[must_use]
    pub fn read(packet: &'a [u8], from: IpAddr) -> Option<Self> {
        let header = if from.is_ipv4() { usize::from(packet.first()? & 0xf) * 4 } else { 0 };
        let rest = packet.get(header + UDP_HEADER..)?.strip_prefix(&MAGIC)?;
        let (&[is_response, kind], rest) = rest.split_first_chunk()?;
        let (round, body) = rest.split_first_chunk()?;
        Some(Self { is_response: is_response == 1, kind, round: u64::from_be_bytes(*round), body })
    }
}

/// Puts an IP header before a short payload.
pub(crate) fn ip_packet(source: IpAddr, to: IpAddr, protocol: u8, payload: &[u8]) -> Vec<u8> {
    let counted = payload.len() + if to.is_ipv4() { IPV4_HEADER } else { 0 };
    let [high, low] =
        u16::try_from(counted).expect("it is no longer than the longest").to_be_bytes();
    let start: &[u8] = match to {
        IpAddr::V4(_) => &[0x45, 0, high, low, 0, 0, 0, 0, HOPS, protocol, 0, 0],
        IpAddr::V6(_) => &[0x60, 0, 0, 0, high, low, protocol, HOPS],
    };
    let mut packet = [start, &octets(source), &octets(to), payload].concat();
    if to.is_ipv4() {
        let sum = checksum(0, &packet[..IPV4_HEADER]);
        packet[10..12].copy_from_slice(&sum.to_be_bytes());
    }
    packet
}

/// The UDP payload of a packet that [`Datagram::write`] has made for this receiver.
#[must_use]
pub fn payload(packet: &[u8], to: IpAddr) -> &[u8] {
    &packet[UDP_HEADER + if to.is_ipv4() { IPV4_HEADER } else { IPV6_HEADER }..]
}

/// The bytes of an address, 4 or 16.
#[must_use]
pub fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().into(),
        IpAddr::V6(address) => address.octets().into(),
    }
}

/// The Internet checksum of these bytes and a number; never zero, which to UDP means "none".
#[must_use]
pub fn checksum(start: u32, bytes: &[u8]) -> u16 {
    let word = |pair: &[u8]| u64::from(pair[0]) << 8 | u64::from(pair.get(1).copied().unwrap_or(0));
    let sum = bytes.chunks(2).map(word).sum::<u64>() + u64::from(start);
    u16::try_from(0xffff - sum % 0xffff).expect("it is a remainder")
}
