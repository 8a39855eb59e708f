//! The file that describes a volume. It alone says where the data is, so it is never guessed.

use std::collections::BTreeMap;
use std::fs;
use std::fs::DirBuilder;
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::error::VolumeError;
use super::layout::failed;
use super::layout::{DATA, LOCAL};
use crate::task_files::make_private;
use crate::task_files::replace_durably;

/// Its name in a volume's directory.
pub(super) const METADATA: &str = "volume.json";

/// What is stored of a volume beside its files.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Metadata {
    pub(super) driver: String,
    pub(super) labels: BTreeMap<String, String>,
    pub(super) options: BTreeMap<String, String>,
    pub(super) anonymous: bool,
}

impl Metadata {
    /// Of a local volume without options.
    pub(super) fn plain() -> Self {
        Self { driver: LOCAL.into(), ..Self::default() }
    }

    /// `None` if the directory is no volume.
    pub(super) fn load(dir: &Path) -> Result<Option<Self>, VolumeError> {
        let path = dir.join(METADATA);
        match fs::read(&path).and_then(|json| Ok(serde_json::from_slice(&json)?)) {
            Ok(metadata) => Ok(Some(metadata)),
            // Users restore a volume by copying its files alone.
            Err(it) if matches!(it.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
                Ok(dir.join(DATA).is_dir().then(Self::plain))
            }
            Err(error) => Err(VolumeError::Failed(format!(
                "cannot read {}: {error}. Restore this file, or delete it to get a plain local \
                 volume; if the volume had a driver or options, then also remove the volume",
                path.display()
            ))),
        }
    }

    /// Writes it so that it survives a power failure.
    pub(super) fn save(&self, dir: &Path) -> io::Result<()> {
        replace_durably(&dir.join(METADATA), &serde_json::to_vec_pretty(self)?)
    }
}

/// Creates what is missing of a volume's directory, and returns the directory of its files.
///
/// * `metadata` - none for a volume in a task's directory.
pub(super) fn make(dir: &Path, metadata: Option<&Metadata>) -> Result<PathBuf, VolumeError> {
    let data = dir.join(DATA);
    let make = || {
        make_private(dir)?;
        if let Some(metadata) = metadata.filter(|_| !dir.join(METADATA).exists()) {
            metadata.save(dir)?;
        }
        // Who is root in a task is nobody else there: others may enter.
        match DirBuilder::new().mode(0o755).create(&data) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
            created => created,
        }
    };
    make().map_err(|error| failed("create", dir, &error))?;
    Ok(data)
}
