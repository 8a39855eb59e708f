//! Format versions of the Raft log, its entries, snapshots and backups.
//!
//! Every release refuses a version that it does not know, but releases up to 0.2 skip unknown
//! objects. So the version is the feature level that the content needs of managers, or 1 if 0.2 can
//! read it. An upgrade alone therefore changes no format.

use shoal_api::features::LEVEL;

/// The version that every release reads.
pub const BASE: u32 = 1;
/// The lowest feature level that has a version of its own.
const FIRST_VERSIONED: u32 = 5;

/// Data that this release must not read.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("of version {0}, which this release cannot read: install the release that wrote it")]
pub struct Unsupported(u32);

/// The version for content that needs this feature level.
pub fn of_level(level: u32) -> u32 {
    if level < FIRST_VERSIONED { BASE } else { level }
}

/// # Errors
/// This release does not read the version.
pub fn check(version: u32) -> Result<(), Unsupported> {
    let is_known = version == BASE || (FIRST_VERSIONED..=LEVEL).contains(&version);
    if is_known { Ok(()) } else { Err(Unsupported(version)) }
}
