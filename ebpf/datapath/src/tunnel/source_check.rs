//! The source check: which node a VXLAN packet is from.
//!
//! Its outer source names one, and anybody can write that. So the uplink compares the way that it
//! came with the way that packets to that node go, and marks the packet as *verified* if they are
//! one: the same interface, between the same MACs. Only such packets may leave the tunnel before
//! the host's firewall has seen them. Behind the tunnel, others are taken only from nodes that may
//! send by [`ANY_WAY`].
//!
//! A packet out of WireGuard needs none of this: its sender's key vouches for it.

use crate::{
    Reason, Skb,
    abi::{ACCEPTS_ONLY_ENCRYPTED, ANY_WAY, Address, Config, is_encrypted},
    tunnel::TunnelTables,
    wire::bytes::{mac_words, take},
    wire::ip::{Family as _, V4, V6, mapped},
    wire::packet::{Packet, Tunnel, macs_in_words},
    wire::protocol::UDP,
};

/// Number of the node that sent a packet to this node's tunnel, if it came the way that leads
/// there. Of a packet in several parts, the first speaks for all.
#[inline(always)]
pub(crate) fn at_uplink<P: Packet, T: TunnelTables>(packet: &P, tables: &T) -> Option<u16> {
    let head = packet.head::<42>().filter(|head| head[23] == UDP)?;
    let config = tables.config()?;
    let word = |at| u32::from_be_bytes(take(head, at));
    let has_ports = head[14] == 0x45 && word(18) & 0x1fff == 0;
    if !has_ports
        || word(34) & 0xffff != u32::from(config.vxlan_port)
        || word(30) != V4::narrow(&config.address)
    {
        return None;
    }
    by_its_way(packet, &mapped(take(head, 26)), tables)
}

/// Verifies such a packet with an outer IPv6 header, which is left to the VXLAN device.
#[inline(never)] // only for datagrams that nothing else takes
pub(crate) fn verify_ipv6<P: Skb, T: TunnelTables>(packet: &mut P, tables: &T) {
    let (Some(head), Some(config)) = (packet.head::<58>(), tables.config()) else {
        return;
    };
    if take(head, 56) == config.vxlan_port.to_be_bytes()
        && V6::narrow(&take(head, 38)) == V6::narrow(&config.address)
        && let Some(node) = by_its_way(packet, &take(head, 22), tables)
    {
        packet.mark_verified(node);
    }
}

/// Number of the node with this address, if the packet came the way that leads there.
#[inline(always)]
fn by_its_way<P: Packet, T: TunnelTables>(packet: &P, remote: &Address, tables: &T) -> Option<u16> {
    let macs = macs_in_words(packet)?;
    let number = u16::try_from(tables.node_number(remote)?).ok()?;
    let node = tables.node(number)?;
    let is_its_way = node.ifindex == packet.interface()
        && [mac_words(&node.source), mac_words(&node.next_hop)] == macs;
    is_its_way.then_some(number)
}

/// Number of the node that a packet out of a tunnel is from.
///
/// # Errors
/// The reason to drop it for.
#[inline(always)]
pub(crate) fn behind_tunnel<P: Skb, T: TunnelTables>(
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
    // Another program may have left a number of its own there.
    if tables.node(verified).is_some_and(|node| node.address == tunnel.remote) {
        return Ok(verified);
    }
    let number = tables.node_number(&tunnel.remote).and_then(|number| u16::try_from(number).ok());
    let number = number.ok_or(Reason::MeshStranger)?;
    match tables.node(number) {
        Some(node) if node.flags & ANY_WAY != 0 => Ok(number),
        _ => Err(Reason::MeshWrongWay),
    }
}
