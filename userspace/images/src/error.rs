//! Errors of getting an image, in sentences for a task's error column.

use std::io;

use crate::budget::TooLarge;
use crate::digest::Digest;
use crate::tree::UnpackError;

/// Why an image cannot be had.
#[derive(Debug, thiserror::Error)]
pub enum ImageError {
    /// It is not here, and no registry gives it.
    #[error("No such image: {name}{}", because(reason))]
    NoSuchImage {
        /// As Docker shows it.
        name: String,
        /// What the registry said, if it was asked.
        reason: Option<String>,
    },
    /// The registry has it, but no part of it can be run.
    #[error("image {name} cannot be used: {source}")]
    Unusable {
        /// As Docker shows it.
        name: String,
        /// What is wrong with it.
        source: Box<ImageError>,
    },
    /// Content is not what its name says.
    #[error(
        "{what} {expected} is corrupt or was tampered with: its content has the digest {found}"
    )]
    Digest {
        /// `layer`, `manifest`, `configuration`.
        what: &'static str,
        /// Its name.
        expected: Digest,
        /// Its content's.
        found: Digest,
    },
    /// A layer cannot be unpacked.
    #[error("layer {layer}: {source}")]
    Layer {
        /// The digest of its archive.
        layer: Digest,
        /// What is wrong with it.
        source: UnpackError,
    },
    /// A file that should describe it does not.
    #[error("its {what} cannot be read: {reason}")]
    Unreadable {
        /// `manifest`, `configuration`.
        what: &'static str,
        /// What is wrong with it.
        reason: String,
    },
    /// It is for other machines only.
    #[error("no matching manifest for {host} in the manifest list entries")]
    NoPlatform {
        /// This one.
        host: String,
    },
    /// It is for another machine.
    #[error("its platform {image} does not match the node's platform {host}")]
    Platform {
        /// The image's.
        image: String,
        /// This one.
        host: String,
    },
    /// More than this host takes.
    #[error(transparent)]
    TooLarge(#[from] TooLarge),
    /// More than the kernel puts over each other; Docker's limit.
    #[error("max depth exceeded: it has {layers} layers")]
    Depth {
        /// How many it has.
        layers: usize,
    },
    /// The registry does not answer, or not for long enough.
    #[error("{0}")]
    Registry(String),
    /// An archive holds no image.
    #[error("the archive cannot be loaded: {0}")]
    Load(String),
    /// Something uses it.
    #[error("conflict: unable to remove {name} (must force) - {task} is using it")]
    InUse {
        /// As asked for.
        name: String,
        /// The task.
        task: String,
    },
    /// The node's own disk fails.
    #[error("cannot {what}: {source}")]
    Store {
        /// What was tried.
        what: &'static str,
        /// What the system said.
        source: io::Error,
    },
}

fn because(reason: &Option<String>) -> String {
    reason.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default()
}
