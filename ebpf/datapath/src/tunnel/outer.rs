//! Writes the outer headers of a VXLAN packet, into room that the caller has made.
//!
//! Routers may fragment an outer IPv4 packet, as they may the device's. Else a path that is
//! narrower than both ends know would lose large packets until the kernel learned of it.

use crate::{
    abi::{Config, Node, OVERHEAD, OVERHEAD_IPV6},
    hash,
    wire::bytes::{MacWords, mac_words, put, put_mac, take},
    wire::checksum,
    wire::ip::{ETHERTYPE_IPV4, ETHERTYPE_IPV6, Family, Ip, V4, V6},
    wire::layout::{IP, eth, ipv4, ipv6, ports, udp, vxlan},
    wire::packet::{Packet, put_frame},
    wire::protocol::{Protocol, UDP, both_ports},
};

/// Third word of an outer IPv4 header, without its checksum: 64 hops, UDP.
pub(crate) const HOPS_AND_UDP: u32 = 0x4011_0000;

/// Bytes that the outer headers of a family add.
#[inline(always)]
#[must_use]
pub const fn overhead<O: Family>() -> u32 {
    if O::IS_IPV6 { OVERHEAD_IPV6 } else { OVERHEAD }
}

/// What the outer headers say of a packet.
#[derive(Clone, Copy)]
pub(crate) struct Outer {
    /// Bytes of the inner IP packet, without padding.
    pub length: u32,
    /// Its ECN bits, which RFC 6040 asks to copy.
    pub congestion: u8,
    /// Its Ethernet type.
    pub ethertype: u16,
    pub vni: u32,
}

impl Outer {
    #[inline(always)]
    pub(crate) const fn of<F: Family>(ip: &Ip<F>, vni: u32) -> Self {
        Self { length: ip.length, congestion: ip.congestion, ethertype: F::ETHERTYPE, vni }
    }

    /// Writes the headers for a node with an IPv4 address, but for the inner MACs.
    ///
    /// * `hash` - the flow's, so that its packets take one path.
    #[inline(always)]
    pub(crate) fn for_ipv4_node<P: Packet>(
        self,
        packet: &mut P,
        (hash, id): (u32, u16),
        node: &Node,
        config: &Config,
    ) -> Option<()> {
        self.write_vxlan::<V4, _>(packet, both_ports(hash::source_port(hash), config.vxlan_port))?;
        self.write_ipv4(packet, [V4::narrow(&config.address), V4::narrow(&node.address)], id)?;
        put_frame(packet, next_hop_macs(node), ETHERTYPE_IPV4).then_some(())
    }

    /// The same with an IPv6 address. The inner MACs must be there, and the inner packet must
    /// [have a checksum](has_checksum).
    #[inline(always)]
    pub(crate) fn for_ipv6_node<F: Family, P: Packet>(
        self,
        packet: &mut P,
        hash: u32,
        node: &Node,
        config: &Config,
    ) -> Option<()> {
        let port = config.device_ports[0].wrapping_add(nth_device_port(hash, config));
        self.write_vxlan::<V6, _>(packet, both_ports(port, config.vxlan_port))?;
        let header = packet.bytes_mut::<{ ipv6::LEN }>(IP)?;
        put(header, ipv6::VERSION, (6 << 28 | u32::from(self.congestion) << 20).to_be_bytes());
        put(
            header,
            ipv6::LENGTH,
            (self.udp_length() << 16 | HOPS_AND_UDP.swap_bytes()).to_be_bytes(),
        );
        put(header, ipv6::SOURCE, V6::wide(V6::narrow(&config.address)));
        put(header, ipv6::DESTINATION, V6::wide(V6::narrow(&node.address)));
        put_frame(packet, next_hop_macs(node), ETHERTYPE_IPV6).then_some(())?;
        write_udp_checksum::<F, _>(packet)
    }

    /// Writes the IPv4 header.
    #[inline(always)]
    pub(crate) fn write_ipv4<P: Packet>(
        self,
        packet: &mut P,
        [source, destination]: [u32; 2],
        id: u16,
    ) -> Option<()> {
        let header = packet.bytes_mut::<{ ipv4::LEN }>(IP)?;
        let first = u32::from(ipv4::NO_OPTIONS) << 24
            | u32::from(self.congestion) << 16
            | (self.length + OVERHEAD);
        // The sum does not depend on the byte order, so it is taken of the words as they are sent.
        let words = [first, u32::from(id) << 16, HOPS_AND_UDP, source, destination].map(u32::to_be);
        let [first, id, hops, source, destination] = words;
        put(header, ipv4::VERSION, first.to_ne_bytes());
        put(header, ipv4::ID, id.to_ne_bytes());
        put(header, ipv4::TTL, hops.to_ne_bytes());
        put(header, ipv4::CHECKSUM, checksum::of_header(words).to_ne_bytes());
        put(header, ipv4::SOURCE, source.to_ne_bytes());
        put(header, ipv4::DESTINATION, destination.to_ne_bytes());
        Some(())
    }

