//! Mounts from a task's spec, and the files of `/etc` that are generated for it.
//!
//! In two steps: the sources are taken while the host's tree is still there, as detached copies of
//! their mounts, and put in their places once the task's root is its own. So neither a link of the
//! image nor one in a volume can lead to a directory of the host. Device nodes mean nothing in any
//! of them, unless the source is itself one of those that every task has.

use std::ffi::CString;
use std::fs::{self, DirBuilder, OpenOptions};
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, symlink};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, OFlag, OpenHow, ResolveFlag, open, openat2};
use nix::mount::{MsFlags, mount};
use nix::sys::stat::{FileStat, Mode, SFlag, fstat, makedev, mknod};
use nix::unistd::{AccessFlags, access};
use rustix::fs::{OFlags, ResolveFlags};
use shoal_images::open_inside;

use super::mounting::{MountError, call};
use super::populate::populate_empty;
use super::protocol::{Config, Mount, Propagation, Source};
use super::sys;

/// Device nodes: name, major, minor.
pub(super) const DEVICES: [(&str, u64, u64); 6] = [
    ("null", 1, 3),
    ("zero", 1, 5),
    ("full", 1, 7),
    ("random", 1, 8),
    ("urandom", 1, 9),
    ("tty", 5, 0),
];

/// What is to be put in the task's tree.
pub(super) struct Taken<'a> {
    mounts: Vec<(&'a Mount, Option<OwnedFd>)>,
    image_volumes: &'a [PathBuf],
    etc: Vec<(PathBuf, OwnedFd)>,
    /// Secrets and configs: on top of all others.
    pub(super) files: Vec<(PathBuf, OwnedFd)>,
}

/// Takes all sources, by the host's tree; the current directory is the task's.
pub(super) fn take(config: &Config) -> Result<Taken<'_>, MountError> {
    let mut mounts = Vec::new();
    for mount in &config.mounts {
        let tree = match &mount.source {
            Source::Bind { path, recursive, propagation } => {
                let tree = bound(path, *recursive)?;
                let kind = match propagation {
                    Propagation::Private => libc::MS_PRIVATE,
                    Propagation::Slave => libc::MS_SLAVE,
                    Propagation::Shared => libc::MS_SHARED,
                };
                match is_standard_device(&call("stat a mount", fstat(&tree))?) {
                    true => {
                        let name = mount.target.display().to_string();
                        set(&tree, &name, false, libc::MOUNT_ATTR_RDONLY, kind)?;
                    }
                    false => seal(&tree, mount, *recursive, kind)?,
                }
                Some(tree)
            }
            Source::Volume { path, subpath, recursive, .. } => {
                let tree = volume(path, subpath, *recursive)?;
                let writable = Mount { read_only: false, ..mount.clone() };
                seal(&tree, &writable, *recursive, libc::MS_PRIVATE)?;
                Some(tree)
            }
            Source::Tmpfs { .. } => None,
        };
        mounts.push((mount, tree));
    }
    let mut etc = Vec::new();
    for name in &config.etc {
        let tree = bound(Path::new(name), false)?;
        set(&tree, name, false, libc::MOUNT_ATTR_NODEV, libc::MS_PRIVATE)?;
        etc.push((Path::new("/etc").join(name), tree));
    }
    Ok(Taken { mounts, image_volumes: &config.image_volumes, etc, files: Vec::new() })
}

/// Puts all in their places, in the task's tree.
pub(super) fn put(taken: &Taken<'_>) -> Result<(), MountError> {
    for (target, tree) in &taken.etc {
        // A link there leads to where only its system would look.
        if fs::symlink_metadata(target).is_ok_and(|found| found.is_symlink()) {
            done(&format!("replace {}", target.display()), fs::remove_file(target))?;
        }
        mount_point(target, false)?;
        attach(tree, target)?;
    }
    // First, or an outer mount or a new mount point would be taken for the image's directory.
    let originals: Vec<_> = taken.mounts.iter().map(|(mount, _)| original(mount)).collect();
    let image_volumes: Vec<_> = taken.image_volumes.iter().map(|it| (it, in_image(it))).collect();
    for ((mount, tree), original) in taken.mounts.iter().zip(originals) {
        let Some(tree) = tree else {
            mount_point(&mount.target, true)?;
            tmpfs(mount)?;
            continue;
        };
        let stat = call("stat a mount", fstat(tree))?;
        let kind = SFlag::from_bits_truncate(stat.st_mode) & SFlag::S_IFMT;
        if kind == SFlag::S_IFSOCK && taken.shared_around(&mount.target).is_none() {
            add_to_read_only(&mount.target)?;
            // In a directory of the host, a server can replace a stale socket, but not a file.
            if stays_inside(&mount.target).is_ok() {
                let _ = mknod(&mount.target, kind, Mode::S_IRUSR, 0);
            }
        }
        mount_point(&mount.target, kind == SFlag::S_IFDIR)?;
        attach(tree, &mount.target)?;
        if let Some(original) = original {
            populate(&original, &mount.target)?;
        }
        for (path, original) in &image_volumes {
            let around = taken.mounts.iter().rfind(|(it, _)| path.starts_with(&it.target));
            if around.is_some_and(|(around, _)| around == mount) {
                mount_point(path, true)?;
                original.iter().try_for_each(|original| populate(original, path))?;
            }
        }
        if let (true, Source::Volume { recursive, .. }) = (mount.read_only, &mount.source) {
            seal(tree, mount, *recursive, 0)?;
        }
    }
    for (target, tree) in &taken.files {
        // Managers refuse it by its name. A link of the image may lead there all the same.
        if let Some(mount) = taken.shared_around(target) {
            return Err(MountError::Shared {
                path: target.display().to_string(),
                mount: mount.target.display().to_string(),
            });
        }
        mount_point(target, false)?;
        attach(tree, target)?;
    }
    Ok(())
}

