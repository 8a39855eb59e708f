//! Fills an empty volume from the image, so that no task starts on a part of the files.
//!
//! The copy is made in a hidden directory of the volume, renamed when it is complete, and then
//! moved up. After a failure the next task repeats or finishes it. Only those directories are ever
//! deleted, and the state is in the volume itself, which other nodes may share.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, FileTimes};
use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, ErrorKind, Read as _, Seek as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt as _, chown, lchown, symlink};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use rustix::fs::{
    CWD, Dir, Mode, OFlags, SeekFrom, XattrFlags, getxattr, listxattr, renameat, seek, setxattr,
    syncfs,
};
use shoal_images::remove_tree;

/// Start of the name of an unfinished copy.
const COPYING: &str = ".shoal-copying-";
/// A complete copy, whose entries are being moved up.
const COPIED: &str = ".shoal-copied";
/// The attribute of a volume that names the owner and mode that it last got from an image.
const OWNED: &str = "user.shoal.owned";
/// Bytes of a file's extended attributes, and of their names: the kernel has no longer ones.
const ATTRIBUTES_MAX: usize = 64 << 10;

/// Gives an empty volume what the image has at its place.
pub(super) fn populate_empty(from: &Path, to: &Path) -> io::Result<()> {
    if is_empty(to)? {
        if is_empty(from)? {
            discard_unfinished(to)?;
            return own_once(from, to);
        }
        let staged = stage(from, to);
        discard_unfinished(to)?;
        // Otherwise this copy, or that of another node, is complete.
        if is_empty(to)? {
            return staged;
        }
    }
    if fs::symlink_metadata(to.join(COPIED)).is_ok_and(|found| found.is_dir()) {
        publish(from, to)?;
    }
    Ok(())
}

/// Gives a volume the owner and mode of the image's empty directory, unless it has had those
/// before: what a user has changed since then stays.
fn own_once(from: &Path, to: &Path) -> io::Result<()> {
    let like = fs::metadata(from)?;
    let wanted = format!("{}:{} {:o}", like.uid(), like.gid(), like.mode());
    let mut noted = [0; 64];
    if getxattr(to, OWNED, &mut noted[..]).is_ok_and(|it| noted[..it] == *wanted.as_bytes()) {
        return Ok(());
    }
    own(&like, from, to)?;
    // A file system without attributes gets the owner at every start, as in Docker.
    let _ = setxattr(to, OWNED, wanted.as_bytes(), XattrFlags::empty());
    Ok(())
}

fn stage(from: &Path, to: &Path) -> io::Result<()> {
    let staging = unfinished_name(to);
    fs::create_dir(&staging)?;
    let disk = fs::File::open(&staging)?;
    populate(from, &staging, &mut BTreeMap::new())?;
    syncfs(disk)?;
    if is_empty(to)? { fs::rename(staging, to.join(COPIED)) } else { Ok(()) }
}

/// Moves a complete copy up. What a task has put in the volume meanwhile stays.
fn publish(from: &Path, to: &Path) -> io::Result<()> {
    let like = fs::metadata(from)?;
    discard_unfinished(to)?;
    own(&like, from, to)?;
    let move_up = || {
        // By a handle, because a task could replace the directory with a link.
        let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let copied = rustix::fs::open(to.join(COPIED), flags, Mode::empty())?;
        for entry in Dir::read_from(&copied)?.collect::<Result<Vec<_>, _>>()? {
            let target = to.join(OsStr::from_bytes(entry.file_name().to_bytes()));
            if fs::symlink_metadata(&target).is_err() {
                unless_gone(renameat(&copied, entry.file_name(), CWD, target).map_err(Into::into))?;
            }
        }
        remove_tree(&to.join(COPIED))
    };
    unless_gone(move_up())?;
    fs::File::open(to)?.set_modified(like.modified()?)
}

fn discard_unfinished(volume: &Path) -> io::Result<()> {
    let entries: Vec<_> = fs::read_dir(volume)?.flatten().filter(is_unfinished).collect();
    entries.iter().try_for_each(|entry| {
        // Renamed first, so that a node that still writes it cannot declare it complete.
        let doomed = unfinished_name(volume);
        unless_gone(fs::rename(entry.path(), &doomed).and_then(|()| remove_tree(&doomed)))
    })
}

