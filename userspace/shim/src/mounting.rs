//! Mount helpers: the calls, and errors that say what was tried.

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;

use nix::errno::Errno;
use nix::mount::{MsFlags, mount};

/// Why the root could not be made.
#[derive(Debug, thiserror::Error)]
pub(super) enum MountError {
    /// A call failed.
    #[error("{what}: {source}")]
    Call {
        /// What was tried.
        what: String,
        /// What the kernel said.
        source: io::Error,
    },
    /// The writable layer cannot be on the disk.
    #[error(
        "{0}: the state directory needs free space, and a file system that overlayfs can \
         write to, such as ext4 or XFS"
    )]
    Layer(Box<Self>),
    /// A directory would cover a file, or a file a directory.
    #[error("cannot mount on {path}: one is a directory, the other is not")]
    Kind {
        /// Inside the task.
        path: String,
    },
    /// The host would see a secret or a config.
    #[error(
        "{path} is under {mount}, which has shared mount propagation: a secret would be exposed to \
         the host"
    )]
    Shared {
        /// Where the file is to be.
        path: String,
        /// Where the mount is.
        mount: String,
    },
    /// What is to be mounted is not there, in Docker's words.
    #[error("cannot access path {path}: {reason}")]
    Subpath {
        /// Inside the volume.
        path: String,
        /// What the kernel said.
        reason: &'static str,
    },
}

pub(super) fn call<T>(what: &str, result: Result<T, Errno>) -> Result<T, MountError> {
    result.map_err(|errno| MountError::Call { what: what.to_owned(), source: errno.into() })
}

/// Makes a directory that others may enter.
pub(super) fn directory(path: &str) -> Result<(), MountError> {
    DirBuilder::new()
        .recursive(true)
        .mode(0o755)
        .create(path)
        .map_err(|source| MountError::Call { what: format!("create {path}"), source })
}

/// Mounts a new file system.
pub(super) fn fresh(
    path: &str,
    kind: &str,
    flags: MsFlags,
    options: &str,
) -> Result<(), MountError> {
    call(&format!("mount {path}"), mount(Some(kind), path, Some(kind), flags, Some(options)))
}
