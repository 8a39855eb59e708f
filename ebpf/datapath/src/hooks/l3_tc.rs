//! TC at an uplink without Ethernet headers, such as WireGuard's, Tailscale's or a TUN device.
//!
//! All other programs read frames. So what may be for them gets an Ethernet header and goes on to
//! [`ingress_tc`](crate::hooks::ingress_tc). The kernel takes the header off again when a packet is
//! passed to the stack or leaves by such an interface. Other packets stay untouched and uncounted.

use crate::{
    Skb, Tables, Verdict,
    abi::{HAS_FLOATING, L3_MAC},
    nat::snat_port::may_be_snat,
    wire::bytes::{mac_words, take},
    wire::ip::{Family as _, V4, V6},
    wire::layout::{ipv4, ipv6, ports},
    wire::packet::{Packet, put_frame},
    wire::protocol::{Protocol, frontend_index},
};

/// Decides on a packet that begins with its IP header.
#[inline(always)] // the program's body: a call would cost and gain nothing
pub fn l3_tc<P: Skb, T: Tables>(packet: &mut P, tables: &T) -> Verdict {
    let ethertype = match packet.head::<{ ipv4::LEN }>().map(|head| head[ipv4::VERSION] >> 4) {
        Some(4) if may_be_ours_v4(packet, tables) == Some(true) => V4::ETHERTYPE,
        Some(6) if may_be_ours_v6(packet, tables) == Some(true) => V6::ETHERTYPE,
        _ => return Verdict::PASS,
    };
    if packet.push_ethernet() && put_frame(packet, [mac_words(&L3_MAC); 2], ethertype) {
        Verdict::FRAMED
    } else {
        Verdict::PASS
    }
}

#[inline(always)]
fn may_be_ours_v4<P: Packet, T: Tables>(packet: &P, tables: &T) -> Option<bool> {
    let head = packet.head::<{ ipv4::LEN }>()?;
    // Options may hide a screened port.
    let has_options = head[ipv4::VERSION] != ipv4::NO_OPTIONS;
    let is_later_fragment = u16::from_be_bytes(take(head, ipv4::FRAGMENT)) & ipv4::OFFSET_BITS != 0;
    let is_first_fragment = head[ipv4::FRAGMENT] & 0x20 != 0;
    if head[ipv4::PROTOCOL] == V4::ICMP || is_later_fragment || is_first_fragment || has_options {
        return Some(true);
    }
    let protocol = Protocol::of(head[ipv4::PROTOCOL])?;
    Some(is_ours(
        protocol,
        u16::from_be_bytes(take(
            packet.head::<{ ipv4::LEN + ports::LEN }>()?,
            ipv4::LEN + ports::DESTINATION,
        )),
        tables,
    ))
}

#[inline(always)]
fn may_be_ours_v6<P: Packet, T: Tables>(packet: &P, tables: &T) -> Option<bool> {
    let head = packet.head::<{ ipv6::LEN + ports::LEN }>()?;
    if head[ipv6::NEXT_HEADER] == V6::ICMP
        || matches!(
            head[ipv6::NEXT_HEADER],
            ipv6::HOP_BY_HOP | ipv6::ROUTING | ipv6::FRAGMENT | ipv6::OPTIONS
        )
    {
        return Some(true);
    }
    Some(is_ours(
        Protocol::of(head[ipv6::NEXT_HEADER])?,
        u16::from_be_bytes(take(head, ipv6::LEN + ports::DESTINATION)),
        tables,
    ))
}

/// Whether a port is a service's, a task's or the tunnel's. On floating IPs, all are.
#[inline(always)]
fn is_ours<T: Tables>(protocol: Protocol, port: u16, tables: &T) -> bool {
    tables.frontend(frontend_index(protocol, port)).is_some_and(|frontend| frontend.service != 0)
        || may_be_snat(port, tables)
        || tables
            .config()
            .is_some_and(|config| config.vxlan_port == port || config.flags & HAS_FLOATING != 0)
}
