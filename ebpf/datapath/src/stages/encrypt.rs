//! The stage that puts a frame for another node into VXLAN, and that into the WireGuard device.
//!
//! No route and no firewall has a part in it, so nothing can lead the packet elsewhere: without the
//! device it is dropped. WireGuard fragments what is too big for the path, after encrypting it.

use crate::{
    Reason, Skb, Tables, Verdict,
    abi::{ENCRYPTED_MAX, INNER_PORT, L3_MAC, OVERHEAD, VNI_INGRESS, wireguard_address},
    handover::{conclude, reject, weight},
    tunnel::outer::{Outer, put_inner_macs},
    wire::bytes::mac_words,
    wire::ip::{ETHERTYPE_IPV4, Family, V4},
    wire::layout::eth,
    wire::packet::{macs_in_words, put_frame},
    wire::protocol::both_ports,
};

/// Decides on a frame that a hook or a stage has handed over.
#[inline(always)] // the program's body: a call would cost and gain nothing
pub fn run<F: Family, P: Skb, T: Tables>(packet: &mut P, tables: &T) -> Verdict {
    let add = weight(packet);
    conclude(decide::<F, _, _>(packet, tables), tables, add)
}

#[inline(always)]
fn decide<F: Family, P: Skb, T: Tables>(packet: &mut P, tables: &T) -> (Verdict, Reason) {
    let Some(config) = tables.config().filter(|config| config.wireguard != 0) else {
        return (Verdict::DROP, Reason::WireguardMissing);
    };
    let (vni, remote) = packet.noted_departure();
    let (ethertype, length) = (F::ETHERTYPE, packet.length().wrapping_sub(eth::BYTES));
    // Only the host's own clients have such an MTU, on its loopback.
    if vni == VNI_INGRESS && length > ENCRYPTED_MAX && packet.segment_size() == 0 {
        return reject(Reason::TcTooBig, ENCRYPTED_MAX, tables);
    }
    // Each segment of a GSO packet gets its own length.
    let length = length.min(u32::from(u16::MAX) - OVERHEAD);
    // Without ECN: routers then drop what they would have marked.
    let outer = Outer { length, congestion: 0, ethertype, vni };
    if packet.push_for_wireguard(ethertype)
        && let Some(macs) = macs_in_words(packet)
        && put_inner_macs::<V4, _>(packet, macs).is_some()
        && outer.write_vxlan::<V4, _>(packet, both_ports(INNER_PORT, INNER_PORT)).is_some()
        // Nothing fragments or merges this packet, so it needs no ID.
        && outer.write_ipv4(packet, [wireguard_address(config.node), remote], 0).is_some()
        && put_frame(packet, [mac_words(&L3_MAC); 2], ETHERTYPE_IPV4)
    {
        (Verdict::redirect(config.wireguard), Reason::WireguardSent)
    } else {
        (Verdict::DROP, Reason::WireguardRefused)
    }
}
