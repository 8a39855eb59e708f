//! Visits a volume's files, which a task may be changing: no link is ever followed.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{self, File, Metadata};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{OFlags, ResolveFlags};
use rustix::io::Errno;

use super::format::BLOCK;
use crate::budget::ENTRY_BYTES;
use crate::inside::open_inside;

/// The size and state of a volume. Two are equal if no file has changed between them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Survey {
    entries: u64,
    content_bytes: u64,
    /// Of all inode numbers, sizes and change times.
    fingerprint: u64,
}

/// A path that shares its directory's with its siblings: a task can make many names in a deep one.
pub(super) struct Name {
    directory: Option<Arc<Name>>,
    last: OsString,
}

/// A file of any type.
pub(super) struct Found<'a> {
    /// Starts with `.`.
    pub(super) path: &'a Path,
    /// The same, for whoever keeps it.
    pub(super) name: &'a Arc<Name>,
    /// Opened with `O_PATH`.
    pub(super) handle: File,
    pub(super) metadata: Metadata,
}

impl Survey {
    /// Reads the metadata of all files below `root`.
    ///
    /// # Errors
    /// The system refuses, or a file system is mounted in the volume.
    pub fn of(root: &Path) -> io::Result<Self> {
        let (mut survey, mut hasher) = (Self::default(), DefaultHasher::new());
        let mut linked = BTreeSet::new();
        walk(root, |Found { metadata: it, .. }| {
            (it.ino(), it.len(), it.ctime(), it.ctime_nsec()).hash(&mut hasher);
            survey.entries += 1;
            if it.is_file() && (it.nlink() == 1 || linked.insert((it.dev(), it.ino()))) {
                survey.content_bytes += it.len().min(it.blocks() * 512);
            }
            Ok(())
        })?;
        Ok(Self { fingerprint: hasher.finish(), ..survey })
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

impl Name {
    pub(super) fn path(&self) -> PathBuf {
        let upwards = std::iter::successors(Some(self), |name| name.directory.as_deref());
        Vec::from_iter(upwards).iter().rev().map(|name| &name.last).collect()
    }
}

impl Found<'_> {
    /// A path to this very file, whatever happens to its name.
    pub(super) fn pinned(&self) -> String {
        format!("/proc/self/fd/{}", self.handle.as_raw_fd())
    }
}

/// Depth first, by name, each directory before its entries. Leaves out sockets, as tar does.
pub(super) fn walk(
    root: &Path,
    mut visit: impl FnMut(&Found<'_>) -> io::Result<()>,
) -> io::Result<()> {
    let (root, mut pending) = (File::open(root)?, vec![Name { directory: None, last: ".".into() }]);
    let within = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_XDEV;
    while let Some(name) = pending.pop().map(Arc::new) {
        let path = name.path();
        let mut step = || {
            let handle = match open_inside(&root, &path, OFlags::PATH | OFlags::NOFOLLOW, within) {
                Err(Errno::NOENT) => return Ok(()),
                Err(Errno::XDEV) => {
                    return Err(io::Error::other("it is a mount point: unmount it"));
                }
                opened => File::from(opened?),
            };
            let found = Found { path: &path, name: &name, metadata: handle.metadata()?, handle };
            if found.metadata.is_dir() {
                let names = fs::read_dir(found.pinned())?.map(|it| Ok(it?.file_name()));
                let names: BTreeSet<_> = names.collect::<io::Result<_>>()?;
                let below = |last| Name { directory: Some(Arc::clone(&name)), last };
                pending.extend(names.into_iter().rev().map(below));
            }
            if found.metadata.file_type().is_socket() { Ok(()) } else { visit(&found) }
        };
        step().map_err(|error| io::Error::new(error.kind(), format!("{path:?}: {error}")))?;
    }
    Ok(())
}
