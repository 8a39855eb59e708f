//! How a kernel learns, without its daemon, that its routes are out of date.
//!
//! A healthy node with a manager puts a digest of its routes into its probes. A node that has had
//! no manager for a while, and sees another digest than its own, is stale. While all daemons are
//! down, nobody probes, so no node is.
//!
//! A second digest covers the results of the checks of external backends, which need no manager. It
//! makes a node stale only if that node's daemon has stopped.

use crate::{abi::Config, respond::RespondTables};

/// Seconds without a manager after which other routes elsewhere make a node stale.
pub const STALE_AFTER: u32 = 3;
/// Seconds for which one probe's evidence holds: longer than the prober's restart.
const STALE_FOR: u32 = 10;
/// The entry of `PROBES`, no node's number, with the second of the latest evidence.
pub const EVIDENCE: u16 = 0;

/// Takes the digests in a probe: that of the routes, and that of the checks.
#[inline(always)]
pub(crate) fn compare<T: RespondTables>([routes, checks]: [u32; 2], config: &Config, tables: &T) {
    // 0 and all ones stand for none.
    let differ = |own: u32, other: u32| own != 0 && other != own && other != 0 && other != u32::MAX;
    if differ(config.routes_digest, routes)
        || differ(config.checks_digest, checks)
            && tables.now() > config.checked_at.saturating_add(STALE_AFTER)
    {
        tables.note_probe(EVIDENCE, tables.now().into());
    }
}

#[inline(always)]
pub(crate) fn is_stale<T: RespondTables>(config: &Config, tables: &T) -> bool {
    let seen = tables.probe_note(EVIDENCE);
    seen > u64::from(config.managed_at) + u64::from(STALE_AFTER)
        && u64::from(tables.now()) < seen + u64::from(STALE_FOR)
}
