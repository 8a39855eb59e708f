//! What both the writer and the reader of a volume's archive know of its format.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_128;

use crate::digest::Digest;

pub(super) const BLOCK: usize = 512;
/// Prefixes of the labels that a runtime acts on, for example by pruning the volume.
pub(super) const RUNTIME_LABELS: [&str; 2] = ["com.docker.volume.", "shoal."];
/// The limit for the keys and values of a volume's labels together. One message lists all volumes
/// of a node.
pub const LABELS_MAX_BYTES: usize = 4 << 10;

/// A volume's labels.
pub type Labels = BTreeMap<String, String>;

/// The checksum at the end of an archive. It detects corruption, but not tampering.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Checksum {
    /// XXH3 with 128 bits, which is as fast as memory.
    Xxh3,
    /// The one that release 0.3.0 writes and verifies.
    Sha256,
}

/// A checksum that is being computed.
pub(super) enum Hasher {
    Xxh3(Box<XxHash3_128>),
    Sha256(Box<ring::digest::Context>),
}

impl Checksum {
    pub(super) const ALL: [Self; 2] = [Self::Xxh3, Self::Sha256];

    /// The name of the global header with the manifest. Release 0.3.0 takes an archive with any
    /// other name than its own for a plain one.
    pub(super) fn manifest_name(self) -> &'static str {
        match self {
            Self::Xxh3 => "pax_global_header.shoal-volume.xxh3",
            Self::Sha256 => "pax_global_header.shoal-volume",
        }
    }

    pub(super) fn hasher(self) -> Hasher {
        match self {
            Self::Xxh3 => Hasher::Xxh3(Box::default()),
            Self::Sha256 => Hasher::Sha256(Box::new(Digest::hasher())),
        }
    }
}

impl Hasher {
    pub(super) fn update(&mut self, bytes: &[u8]) {
        match self {
            Self::Xxh3(hasher) => hasher.write(bytes),
            Self::Sha256(hasher) => hasher.update(bytes),
        }
    }

    /// The text with which the archive's last block begins.
    pub(super) fn finish(self) -> String {
        match self {
            Self::Xxh3(hasher) => format!("xxh128:{:032x}", hasher.finish_128()),
            Self::Sha256(hasher) => Digest::finish(*hasher).into(),
        }
    }
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Manifest {
    pub(super) labels: Labels,
    /// Estimate of the space that the files need.
    pub(super) disk_bytes: u64,
}

/// The labels that pass from one volume to another. Beyond the limit the longest are left out,
/// because no label must keep a backup from being restored.
pub(super) fn portable(labels: Labels) -> Labels {
    let mut labels = Vec::from_iter(labels);
    labels.retain(|(key, _)| !RUNTIME_LABELS.iter().any(|prefix| key.starts_with(prefix)));
    labels.sort_by_key(|(key, value)| key.len() + value.len());
    let (count, mut bytes) = (labels.len(), 0);
    labels.retain(|(key, value)| {
        bytes += key.len() + value.len();
        bytes <= LABELS_MAX_BYTES
    });
    if labels.len() < count {
        tracing::warn!(count = count - labels.len(), "left out a volume's labels beyond 4 KiB");
    }
    Labels::from_iter(labels)
}