/// Creates a missing mount point in a read-only directory, such as the host's `/run`, without
/// writing there: a tmpfs covers the directory, and gets a mount of each of its entries. Overlayfs
/// would not do, because sockets do not work through it.
fn add_to_read_only(target: &Path) -> Result<(), MountError> {
    let is_read_only = |it: &&Path| access(*it, AccessFlags::W_OK) == Err(Errno::EROFS);
    let Some(directory) = target.parent().filter(is_read_only).filter(|_| !target.exists()) else {
        return Ok(());
    };
    let what = &format!("mount on {}", target.display());
    let directory = done(what, stays_inside(directory).and_then(|()| directory.canonicalize()))?;
    let (mut links, mut trees) = (Vec::new(), Vec::new());
    for entry in done(what, fs::read_dir(&directory))? {
        let path = done(what, entry)?.path();
        match fs::read_link(&path) {
            Ok(link) => links.push((link, path)),
            // The host may have deleted it meanwhile.
            Err(_) => trees.extend(bound(&path, true).map(|tree| (tree, path.is_dir(), path))),
        }
    }
    let source = Source::Tmpfs { size_bytes: 0, mode: 0o755, exec: false, owner: (0, 0) };
    tmpfs(&Mount { target: directory.clone(), read_only: false, source })?;
    for (tree, is_directory, path) in trees {
        mount_point(&path, is_directory)?;
        attach(&tree, &path)?;
    }
    for (link, path) in links.iter().filter(|(_, it)| it.file_name() != target.file_name()) {
        done(what, symlink(link, path))?;
    }
    mount_point(target, false)?;
    let cover = done(what, fs::File::open(directory))?;
    set(&cover.into(), "the socket's directory", false, libc::MOUNT_ATTR_RDONLY, 0)
}

/// The image's directory from which an empty volume is populated, if there is one.
fn original(mount: &Mount) -> Option<OwnedFd> {
    let Source::Volume { copy: true, .. } = mount.source else { return None };
    in_image(&mount.target)
}

fn in_image(directory: &Path) -> Option<OwnedFd> {
    let how = OpenHow::new().flags(OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC);
    // See `stays_inside`.
    openat2(AT_FDCWD, directory, how.resolve(ResolveFlag::RESOLVE_NO_MAGICLINKS)).ok()
}

fn populate(original: &OwnedFd, target: &Path) -> Result<(), MountError> {
    let from = PathBuf::from(format!("/proc/self/fd/{}", original.as_raw_fd()));
    done(&format!("copy {} to its volume", target.display()), populate_empty(&from, target))
}

impl Taken<'_> {
    /// The mount that a path lies in, if the host would see what is mounted there.
    pub(super) fn shared_around(&self, path: &Path) -> Option<&Mount> {
        let existing = path.ancestors().find_map(|directory| fs::canonicalize(directory).ok())?;
        let is_around = |mount: &&Mount| {
            matches!(mount.source, Source::Bind { propagation: Propagation::Shared, .. })
                && fs::canonicalize(&mount.target).is_ok_and(|target| existing.starts_with(target))
        };
        self.mounts.iter().map(|(mount, _)| *mount).find(is_around)
    }
}

/// A copy of the mount at `path`.
pub(super) fn bound(path: &Path, recursive: bool) -> Result<OwnedFd, MountError> {
    let what = || format!("bind-mount {}", path.display());
    let text = CString::new(path.as_os_str().as_bytes())
        .map_err(|error| MountError::Call { what: what(), source: error.into() })?;
    sys::open_tree(AT_FDCWD, &text, recursive)
        .map_err(|source| MountError::Call { what: what(), source })
}

/// A copy of a volume's mount, or of a directory inside it: links there cannot lead out of it.
fn volume(path: &Path, subpath: &Path, recursive: bool) -> Result<OwnedFd, MountError> {
    let what = format!("open volume {}", path.display());
    let flags = OFlag::O_PATH | OFlag::O_CLOEXEC;
    let mut directory = call(&what, open(path, flags | OFlag::O_DIRECTORY, Mode::empty()))?;
    if !subpath.as_os_str().is_empty() {
        directory = open_inside(&directory, subpath, OFlags::PATH, ResolveFlags::BENEATH).map_err(
            |errno| MountError::Subpath {
                path: subpath.display().to_string(),
                reason: reason(Errno::from_raw(errno.raw_os_error())),
            },
        )?;
    }
    sys::open_tree(directory.as_fd(), c"", recursive)
        .map_err(|source| MountError::Call { what, source })
}

