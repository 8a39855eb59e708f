//! The stage that puts a frame for another node into VXLAN, and that into the WireGuard device.
//!
//! No route and no firewall has a part in it, so nothing can lead the packet elsewhere: without the
//! device it is dropped. WireGuard fragments what is too big for the path, after encrypting it.

use crate::{
    Reason, Skb, Tables, Verdict,
    abi::{Counter, ENCRYPTED_MAX, INNER_PORT, L3_MAC, OVERHEAD, VNI_INGRESS, wireguard_address},
    handover::{conclude, reject},
    tunnel::encap::{Ends, Outer},
    wire::bytes::mac_words,
    wire::layout::eth,
    wire::packet::ethertype,
};

/// Decides on a frame that a hook or a stage has handed over.
#[inline(always)] // the program's body: a call would cost and gain nothing
pub fn encrypt_tc<P: Skb, T: Tables>(packet: &mut P, tables: &T) -> Verdict {
    let add = Counter { packets: packet.segments().into(), bytes: packet.length().into() };
    conclude(decide(packet, tables), tables, add)
}

#[inline(always)]
fn decide<P: Skb, T: Tables>(packet: &mut P, tables: &T) -> (Verdict, Reason) {
    let Some(config) = tables.config().filter(|config| config.wireguard != 0) else {
        return (Verdict::DROP, Reason::WireguardMissing);
    };
    let (vni, remote) = packet.noted_encryption();
    let (ethertype, length) = (ethertype(packet), packet.length().wrapping_sub(eth::BYTES));
    // Only the host's own clients have such an MTU, on its loopback.
    if vni == VNI_INGRESS && length > ENCRYPTED_MAX && packet.segment_size() == 0 {
        return reject(Reason::TcTooBig, ENCRYPTED_MAX, tables);
    }
    // Each segment of a GSO packet gets its own length.
    let length = u16::try_from(length + OVERHEAD).unwrap_or(u16::MAX);
    // Without ECN: routers then drop what they would have marked.
    let outer = Outer { length, congestion: 0, hash: 0, vni };
    let ends = Ends {
        macs: [mac_words(&L3_MAC); 2],
        addresses: [wireguard_address(config.node), remote],
        ports: [INNER_PORT; 2],
    };
    if packet.push_for_wireguard(ethertype) && outer.write_between(packet, &ends, None, ethertype) {
        (Verdict::redirect(config.wireguard), Reason::WireguardSent)
    } else {
        (Verdict::DROP, Reason::WireguardRefused)
    }
}
