//! XDP at the ingress node's uplink: a reply in VXLAN leaves for its client at once.
//!
//! Only segments from the middle of a TCP connection do. The stack has the others, by TC: an answer
//! to a SYN, so that it goes on checking the client's next hop, which XDP takes from it; resets,
//! which must not overtake what is there; datagrams, of which none begins a connection.

use crate::{
    Tables,
    abi::{ACCEPTS_ONLY_ENCRYPTED, OVERHEAD, RETURN_BY_XDP, VNI_RETURN},
    tunnel::decap::{inner_type, may_bypass_device, vni},
    tunnel::source_check,
    wire::bytes::{mac_words, take},
    wire::ip::{ETHERTYPE_IPV4, ETHERTYPE_IPV6, mapped},
    wire::packet::{Frame, Packet, RouteQuery, put_frame},
    wire::protocol::{SYN, TCP},
};

/// Sends a reply that another node's task has given on to its client; false, with nothing changed,
/// for all other packets, and where the kernel does not know the way.
#[inline(always)] // one caller
pub(crate) fn return_reply<P: Frame, T: Tables>(packet: &mut P, tables: &T) -> bool {
    // First, so that requests pay for no lookup here.
    let is_reply = packet.head::<50>().is_some_and(|head| vni(head) == VNI_RETURN);
    if !is_reply || source_check::at_uplink(packet, tables).is_none() || !may_bypass_device(packet)
    {
        return false;
    }
    let Some(config) = tables.config().filter(|config| config.flags & RETURN_BY_XDP != 0) else {
        return false;
    };
    if config.encryption & ACCEPTS_ONLY_ENCRYPTED != 0 {
        return false;
    }
    let way = way_inside(packet);
    // A reply leaves only with an address of this node as its source.
    if way.length == 0 || !tables.serves(&way.source) {
        return false;
    }
    let Some(macs) = packet.next_hop(config.vxlan, &way) else {
        return false;
    };
    packet.shrink(OVERHEAD) && put_frame(packet, macs.each_ref().map(mac_words), way.ethertype)
}

/// The way of a reply in VXLAN, if it is from the middle of a connection; without a length for all
/// others.
#[inline(always)]
fn way_inside<P: Packet>(packet: &P) -> RouteQuery {
    let mut way = RouteQuery { source: [0; 16], destination: [0; 16], ethertype: 0, length: 0 };
    let Some(head) = packet.head::<98>() else {
        return way;
    };
    let length = u32::from(u16::from_be_bytes(take(head, 16))).saturating_sub(OVERHEAD);
    way.ethertype = inner_type(head);
    if way.ethertype == ETHERTYPE_IPV4 {
        if head[64] == 0x45 && head[73] == TCP && head[97] & SYN == 0 {
            way.source = mapped(take(head, 76));
            way.destination = mapped(take(head, 80));
            way.length = length;
        }
    } else if way.ethertype == ETHERTYPE_IPV6
        && let Some(head) = packet.head::<118>()
        && head[64] >> 4 == 6
        && head[70] == TCP
        && head[117] & SYN == 0
    {
        way.source = take(head, 72);
        way.destination = take(head, 88);
        way.length = length;
    }
    way
}
