//! TC at a WireGuard device: decapsulates what another node has encrypted, and responds to its
//! probes.
//!
//! WireGuard has checked the source address against the sender's key, so the address names the
//! node. Nothing passes to the host's stack; the daemon reads its messages with a packet socket,
//! before this program.

use crate::{
    Reason, Skb, Tables, Verdict,
    abi::{INNER_PORT, wireguard_address, wireguard_node},
    handover::{Decision, conclude, or_drop, weight},
    respond::probe,
    tunnel::decap::{inner_frame, vni_of},
    wire::bytes::take,
    wire::ip::{ETHERTYPE_IPV4, Family as _, V4, mapped},
    wire::layout::{IP, ipv4, ports, vxlan},
    wire::packet::{Tunnel, ethertype, put_frame},
    wire::protocol::UDP,
};

/// Bytes that every packet has: up to the inner Ethernet header's end, or a probe's round.
const HEAD: usize = V4::TRANSPORT + vxlan::LEN;

/// Decides on a decrypted packet, which has been given an Ethernet header.
#[inline(always)] // the program's body: a call would cost and gain nothing
pub fn decrypted_tc<P: Skb, T: Tables>(packet: &mut P, tables: &T) -> Verdict {
    let add = weight(packet);
    let decided = or_drop(decide(packet, tables));
    conclude(decided, tables, add)
}

#[inline(always)]
#[expect(clippy::cast_possible_truncation, reason = "the length is a short constant")]
fn decide<P: Skb, T: Tables>(packet: &mut P, tables: &T) -> Decision {
    let config = tables.config().filter(|config| config.node != 0).ok_or(Reason::NotReady)?;
    packet.reach(HEAD as u32);
    let head = packet.head::<HEAD>().ok_or(Reason::WireguardMalformed)?;
    let word = |at| u32::from_be_bytes(take(head, at));
    let is_for_this_node = ethertype(packet) == ETHERTYPE_IPV4
        && head[IP + ipv4::VERSION] == ipv4::NO_OPTIONS
        && head[IP + ipv4::PROTOCOL] == UDP
        && word(IP + ipv4::DESTINATION) == wireguard_address(config.node);
    if !is_for_this_node || packet.segment_size() != 0 {
        return Err(Reason::WireguardMalformed);
    }
    // A removed node leaves the tables before it leaves the device.
    let is_node = |number: &u16| tables.node(*number).is_some_and(|it| it.address != [0; 16]);
    let sender =
        wireguard_node(word(IP + ipv4::SOURCE)).filter(is_node).ok_or(Reason::WireguardStranger)?;
    if word(V4::TRANSPORT + ports::SOURCE) >> 16 != u32::from(INNER_PORT) {
        return probe::answer_decrypted(packet, sender, tables);
    }
    let headers = packet.bytes(V4::TRANSPORT).ok_or(Reason::WireguardMalformed)?;
    let tunnel = Tunnel { vni: vni_of(headers), remote: mapped(take(head, IP + ipv4::SOURCE)) };
    let (macs, ethertype) = inner_frame(headers);
    if packet.pop_decrypted(&tunnel, ethertype) && put_frame(packet, macs, ethertype) {
        Ok((Verdict::INSIDE, Reason::WireguardReceived))
    } else {
        Err(Reason::WireguardRefused)
    }
}
