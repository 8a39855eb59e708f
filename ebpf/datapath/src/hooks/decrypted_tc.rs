//! TC at a WireGuard device: decapsulates what another node has encrypted, and responds to its
//! probes.
//!
//! WireGuard has checked the source address against the sender's key, so the address names the
//! node. Nothing passes to the host's stack; the daemon reads its messages with a packet socket,
//! before this program.

use crate::{
    Reason, Skb, Tables, Verdict,
    abi::{Counter, INNER_PORT, wireguard_address, wireguard_node},
    handover::conclude,
    respond::probe,
    tunnel::decap::{inner_type, vni},
    wire::bytes::{take, take_mac},
    wire::ip::{ETHERTYPE_IPV4, mapped},
    wire::packet::{Tunnel, ethertype, put_frame},
    wire::protocol::UDP,
};

/// Bytes that every packet has: up to the inner Ethernet header's end, or a probe's round.
const HEAD: usize = 64;

/// Decides on a decrypted packet, which has been given an Ethernet header.
#[inline(always)] // the program's body: a call would cost and gain nothing
pub fn decrypted_tc<P: Skb, T: Tables>(packet: &mut P, tables: &T) -> Verdict {
    let add = Counter { packets: packet.segments().into(), bytes: packet.length().into() };
    let decided = decide(packet, tables).unwrap_or_else(|reason| (Verdict::DROP, reason));
    conclude(decided, tables, add)
}

#[inline(always)]
#[expect(clippy::cast_possible_truncation, reason = "the length is a short constant")]
fn decide<P: Skb, T: Tables>(packet: &mut P, tables: &T) -> Result<(Verdict, Reason), Reason> {
    let config = tables.config().filter(|config| config.node != 0).ok_or(Reason::NotReady)?;
    packet.reach(HEAD as u32);
    let head = packet.head::<HEAD>().ok_or(Reason::WireguardMalformed)?;
    let word = |at| u32::from_be_bytes(take(head, at));
    let is_for_this_node = ethertype(packet) == ETHERTYPE_IPV4
        && head[14] == 0x45
        && head[23] == UDP
        && word(30) == wireguard_address(config.node);
    if !is_for_this_node || packet.segment_size() != 0 {
        return Err(Reason::WireguardMalformed);
    }
    // A removed node leaves the tables before it leaves the device.
    let is_node = |number: &u16| tables.node(*number).is_some_and(|it| it.address != [0; 16]);
    let sender = wireguard_node(word(26)).filter(is_node).ok_or(Reason::WireguardStranger)?;
    if word(34) >> 16 != u32::from(INNER_PORT) {
        return probe::answer_decrypted(packet, sender, tables);
    }
    let tunnel = Tunnel { vni: vni(head), remote: mapped(take(head, 26)) };
    let (macs, ethertype) = ([take_mac(head, 50), take_mac(head, 56)], inner_type(head));
    if packet.pop_decrypted(&tunnel, ethertype) && put_frame(packet, macs, ethertype) {
        Ok((Verdict::INSIDE, Reason::WireguardReceived))
    } else {
        Err(Reason::WireguardRefused)
    }
}
