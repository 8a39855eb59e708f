//! VXLAN encapsulation and decapsulation without the kernel's device.
//!
//! The kernel's VXLAN device would write the same ([`Skb::set_tunnel`]), and send the packet
//! through its stack a second time for it. To it goes what is rare: a packet whose next hop is not
//! known, one too big for the path, which it sends in parts, parts themselves, and errors; and of
//! what arrives, GSO packets that may go on to another host, all GSO packets without [`DECAP_GSO`],
//! what [follows](crate::tunnel::slow_path) those, IPv6 before Linux 6.3, and whatever came another way
//! than packets to its sender go. Between nodes with IPv6 addresses, it has every packet.
//!
//! What must be encrypted takes neither way: see [`encrypt_tc`](crate::stages::encrypt).
//!
//! The outer packet may be cut on the way, as the device's may: a path that is narrower than both
//! ends know would swallow large packets else, until the kernel learned of it, and again whenever
//! it forgot.

use crate::{
    Skb, Verdict,
    abi::{
        Config, Node, OVERHEAD, SENDS_ENCRYPTED, Stage, TUNNEL_IN_VPN, is_encrypted,
        wireguard_address,
    },
    hash,
    skb::longest,
    wire::bytes::{MacWords, mac_words, put, put_mac, take_mac},
    wire::checksum,
    wire::ip::{Coverage, ETHERTYPE_IPV4, Family, Ip, V4},
    wire::packet::{Packet, Tunnel},
};

/// Bytes that are written: the outer headers and the inner frame's own.
const WRITTEN: usize = OVERHEAD as usize + 14;

/// First word of the outer IPv4 header: version 4, five words of header.
const VERSION: u32 = 0x4500_0000;
/// Third word: 64 hops, UDP.
pub(crate) const HOPS_AND_UDP: u32 = 0x4011_0000;

/// What the outer headers say of a packet.
#[derive(Clone, Copy)]
pub(crate) struct Outer {
    /// Bytes of the outer IP packet: from the inner packet's own length, without padding behind it.
    pub length: u16,
    /// The two bits of explicit congestion notification.
    pub congestion: u8,
    /// Hash of the flow.
    pub hash: u32,
    /// Number of the virtual network.
    pub vni: u32,
}

/// Between whom the outer headers are.
pub(crate) struct Ends {
    /// Destination and source.
    pub macs: [MacWords; 2],
    /// Source and destination.
    pub addresses: [u32; 2],
    /// Source and destination.
    pub ports: [u16; 2],
}

impl Outer {
    /// Headers for a packet; `None` where they could not tell its length.
    #[inline(always)]
    pub(crate) fn of<F: Family>(ip: &Ip<F>, hash: u32, vni: u32) -> Option<Self> {
        let length = u16::try_from(ip.length + OVERHEAD).ok()?;
        Some(Self { length, congestion: ip.congestion, hash, vni })
    }

    /// Writes all headers up to the inner IP packet's; false where the packet is too short.
    ///
    /// * `macs` - the inner frame's destination and source; `None` takes those that the packet
    ///   begins with.
    #[inline(always)]
    pub(crate) fn write<F: Family, P: Packet>(
        &self,
        packet: &mut P,
        macs: Option<[MacWords; 2]>,
        node: &Node,
        config: &Config,
    ) -> bool {
        let ends = Ends {
            macs: [mac_words(&node.next_hop), mac_words(&node.source)],
            addresses: [V4::narrow(&config.address), V4::narrow(&node.address)],
            ports: [hash::source_port(self.hash), config.vxlan_port],
        };
        self.write_between(packet, &ends, macs, F::ETHERTYPE)
    }

