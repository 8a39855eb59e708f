//! XDP at the ingress node's uplink: a reply from another node leaves for its client at once.
//!
//! Only segments from the middle of a TCP connection do. The stack has the others, by TC: an answer
//! to a SYN, so that it goes on checking the client's next hop, which XDP takes from it; resets,
//! which must not overtake what is there; datagrams, of which none begins a connection; and offers
//! of a [tag](crate::bypass), which TC stores.

use crate::{
    Tables,
    abi::{ACCEPTS_ONLY_ENCRYPTED, OVERHEAD, RETURN_BY_XDP, TAG_FORWARD, TAG_OFFER, VNI_RETURN},
    bypass::{receiver, segment::Segment},
    tunnel::decap::{inner_frame, may_bypass_device, vni_of, vxlan_headers},
    tunnel::outer::overhead,
    tunnel::source_check,
    wire::bytes::{mac_number, mac_words, take},
    wire::ip::{ETHERTYPE_IPV4, Family, V4, V6, mapped},
    wire::layout::{eth, ipv4, ipv6, tcp, udp, vxlan},
    wire::packet::{Frame, RouteQuery, macs_in_words, put_frame, put_macs},
    wire::protocol::{Protocol, SYN, TCP},
};

/// Sends a reply that another node's task has given on to its client; `None`, with nothing changed,
/// for all other packets, and where the kernel does not know the way. `O` is the outer family.
#[inline(always)]
pub(crate) fn return_reply<O: Family, P: Frame, T: Tables>(
    packet: &mut P,
    tables: &T,
) -> Option<()> {
    // First, so that requests pay for no lookup here.
    let headers = vxlan_headers::<O, _>(packet).filter(|it| vni_of(it) == VNI_RETURN)?;
    (headers[vxlan::FRAME + eth::SOURCE] & TAG_OFFER == 0).then_some(())?;
    let (_, ethertype) = inner_frame(headers);
    let length = u32::from(u16::from_be_bytes(take(headers, udp::LENGTH)));
    let length = length.checked_sub(OVERHEAD - V4::HEADER)?;
    let node = source_check::named_node::<O, _, _>(packet, tables)?;
    let config = tables.config().filter(|config| config.flags & RETURN_BY_XDP != 0)?;
    if config.encryption & ACCEPTS_ONLY_ENCRYPTED != 0
        || !source_check::is_from(packet, node, tables)
        || !may_bypass_device::<O, _>(packet)?
    {
        return None;
    }
    let at = O::TRANSPORT + vxlan::LEN;
    let (source, destination) = if ethertype == ETHERTYPE_IPV4 {
        let inner = packet.bytes::<{ ipv4::LEN + tcp::WINDOW }>(at)?;
        let is_tcp = inner[ipv4::VERSION] == ipv4::NO_OPTIONS && inner[ipv4::PROTOCOL] == TCP;
        (is_tcp && inner[ipv4::LEN + tcp::FLAGS] & SYN == 0).then_some(())?;
        let address = |at| V6::narrow(&mapped(take(inner, at)));
        (address(ipv4::SOURCE), address(ipv4::DESTINATION))
    } else {
        let inner = packet.bytes::<{ ipv6::LEN + tcp::WINDOW }>(at)?;
        let is_tcp = inner[ipv6::VERSION] >> 4 == 6 && inner[ipv6::NEXT_HEADER] == TCP;
        (is_tcp && inner[ipv6::LEN + tcp::FLAGS] & SYN == 0).then_some(())?;
        let address = |at| u128::from_ne_bytes(take(inner, at));
        (address(ipv6::SOURCE), address(ipv6::DESTINATION))
    };
    let (source, destination) = (V6::wide(source), V6::wide(destination));
    // A reply leaves only with an address of this node as its source.
    if length == 0 || !tables.serves(&source) {
        return None;
    }
    let macs =
        packet.next_hop(config.vxlan, &RouteQuery { source, destination, length, ethertype })?;
    (packet.shrink(overhead::<O>()) && put_frame(packet, macs.each_ref().map(mac_words), ethertype))
        .then_some(())
}

/// The same for a reply that has [bypassed](crate::bypass) the tunnel. TC bounces unknown tags.
#[inline(always)]
pub(crate) fn return_tagged<F: Family, P: Frame, T: Tables>(
    packet: &mut P,
    tables: &T,
) -> Option<()> {
    let (config, ip) = (tables.config()?, F::parse(packet).ok()?);
    let is_tagged = u32::from(ip.destination_port) == config.bypass_port
        && ip.protocol == Protocol::Tcp
        && ip.source_port & TAG_FORWARD != 0;
    if !is_tagged
        || config.flags & RETURN_BY_XDP == 0
        || config.encryption & ACCEPTS_ONLY_ENCRYPTED != 0
    {
        return None;
    }
    let node = receiver::named_node(&ip, config, tables)?;
    let (tag, [to, from]) = ((node.number, ip.source_port & !TAG_FORWARD), macs_in_words(packet)?);
    // Requests are restored after GRO.
    if receiver::peek_vni(tag, tables)? != VNI_RETURN
        || node.ifindex != packet.interface()
        || to != mac_words(&node.source)
        || !source_check::is_from(packet, node, tables)
    {
        return None;
    }
    let segment = Segment::single(packet, &ip)?;
    let context = receiver::restore(tag, &segment, (mac_number(from), true), tables).ok()?;
    let [source, destination] = context.addresses();
    (context.vni() == VNI_RETURN && tables.serves(&source)).then_some(())?;
    let query = RouteQuery { source, destination, length: ip.length, ethertype: F::ETHERTYPE };
    let macs = packet.next_hop(config.vxlan, &query)?;
    context.write_frame::<F, _>(packet)?;
    put_macs(packet, macs.each_ref().map(mac_words)).then_some(())
}
