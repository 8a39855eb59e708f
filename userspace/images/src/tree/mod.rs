//! Writes one layer's files below a directory, and nothing outside of it.
//!
//! The kernel takes that directory for the root of every path that is opened here (`openat2` with
//! `RESOLVE_IN_ROOT`), so neither a link that a layer brings nor one that changes meanwhile leads
//! out of it. What a layer takes away from those below it is written as overlayfs reads it: a
//! device 0:0 for a file, an attribute of the directory for all that was in one.
//!
//! Devices are made as Docker makes them. They open nothing: this directory is root's alone, and
//! what a task sees of it is mounted `nodev`.
//!
//! Source: the kernel's `Documentation/filesystems/overlayfs.rst`; OCI image-spec, `layer.md`.

pub(crate) mod update;
pub(crate) mod volume;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ffi::{CStr, CString};
use std::fs::{self, File};
use std::io::{self, BufRead};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::Path;

use rustix::fs::{
    AtFlags, FileType, Mode, OFlags, ResolveFlags, Timespec, Timestamps, UTIME_OMIT, XattrFlags,
};
use rustix::io::Errno;

use crate::archive::{Archive, ArchiveError, Entry, Kind};
use crate::attributes::ATTRIBUTES;
use crate::budget::{Budget, ENTRY_BYTES, TooLarge};
use crate::inside::open_inside;
use crate::removal::remove_tree_at;

/// What the name of a file that is taken away comes after.
const WHITEOUT: &[u8] = b".wh.";
/// Stands for all that the layers below have in a directory.
const OPAQUE: &[u8] = b".wh..wh..opq";
/// Other names that begin so were notes of a file system that Docker no longer uses.
const NOTES: &[u8] = b".wh..wh.";
/// Says that a directory hides those below it.
const OPAQUE_ATTRIBUTE: &str = "trusted.overlay.opaque";
/// Bytes of a path that the kernel takes.
const PATH_MAX: usize = 4_096;

/// Why a layer cannot be unpacked.
#[derive(Debug, thiserror::Error)]
pub enum UnpackError {
    /// It cannot be read.
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    /// A name leads out of the image.
    #[error("{name:?} is outside of the image's root")]
    Outside {
        /// As in the archive.
        name: String,
    },
    /// A name takes away nothing that could be.
    #[error("{name:?} is an invalid whiteout")]
    Whiteout {
        /// As in the archive.
        name: String,
    },
    /// A hard link without the file that it is another name of.
    #[error("{name:?} is a link to {link:?}, which is not in the layer")]
    Link {
        /// As in the archive.
        name: String,
        /// As in the archive.
        link: String,
    },
    /// More than this host takes.
    #[error(transparent)]
    TooLarge(#[from] TooLarge),
    /// The system refuses.
    #[error("cannot write {name:?}: {source}")]
    Write {
        /// As in the archive.
        name: String,
        /// What the system said.
        source: io::Error,
    },
}

/// The directory that a layer is written to.
struct Tree<'a> {
    root: OwnedFd,
    budget: &'a Budget,
    /// In a volume, no name or device stands for a deletion.
    is_layer: bool,
    /// Directories that no entry has named yet.
    implied: RefCell<BTreeSet<Vec<u8>>>,
}

/// What came of an archive.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Unpacked {
    /// Of its files.
    pub(crate) bytes: u64,
    /// Directories that it puts something into without naming them: what they are, the layers below
    /// say.
    pub(crate) implied: Vec<Vec<u8>>,
}

/// Where an entry goes: its directory, and its name there.
struct Place {
    directory: OwnedFd,
    name: CString,
}