    /// Writes UDP without a checksum, VXLAN, and the inner Ethernet type.
    #[inline(always)]
    pub(crate) fn write_vxlan<O: Family, P: Packet>(
        self,
        packet: &mut P,
        ports: u32,
    ) -> Option<()> {
        let headers = packet.bytes_mut::<{ vxlan::LEN }>(O::TRANSPORT)?;
        put(headers, ports::SOURCE, ports.to_be_bytes());
        put(headers, udp::LENGTH, (self.udp_length() << 16).to_be_bytes());
        put(headers, vxlan::FLAGS, vxlan::VALID.to_be_bytes());
        put(headers, vxlan::VNI, (self.vni << 8).to_be_bytes());
        put(headers, vxlan::FRAME + eth::TYPE, self.ethertype.to_be_bytes());
        Some(())
    }

    #[inline(always)]
    const fn udp_length(self) -> u32 {
        self.length + OVERHEAD - V4::HEADER
    }
}

/// Writes destination and source MAC of the inner frame.
#[inline(always)]
pub(crate) fn put_inner_macs<O: Family, P: Packet>(
    packet: &mut P,
    macs: [MacWords; 2],
) -> Option<()> {
    let frame = packet.bytes_mut::<{ eth::LEN }>(O::TRANSPORT + vxlan::FRAME)?;
    put_mac(frame, eth::DESTINATION, macs[0]);
    put_mac(frame, eth::SOURCE, macs[1]);
    Some(())
}

#[inline(always)]
const fn next_hop_macs(node: &Node) -> [MacWords; 2] {
    [mac_words(&node.next_hop), mac_words(&node.source)]
}

/// Whether a plain packet has a checksum over all of its IP payload.
#[inline(always)]
pub(crate) fn has_checksum<F: Family, P: Packet>(packet: &P, ip: &Ip<F>) -> bool {
    ip.protocol == Protocol::Tcp
        || packet.bytes::<{ udp::LEN }>(F::TRANSPORT).is_some_and(|header| {
            let length = u32::from(u16::from_be_bytes(take(header, udp::LENGTH)));
            take(header, udp::CHECKSUM) != [0, 0] && F::HEADER + length == ip.length
        })
}

/// Writes the outer UDP checksum that IPv6 requires, from headers alone ("local checksum offload").
///
/// With its own checksum, the inner payload sums to the negative of its pseudo header, also if a
/// NIC is yet to finish it. That cancels the inner addresses, and all of the outer length but a
/// constant.
#[inline(always)]
fn write_udp_checksum<F: Family, P: Packet>(packet: &mut P) -> Option<()> {
    const INNER: usize = V6::TRANSPORT + vxlan::LEN;
    const START: usize = IP + ipv6::SOURCE;
    let (protocol, end) = match F::IS_IPV6 {
        true => (INNER + ipv6::NEXT_HEADER, INNER + ipv6::SOURCE),
        false => (INNER + ipv4::PROTOCOL, INNER + ipv4::SOURCE),
    };
    let head = packet.head_mut::<{ INNER + ipv4::SOURCE }>()?;
    let pseudo = OVERHEAD - V4::HEADER + F::HEADER + u32::from(UDP);
    let mut sum = u64::from(pseudo.wrapping_sub(head[protocol].into()).to_be());
    for word in 0..(end - START) / 4 {
        sum += u64::from(u32::from_ne_bytes(take(head, START + 4 * word)));
    }
    sum += u64::from(u16::from_ne_bytes(take(head, end - 2)));
    let sum = !checksum::fold(checksum::wrap(sum));
    put(head, V6::TRANSPORT + udp::CHECKSUM, if sum == 0 { 0xffff } else { sum }.to_ne_bytes());
    Some(())
}

/// Which of [`Config::device_ports`] a flow has between IPv6 nodes.
#[inline(always)]
fn nth_device_port(hash: u32, config: &Config) -> u16 {
    let used = u32::from(hash::TUNNEL_PORTS[1]);
    ((hash % used * u32::from(config.device_ports[1]) / used) & 0xffff) as u16
}

/// The packet hash that makes the VXLAN device choose that port (`udp_flow_src_port`). It sends the
/// flow's GSO packets, and from another port they would take another path and be reordered.
#[inline(always)]
pub(crate) fn device_hash(hash: u32, config: &Config) -> u32 {
    let scaled = u64::from(nth_device_port(hash, config)) << 32;
    let fraction = scaled.checked_div(config.device_ports[1].into()).unwrap_or(0) + 1;
    ((fraction ^ fraction << 16) & 0xffff_ffff) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_device_derives_each_flows_own_port_from_its_hash() {
        for count in [0, 1, 512, 1_000, 28_231, 64_511] {
            let config = Config { device_ports: [1_024, count], ..Config::default() };
            for flow in 0..0x4000 {
                let hash = device_hash(flow, &config);
                let nth = (u64::from(hash ^ hash << 16) * u64::from(count)) >> 32;
                assert!(
                    hash != 0 && nth == nth_device_port(flow, &config).into(),
                    "{count} {flow}"
                );
            }
        }
    }
}
