//! VXLAN decapsulation at the uplink, without the kernel's device.

use crate::{
    Skb,
    abi::{DECAP_GSO, NO_PREVIOUS_OWNERS, VNI_RETURN},
    tunnel::slow_path::SlowPath,
    tunnel::{TunnelTables, source_check},
    wire::bytes::{mac_words, take, take_mac},
    wire::ip::{ETHERTYPE_IPV4, ETHERTYPE_IPV6, mapped},
    wire::packet::{Packet, Tunnel, put_frame},
    wire::protocol::{RST, TCP, UDP},
};

/// Bytes that are read of what arrives: up to the inner TCP header's flags.
const READ: u32 = 98;

/// The same where an inner IPv6 header is between.
const READ_V6: usize = 118;

/// Takes a packet out of the tunnel that a node sent here; false, with its bytes unchanged, for
/// all others.
#[inline(always)]
pub(crate) fn decapsulate<P: Skb, T: TunnelTables>(packet: &mut P, tables: &T) -> bool {
    let Some(node) = source_check::at_uplink(packet, tables) else {
        return false;
    };
    packet.mark_verified(node);
    let Some(head) = packet.head::<50>() else {
        return false;
    };
    let slow_path = SlowPath::of(u16::from_be_bytes(take(head, 34)), vni(head));
    let is_gro = packet.segment_size() != 0;
    if !is_gro && slow_path.lasts(tables) {
        return false;
    }
    // Early releases of Linux 7.3 decapsulate a GSO packet, and crash if a task bridges it.
    let is_safe = !is_gro || tables.config().is_some_and(|it| it.flags & DECAP_GSO != 0);
    let is_out = is_safe && take_headers_off(packet, is_gro);
    if is_gro && !is_out {
        slow_path.begin(tables);
    }
    is_out
}

/// False where a node's packet needs the VXLAN device.
#[inline(always)]
fn take_headers_off<P: Skb>(packet: &mut P, is_gro: bool) -> bool {
    packet.reach(READ);
    if !may_bypass_device(packet) {
        return false;
    }
    let Some(head) = packet.head::<{ READ as usize }>() else {
        return false;
    };
    let tunnel = Tunnel { vni: vni(head), remote: mapped(take(head, 26)) };
    let (macs, ethertype) = ([take_mac(head, 50), take_mac(head, 56)], inner_type(head));
    // A GSO packet may only go to a task of this node. Whether a kernel has the fix is told by its
    // version alone, so the programs themselves never send such a packet out of a device.
    let ends_here = tunnel.vni != VNI_RETURN && macs[1] == mac_words(&NO_PREVIOUS_OWNERS);
    (ends_here || !is_gro)
        && packet.pop_outer(&tunnel, ethertype)
        && put_frame(packet, macs, ethertype)
}

/// Number of the virtual network of a packet in VXLAN.
#[inline(always)]
pub(crate) fn vni<const N: usize>(head: &[u8; N]) -> u32 {
    u32::from_be_bytes(take(head, 46)) >> 8
}

/// Type of the frame in VXLAN.
#[inline(always)]
pub(crate) fn inner_type<const N: usize>(head: &[u8; N]) -> u16 {
    u16::from_be_bytes(take(head, 62))
}

/// Whether a node's packet has nothing that it needs the VXLAN device for.
#[inline(always)]
pub(crate) fn may_bypass_device<P: Packet>(packet: &P) -> bool {
    let Some(head) = packet.head::<{ READ as usize }>() else {
        return false;
    };
    let word = |at| u32::from_be_bytes(take(head, at));
    // A whole packet without checksum; congestion on the way is for the VXLAN device to tell. What
    // that device has waits there for a moment. So it gets what must not overtake it: later parts,
    // whose ports the first one tells, and resets.
    let is_plain = word(14) >> 16 & 3 != 3
        && word(18) & 0x3fff == 0
        && word(38) & 0xffff == 0
        && word(42) == 0x0800_0000;
    let may_overtake = match inner_type(head) {
        ETHERTYPE_IPV4 => word(68) & 0x3fff == 0 && (head[73] != TCP || head[97] & RST == 0),
        ETHERTYPE_IPV6 if head[70] == UDP => true,
        ETHERTYPE_IPV6 if head[70] == TCP => {
            packet.head::<READ_V6>().is_some_and(|head| head[READ_V6 - 1] & RST == 0)
        }
        _ => false,
    };
    is_plain && may_overtake
}
