//! Volumes, secrets and configs.

pub(crate) mod files;
pub mod local_volume;
pub mod stamp;
pub(crate) mod volume;
pub mod volume_use;
pub mod writers;
