//! The manager's encrypted files: log, snapshots and keys.

pub(crate) mod compaction;
pub(crate) mod files;
pub(crate) mod force;
pub(crate) mod format;
pub(crate) mod identity;
pub(crate) mod key_rotation;
pub(crate) mod log_store;
pub(crate) mod size;
pub(crate) mod snapshot;
pub(crate) mod snapshot_store;
pub(crate) mod vault;
