//! Staging directories of imports, and the rename that makes one a volume.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use rustix::fs::{CWD, RenameFlags, renameat_with};
use shoal_images::remove_tree;
use shoal_images::volume::Labels;

use super::error::VolumeError;
use super::layout::{DATA, Store, TRASH, failed};
use super::metadata::Metadata;
use super::metadata::make;

/// Tells this process's scratch names from those that a crash has left.
static PROCESS: LazyLock<String> = LazyLock::new(|| format!("{:016x}", rand::random::<u64>()));

/// A new name for temporary files.
pub(crate) fn scratch_name() -> String {
    format!("{:016x}-{}", rand::random::<u64>(), *PROCESS)
}

/// Whether a scratch name is that of an earlier process.
pub(crate) fn is_leftover(name: &str) -> bool {
    !name.ends_with(&*PROCESS)
}

impl Store {
    /// Creates a staging directory, and returns the place for its files.
    pub(crate) fn stage(&self, scratch: &str) -> Result<PathBuf, VolumeError> {
        make(&self.dir(TRASH).join(scratch), None)
    }

    /// Makes staged files those of a volume. An existing volume keeps its labels.
    pub(crate) fn commit(
        &self,
        scratch: &str,
        name: &str,
        labels: Labels,
        replace: bool,
    ) -> Result<(), VolumeError> {
        let (staged, dir) = (self.dir(TRASH).join(scratch), self.dir(name));
        if self.metadata(name)?.is_some() {
            return swap_in(&staged.join(DATA), &dir.join(DATA), replace);
        }
        make(&staged, Some(&Metadata { labels, ..Metadata::plain() }))?;
        swap_in(&staged, &dir, replace)
    }

    /// Deletes a staging directory, which after a commit holds the replaced files.
    pub(crate) fn discard(&self, scratch: &str) -> Result<(), VolumeError> {
        let staged = self.dir(TRASH).join(scratch);
        remove_tree(&staged).map_err(|error| failed("remove", &staged, &error))
    }
}

/// Renames a directory atomically and durably. With `replace`, a target that is not empty takes the
/// place of `staged`.
pub(crate) fn swap_in(staged: &Path, target: &Path, replace: bool) -> Result<(), VolumeError> {
    let is_taken = |it: &io::Error| {
        matches!(it.kind(), ErrorKind::DirectoryNotEmpty | ErrorKind::AlreadyExists)
    };
    let swap = || {
        match fs::rename(staged, target) {
            Err(error) if replace && is_taken(&error) => {
                renameat_with(CWD, staged, CWD, target, RenameFlags::EXCHANGE)?;
            }
            renamed => renamed?,
        }
        target.ancestors().take(3).try_for_each(|dir| File::open(dir)?.sync_all())
    };
    swap().map_err(|error| failed("replace", target, &error))
}
