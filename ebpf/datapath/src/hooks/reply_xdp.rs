//! XDP at the ingress node's uplink: a reply from another node leaves for its client at once.
//!
//! Only TCP segments do. TC gets resets, which must not overtake what is in the stack; datagrams,
//! which could not be left to the stack now and then without reordering them; offers of a
//! [tag](crate::bypass), which it stores; and the few SYN-ACKs that make the kernel check a
//! [next hop](crate::tunnel::next_hop).

use crate::{
    Tables,
    abi::{
        ACCEPTS_ONLY_ENCRYPTED, Address, Config, RETURN_BY_XDP, TAG_FORWARD, TAG_OFFER, VNI_RETURN,
    },
    bypass::{receiver, segment::Segment},
    tunnel::Macs,
    tunnel::decap::{VxlanHeaders, inner_frame, may_bypass_device, vni_of, vxlan_headers},
    tunnel::next_hop::{self, Route},
    tunnel::outer::overhead,
    tunnel::source_check,
    wire::bytes::{mac_number, mac_words, put},
    wire::ip::{ETHERTYPE_IPV4, ETHERTYPE_IPV6, Family, Ip, V4, V6},
    wire::layout::{eth, ipv4, ipv6, tcp, vxlan},
    wire::packet::{Frame, Head, Packet as _, macs_in_words},
    wire::protocol::{SYN, TCP},
};

/// Sends a reply that another node's task has given on to its client; `None`, with nothing changed,
/// for all other datagrams, and where the kernel does not know the way. `O` is the outer family.
#[inline(always)]
pub(crate) fn return_reply<O: Family, P: Frame, T: Tables>(
    packet: &mut P,
    tables: &T,
) -> Option<()> {
    // First, so that requests pay for no lookup here.
    let headers = vxlan_headers::<O, _>(packet).filter(|it| vni_of(it) == VNI_RETURN)?;
    match (O::IS_IPV6, inner_frame(headers).1) {
        (false, ETHERTYPE_IPV4) => {
            unwrap::<O, V4, { headers_of::<V4, V4>() }, _, _>(packet, tables)
        }
        (false, ETHERTYPE_IPV6) => {
            unwrap::<O, V6, { headers_of::<V4, V6>() }, _, _>(packet, tables)
        }
        (true, ETHERTYPE_IPV4) => unwrap::<O, V4, { headers_of::<V6, V4>() }, _, _>(packet, tables),
        (true, ETHERTYPE_IPV6) => unwrap::<O, V6, { headers_of::<V6, V6>() }, _, _>(packet, tables),
        _ => None,
    }
}

/// Bytes of a segment in VXLAN, up to the end of its TCP header.
const fn headers_of<O: Family, F: Family>() -> usize {
    O::TRANSPORT + vxlan::LEN + F::HEADER as usize + tcp::LEN
}

/// `F` is the inner family, and `HEADERS` what [`headers_of`] gives.
#[inline(always)]
fn unwrap<O: Family, F: Family, const HEADERS: usize, P: Frame, T: Tables>(
    packet: &mut P,
    tables: &T,
) -> Option<()> {
    let interface = packet.interface();
    let (head, at) = (&Head::<HEADERS>::of(packet, interface)?, O::TRANSPORT + vxlan::LEN);
    let headers: &VxlanHeaders = head.bytes(O::TRANSPORT)?;
    let inner = head.bytes::<{ ipv4::LEN }>(at)?;
    let is_tcp = match F::IS_IPV6 {
        true => inner[ipv6::VERSION] >> 4 == 6 && inner[ipv6::NEXT_HEADER] == TCP,
        false => inner[ipv4::VERSION] == ipv4::NO_OPTIONS && inner[ipv4::PROTOCOL] == TCP,
    };
    let is_offer = headers[vxlan::FRAME + eth::SOURCE] & TAG_OFFER != 0;
    (is_tcp && !is_offer && may_bypass_device::<O, _>(head)?).then_some(())?;
    let config = tables.config().filter(|config| may_return(config))?;
    let node = source_check::named_node_with::<O, _, _>(head, config, tables)?;
    source_check::is_from(head, node, tables).then_some(())?;
    let address = |v4, v6| match F::IS_IPV6 {
        true => head.bytes(at + v6).map(|it| V6::wide(u128::from_ne_bytes(*it))),
        false => head.bytes(at + v4).map(|it| V4::wide(u32::from_be_bytes(*it))),
    };
    let ends =
        [address(ipv4::SOURCE, ipv6::SOURCE)?, address(ipv4::DESTINATION, ipv6::DESTINATION)?];
    let [flags] = *head.bytes(at + F::HEADER as usize + tcp::FLAGS)?;
    let macs = to_client::<F, _, _>((packet, interface), &ends, flags & SYN != 0, config, tables)?;
    packet.shrink(overhead::<O>()).then_some(())?;
    let head = packet.head_mut::<{ eth::LEN }>()?;
    next_hop::write(head, macs);
    put(head, eth::TYPE, F::ETHERTYPE.to_be_bytes());
    Some(())
}