/// Another node may have done the same step.
fn unless_gone(step: io::Result<()>) -> io::Result<()> {
    step.or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

fn is_empty(directory: &Path) -> io::Result<bool> {
    Ok(fs::read_dir(directory)?.all(|entry| entry.is_ok_and(|it| is_unfinished(&it))))
}

fn is_unfinished(entry: &fs::DirEntry) -> bool {
    entry.file_name().as_bytes().starts_with(COPYING.as_bytes())
}

fn unfinished_name(volume: &Path) -> PathBuf {
    volume.join(format!("{COPYING}{:016x}", RandomState::new().hash_one(SystemTime::now())))
}

/// Copies directories, files and links, with all that belongs to them; the rest means nothing in a
/// volume.
///
/// * `known` - copies of files that have several names, by device and number.
fn populate(from: &Path, to: &Path, known: &mut BTreeMap<(u64, u64), PathBuf>) -> io::Result<()> {
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let (source, target) = (entry.path(), to.join(entry.file_name()));
        let metadata = entry.metadata()?;
        if metadata.is_symlink() {
            symlink(fs::read_link(&source)?, &target)?;
            lchown(&target, Some(metadata.uid()), Some(metadata.gid()))?;
        } else if metadata.is_dir() {
            fs::create_dir(&target)?;
            populate(&source, &target, known)?;
        } else if metadata.is_file() {
            let file = (metadata.dev(), metadata.ino());
            if let Some(copy) = known.get(&file) {
                fs::hard_link(copy, &target)?;
                continue;
            }
            copy(&source, &target)?;
            own(&metadata, &source, &target)?;
            if metadata.nlink() > 1 {
                known.insert(file, target);
            }
        }
    }
    own(&fs::metadata(from)?, from, to)
}

/// Copies what a file holds and leaves its holes: they may be larger than the disk.
fn copy(source: &Path, target: &Path) -> io::Result<()> {
    let (mut from, mut to) = (fs::File::open(source)?, fs::File::create_new(target)?);
    let (length, mut at) = (from.metadata()?.len(), 0);
    while at < length {
        let begin = match seek(&from, SeekFrom::Data(at)) {
            Ok(begin) => begin,
            // Nothing but a hole is left.
            Err(rustix::io::Errno::NXIO) => break,
            Err(errno) => return Err(errno.into()),
        };
        at = seek(&from, SeekFrom::Hole(begin))?;
        from.seek(io::SeekFrom::Start(begin))?;
        to.seek(io::SeekFrom::Start(begin))?;
        io::copy(&mut (&from).take(at - begin), &mut to)?;
    }
    to.set_len(length)
}

