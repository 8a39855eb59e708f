//! Visits a volume's files, which a task may be changing: no link is ever followed, and no device
//! is ever opened.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{
    AtFlags, Dir, FileType, Mode, OFlags, ResolveFlags, Statx, StatxFlags, openat, readlinkat,
    statx,
};
use rustix::io::Errno;

use crate::attributes::{self, Attributes};
use crate::inside::open_inside;

/// A path that shares its directory's with its siblings: a task can make many names in a deep one.
pub(super) struct Name {
    directory: Option<Arc<Name>>,
    last: OsString,
}

/// A name that a directory has listed. The file may have been removed or replaced since.
pub(super) struct Found<'a> {
    /// Starts with `.`.
    pub(super) path: &'a Path,
    name: &'a Arc<Name>,
    /// The directory itself, which is open, or the one around any other file.
    directory: &'a OwnedFd,
    is_directory: bool,
    /// `/proc/self/fd`.
    descriptors: &'a File,
}

/// A file of any type, and all that is known about it but its content.
pub(super) struct Described {
    pub(super) stat: Statx,
    /// Set for a regular file.
    pub(super) content: Option<File>,
    /// The target of a symbolic link.
    pub(super) link: Vec<u8>,
    pub(super) attributes: Attributes,
}

/// The first name of each file that has several, by device and inode.
#[derive(Default)]
pub(super) struct HardLinks(BTreeMap<(u32, u32, u64), Arc<Name>>);

pub(super) fn kind(stat: &Statx) -> FileType {
    FileType::from_raw_mode(stat.stx_mode.into())
}

impl Name {
    fn path(&self) -> PathBuf {
        let upwards = std::iter::successors(Some(self), |name| name.directory.as_deref());
        Vec::from_iter(upwards).iter().rev().map(|name| &name.last).collect()
    }
}

impl Found<'_> {
    /// `None` if the file is gone.
    pub(super) fn stat(&self) -> io::Result<Option<Statx>> {
        let name = if self.is_directory { OsStr::new("") } else { &self.name.last };
        Ok(unless_gone(stat_at(self.directory, name))?.filter(|stat| self.is_as_listed(stat)))
    }

    /// `None` if the file is gone.
    pub(super) fn describe(&self) -> io::Result<Option<Described>> {
        let (content, link) = (None, Vec::new());
        if self.is_directory {
            let stat = stat_at(self.directory, OsStr::new(""))?;
            let attributes = attributes::of_open(self.directory)?;
            return Ok(Some(Described { stat, content, link, attributes }));
        }
        let Some(handle) = open(self.directory, self.name.last.as_ref(), OFlags::PATH)? else {
            return Ok(None);
        };
        let stat = stat_at(&handle, OsStr::new(""))?;
        if !self.is_as_listed(&stat) {
            return Ok(None);
        }
        // This leads to the very file, whatever happens to its name.
        let number = handle.as_raw_fd().to_string();
        if kind(&stat) == FileType::RegularFile {
            let flags = OFlags::RDONLY | OFlags::CLOEXEC;
            let file = File::from(openat(self.descriptors, number, flags, Mode::empty())?);
            let attributes = attributes::of_open(&file)?;
            return Ok(Some(Described { stat, content: Some(file), link, attributes }));
        }
        let link = match kind(&stat) {
            FileType::Symlink => readlinkat(&handle, "", link)?.into_bytes(),
            _ => link,
        };
        let attributes = attributes::of_path(&format!("/proc/self/fd/{number}"))?;
        Ok(Some(Described { stat, content, link, attributes }))
    }

    /// Sockets are left out, as tar does. So is a directory that has taken a file's place, because
    /// its entries would be missing.
    fn is_as_listed(&self, stat: &Statx) -> bool {
        kind(stat) != FileType::Socket && self.is_directory == (kind(stat) == FileType::Directory)
    }
}

