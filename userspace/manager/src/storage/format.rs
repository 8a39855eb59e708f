//! Format versions of the Raft log, its entries, snapshots and backups.
//!
//! Every release refuses a version that it does not know. The version is the feature level that the
//! content needs of managers, so an upgrade alone does not keep the previous release from reading.

use shoal_api::features::{LEVEL, OLDEST_LEVEL};

/// The version of the releases before 0.3.0, and of Raft's own records in all releases.
pub const BASE: u32 = 1;
/// The lowest feature level that has a version of its own.
const FIRST_VERSIONED: u32 = 5;

/// Data that this release must not read.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("of version {0}, which this release cannot read: install the release that wrote it")]
pub struct Unsupported(u32);

/// The version for content that needs this feature level.
pub fn of_level(level: u32) -> u32 {
    level.max(OLDEST_LEVEL)
}

/// # Errors
/// This release does not read the version.
pub fn check(version: u32) -> Result<(), Unsupported> {
    let is_known = version == BASE || (FIRST_VERSIONED..=LEVEL).contains(&version);
    if is_known { Ok(()) } else { Err(Unsupported(version)) }
}
