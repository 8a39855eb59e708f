//! XDP at the uplink: sends a request to its task's node, in VXLAN.
//!
//! The packet itself is not touched: headers come before it, whose inner destination MAC names the
//! task and whose inner source MAC names the slot's previous owners.

use crate::{
    Reason, Tables,
    abi::{
        BACKEND_BITS, Config, Counter, IP_IDS_MAX, Node, OVERHEAD, Run, SENDS_ENCRYPTED, Slot,
        Target, VNI_INGRESS,
    },
    lb::select::Choice,
    runs,
    tunnel::outer::{Outer, has_checksum, overhead, put_inner_macs},
    wire::bytes::{MacWords, mac_words},
    wire::inner_source::InnerSource,
    wire::ip::{Family, Ip, V4, V6, is_mapped},
    wire::layout::eth,
    wire::packet::{Frame, Head, macs_in_words},
};

/// Bytes from the outer Ethernet header to the inner one's end, between IPv4 nodes.
const HEADERS: usize = OVERHEAD as usize + eth::LEN;

impl Target {
    #[inline(always)]
    pub(crate) const fn of(
        &Choice { service, hash, slot, backend, marks, .. }: &Choice<'_>,
    ) -> Self {
        // Most slots name no previous owner, and the compiler makes a constant of their MAC.
        const NAMED: u64 = Slot::new(0, [(1 << BACKEND_BITS) - 1; _]).with(Slot::SEARCH).0;
        let from = match slot.has(NAMED) {
            true => source_mac(slot, marks),
            false => source_mac(Slot(0), marks),
        };
        let to = mac_words(&backend.mac);
        let (mac_starts, mac_ends) = ([to.0, from.0], [to.1, from.1]);
        Self { hash, mac_starts, mac_ends, service, node: backend.node }
    }

    /// The inner destination and source MAC.
    #[inline(always)]
    pub(crate) const fn macs(&self) -> [MacWords; 2] {
        [(self.mac_starts[0], self.mac_ends[0]), (self.mac_starts[1], self.mac_ends[1])]
    }
}

#[inline(always)]
const fn source_mac(slot: Slot, ingress_marks: u8) -> MacWords {
    InnerSource { ingress_marks, ..InnerSource::in_slot(slot) }.words()
}

/// The node of this number, if XDP may send a packet there.
///
/// # Errors
/// Why TC must handle the packet.
#[inline(always)]
pub(crate) fn next_node<'t, P: Frame, T: Tables>(
    packet: &P,
    number: u16,
    config: &Config,
    tables: &'t T,
) -> Result<&'t Node, Reason> {
    if number == config.node {
        return Err(Reason::XdpLocal);
    }
    if config.node == 0 {
        return Err(Reason::NoConfig);
    }
    if config.encryption & SENDS_ENCRYPTED != 0 {
        return Err(Reason::XdpEncrypted);
    }
    // No interface has index 0, which stands for a next hop that is not known.
    let node = tables.node(number).filter(|node| node.ifindex == packet.interface());
    let node = node.ok_or(Reason::XdpNoNextHop)?;
    // A flooded or mirrored frame is another host's: a copy would reach the task twice.
    if macs_in_words(packet).is_none_or(|[to, _]| to != mac_words(&node.source)) {
        return Err(Reason::XdpOtherHost);
    }
    Ok(node)
}

/// [`in_vxlan`] for a request that neither offers nor uses a tag. Only a segment that could have
/// claimed one begins a run, because the run's later segments will not try.
///
/// # Errors
/// The same.
#[inline(always)]
pub(crate) fn untagged<F: Family, P: Frame, T: Tables>(
    packet: &mut P,
    (ip, is_bulk): (&Ip<F>, bool),
    target: impl Fn() -> Target + Copy,
    (node, config): (&Node, &Config),
    tables: &T,
) -> Result<(), Reason> {
    if is_bulk {
        runs::begin_sending::<F, _, _>(packet, (Run::TUNNEL, &target()), tables);
    }
    in_vxlan(packet, ip, target, (node, config), tables)
}

/// Encapsulates and counts a request for the [`next_node`].
///
/// * `target` - a function, so that the MACs are read when they are needed and not kept until then.
///
/// # Errors
/// Why it is not sent. It is unchanged then, unless that is [`Reason::XdpRefused`].
#[inline(always)]
pub(crate) fn in_vxlan<F: Family, P: Frame, T: Tables>(
    packet: &mut P,
    ip: &Ip<F>,
    target: impl Fn() -> Target + Copy,
    (node, config): (&Node, &Config),
    tables: &T,
) -> Result<(), Reason> {
    if is_mapped(&node.address) {
        encapsulate::<V4, _, _, _>(packet, ip, target, (node, config), tables)?;
    } else if has_checksum(packet, ip) {
        encapsulate::<V6, _, _, _>(packet, ip, target, (node, config), tables)?;
    } else {
        return Err(Reason::XdpNoNextHop);
    }
    tables.count_service(target().service, weight_of(ip.length));
    tables.count_constant(Reason::XdpForwarded, None, weight_of(ip.length));
    Ok(())
}

/// Counts a request of so many IP bytes that leaves with a tag.
#[inline(always)]
pub(crate) fn count_tagged<T: Tables>(service: u16, length: u32, tables: &T) {
    tables.count_service(service, weight_of(length));
    tables.count_constant(Reason::XdpForwarded, Some(Reason::BypassSent), weight_of(length));
}

/// What a request of so many IP bytes adds to the counters.
#[inline(always)]
pub(crate) fn weight_of(length: u32) -> Counter {
    Counter { packets: 1, bytes: u64::from(eth::BYTES + length) }
}

/// `O` is the family of the node's address.
#[inline(always)]
fn encapsulate<O: Family, F: Family, P: Frame, T: Tables>(
    packet: &mut P,
    ip: &Ip<F>,
    target: impl Fn() -> Target + Copy,
    (node, config): (&Node, &Config),
    tables: &T,
) -> Result<(), Reason> {
    let room = overhead::<O>();
    if ip.length + room > node.mtu || ip.length + room > u16::MAX.into() {
        return Err(if node.mtu == 0 { Reason::XdpNoNextHop } else { Reason::XdpTooBig });
    }
    if !packet.grow(room) {
        return Err(Reason::XdpNoRoom);
    }
    let (outer, hash) = (Outer::of(ip, VNI_INGRESS), target().hash);
    let written = if O::IS_IPV6 {
        put_inner_macs::<V6, _>(packet, target().macs())
            .and_then(|()| outer.for_ipv6_node::<F, _>(packet, hash, node, config))
    } else {
        let id = tables.ip_id(hash % IP_IDS_MAX, 1);
        let head = &mut Head::<HEADERS>::of(packet, node.ifindex).ok_or(Reason::XdpRefused)?;
        put_inner_macs::<V4, _>(head, target().macs())
            .and_then(|()| outer.for_ipv4_node(head, (hash, id), node, config))
    };
    written.ok_or(Reason::XdpRefused)
}
