//! Errors of volumes, whichever driver or runtime has them.

use crate::ExecutorError;

/// Why a volume cannot be created, mounted or removed.
#[derive(Debug, thiserror::Error)]
pub enum VolumeError {
    /// No volume has this name.
    #[error("get {0}: no such volume")]
    NotFound(String),
    /// A task or container has it.
    #[error("remove {0}: volume is in use")]
    InUse(String),
    /// Its state does not allow an export or import.
    #[error("{0}")]
    Conflict(String),
    /// Its name, driver or options are wrong.
    #[error("{0}")]
    Invalid(String),
    /// The kernel, a plugin or the engine refuses.
    #[error("{0}")]
    Failed(String),
}

impl From<VolumeError> for ExecutorError {
    fn from(error: VolumeError) -> Self {
        Self(error.to_string())
    }
}
