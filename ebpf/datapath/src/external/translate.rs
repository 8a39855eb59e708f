//! Rewrites both ends of a packet between a forwarder and its server.

use crate::{
    Packet, Reason, Rewritable, Side, Skb,
    abi::Address,
    external::{mss, nat64},
    nat::rewrite::rewrite,
    skb::longest,
    wire::bytes::{put, take},
    wire::checksum,
    wire::ip::{Coverage, Edit, Family, Ip, V4, V6, is_mapped, tcp_flags},
    wire::layout::{IP, icmp, ipv4, ipv6, tcp},
    wire::protocol::SYN,
};

/// ICMP errors do not cross between IP families, so segments that do must fit every IPv6 path.
const IPV6_MIN_MTU: u32 = 1_280;

/// Gives a packet these addresses, of either family, and these ports.
///
/// * `mtu` - to which the MSS is clamped.
#[inline(always)]
pub(crate) fn translate<F: Family, P: Rewritable>(
    packet: &mut P,
    ip: &Ip<F>,
    ([source, destination], ports): ([&Address; 2], u32),
    mtu: u32,
) -> Result<(), Reason> {
    let crosses = is_mapped(destination) == F::IS_IPV6;
    if tcp_flags(packet, ip) & SYN != 0 {
        let (mtu, header) =
            if crosses { (mtu.min(IPV6_MIN_MTU), V6::HEADER) } else { (mtu, F::HEADER) };
        if !mss::clamp::<F, _>(packet, mtu.saturating_sub(header)) {
            return Err(Reason::TaskRefused);
        }
    }
    if crosses {
        return nat64::translate::<F, _>(packet, [source, destination], ports);
    }
    let is_written = (ip.coverage != Coverage::Quoted || disguise_router(packet, ip).is_some())
        && rewrite(packet, ip, Side::Client, F::narrow(destination), ip.ports())
        && rewrite(packet, ip, Side::Task, F::narrow(source), ports);
    if is_written { Ok(()) } else { Err(Reason::TaskRefused) }
}

/// The same in XDP, where every checksum is complete, for a segment that keeps its IP family.
#[inline(always)]
pub(crate) fn translate_in_xdp<F: Family, P: Packet>(
    packet: &mut P,
    ip: &Ip<F>,
    ([source, destination], ports): ([&Address; 2], u32),
) -> Option<()> {
    let source = Edit::<F> { side: Side::Task, address: [ip.source, F::narrow(source)], ports };
    let address = [ip.destination, F::narrow(destination)];
    let destination = Edit::<F> { side: Side::Client, address, ports };
    let of = |edit: &Edit<F>| u64::from(F::difference(edit.address[0], edit.address[1]));
    let of_ports = u64::from(checksum::difference(ip.ports().to_be(), ports.to_be()));
    let difference = checksum::wrap(of(&source) + of(&destination) + of_ports);
    let sum = packet.bytes_mut(F::TRANSPORT + tcp::CHECKSUM)?;
    *sum = checksum::grow(u16::from_ne_bytes(*sum), difference).to_ne_bytes();
    let is_written = F::write_address(packet, &source)
        && F::write_address(packet, &destination)
        && F::write_ports(packet, ports);
    is_written.then_some(())
}

/// If the translated packet would exceed this MTU, the size that its sender must keep to; else 0.
#[inline(always)]
pub(crate) fn exceeded_mtu<F: Family, P: Skb>(
    packet: &P,
    ip: &Ip<F>,
    destination: &Address,
    mtu: u32,
) -> u32 {
    let header = if is_mapped(destination) { V4::HEADER } else { V6::HEADER };
    let limit = mtu.saturating_sub(header) + F::HEADER;
    if longest(packet, ip) > limit { limit } else { 0 }
}

/// Makes an ICMP error come from the end of its flow: a router's address has no translation.
#[inline(always)]
fn disguise_router<F: Family, P: Rewritable>(packet: &mut P, ip: &Ip<F>) -> Option<()> {
    let [router, _] = F::addresses(packet)?;
    if F::IS_IPV6 {
        let sum = packet.bytes_mut(F::TRANSPORT + icmp::CHECKSUM)?;
        *sum = checksum::grow(u16::from_ne_bytes(*sum), F::difference(router, ip.source))
            .to_ne_bytes();
    }
    let edit = Edit::<F> { side: Side::Task, address: [router, ip.source], ports: 0 };
    F::write_address(packet, &edit).then_some(())
}

/// Decrements the TTL; `None` if it expires.
#[inline(always)]
pub(crate) fn count_hop<F: Family, P: Skb>(packet: &mut P) -> Option<()> {
    decrement_hop_limit::<F, _>(packet)?;
    if F::IS_IPV6 {
        packet.add_to_packet_sum(checksum::difference(1_u32.to_be(), 0));
    }
    Some(())
}

/// The same where the kernel holds no sum over the packet.
#[inline(always)]
pub(crate) fn decrement_hop_limit<F: Family, P: Packet>(packet: &mut P) -> Option<()> {
    let header = packet.bytes_mut::<{ ipv4::LEN }>(IP)?;
    let at = if F::IS_IPV6 { ipv6::HOP_LIMIT } else { ipv4::TTL };
    header[at] = header[at].checked_sub(1).filter(|left| *left != 0)?;
    if !F::IS_IPV6 {
        let sum = checksum::replace(u16::from_be_bytes(take(header, ipv4::CHECKSUM)), 1 << 8, 0);
        put(header, ipv4::CHECKSUM, sum.to_be_bytes());
    }
    Some(())
}
