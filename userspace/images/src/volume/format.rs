//! What both the writer and the reader of a volume's archive know of its format.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub(super) const BLOCK: usize = 512;
/// Name of the global header with the manifest.
pub(super) const MANIFEST: &str = "pax_global_header.shoal-volume";
/// Prefixes of the labels that a runtime acts on, for example by pruning the volume.
pub(super) const RUNTIME_LABELS: [&str; 2] = ["com.docker.volume.", "shoal."];
/// The limit for the keys and values of a volume's labels together. One message lists all volumes
/// of a node.
pub const LABELS_MAX_BYTES: usize = 4 << 10;

/// A volume's labels.
pub type Labels = BTreeMap<String, String>;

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
