//! Sums up the metadata of a volume's files: how large it is, and whether it has changed.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io;
use std::path::Path;

use rustix::fs::{FileType, Statx};

use super::format::BLOCK;
use super::walk::{kind, walk};
use crate::budget::ENTRY_BYTES;

/// The size and state of a volume. Two are equal if no file has changed between them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Survey {
    entries: u64,
    content_bytes: u64,
    /// Of all inode numbers, sizes and change times.
    fingerprint: u64,
}

/// A survey that is being taken.
#[derive(Default)]
pub(super) struct Surveying {
    survey: Survey,
    /// The files with several names that have been counted.
    linked: BTreeSet<(u32, u32, u64)>,
}

impl Survey {
    /// Reads the metadata of all files below `root`.
    ///
    /// # Errors
    /// The system refuses, or a file system is mounted in the volume.
    pub fn of(root: &Path) -> io::Result<Self> {
        let mut surveying = Surveying::default();
        walk(root, |found| {
            found.stat()?.iter().for_each(|stat| surveying.add(stat));
            Ok(())
        })?;
        Ok(surveying.finish())
    }

    /// Estimated size of the archive.
    #[must_use]
    pub fn archive_bytes(&self) -> u64 {
        self.content_bytes + self.entries * 3 * BLOCK as u64
    }

    pub(super) fn disk_bytes(&self) -> u64 {
        self.content_bytes + self.entries * ENTRY_BYTES
    }
}

impl Surveying {
    pub(super) fn add(&mut self, stat: &Statx) {
        let Self { survey, linked } = self;
        let (changed, mut hasher) = (stat.stx_ctime, DefaultHasher::new());
        (survey.fingerprint, stat.stx_ino, stat.stx_size, changed.tv_sec, changed.tv_nsec)
            .hash(&mut hasher);
        survey.fingerprint = hasher.finish();
        survey.entries += 1;
        let inode = (stat.stx_dev_major, stat.stx_dev_minor, stat.stx_ino);
        if kind(stat) == FileType::RegularFile && (stat.stx_nlink == 1 || linked.insert(inode)) {
            survey.content_bytes += stat.stx_size.min(stat.stx_blocks * 512);
        }
    }

    pub(super) fn finish(self) -> Survey {
        self.survey
    }
}