/// The same for a reply that has [bypassed](crate::bypass) the tunnel. TC bounces unknown tags.
#[inline(always)]
pub(crate) fn return_tagged<F: Family, P: Frame, T: Tables>(
    packet: &mut P,
    ip: &Ip<F>,
    tables: &T,
) -> Option<()> {
    let config = tables.config().filter(|_| ip.source_port & TAG_FORWARD != 0)?;
    (u32::from(ip.destination_port) == config.bypass_port && may_return(config)).then_some(())?;
    let node = receiver::named_node(ip, config, tables)?;
    let (tag, [to, from]) = ((node.number, ip.source_port & !TAG_FORWARD), macs_in_words(packet)?);
    // Requests are restored after GRO.
    if receiver::peek_vni(tag, tables)? != VNI_RETURN
        || node.ifindex != packet.interface()
        || to != mac_words(&node.source)
        || !source_check::is_from(packet, node, tables)
    {
        return None;
    }
    let segment = Segment::single(packet, ip)?;
    let context = receiver::restore(tag, &segment, (mac_number(from), true), tables).ok()?;
    (context.vni() == VNI_RETURN).then_some(())?;
    let macs =
        to_client::<F, _, _>((packet, node.ifindex), &context.addresses(), false, config, tables)?;
    context.write_frame::<F, _>(packet)?;
    next_hop::write(packet.head_mut::<{ eth::LEN }>()?, macs);
    Some(())
}

#[inline(always)]
const fn may_return(config: &Config) -> bool {
    config.flags & RETURN_BY_XDP != 0 && config.encryption & ACCEPTS_ONLY_ENCRYPTED == 0
}

/// The MACs with which a reply leaves by the interface that it came in by.
#[inline(always)]
fn to_client<F: Family, P: Frame, T: Tables>(
    (packet, interface): (&P, u32),
    [source, client]: &[Address; 2],
    is_syn_ack: bool,
    config: &Config,
    tables: &T,
) -> Option<Macs> {
    // A reply leaves only with an address of this node as its source.
    (config.flags_of(source).is_some() || tables.serves(source)).then_some(())?;
    let when = (tables.milliseconds(), is_syn_ack);
    way_back::<F, _, _>((packet, interface), [source, client], when, config, tables)
}

/// The MACs with which a packet of this node leaves by the interface that this one came in by.
///
/// * `now` - in milliseconds.
#[inline(always)]
pub(crate) fn way_back<F: Family, P: Frame, T: Tables>(
    (packet, interface): (&P, u32),
    ends: [&Address; 2],
    (now, is_syn_ack): (u32, bool),
    config: &Config,
    tables: &T,
) -> Option<Macs> {
    let route = Route::of::<F, _>(ends, interface, (config, now), tables);
    let look_up = || packet.next_hop(config.vxlan, &route.query::<F>());
    tables.with_next_hop(
        route.index(),
        #[inline(always)]
        |entry| next_hop::in_xdp(entry, &route, (now, is_syn_ack), look_up),
    )
}
