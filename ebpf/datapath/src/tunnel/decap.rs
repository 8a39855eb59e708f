//! VXLAN decapsulation at the uplink, without the kernel's device. `O` is the outer family.
//!
//! The device gets GSO packets that may go on to another host, all GSO packets without
//! [`DECAP_GSO`], what [follows](super::slow_path) those, IPv6 before Linux 6.3, and what fails the
//! [source check](super::source_check).

use crate::{
    Skb,
    abi::{DECAP_GSO, INGRESS_MARKS, NO_PREVIOUS_OWNERS, TAG_OFFER, VNI_RETURN},
    tunnel::outer::overhead,
    tunnel::slow_path::SlowPath,
    tunnel::{TunnelTables, source_check},
    wire::bytes::{MacWords, mac_words, take, take_mac},
    wire::ip::{ETHERTYPE_IPV4, ETHERTYPE_IPV6, Family, V4, V6},
    wire::layout::{IP, eth, ipv4, ipv6, ports, tcp, udp, vxlan},
    wire::packet::{Packet, Tunnel, put_frame},
    wire::protocol::{Protocol, RST, TCP, UDP},
};
use core::hint::cold_path;

/// The headers from the outer UDP header to the inner Ethernet header.
pub(crate) type VxlanHeaders = [u8; vxlan::LEN];

/// Decapsulates a packet that a node has sent here; false, with its bytes unchanged, for all
/// others.
#[inline(always)]
pub(crate) fn decapsulate<O: Family, P: Skb, T: TunnelTables>(packet: &mut P, tables: &T) -> bool {
    let Some(node) = source_check::named_node::<O, _, _>(packet, tables) else { return false };
    // Up to the inner TCP flags and no further: pulling payload copies the head of a shared buffer.
    let inner_headers = |ip| overhead::<O>() + eth::BYTES + ip + Protocol::Tcp.header();
    packet.reach(inner_headers(V4::HEADER));
    if packet.bytes(O::TRANSPORT + vxlan::FRAME + eth::TYPE) == Some(&ETHERTYPE_IPV6.to_be_bytes())
    {
        packet.reach(inner_headers(V6::HEADER));
    }
    if !source_check::is_from(packet, node, tables) {
        cold_path();
        if vxlan_headers::<O, _>(packet).is_some()
            && let Some(mac) = source_check::other_mac(packet, node)
        {
            packet.mark_verified(mac.claim(tables));
        }
        return false;
    }
    packet.mark_verified(node.number);
    let Some(headers) = vxlan_headers::<O, _>(packet) else { return false };
    let vni = vni_of(headers);
    let slow_path = SlowPath::of(u16::from_be_bytes(take(headers, ports::SOURCE)), vni);
    let (macs, ethertype) = inner_frame(headers);
    let is_gro = packet.segment_size() != 0;
    let may_leave = if is_gro {
        // Early releases of Linux 7.3 decapsulate a GSO packet, and crash if a device then sends
        // it. Only a kernel's version tells that it has the fix, so the packet must end here.
        let marks = u32::from_ne_bytes([INGRESS_MARKS | TAG_OFFER, 0, 0, 0]);
        let source = (macs[1].0 & !marks, macs[1].1);
        let ends_here = vni != VNI_RETURN && source == mac_words(&NO_PREVIOUS_OWNERS);
        !O::IS_IPV6 && ends_here && tables.config().is_some_and(|it| it.flags & DECAP_GSO != 0)
    } else {
        !slow_path.lasts(tables)
    };
    let is_out = may_leave
        && may_bypass_device::<O, _>(packet) == Some(true)
        && packet.pop_outer::<O>(&Tunnel { vni, remote: node.address }, ethertype)
        && put_frame(packet, macs, ethertype);
    if is_gro && !is_out {
        slow_path.begin(tables);
    }
    is_out
}

/// The headers of a datagram, if they are valid VXLAN.
#[inline(always)]
pub(crate) fn vxlan_headers<O: Family, P: Packet>(packet: &P) -> Option<&VxlanHeaders> {
    let headers = packet.bytes(O::TRANSPORT)?;
    (u32::from_be_bytes(take(headers, vxlan::FLAGS)) == vxlan::VALID).then_some(headers)
}

#[inline(always)]
pub(crate) fn vni_of(headers: &VxlanHeaders) -> u32 {
    u32::from_be_bytes(take(headers, vxlan::VNI)) >> 8
}

/// Destination and source MAC of the inner frame, and its type.
#[inline(always)]
pub(crate) fn inner_frame(headers: &VxlanHeaders) -> ([MacWords; 2], u16) {
    let mac = |at| take_mac(headers, vxlan::FRAME + at);
    let ethertype = u16::from_be_bytes(take(headers, vxlan::FRAME + eth::TYPE));
    ([mac(eth::DESTINATION), mac(eth::SOURCE)], ethertype)
}

/// Whether a VXLAN packet needs nothing of the device; `None` if it is too short to tell.
///
/// The device reassembles, and passes congestion marks on. Its packets wait for a moment, so it
/// also gets what must not overtake them: inner fragments, and resets.
#[inline(always)]
pub(crate) fn may_bypass_device<O: Family, P: Packet>(packet: &P) -> Option<bool> {
    const CONGESTED: u8 = 3;
    let is_whole = |header: &[u8; ipv4::LEN]| {
        u16::from_be_bytes(take(header, ipv4::FRAGMENT)) & ipv4::FRAGMENT_BITS == 0
    };
    let headers: &VxlanHeaders = packet.bytes(O::TRANSPORT)?;
    let outer = packet.bytes(IP)?;
    let is_plain = match O::IS_IPV6 {
        true => outer[ipv6::CLASS] >> 4 & CONGESTED != CONGESTED,
        false => {
            is_whole(outer)
                && outer[ipv4::TOS] & CONGESTED != CONGESTED
                && take(headers, udp::CHECKSUM) == [0, 0]
        }
    };
    if !is_plain {
        return Some(false);
    }
    let at = O::TRANSPORT + vxlan::LEN;
    let inner = packet.bytes(at)?;
    let is_no_reset =
        |length| packet.bytes(at + length + tcp::FLAGS).map(|[flags]| flags & RST == 0);
    match inner_frame(headers).1 {
        ETHERTYPE_IPV4 if !is_whole(inner) => Some(false),
        ETHERTYPE_IPV4 if inner[ipv4::PROTOCOL] == TCP => is_no_reset(ipv4::LEN),
        ETHERTYPE_IPV4 => Some(true),
        ETHERTYPE_IPV6 if inner[ipv6::NEXT_HEADER] == TCP => is_no_reset(ipv6::LEN),
        ETHERTYPE_IPV6 => Some(inner[ipv6::NEXT_HEADER] == UDP),
        _ => Some(false),
    }
}