/// The owner first: changing it takes bits of the permissions away, and a file's capabilities. The
/// times last, since all else changes them.
fn own(like: &fs::Metadata, source: &Path, path: &Path) -> io::Result<()> {
    chown(path, Some(like.uid()), Some(like.gid()))?;
    fs::set_permissions(path, like.permissions())?;
    let mut names = vec![0; ATTRIBUTES_MAX];
    let length = listxattr(source, &mut names[..])?;
    for name in names[..length].split(|byte| *byte == 0).filter(|name| !name.is_empty()) {
        let mut value = vec![0; ATTRIBUTES_MAX];
        let length = getxattr(source, name, &mut value[..])?;
        match setxattr(path, name, &value[..length], XattrFlags::empty()) {
            // Of the overlay that the image lies on, or what the volume's disk does not know.
            Err(rustix::io::Errno::OPNOTSUPP | rustix::io::Errno::PERM) => {}
            set => set?,
        }
    }
    let time = |at: io::Result<SystemTime>| at.unwrap_or(SystemTime::UNIX_EPOCH);
    let times =
        FileTimes::new().set_accessed(time(like.accessed())).set_modified(time(like.modified()));
    fs::File::open(path)?.set_times(times)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{FileExt as _, PermissionsExt};

    use super::*;

    #[test]
    fn only_an_empty_volume_takes_over_what_the_image_has() {
        let dir = tempfile::tempdir().unwrap();
        let (image, volume) = (dir.path().join("image"), dir.path().join("volume"));
        fs::create_dir_all(image.join("deep")).unwrap();
        fs::create_dir(&volume).unwrap();
        fs::write(image.join("deep/file"), "text").unwrap();
        symlink("deep/file", image.join("link")).unwrap();
        fs::set_permissions(image.join("deep"), PermissionsExt::from_mode(0o711)).unwrap();
        fs::hard_link(image.join("deep/file"), image.join("same")).unwrap();
        let old = SystemTime::UNIX_EPOCH + std::time::Duration::from_secs(1_000_000_000);
        let file = fs::File::open(image.join("same")).unwrap();
        file.set_times(FileTimes::new().set_modified(old)).unwrap();
        setxattr(image.join("same"), "user.note", b"kept", XattrFlags::empty()).unwrap();
        let sparse = fs::File::create(image.join("sparse")).unwrap();
        sparse.set_len(1 << 40).unwrap();
        sparse.write_all_at(b"middle", 1 << 30).unwrap();
        populate_empty(&image, &volume).unwrap();
        let copy = fs::File::open(volume.join("sparse")).unwrap();
        let (mut middle, metadata) = ([0; 6], copy.metadata().unwrap());
        copy.read_exact_at(&mut middle, 1 << 30).unwrap();
        assert_eq!((&middle, metadata.len()), (b"middle", 1 << 40));
        assert!(metadata.blocks() < 1 << 10, "{} blocks are filled", metadata.blocks());
        let copy = fs::metadata(volume.join("same")).unwrap();
        assert_eq!((copy.nlink(), copy.modified().unwrap()), (2, old));
        let mut note = [0; 4];
        assert_eq!(getxattr(volume.join("same"), "user.note", &mut note[..]).unwrap(), 4);
        assert_eq!(fs::read_to_string(volume.join("link")).unwrap(), "text");
        assert_eq!(fs::metadata(volume.join("deep")).unwrap().mode() & 0o777, 0o711);
        fs::write(image.join("later"), "").unwrap();
        populate_empty(&image, &volume).unwrap();
        assert!(!volume.join("later").exists());
    }

    #[test]
    fn an_empty_volume_keeps_a_changed_mode_until_the_image_has_another() {
        let [image, volume] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let after_change = |changed: &Path, mode| {
            fs::set_permissions(changed, PermissionsExt::from_mode(mode)).unwrap();
            populate_empty(image.path(), volume.path()).unwrap();
            fs::metadata(&volume).unwrap().mode() & 0o777
        };
        assert_eq!(after_change(image.path(), 0o750), 0o750);
        assert_eq!(after_change(volume.path(), 0o777), 0o777);
        assert_eq!(after_change(image.path(), 0o700), 0o700);
    }

    #[test]
    fn an_interrupted_copy_is_repeated_or_finished_and_overwrites_nothing() {
        let directory = |files: &[(&str, &str)]| {
            let dir = tempfile::tempdir().unwrap();
            for (name, text) in files {
                let path = dir.path().join(name);
                fs::create_dir_all(path.parent().unwrap()).unwrap();
                fs::write(path, text).unwrap();
            }
            dir
        };
        let image = directory(&[("a", "one"), ("b", "two")]);
        let check = |left: &[_], expected: [&str; 2]| {
            let volume = directory(left);
            populate_empty(image.path(), volume.path()).unwrap();
            let read = |name| fs::read_to_string(volume.path().join(name)).unwrap();
            assert_eq!(["a", "b"].map(read), expected);
            assert_eq!(fs::read_dir(&volume).unwrap().count(), 2);
        };
        check(&[(".shoal-copying-1/a", "o")], ["one", "two"]);
        check(&[("a", "one"), (".shoal-copied/b", "two")], ["one", "two"]);
        check(&[("a", "one"), ("b", "mine"), (".shoal-copied/b", "two")], ["one", "mine"]);
    }

    #[test]
    fn a_failed_copy_leaves_the_volume_empty() {
        let dir = tempfile::tempdir().unwrap();
        // The image's deepest path is too long below the volume's directory.
        let long = format!("{}/", "x".repeat(200)).repeat(12);
        let (image, volume) = (dir.path().join("image"), dir.path().join(&long));
        fs::create_dir_all(image.join(long)).and_then(|()| fs::create_dir_all(&volume)).unwrap();
        populate_empty(&image, &volume).unwrap_err();
        assert_eq!(fs::read_dir(volume).unwrap().count(), 0);
    }
}
