//! The last hop of a response: from this node to its client.

use crate::{
    Skb, Verdict,
    abi::{Config, SEVERAL_UPLINKS},
    wire::ip::Family,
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
