//! Translates whole TCP and UDP packets between IPv4 and IPv6, for a client whose server has the
//! other family.
//!
//! Source: RFC 7915.

use crate::{
    Reason, Rewritable,
    abi::Address,
    nat::rewrite::update_checksum,
    tunnel::outer::has_checksum,
    wire::bytes::{put, take},
    wire::checksum,
    wire::ip::{Family, Ip, V4, V6},
    wire::layout::{IP, eth, ipv4, ipv6},
    wire::packet::Packet,
};

/// What the headers of both families have.
#[derive(Clone, Copy)]
struct Fields {
    class: u32,
    payload: u32,
    protocol: u32,
    hops: u32,
}

/// Gives a packet of the family `F` a header of the other one.
#[inline(always)]
pub(super) fn translate<F: Family, P: Rewritable>(
    packet: &mut P,
    ends: [&Address; 2],
    ports: u32,
) -> Result<(), Reason> {
    let ip = F::parse(packet).map_err(|_| Reason::ExternalOtherFamily)?;
    // Only IPv4 lets a datagram go without a checksum. BIG TCP has no length to translate.
    if !has_checksum(packet, &ip) || packet.length() - eth::BYTES - F::HEADER + V4::HEADER > 0xffff
    {
        return Err(Reason::ExternalOtherFamily);
    }
    match F::IS_IPV6 {
        true => replace_header::<F, V4, _>(packet, &ip, ends, ports),
        false => replace_header::<F, V6, _>(packet, &ip, ends, ports),
    }
    .ok_or(Reason::TaskRefused)
}

#[inline(always)]
fn replace_header<F: Family, G: Family, P: Rewritable>(
    packet: &mut P,
    ip: &Ip<F>,
    ends: [&Address; 2],
    ports: u32,
) -> Option<()> {
    let start = u32::from(u16::from_be_bytes(*packet.bytes(IP)?));
    let fields = Fields {
        class: if F::IS_IPV6 { start >> 4 } else { start } & 0xff,
        payload: ip.length - F::HEADER,
        protocol: ip.protocol.number().into(),
        hops: F::hop_limit(packet).into(),
    };
    // The rest of the pseudo header has the same sum in both families.
    let old = |address| u64::from(F::difference(address, F::Bits::default()));
    let new = |address| u64::from(G::difference(G::Bits::default(), G::narrow(address)));
    let difference =
        checksum::wrap(old(ip.source) + old(ip.destination) + new(ends[0]) + new(ends[1]));
    F::write_ports(packet, ports).then_some(())?;
    update_checksum::<F, _>(packet, ip.protocol, difference, [ip.ports(), ports])?;
    packet.change_family(G::ETHERTYPE).then_some(())?;
    // For the sum over the whole packet, an IPv4 header counts as zero.
    let change = if G::IS_IPV6 {
        write_v6(packet, fields, ends)?;
        sum::<{ ipv6::LEN }, _>(packet)?
    } else {
        let rest = sum::<{ ipv4::LEN }, _>(packet)?;
        write_v4(packet, fields, ends)?;
        !checksum::wrap(u64::from(rest) + u64::from(difference))
    };
    packet.add_to_packet_sum(change);
    Some(())
}

#[inline(always)]
fn write_v4<P: Packet>(
    packet: &mut P,
    it: Fields,
    [source, destination]: [&Address; 2],
) -> Option<()> {
    let head = packet.head_mut::<{ V4::TRANSPORT }>()?;
    // Not to be fragmented, so it needs no identification.
    let mut words = [
        0x4500_0000 | it.class << 16 | (V4::HEADER + it.payload),
        0x4000,
        it.hops << 24 | it.protocol << 16,
        V4::narrow(source),
        V4::narrow(destination),
    ];
    words[2] |= u32::from(checksum::of_header(words));
    put(head, eth::TYPE, V4::ETHERTYPE.to_be_bytes());
    put(head, IP + ipv4::VERSION, words[0].to_be_bytes());
    put(head, IP + ipv4::ID, words[1].to_be_bytes());
    put(head, IP + ipv4::TTL, words[2].to_be_bytes());
    put(head, IP + ipv4::SOURCE, words[3].to_be_bytes());
    put(head, IP + ipv4::DESTINATION, words[4].to_be_bytes());
    Some(())
}

#[inline(always)]
fn write_v6<P: Packet>(
    packet: &mut P,
    it: Fields,
    [source, destination]: [&Address; 2],
) -> Option<()> {
    let head = packet.head_mut::<{ V6::TRANSPORT }>()?;
    put(head, eth::TYPE, V6::ETHERTYPE.to_be_bytes());
    put(head, IP + ipv6::VERSION, (0x6000_0000 | it.class << 20).to_be_bytes());
    put(head, IP + ipv6::LENGTH, (it.payload << 16 | it.protocol << 8 | it.hops).to_be_bytes());
    put(head, IP + ipv6::SOURCE, V6::wide(V6::narrow(source)));
    put(head, IP + ipv6::DESTINATION, V6::wide(V6::narrow(destination)));
    Some(())
}

/// The sum of the first `N` bytes of the IP packet, as they lie in memory.
#[inline(always)]
fn sum<const N: usize, P: Packet>(packet: &P) -> Option<u32> {
    let header = packet.bytes::<N>(IP)?;
    let mut sum = 0;
    for word in 0..N / 4 {
        sum += u64::from(u32::from_ne_bytes(take(header, 4 * word)));
    }
    Some(checksum::wrap(sum))
}
