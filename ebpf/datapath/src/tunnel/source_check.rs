//! The source check: which node a VXLAN packet is from.
//!
//! Its outer source names one, and anybody can write that. So the uplink compares the way that it
//! came with the way that packets to that node go, and marks the packet as *verified* if they are
//! one: the same interface, between the same MACs. Only such packets may leave the tunnel before
//! the host's firewall has seen them. Behind the tunnel, others are taken only from nodes that may
//! send by [`ANY_WAY`]. The firewall's verdict on those is [cached](super::other_macs).
//!
//! A packet out of WireGuard needs none of this: its sender's key vouches for it.

use crate::{
    Reason, Skb,
    abi::{ACCEPTS_ONLY_ENCRYPTED, ANY_WAY, Config, Node, is_encrypted},
    tunnel::TunnelTables,
    tunnel::other_macs::{self, OtherMac},
    wire::bytes::{mac_number, mac_words, take},
    wire::ip::{Family, V6, is_mapped},
    wire::layout::{IP, ipv4},
    wire::packet::{Packet, Tunnel, macs_in_words},
    wire::protocol::UDP,
};

/// The node that a packet for this node's tunnel names as its source, if it came by the interface
/// that leads there. The first fragment of an IPv4 packet speaks for all.
#[inline(always)]
pub(crate) fn named_node<'t, O: Family, P: Packet, T: TunnelTables>(
    packet: &P,
    tables: &'t T,
) -> Option<&'t Node> {
    if O::protocol(packet)? != UDP {
        return None;
    }
    named_node_with::<O, _, _>(packet, tables.config()?, tables)
}

/// The same for a datagram, where the configuration is at hand.
#[inline(always)]
pub(crate) fn named_node_with<'t, O: Family, P: Packet, T: TunnelTables>(
    packet: &P,
    config: &Config,
    tables: &'t T,
) -> Option<&'t Node> {
    let (_, port, destination) = O::destination_port(packet)?;
    // By IPv6, an IPv4-mapped source would pass for that IPv4 node.
    let is_plain = match O::IS_IPV6 {
        true => !is_mapped(&destination),
        false => packet.bytes(IP + ipv4::VERSION) == Some(&[ipv4::NO_OPTIONS]),
    };
    if port != config.vxlan_port
        || !is_plain
        || V6::narrow(&destination) != V6::narrow(&config.address)
    {
        return None;
    }
    let [source, _] = O::addresses(packet)?;
    let node = tables.node_at(&O::wide(source))?;
    let [to, _] = macs_in_words(packet)?;
    (node.ifindex == packet.interface() && to == mac_words(&node.source)).then_some(node)
}

/// Whether that packet's source MAC is the node's next hop, or one that the firewall has passed.
#[inline(always)]
pub(crate) fn is_from<P: Packet, T: TunnelTables>(packet: &P, node: &Node, tables: &T) -> bool {
    macs_in_words(packet).is_some_and(|[_, from]| from == mac_words(&node.next_hop))
        || other_mac(packet, node).is_some_and(|mac| mac.is_admitted(tables))
}

/// The packet's source MAC, if the node may have others than its next hop.
#[inline(always)]
pub(crate) fn other_mac<P: Packet>(packet: &P, node: &Node) -> Option<OtherMac> {
    let [_, from] = macs_in_words(packet)?;
    (node.flags & ANY_WAY != 0).then_some(OtherMac { node: node.number, mac: mac_number(from) })
}

/// A packet's VNI, and the node that has sent it.
#[inline(always)]
pub(crate) fn arrival<P: Skb, T: TunnelTables>(
    packet: &P,
    config: &Config,
    tables: &T,
) -> Result<(u32, u16), Reason> {
    if packet.vlan().is_some_and(|vlan| vlan != 0) {
        return Err(Reason::MeshMalformed);
    }
    let tunnel = packet.tunnel().ok_or(Reason::MeshNoTunnel)?;
    Ok((tunnel.vni, behind_tunnel(packet, &tunnel, config, tables)?))
}

/// Number of the node that a packet out of a tunnel is from.
///
/// # Errors
/// The reason to drop it for.
#[inline(always)]
fn behind_tunnel<P: Skb, T: TunnelTables>(
    packet: &P,
    tunnel: &Tunnel,
    config: &Config,
    tables: &T,
) -> Result<u16, Reason> {
    if packet.is_decrypted() {
        return Ok(u16::from_be_bytes(take(&tunnel.remote, 14)));
    }
    if config.encryption & ACCEPTS_ONLY_ENCRYPTED != 0 || is_encrypted(tunnel.vni) {
        return Err(Reason::MeshNotEncrypted);
    }
    let verified = packet.verified_node();
    // On the way to the device, another program may have left a number of its own there.
    if packet.is_decapsulated()
        || tables.node(verified).is_some_and(|node| node.address == tunnel.remote)
    {
        return Ok(verified);
    }
    let node = tables.node_at(&tunnel.remote).ok_or(Reason::MeshStranger)?;
    if node.flags & ANY_WAY == 0 {
        return Err(Reason::MeshWrongWay);
    }
    other_macs::admit(node.number, verified, tables);
    Ok(node.number)
}
