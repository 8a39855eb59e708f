//! XDP at the uplink: sends a request to its task's node, in VXLAN.
//!
//! The packet itself is not touched: headers come before it, whose inner destination MAC names the
//! task and whose inner source MAC names the slot's previous owners.

use crate::{
    Reason, Tables,
    abi::{Config, Counter, IP_IDS_MAX, Node, OVERHEAD, SENDS_ENCRYPTED, VNI_INGRESS},
    lb::select::Choice,
    tunnel::outer::{Outer, has_checksum, overhead, put_inner_macs},
    wire::bytes::mac_words,
    wire::ip::{Family, Ip, V4, V6, is_mapped},
    wire::layout::eth,
    wire::packet::{Frame, Head, macs_in_words},
    wire::previous_owners::PreviousOwners,
};

/// Bytes from the outer Ethernet header to the inner one's end, between IPv4 nodes.
const HEADERS: usize = OVERHEAD as usize + eth::LEN;

/// Encapsulates and counts a request whose task is chosen.
///
/// # Errors
/// Why it is not sent. It is unchanged then, unless that is [`Reason::XdpRefused`].
#[inline(always)]
pub(crate) fn send<F: Family, P: Frame, T: Tables>(
    packet: &mut P,
    ip: &Ip<F>,
    choice: &Choice<'_>,
    config: &Config,
    tables: &T,
) -> Result<(), Reason> {
    if choice.backend.node == config.node {
        return Err(Reason::XdpLocal);
    }
    if config.node == 0 {
        return Err(Reason::NoConfig);
    }
    if config.encryption & SENDS_ENCRYPTED != 0 {
        return Err(Reason::XdpEncrypted);
    }
    // No interface has index 0, which stands for a next hop that is not known.
    match tables.node(choice.backend.node).filter(|node| node.ifindex == packet.interface()) {
        Some(node) if is_mapped(&node.address) => {
            encapsulate::<V4, _, _, _>(packet, ip, choice, (node, config), tables)?;
        }
        Some(node) if has_checksum(packet, ip) => {
            encapsulate::<V6, _, _, _>(packet, ip, choice, (node, config), tables)?;
        }
        _ => return Err(Reason::XdpNoNextHop),
    }
    let add = Counter { packets: 1, bytes: u64::from(eth::BYTES + ip.length) };
    tables.count_service(choice.service, add);
    tables.count(Reason::XdpForwarded, add);
    Ok(())
}

/// `O` is the family of the node's address.
#[inline(always)]
fn encapsulate<O: Family, F: Family, P: Frame, T: Tables>(
    packet: &mut P,
    ip: &Ip<F>,
    &Choice { hash, slot, backend, marks, .. }: &Choice<'_>,
    (node, config): (&Node, &Config),
    tables: &T,
) -> Result<(), Reason> {
    let room = overhead::<O>();
    if ip.length + room > node.mtu || ip.length + room > u16::MAX.into() {
        return Err(if node.mtu == 0 { Reason::XdpNoNextHop } else { Reason::XdpTooBig });
    }
    // A flooded or mirrored frame is another host's: a copy would reach the task twice.
    if macs_in_words(packet).is_none_or(|[to, _]| to != mac_words(&node.source)) {
        return Err(Reason::XdpOtherHost);
    }
    if !packet.grow(room) {
        return Err(Reason::XdpNoRoom);
    }
    let outer = Outer::of(ip, VNI_INGRESS);
    let macs_inside = || {
        let owners = PreviousOwners { ingress_marks: marks, ..PreviousOwners::in_slot(slot) };
        [mac_words(&backend.mac), owners.words()]
    };
    let written = if O::IS_IPV6 {
        put_inner_macs::<V6, _>(packet, macs_inside())
            .and_then(|()| outer.for_ipv6_node::<F, _>(packet, hash, node, config))
    } else {
        let id = tables.ip_id(hash % IP_IDS_MAX, 1);
        let head = &mut Head::<HEADERS>::of(packet).ok_or(Reason::XdpRefused)?;
        put_inner_macs::<V4, _>(head, macs_inside())
            .and_then(|()| outer.for_ipv4_node(head, (hash, id), node, config))
    };
    written.ok_or(Reason::XdpRefused)
}
