//! Writes a volume's files, with the guards of a layer.
//!
//! Unlike a layer, a volume has no whiteouts, must not lose an attribute, and may have more
//! directories than fit in memory.

use std::ffi::OsStr;
use std::io::{self, Read};
use std::os::fd::AsRawFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use rustix::fs::{Timestamps, XattrFlags, fsetxattr, futimens, lsetxattr};

use super::{ATTRIBUTES, Tree, UnpackError, parts, shown, times};
use crate::archive::{Archive, Kind};
use crate::budget::Budget;

const DEFAULT_ACL: &str = "system.posix_acl_default";
/// The kernel's limit for an attribute's value, and for the list of a file's attributes.
pub(crate) const ATTRIBUTE_MAX: usize = 64 << 10;

/// What a directory gets after its entries: they would change its time and inherit its ACL.
struct Deferred {
    /// Empty, or with a final slash.
    path: Vec<u8>,
    times: Timestamps,
    default_acl: Option<Vec<u8>>,
}

/// Whether a volume keeps an attribute. Those of overlayfs are data here, as with Docker in Docker.
pub(crate) fn keeps(attribute: &str) -> bool {
    ATTRIBUTES.iter().chain(&["trusted.overlay."]).any(|known| attribute.starts_with(known))
}

/// Writes all of an archive below `root`, an empty directory. Returns the number of its entries.
pub(crate) fn unpack<R: Read>(
    archive: &mut Archive<R>,
    root: &Path,
    budget: &Budget,
) -> Result<u64, UnpackError> {
    let tree = Tree::new(root, budget, false)?;
    let mut ancestors: Vec<Deferred> = Vec::new();
    let mut entries = 0;
    while let Some(mut entry) = archive.next()? {
        entries += 1;
        tree.charge(&entry)?;
        let attributes = std::mem::take(&mut entry.attributes);
        let name = || shown(&entry.path);
        let parts = parts(&entry.path).ok_or_else(|| UnpackError::Outside { name: name() })?;
        let path = [&parts[..], &[b""]].concat().join(&b'/');
        while let Some(left) = ancestors.pop_if(|it| path == it.path || !path.starts_with(&it.path))
        {
            left.apply(&tree)?;
        }
        tree.put(&entry, &parts, archive)?;
        let mut default_acl = None;
        for (key, value) in attributes.into_iter().filter(|(key, _)| keeps(key)) {
            if key == DEFAULT_ACL && value.len() <= ATTRIBUTE_MAX {
                default_acl = Some(value);
                continue;
            }
            set_attribute(&tree, &parts, &key, &value).map_err(|error| {
                let source = io::Error::other(format!("attribute {key:?}: {error}"));
                UnpackError::Write { name: name(), source }
            })?;
        }
        if entry.kind == Kind::Directory {
            ancestors.push(Deferred { path, times: times(&entry), default_acl });
        }
    }
    ancestors.iter().rev().try_for_each(|directory| directory.apply(&tree))?;
    Ok(entries)
}

/// By name, because a FIFO or device must not be opened.
fn set_attribute(tree: &Tree<'_>, parts: &[&[u8]], key: &str, value: &[u8]) -> io::Result<()> {
    let (name, above) = parts.split_last().map_or((&b"."[..], parts), |(it, rest)| (it, rest));
    let directory = tree.open(&above.join(&b'/'))?;
    let path = format!("/proc/self/fd/{}", directory.as_raw_fd());
    // GNU tar's escapes.
    let key = key.replace("%3D", "=").replace("%25", "%");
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