impl HardLinks {
    /// The path under which this file has been noted.
    pub(super) fn first_path(&self, stat: &Statx) -> Option<Vec<u8>> {
        Some(self.0.get(&Self::key(stat)?)?.path().into_os_string().into_encoded_bytes())
    }

    pub(super) fn note(&mut self, found: &Found<'_>, stat: &Statx) {
        self.0.extend(Self::key(stat).map(|key| (key, Arc::clone(found.name))));
    }

    fn key(stat: &Statx) -> Option<(u32, u32, u64)> {
        let has_several = stat.stx_nlink > 1 && kind(stat) != FileType::Directory;
        has_several.then_some((stat.stx_dev_major, stat.stx_dev_minor, stat.stx_ino))
    }
}

/// Visits each directory before its entries, and these by name: in the order of [`Path`].
pub(super) fn walk(
    root: &Path,
    mut visit: impl FnMut(&Found<'_>) -> io::Result<()>,
) -> io::Result<()> {
    let (root, descriptors) = (File::open(root)?, &File::open("/proc/self/fd")?);
    let mut pending = vec![(Name { directory: None, last: ".".into() }, true)];
    // Only one directory is open at a time, however deep they are.
    let mut current: Option<(Arc<Name>, PathBuf, OwnedFd)> = None;
    while let Some((name, is_directory)) = pending.pop() {
        let name = Arc::new(name);
        let wanted = if is_directory { &name } else { name.directory.as_ref().unwrap_or(&name) };
        let mut step = || {
            if current.as_ref().is_none_or(|(open, ..)| !Arc::ptr_eq(open, wanted)) {
                let path = wanted.path();
                let opened = open(&root, &path, OFlags::RDONLY | OFlags::DIRECTORY)?;
                current = opened.map(|opened| (Arc::clone(wanted), path, opened));
            }
            let Some((_, path, directory)) = &current else { return Ok(()) };
            if is_directory {
                let below = |last| Name { directory: Some(Arc::clone(&name)), last };
                pending.extend(list(directory)?.into_iter().rev().map(|it| (below(it.0), it.1)));
            }
            let path = if is_directory { path } else { &path.join(&name.last) };
            visit(&Found { path, name: &name, directory, is_directory, descriptors })
        };
        let named =
            |error: io::Error| io::Error::new(error.kind(), format!("{:?}: {error}", name.path()));
        step().map_err(named)?;
    }
    Ok(())
}

/// A directory's names in their order, each with whether it is a directory.
fn list(directory: &OwnedFd) -> io::Result<BTreeMap<OsString, bool>> {
    let mut names = BTreeMap::new();
    for entry in Dir::new(directory.try_clone()?)? {
        let entry = entry?;
        let name = OsStr::from_bytes(entry.file_name().to_bytes());
        let listed = match entry.file_type() {
            _ if name == "." || name == ".." => None,
            FileType::Unknown => unless_gone(stat_at(directory, name))?.as_ref().map(kind),
            known => Some(known),
        };
        names.extend(listed.map(|kind| (name.to_owned(), kind == FileType::Directory)));
    }
    Ok(names)
}

fn open(directory: impl AsFd, path: &Path, flags: OFlags) -> io::Result<Option<OwnedFd>> {
    let within = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_XDEV;
    match open_inside(directory, path, flags | OFlags::NOFOLLOW, within) {
        Err(Errno::XDEV) => Err(io::Error::other("it is a mount point: unmount it")),
        opened => unless_gone(opened),
    }
}

fn stat_at(directory: impl AsFd, name: &OsStr) -> rustix::io::Result<Statx> {
    statx(directory, name, AtFlags::SYMLINK_NOFOLLOW | AtFlags::EMPTY_PATH, StatxFlags::BASIC_STATS)
}

/// A task may have removed a file, or have put another kind of file in a directory's place.
fn unless_gone<T>(result: rustix::io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => Ok(None),
        result => Ok(Some(result?)),
    }
}
