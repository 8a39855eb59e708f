//! Writes a volume's files, with the guards of a layer.
//!
//! Unlike a layer, a volume has no whiteouts, must not lose an attribute, and may have more
//! directories than fit in memory.

use std::ffi::OsStr;
use std::io::{self, BufRead};
use std::os::fd::{AsFd, AsRawFd as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use rustix::fs::{Timestamps, XattrFlags, fremovexattr, fsetxattr, futimens, lsetxattr};

use super::{Tree, UnpackError, parts, shown, times};
use crate::archive::{Archive, Entry, Kind};
use crate::attributes::{self, ATTRIBUTE_MAX, keeps};
use crate::budget::Budget;

const DEFAULT_ACL: &str = "system.posix_acl_default";

/// What a directory gets after its entries: they would change its time and inherit its ACL.
struct Deferred {
    /// Empty, or with a final slash.
    path: Vec<u8>,
    times: Timestamps,
    default_acl: Option<Vec<u8>>,
}

/// Writes a volume's entries, which come depth first.
pub(super) struct Files<'a> {
    pub(super) tree: Tree<'a>,
    /// The directories around the last entry.
    ancestors: Vec<Deferred>,
}

/// Writes all of an archive below `root`, an empty directory. Returns the number of its entries.
pub(crate) fn unpack<R: BufRead>(
    archive: &mut Archive<R>,
    root: &Path,
    budget: &Budget,
) -> Result<u64, UnpackError> {
    let (mut files, mut entries) = (Files::new(root, budget)?, 0);
    while let Some(mut entry) = archive.next()? {
        entries += 1;
        files.tree.charge(&entry)?;
        for (key, _) in &mut entry.attributes {
            // GNU tar's escapes.
            *key = key.replace("%3D", "=").replace("%25", "%");
        }
        files.put(entry, archive)?;
    }
    files.finish().map(|()| entries)
}

impl<'a> Files<'a> {
    pub(super) fn new(root: &Path, budget: &'a Budget) -> Result<Self, UnpackError> {
        Ok(Self { tree: Tree::new(root, budget, false)?, ancestors: Vec::new() })
    }

    /// Completes the directories that are not around a path, and returns the path's parts.
    pub(super) fn go_to<'p>(&mut self, path: &'p [u8]) -> Result<Vec<&'p [u8]>, UnpackError> {
        let parts = parts(path).ok_or_else(|| UnpackError::Outside { name: shown(path) })?;
        let path = directory_path(&parts);
        let is_left = |it: &mut Deferred| path == it.path || !path.starts_with(&it.path);
        while let Some(left) = self.ancestors.pop_if(is_left) {
            left.apply(&self.tree)?;
        }
        Ok(parts)
    }

    pub(super) fn put<R: BufRead>(
        &mut self,
        mut entry: Entry,
        content: &mut Archive<R>,
    ) -> Result<(), UnpackError> {
        let attributes = std::mem::take(&mut entry.attributes);
        let parts = self.go_to(&entry.path)?;
        self.tree.put(&entry, &parts, content)?;
        let default_acl = self.set_attributes(&parts, attributes)?;
        if entry.kind == Kind::Directory {
            let path = directory_path(&parts);
            self.ancestors.push(Deferred { path, times: times(&entry), default_acl });
        }
        Ok(())
    }

    /// Sets all attributes but the default ACL, which it returns.
    pub(super) fn set_attributes(
        &self,
        parts: &[&[u8]],
        attributes: Vec<(String, Vec<u8>)>,
    ) -> Result<Option<Vec<u8>>, UnpackError> {
        let mut default_acl = None;
        for (key, value) in attributes.into_iter().filter(|(key, _)| keeps(key)) {
            if key == DEFAULT_ACL && value.len() <= ATTRIBUTE_MAX {
                default_acl = Some(value);
                continue;
            }
            set_attribute(&self.tree, parts, &key, &value).map_err(|error| {
                let source = io::Error::other(format!("attribute {key:?}: {error}"));
                UnpackError::Write { name: shown(&parts.join(&b'/')), source }
            })?;
        }
        Ok(default_acl)
    }

    pub(super) fn finish(self) -> Result<(), UnpackError> {
        self.ancestors.iter().rev().try_for_each(|directory| directory.apply(&self.tree))
    }
}

/// Empty, or with a final slash.
fn directory_path(parts: &[&[u8]]) -> Vec<u8> {
    [parts, &[b""]].concat().join(&b'/')
}

/// Removes the attributes that a volume keeps from an open file or directory.
pub(super) fn remove_attributes(file: impl AsFd) -> io::Result<()> {
    attributes::of_open(&file)?.iter().try_for_each(|(key, _)| Ok(fremovexattr(&file, key)?))
}

/// By name, because a FIFO or device must not be opened.
fn set_attribute(tree: &Tree<'_>, parts: &[&[u8]], key: &str, value: &[u8]) -> io::Result<()> {
    let (name, above) = parts.split_last().map_or((&b"."[..], parts), |(it, rest)| (it, rest));
    let directory = tree.open(&above.join(&b'/'))?;
    let path = format!("/proc/self/fd/{}", directory.as_raw_fd());
    Ok(lsetxattr(Path::new(&path).join(OsStr::from_bytes(name)), key, value, XattrFlags::empty())?)
}

impl Deferred {
    fn apply(&self, tree: &Tree<'_>) -> Result<(), UnpackError> {
        let applied = tree.open(&self.path).and_then(|directory| {
            if let Some(acl) = &self.default_acl {
                fsetxattr(&directory, DEFAULT_ACL, acl, XattrFlags::empty())?;
            }
            Ok(futimens(&directory, &self.times)?)
        });
        applied.map_err(|source| UnpackError::Write { name: shown(&self.path), source })
    }
}