/// Writes all of an archive below `root`, an empty directory.
pub(crate) fn unpack<R: BufRead>(
    archive: &mut Archive<R>,
    root: &Path,
    budget: &Budget,
) -> Result<Unpacked, UnpackError> {
    let tree = Tree::new(root, budget, true)?;
    // What is written to a directory changes its time, so that is set at last.
    let mut directories = Vec::new();
    let mut bytes = 0;
    while let Some(entry) = archive.next()? {
        tree.charge(&entry)?;
        let parts =
            parts(&entry.path).ok_or_else(|| UnpackError::Outside { name: shown(&entry.path) })?;
        tree.put(&entry, &parts, archive)?;
        bytes += entry.filled();
        if entry.kind == Kind::Directory {
            let path = parts.join(&b'/');
            tree.implied.borrow_mut().remove(&path);
            directories.push((path, times(&entry)));
        }
    }
    for (path, modified) in directories {
        // One that a later entry took the place of needs none.
        if let Ok(directory) = tree.open(&path) {
            let _ = rustix::fs::utimensat(&directory, ".", &modified, AtFlags::empty());
        }
    }
    Ok(Unpacked { bytes, implied: tree.implied.into_inner().into_iter().collect() })
}

impl<'a> Tree<'a> {
    fn new(root: &Path, budget: &'a Budget, is_layer: bool) -> Result<Self, UnpackError> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let root = rustix::fs::open(root, flags, Mode::empty())
            .map_err(|errno| UnpackError::Write { name: "/".into(), source: errno.into() })?;
        Ok(Self { root, budget, is_layer, implied: RefCell::default() })
    }

    fn charge(&self, entry: &Entry) -> Result<(), TooLarge> {
        let attributes = entry.attributes.iter().map(|(name, value)| name.len() + value.len());
        let notes = ENTRY_BYTES + attributes.sum::<usize>() as u64;
        self.budget.spend(entry.filled().saturating_add(notes))
    }

    fn put<R: BufRead>(
        &self,
        entry: &Entry,
        parts: &[&[u8]],
        content: &mut Archive<R>,
    ) -> Result<(), UnpackError> {
        let failed = |source: io::Error| match source.kind() {
            io::ErrorKind::UnexpectedEof => ArchiveError::Truncated.into(),
            _ => match source.downcast::<TooLarge>() {
                Ok(too_large) => too_large.into(),
                Err(source) => UnpackError::Write { name: shown(&entry.path), source },
            },
        };
        let Some((name, directory)) = parts.split_last() else {
            // The root itself.
            let root = self.open(b"").map_err(failed)?;
            return own(&root, entry).map_err(failed);
        };
        let directory = self.directory(directory).map_err(failed)?;
        if self.is_layer && *name == OPAQUE {
            return hide_below(&directory).map_err(failed);
        }
        if self.is_layer && name.starts_with(NOTES) {
            return Ok(());
        }
        if let Some(gone) = name.strip_prefix(WHITEOUT).filter(|_| self.is_layer) {
            if matches!(gone, b"" | b"." | b"..") {
                return Err(UnpackError::Whiteout { name: shown(&entry.path) });
            }
            return Place::new(directory, gone).and_then(|place| place.take_away()).map_err(failed);
        }
        let place = Place::new(directory, name).map_err(failed)?;
        match entry.kind {
            Kind::Directory => place.put_directory(entry, self.is_layer && place.is_whiteout()),
            Kind::File => place.put_file(entry, content),
            Kind::HardLink => return self.link(&place, entry),
            Kind::Symlink => place.put_symlink(entry),
            Kind::Character => place.put_special(entry, FileType::CharacterDevice),
            Kind::Block => place.put_special(entry, FileType::BlockDevice),
            Kind::Pipe => place.put_special(entry, FileType::Fifo),
        }
        .map_err(failed)
    }

    /// Opens a directory, with this tree's root as that of all links.
    fn open(&self, path: &[u8]) -> io::Result<OwnedFd> {
        let path = if path.is_empty() { b"." } else { path };
        let flags = OFlags::RDONLY | OFlags::DIRECTORY;
        Ok(open_inside(&self.root, path, flags, ResolveFlags::IN_ROOT)?)
    }