    /// The same between any two ends.
    #[inline(always)]
    pub(crate) fn write_between<P: Packet>(
        &self,
        packet: &mut P,
        ends: &Ends,
        macs: Option<[MacWords; 2]>,
        ethertype: u16,
    ) -> bool {
        // By it the far end tells the parts of one packet from those of others.
        let identification = u32::from(packet.draw()) << 16;
        let Some(outer) = packet.head_mut::<WRITTEN>() else {
            return false;
        };
        let header = [
            // Only the congestion bits come from the inner header, as RFC 6040 asks.
            VERSION | u32::from(self.congestion) << 16 | u32::from(self.length),
            identification,
            HOPS_AND_UDP,
            ends.addresses[0],
            ends.addresses[1],
        ];
        let sum = checksum::of_header(header);
        let macs = macs.unwrap_or_else(|| [take_mac(outer, 0), take_mac(outer, 6)]);

        put_mac(outer, 0, ends.macs[0]);
        put_mac(outer, 6, ends.macs[1]);
        put(outer, 12, ETHERTYPE_IPV4.to_be_bytes());

        put(outer, 14, header[0].to_be_bytes());
        put(outer, 18, header[1].to_be_bytes());
        put(outer, 22, (header[2] | u32::from(sum)).to_be_bytes());
        put(outer, 26, header[3].to_be_bytes());
        put(outer, 30, header[4].to_be_bytes());

        put(outer, 34, ends.ports[0].to_be_bytes());
        put(outer, 36, ends.ports[1].to_be_bytes());
        put(outer, 38, (self.length - 20).to_be_bytes());
        // No outer UDP checksum: the inner ones stay, and computing it costs more than all the
        // rest.
        put(outer, 40, [0, 0]);

        put(outer, 42, [0x08, 0, 0, 0]);
        put(outer, 46, (self.vni << 8).to_be_bytes());

        put_mac(outer, 50, macs[0]);
        put_mac(outer, 56, macs[1]);
        put(outer, 62, ethertype.to_be_bytes());
        true
    }
}

/// Sends a frame to a node as it is; `None` where the kernel refuses, or would send it past its
/// VPN.
///
/// * `hash` - the flow's: packets of one take one way.
#[inline(always)]
pub(crate) fn encapsulate<F: Family, P: Skb>(
    packet: &mut P,
    ip: &Ip<F>,
    (vni, hash): (u32, u32),
    node: &Node,
    config: &Config,
) -> Option<Verdict> {
    if let Some(verdict) = divert(packet, vni, node, config) {
        return Some(verdict);
    }
    if fits(packet, ip, node)
        && let Some(outer) = Outer::of(ip, hash, vni)
        && packet.push_outer(vni, &node.address)
    {
        let is_written = outer.write::<F, _>(packet, None, node, config);
        return is_written.then_some(Verdict::redirect(node.ifindex));
    }
    if config.flags & TUNNEL_IN_VPN != 0 {
        let interface = packet.tunnel_route(&node.address, config);
        if interface != 0 && interface != config.uplink {
            return None;
        }
    }
    let tunnel = Tunnel { vni, remote: node.address };
    let is_set = packet.set_tunnel(&tunnel, &config.address);
    is_set.then_some(Verdict::redirect(config.vxlan))
}

/// Leaves a frame for a node to [`Stage::Encrypt`], if it must be encrypted.
#[inline(always)]
pub(crate) fn divert<P: Skb>(
    packet: &mut P,
    vni: u32,
    node: &Node,
    config: &Config,
) -> Option<Verdict> {
    if config.encryption & SENDS_ENCRYPTED == 0 && !is_encrypted(vni) {
        return None;
    }
    packet.note_encryption(vni, wireguard_address(node.number));
    Some(Verdict::stage(Stage::Encrypt))
}

/// Whether a packet, and each segment that it stands for, can leave for a node as it is.
#[inline(always)]
fn fits<F: Family, P: Skb>(packet: &P, ip: &Ip<F>, node: &Node) -> bool {
    // Of others the lengths are not read.
    if node.ifindex == 0 || ip.coverage != Coverage::Whole {
        return false;
    }
    longest(packet, ip) + OVERHEAD <= node.mtu
}
