//! Errors of starting and stopping a manager.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::storage::format::Unsupported;
use crate::storage::vault::VaultError;

/// Why a manager could not be started or ended.
#[derive(Debug, thiserror::Error)]
pub enum ManagerError {
    /// The disk refused.
    #[error("cannot {what} {}: {source}", path.display())]
    Io {
        /// `read`, `write`, …
        what: &'static str,
        /// What was to be read or written.
        path: PathBuf,
        /// What the system said.
        source: io::Error,
    },
    /// A file is not what it should be. With other managers online the way back is a new node: one
    /// that comes back under its old id without its log could undo what it has acknowledged.
    #[error(
        "{} is corrupt: {reason}; if other managers are online, remove all of this node's state \
         except the directory `volumes` and join again, else restore it from a backup",
        path.display()
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// A file is not there that was: without it this manager may have forgotten what it has
    /// acknowledged.
    #[error(
        "{} is missing, but this manager has run before; if other managers are online, remove \
         all of this node's state except the directory `volumes` and join again, else restore it \
         from a backup",
        path.display()
    )]
    Lost {
        /// The file.
        path: PathBuf,
    },
    /// A file is of another release.
    #[error("{} is of version {found}, this release reads {known}", path.display())]
    Version {
        /// The file.
        path: PathBuf,
        /// Its version.
        found: u32,
        /// The version that is read here.
        known: u32,
    },
    /// A file has content that needs a newer release.
    #[error("{} is {version}", path.display())]
    Newer {
        /// The file.
        path: PathBuf,
        /// Its version.
        version: Unsupported,
    },
    /// The keys that seal the state cannot be had.
    #[error(transparent)]
    Vault(#[from] VaultError),
    /// The directory holds another node's state.
    #[error("{} belongs to node {found}, this is node {expected}", directory.display())]
    AnotherNode {
        /// The directory.
        directory: PathBuf,
        /// Whose state it is.
        found: String,
        /// Who wanted it.
        expected: String,
    },
    /// A new manager needs an empty directory.
    #[error("{} already contains manager state", directory.display())]
    InUse {
        /// The directory.
        directory: PathBuf,
    },
    /// There is nothing to restart.
    #[error("{} contains no manager state", directory.display())]
    NoState {
        /// The directory.
        directory: PathBuf,
    },
    /// Another process has the log open.
    #[error("{} is in use by another process", path.display())]
    Locked {
        /// The log.
        path: PathBuf,
    },
    /// The cluster cannot be founded like this; nothing was left behind.
    #[error("{reason}")]
    Refused {
        /// What is wrong.
        reason: String,
    },
    /// Raft refused or stopped.
    #[error("Raft: {reason}")]
    Raft {
        /// Its own words.
        reason: String,
    },
    /// It took too long.
    #[error("{what} timed out after {limit:?}")]
    Timeout {
        /// What was waited for.
        what: &'static str,
        /// How long.
        limit: Duration,
    },
}

impl ManagerError {
    pub(crate) fn io(what: &'static str, path: &Path, source: io::Error) -> Self {
        Self::Io { what, path: path.into(), source }
    }

    pub(crate) fn raft(reason: impl std::fmt::Display) -> Self {
        Self::Raft { reason: reason.to_string() }
    }
}