    /// Opens a directory, and makes what is missing of it.
    fn directory(&self, parts: &[&[u8]]) -> io::Result<OwnedFd> {
        match self.open(&parts.join(&b'/')) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            found => return found,
        }
        let Some((name, above)) = parts.split_last() else { return self.open(b"") };
        let above = self.directory(above)?;
        let name = CString::new(*name)?;
        self.budget.spend(ENTRY_BYTES)?;
        make_directory(&above, &name, Mode::from_raw_mode(0o755))?;
        // The mask of this process may have taken something away.
        rustix::fs::chmodat(&above, &name, Mode::from_raw_mode(0o755), AtFlags::empty())?;
        if self.is_layer {
            self.implied.borrow_mut().insert(parts.join(&b'/'));
        }
        self.open(&parts.join(&b'/'))
    }

    fn link(&self, place: &Place, entry: &Entry) -> Result<(), UnpackError> {
        let names = || (shown(&entry.path), shown(&entry.link));
        let target = parts(&entry.link).ok_or_else(|| UnpackError::Outside { name: names().1 })?;
        let missing = || {
            let (name, link) = names();
            UnpackError::Link { name, link }
        };
        let (file, directory) = target.split_last().ok_or_else(missing)?;
        let directory = self.open(&directory.join(&b'/')).map_err(|_| missing())?;
        let linked = Place::new(directory, file).and_then(|target| {
            // A file may be said to be a link to itself.
            if target.same(place) {
                return Ok(());
            }
            rustix::fs::statat(&target.directory, &target.name, AtFlags::SYMLINK_NOFOLLOW)?;
            place.clear()?;
            let (from, to) = ((&target.directory, &target.name), (&place.directory, &place.name));
            Ok(rustix::fs::linkat(from.0, from.1, to.0, to.1, AtFlags::empty())?)
        });
        linked.map_err(|source| match source.kind() {
            io::ErrorKind::NotFound => missing(),
            _ => UnpackError::Write { name: names().0, source },
        })
    }
}

impl Place {
    fn new(directory: OwnedFd, name: &[u8]) -> io::Result<Self> {
        Ok(Self { directory, name: CString::new(name)? })
    }

    fn kind(&self) -> Option<FileType> {
        let stat = rustix::fs::statat(&self.directory, &self.name, AtFlags::SYMLINK_NOFOLLOW);
        stat.ok().map(|stat| FileType::from_raw_mode(stat.st_mode))
    }

    /// Whether this layer takes the file away from those below it.
    fn is_whiteout(&self) -> bool {
        let stat = rustix::fs::statat(&self.directory, &self.name, AtFlags::SYMLINK_NOFOLLOW);
        stat.is_ok_and(|stat| {
            FileType::from_raw_mode(stat.st_mode) == FileType::CharacterDevice && stat.st_rdev == 0
        })
    }

    fn same(&self, other: &Self) -> bool {
        let id = |place: &Self| {
            let stat = rustix::fs::fstat(&place.directory).ok()?;
            Some((stat.st_dev, stat.st_ino, place.name.clone()))
        };
        id(self).is_some_and(|own| Some(own) == id(other))
    }

    /// Removes what an earlier entry put there.
    fn clear(&self) -> io::Result<()> {
        remove_tree_at(&self.directory, self.name.as_c_str())
    }

    /// Hides what the layers below have there; what this one has stays.
    fn take_away(&self) -> io::Result<()> {
        match self.kind() {
            Some(FileType::Directory) => hide_below(&self.open_directory()?),
            Some(_) => Ok(()),
            None => self.make(FileType::CharacterDevice, 0),
        }
    }

    fn put_directory(&self, entry: &Entry, hides: bool) -> io::Result<()> {
        if self.kind() != Some(FileType::Directory) {
            self.clear()?;
            make_directory(&self.directory, &self.name, Mode::RWXU)?;
        }
        let directory = self.open_directory()?;
        if hides {
            hide_below(&directory)?;
        }
        own(&directory, entry)
    }

    fn put_file<R: BufRead>(&self, entry: &Entry, content: &mut Archive<R>) -> io::Result<()> {
        let file = self.create()?;
        content.write(entry, &file)?;
        own(&file, entry)?;
        Ok(rustix::fs::futimens(&file, &times(entry))?)
    }

    /// Creates an empty file in the place of whatever has the name.
    fn create(&self) -> io::Result<File> {
        let flags =
            OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let create = || rustix::fs::openat(&self.directory, &self.name, flags, Mode::RUSR);
        Ok(File::from(match create() {
            Err(Errno::EXIST) => self.clear().map(|()| create())??,
            created => created?,
        }))
    }

