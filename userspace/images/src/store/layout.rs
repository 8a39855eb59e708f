//! The store's directory and the names in it.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::RwLock;

use crate::digest::Digest;
use crate::names::Names;

pub(super) const NAMES: &str = "names.json";
pub(super) const BLOBS: &str = "blobs";
pub(super) const LAYERS: &str = "layers";
pub(super) const HELD: &str = "held";
pub(super) const NEW: &str = "new";
/// In a layer's directory: its files.
pub(super) const FILES: &str = "files";
/// In a layer's directory: how many bytes they have.
pub(super) const SIZE: &str = "size";

/// The directory, and what is known of it.
#[derive(Debug)]
pub(crate) struct Store {
    pub(super) dir: PathBuf,
    pub(super) names: Mutex<Names>,
    /// Layers of the images in use, so that a sweep does not read all configurations again.
    pub(super) layers: Mutex<HashMap<Digest, Vec<Digest>>>,
    /// Held for reading by whoever needs what has no name yet, for writing by the sweep.
    pub(super) using: Arc<RwLock<()>>,
    /// Layers that an archive relies on while it is still arriving.
    pub(super) pinned: Mutex<Vec<Weak<Digest>>>,
    pub(super) next: AtomicU64,
}