fn reason(errno: Errno) -> &'static str {
    match errno {
        Errno::ENOENT => "no such file or directory",
        Errno::EXDEV => "it resolves to a path outside the volume",
        other => other.desc(),
    }
}

/// Such as the source of `/dev/urandom:/dev/random`. It can be written on a read-only mount, too.
fn is_standard_device(stat: &FileStat) -> bool {
    SFlag::from_bits_truncate(stat.st_mode) & SFlag::S_IFMT == SFlag::S_IFCHR
        && DEVICES.iter().any(|(_, major, minor)| stat.st_rdev == makedev(*major, *minor))
}

/// Gives a copy the flags that its mount is to have.
fn seal(tree: &OwnedFd, mount: &Mount, recursive: bool, kind: u64) -> Result<(), MountError> {
    let read_only = if mount.read_only { libc::MOUNT_ATTR_RDONLY } else { 0 };
    let name = mount.target.display().to_string();
    set(tree, &name, recursive, libc::MOUNT_ATTR_NODEV | read_only, kind)
}

pub(super) fn set(
    tree: &OwnedFd,
    name: &str,
    recursive: bool,
    flags: u64,
    kind: u64,
) -> Result<(), MountError> {
    let what = format!("set the flags of {name}");
    done(&what, sys::set_mount(tree.as_fd(), c"", recursive, flags, kind))
}

/// Mounts a copy at a path that is there.
pub(super) fn attach(tree: &OwnedFd, target: &Path) -> Result<(), MountError> {
    let what = format!("mount {}", target.display());
    let text = CString::new(target.as_os_str().as_bytes())
        .map_err(|error| MountError::Call { what: what.clone(), source: error.into() })?;
    done(&what, sys::move_mount(tree.as_fd(), &text))
}

fn tmpfs(wanted: &Mount) -> Result<(), MountError> {
    let Source::Tmpfs { size_bytes, mode, exec, owner: (uid, gid) } = wanted.source else {
        return Ok(());
    };
    let mut options = format!("mode={mode:o},uid={uid},gid={gid}");
    if size_bytes > 0 {
        options += &format!(",size={size_bytes}");
    }
    let mut flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    flags.set(MsFlags::MS_NOEXEC, !exec);
    if wanted.read_only {
        flags |= MsFlags::MS_RDONLY;
    }
    let what = format!("mount {}", wanted.target.display());
    let options = Some(options.as_str());
    call(&what, mount(Some("tmpfs"), &wanted.target, Some("tmpfs"), flags, options))
}

/// Refuses a path that leads through `/proc/PID/fd` and the like, as an image's own links may: this
/// process still has directories of the host open.
pub(super) fn stays_inside(path: &Path) -> io::Result<()> {
    let how = OpenHow::new().flags(OFlag::O_PATH | OFlag::O_CLOEXEC);
    let how = how.resolve(ResolveFlag::RESOLVE_NO_MAGICLINKS);
    // What is not there yet has its place in what is.
    let found = path.ancestors().map(|path| openat2(AT_FDCWD, path, how));
    match found.into_iter().find(|found| !matches!(found, Err(Errno::ENOENT))) {
        Some(Err(Errno::ELOOP)) => {
            Err(io::Error::other("it has a symlink loop, or a magic link of /proc"))
        }
        _ => Ok(()),
    }
}

/// Makes what a mount covers, where it is missing, as Docker does.
pub(super) fn mount_point(target: &Path, is_directory: bool) -> Result<(), MountError> {
    done(&format!("mount on {}", target.display()), stays_inside(target))?;
    if let Ok(there) = fs::metadata(target) {
        let path = target.display().to_string();
        let fits = there.is_dir() == is_directory;
        return if fits { Ok(()) } else { Err(MountError::Kind { path }) };
    }
    let what = format!("create {}", target.display());
    let mut builder = DirBuilder::new();
    builder.recursive(true).mode(0o755);
    if is_directory {
        return done(&what, builder.create(target));
    }
    if let Some(directory) = target.parent() {
        done(&what, builder.create(directory))?;
    }
    let file = OpenOptions::new().create_new(true).write(true).mode(0o644).open(target);
    done(&what, file.map(drop))
}

pub(super) fn done<T>(what: &str, result: io::Result<T>) -> Result<T, MountError> {
    result.map_err(|source| MountError::Call { what: what.to_owned(), source })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_mount_point_is_made() {
        let dir = tempfile::tempdir().unwrap();
        mount_point(&dir.path().join("a/b"), true).unwrap();
        mount_point(&dir.path().join("c/d"), false).unwrap();
        assert!(dir.path().join("a/b").is_dir() && dir.path().join("c/d").is_file());
        assert!(mount_point(&dir.path().join("c/d/e"), true).is_err());
    }
}
