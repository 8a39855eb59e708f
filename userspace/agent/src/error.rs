//! The error of an agent that cannot start.

use std::io;
use std::path::PathBuf;

/// Why the agent did not start.
#[derive(Debug, thiserror::Error)]
#[error("{path}: {source}")]
pub struct StartError {
    /// File or directory that could not be used.
    pub path: PathBuf,
    /// What the system said.
    pub source: io::Error,
}