    fn put_symlink(&self, entry: &Entry) -> io::Result<()> {
        self.clear()?;
        rustix::fs::symlinkat(CString::new(entry.link.as_slice())?, &self.directory, &self.name)?;
        self.own_by_name(entry)
    }

    fn put_special(&self, entry: &Entry, kind: FileType) -> io::Result<()> {
        self.clear()?;
        let (major, minor) = entry.device;
        self.make(
            kind,
            if kind == FileType::Fifo { 0 } else { rustix::fs::makedev(major, minor) },
        )?;
        self.own_by_name(entry)?;
        let mode = Mode::from_raw_mode(entry.mode);
        Ok(rustix::fs::chmodat(&self.directory, &self.name, mode, AtFlags::empty())?)
    }

    fn make(&self, kind: FileType, device: u64) -> io::Result<()> {
        Ok(rustix::fs::mknodat(&self.directory, &self.name, kind, Mode::empty(), device)?)
    }

    fn own_by_name(&self, entry: &Entry) -> io::Result<()> {
        let (user, group) = owner(entry);
        let flags = AtFlags::SYMLINK_NOFOLLOW;
        rustix::fs::chownat(&self.directory, &self.name, user, group, flags)?;
        Ok(rustix::fs::utimensat(&self.directory, &self.name, &times(entry), flags)?)
    }

    fn open_directory(&self) -> io::Result<OwnedFd> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        Ok(rustix::fs::openat(&self.directory, &self.name, flags, Mode::empty())?)
    }
}

/// A name's parts from the root on, as Docker reads it: `/a/./b/../c` is `a/c`. `None` if it leads
/// out.
fn parts(path: &[u8]) -> Option<Vec<&[u8]>> {
    let mut parts = Vec::new();
    for part in path.split(|byte| *byte == b'/') {
        match part {
            b"" | b"." => {}
            b".." => drop(parts.pop()?),
            part => parts.push(part),
        }
    }
    Some(parts)
}

/// Makes a directory, unless no path would be long enough to name it: entries may go through links,
/// each to a place far below the one before.
fn make_directory(above: &OwnedFd, name: &CStr, mode: Mode) -> io::Result<()> {
    let path = fs::read_link(format!("/proc/self/fd/{}", above.as_raw_fd()));
    let is_named = path.is_ok_and(|path| path.as_os_str().len() + name.count_bytes() < PATH_MAX);
    if !is_named {
        return Err(io::Error::new(io::ErrorKind::InvalidFilename, "its directories are too deep"));
    }
    Ok(rustix::fs::mkdirat(above, name, mode)?)
}

/// Takes away all that the layers below have in a directory.
fn hide_below(directory: &OwnedFd) -> io::Result<()> {
    Ok(rustix::fs::fsetxattr(directory, OPAQUE_ATTRIBUTE, b"y", XattrFlags::empty())?)
}

/// The owner first: changing it takes bits of the permissions and capabilities away.
fn own(file: &impl AsFd, entry: &Entry) -> io::Result<()> {
    let (user, group) = owner(entry);
    rustix::fs::fchown(file, user, group)?;
    rustix::fs::fchmod(file, Mode::from_raw_mode(entry.mode))?;
    for (name, value) in &entry.attributes {
        if !ATTRIBUTES.iter().any(|known| name.starts_with(known)) {
            continue;
        }
        match rustix::fs::fsetxattr(file, name.as_str(), value, XattrFlags::empty()) {
            // As in Docker: most programs run without.
            Err(Errno::NOTSUP) => {
                tracing::warn!(
                    name,
                    "this file system does not support an image's extended attribute"
                );
            }
            result => result?,
        }
    }
    Ok(())
}

fn owner(entry: &Entry) -> (Option<rustix::fs::Uid>, Option<rustix::fs::Gid>) {
    (Some(rustix::fs::Uid::from_raw(entry.uid)), Some(rustix::fs::Gid::from_raw(entry.gid)))
}

fn times(entry: &Entry) -> Timestamps {
    let omit = Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT };
    Timestamps {
        last_access: omit,
        last_modification: Timespec { tv_sec: entry.modified, tv_nsec: entry.modified_ns.into() },
    }
}

fn shown(name: &[u8]) -> String {
    String::from_utf8_lossy(name).into_owned()
}

#[cfg(test)]
mod tests;
