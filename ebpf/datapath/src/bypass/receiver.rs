//! The receiver's side: a direct-mapped cache of all senders' contexts. A miss costs a bounce.

use crate::{
    abi::{Config, Node, TAG_FORWARD, TAG_LIFETIME_MS},
    bypass::BypassTables,
    bypass::context::Context,
    bypass::entry::Entry,
    bypass::segment::{Segment, WINDOW},
    tunnel::TunnelTables,
    wire::ip::{Family, Ip, V6, is_mapped},
    word::Word as _,
};

/// In an entry's state: a FIN has passed, so another sender may take it.
const ENDED: u64 = 1 << 63;
/// There too, above a source MAC that has passed the source check with this tag.
const HAS_MAC: u64 = 1 << 48;

/// Why a tagged segment is not restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The tag is unknown, or its sequence numbers are another connection's.
    Unknown,
    /// It fails the source check.
    Unverified,
}

/// The index in `TAGS`. No two tags of one node share it.
#[inline(always)]
#[must_use]
pub const fn index(node: u16, tag: u16) -> u32 {
    (tag.wrapping_add(node.wrapping_mul(0x4f1b)) | TAG_FORWARD) as u32
}

/// The sender of a packet between two nodes' data path addresses.
#[inline(always)]
pub(crate) fn named_node<'t, F: Family, T: TunnelTables>(
    ip: &Ip<F>,
    config: &Config,
    tables: &'t T,
) -> Option<&'t Node> {
    let is_here = config.bypass_port != 0
        && V6::narrow(&F::wide(ip.destination)) == V6::narrow(&config.address)
        && is_mapped(&config.address) != F::IS_IPV6;
    if is_here { tables.node_at(&F::wide(ip.source)) } else { None }
}

/// Stores an offered context, unless another node's flow uses the entry.
#[inline(always)]
pub fn accept<T: BypassTables>(context: &Context, segment: &Segment, tables: &T) {
    if let Some(entry) = Entry::at(index(context.node(), context.tag()), tables)
        && (entry.idle() >= TAG_LIFETIME_MS
            || entry.state() & ENDED != 0
            || entry.context().node() == context.node())
    {
        entry.claim(context, segment.numbers, u64::from(segment.is_last) * ENDED);
    }
}

/// The VNI that a tag's entry has at the moment. Unlike [`restore`], this writes nothing.
#[inline(always)]
pub(crate) fn peek_vni<T: BypassTables>((node, tag): (u16, u16), tables: &T) -> Option<u32> {
    let [.., last] = tables.tag_entry(index(node, tag), 0)?;
    Some(Context([last.get(); _]).vni())
}

/// The context of a node's tagged segment.
///
/// * `mac` - its source MAC. Only VXLAN renews the admission of [other
///   MACs](crate::tunnel::other_macs), so a tag keeps the last one that was verified.
///
/// # Errors
/// [`Refusal`].
#[inline(always)]
pub fn restore<T: BypassTables>(
    (node, tag): (u16, u16),
    segment: &Segment,
    (mac, is_verified): (u64, bool),
    tables: &T,
) -> Result<Context, Refusal> {
    let refusal = if is_verified { Refusal::Unknown } else { Refusal::Unverified };
    let entry = Entry::at(index(node, tag), tables).ok_or(refusal)?;
    let context = entry.context();
    let is_known = context.node() == node
        && entry.idle() < TAG_LIFETIME_MS
        && segment.numbers.are_near(entry.numbers(), WINDOW)
        && (is_verified || entry.state() & !ENDED == HAS_MAC | mac);
    if !is_known || !entry.renew() {
        return Err(refusal);
    }
    entry.set(segment.numbers, (u64::from(segment.is_last) * ENDED) | HAS_MAC | mac);
    Ok(context)
}
