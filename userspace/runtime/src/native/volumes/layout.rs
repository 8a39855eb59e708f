//! The store's directory, the names in it, and the file operations that its parts share.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use tokio::task::spawn_blocking;

use super::error::VolumeError;

/// The built-in driver.
pub(crate) const LOCAL: &str = "local";
/// A volume's files.
pub(super) const DATA: &str = "_data";
/// In a task's directory: the names of the volumes that it holds.
pub(super) const HELD: &str = "volumes.json";
/// Files that are being deleted or imported; among the volumes, which may have their own disk.
pub(super) const TRASH: &str = ".removed";

/// The volumes in one state directory.
#[derive(Clone, Debug)]
pub(crate) struct Store {
    pub(super) state_dir: PathBuf,
    pub(super) plugin_dirs: Vec<PathBuf>,
}

pub(super) fn entries(dir: &Path) -> impl Iterator<Item = String> + use<> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().into_string().ok())
}

pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, VolumeError> + Send + 'static,
) -> Result<T, VolumeError> {
    spawn_blocking(work).await.map_err(|error| VolumeError::Failed(error.to_string()))?
}

pub(crate) fn failed(what: &str, path: &Path, error: &io::Error) -> VolumeError {
    VolumeError::Failed(format!("{what} {}: {error}", path.display()))
}
