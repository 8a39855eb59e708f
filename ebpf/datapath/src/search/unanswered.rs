//! Nodes that respond to probes, but not to the queries of searches.
//!
//! A node whose daemon is down drops queries about ports and nodes that it has not heard of. So
//! does a dead node while this one's daemon is down, and suspects nobody. Every search would end
//! there, so such a node is left out, but for one query a second.

use crate::{abi::UNANSWERED_MAX, node::Clock};

/// Milliseconds without a response after which a node is left out.
const TIMEOUT: u32 = 1_000;
/// Milliseconds between the queries that it gets then.
const RETRY: u32 = 1_000;
/// Milliseconds without a query after which all is forgotten: one may just have been lost.
const EXPIRY: u32 = 5_000;

/// The memory of `UNANSWERED`.
pub trait UnansweredTables: Clock {
    /// The milliseconds of the first query without a response, and below it of the last; or 0.
    fn unanswered(&self, index: u32) -> u64;

    /// Writes that.
    fn set_unanswered(&self, index: u32, entry: u64);
}

/// The index of a node's entry for a service.
#[inline(always)]
#[must_use]
pub const fn index_of(node: u16, service: u16) -> u32 {
    (node as u32 + 61 * service as u32) % UNANSWERED_MAX
}

/// Whether a query is sent to the node. If so, it counts as unanswered.
#[inline(always)]
pub(crate) fn may_query<T: UnansweredTables>(index: u32, tables: &T) -> bool {
    let (entry, now) = (tables.unanswered(index), tables.milliseconds());
    let (first, last) = ((entry >> 32) as u32, (entry & 0xffff_ffff) as u32);
    let first = if entry == 0 || now.wrapping_sub(last) >= EXPIRY { now } else { first };
    if last.wrapping_sub(first).cast_signed() >= TIMEOUT.cast_signed()
        && now.wrapping_sub(last) < RETRY
    {
        return false;
    }
    tables.set_unanswered(index, u64::from(first) << 32 | u64::from(now));
    true
}
