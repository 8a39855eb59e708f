//! The last hop of a response: from this node to its client.

use crate::{
    Action, Reason, Skb, Verdict,
    abi::{Config, DIRECT_BY_UPLINK, DIRECT_RETURN, Node, SEVERAL_UPLINKS},
    node::TaskTables,
    tunnel::TunnelTables,
    tunnel::next_hop::{self, Route},
    wire::ip::Family,
    wire::layout::eth,
    wire::packet::{ANSWER, LOOPBACK, put_macs},
};

/// The way of an answer from this node to its client, who may be on this node: then its address is
/// the one that it asked, or the node's own, or it asked the loopback.
///
/// * `ends` - the answer's source and destination.
#[inline(always)]
pub(crate) fn to_client<F: Family, P: Skb>(
    packet: &mut P,
    [source, destination]: [F::Bits; 2],
    config: &Config,
) -> Verdict {
    if destination != source && destination != F::node_address(config) && !F::is_host_local(source)
    {
        return Verdict::neighbour(uplink_to::<F, _>(packet, config));
    }
    if put_macs(packet, [LOOPBACK, ANSWER]) { Verdict::HOST } else { Verdict::DROP }
}

/// Index of the interface by which a reply leaves this node.
#[inline(always)]
pub(crate) fn uplink_to<F: Family, P: Skb>(packet: &P, config: &Config) -> u32 {
    if config.flags & SEVERAL_UPLINKS == 0 {
        return config.uplink;
    }
    match packet.reply_route::<F>(config.vxlan) {
        0 => config.uplink,
        interface => interface,
    }
}

/// Spares a response the kernel's route and neighbour lookups, if its [next hop](super::next_hop)
/// is cached.
#[inline(always)]
pub(crate) fn by_cached_hop<F: Family, P: Skb, T: TunnelTables>(
    packet: &mut P,
    verdict: Verdict,
    config: &Config,
    tables: &T,
) -> Verdict {
    let Verdict { action: Action::Neighbour, interface } = verdict else { return verdict };
    let now = tables.milliseconds();
    let Some([source, destination]) = F::addresses(packet) else { return verdict };
    let (source, destination) = (F::wide(source), F::wide(destination));
    let route = Route::of::<F, _>([&source, &destination], interface, (config, now), tables);
    let look_up = || packet.neighbour(config.vxlan, &route.query::<F>(), interface);
    let macs = tables.with_next_hop(
        route.index(),
        #[inline(always)]
        |entry| next_hop::in_tc(entry, &route, now, look_up),
    );
    let (Some(macs), Some(head)) = (macs, packet.head_mut::<{ eth::LEN }>()) else {
        return verdict;
    };
    next_hop::write(head, macs);
    Verdict::redirect(interface)
}

/// The uplink by which a reply, which has its frontend's address by now, may leave straight to its
/// client.
///
/// * `ingress` - the node that the client asked.
#[inline(always)]
pub(crate) fn direct_uplink<F: Family, P: Skb, T: TaskTables>(
    packet: &P,
    ingress: &Node,
    config: &Config,
    tables: &T,
) -> Option<u32> {
    let [frontend, client] = F::addresses(packet)?;
    // A node's own clients hear from it alone, and so do those with a link-local address.
    if client == frontend
        || F::is_for_neighbours(client)
        || F::is_host_local(frontend)
        || F::wide(client) == ingress.address
        || tables.is_own(&F::wide(client))
    {
        return None;
    }
    let uplink = uplink_to::<F, _>(packet, config);
    let is_direct =
        config.flags & DIRECT_BY_UPLINK == 0 || tables.uplink(uplink)?.flags & DIRECT_RETURN != 0;
    is_direct.then_some(uplink)
}

/// Lets a packet go to a task without the route that it has within this host: older kernels would
/// take that along, and what nobody listens for would be refused from here. A tunnel's key takes
/// its place.
#[inline(always)]
pub(crate) fn leave_host<P: Skb>(
    packet: &mut P,
    (verdict, reason): (Verdict, Reason),
    config: &Config,
) -> (Verdict, Reason) {
    match verdict.action {
        Action::Peer if packet.set_tunnel(0, &config.address, &config.address) => {
            // What the host sends on the host link is not addressed to the link's peer.
            if !packet.is_for_this_host() {
                packet.claim();
            }
            (verdict, reason)
        }
        Action::Peer | Action::Drop => (Verdict::DROP, Reason::TcRefused),
        _ => (verdict, reason),
    }
}
