//! Removes what images and tasks wrote, however deep its directories are.
//!
//! `std::fs::remove_dir_all` calls itself once for each level, so whoever may make directories may
//! make enough of them to overflow its caller's stack. Here, directories below a few levels are
//! moved up before they are emptied: stack, descriptors and the lengths of paths stay bounded.

use std::ffi::CStr;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use rustix::fs::{AtFlags, CWD, Dir, Mode, OFlags, ResolveFlags};
use rustix::io::Errno;
use rustix::path::Arg;

/// Levels of directories that are emptied where they are.
const LEVELS: usize = 16;

/// Removes a file, or a directory with all that is in it. What is not there is removed.
///
/// # Errors
/// The system refuses, or something is mounted in the directory: that stays as it is.
pub fn remove_tree(path: &Path) -> io::Result<()> {
    remove_tree_at(CWD, path)
}

/// The same for a name in a directory.
pub(crate) fn remove_tree_at(directory: impl AsFd, name: impl Arg + Copy) -> io::Result<()> {
    match rustix::fs::unlinkat(&directory, name, AtFlags::empty()) {
        Err(Errno::ISDIR) => {}
        Err(Errno::NOENT) => return Ok(()),
        removed => return Ok(removed?),
    }
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let top = rustix::fs::openat(&directory, name, flags, Mode::empty())?;
    let mut removal = Removal { top, moved: 0 };
    loop {
        let before = removal.moved;
        removal.empty(&removal.top.try_clone()?, LEVELS)?;
        match rustix::fs::unlinkat(&directory, name, AtFlags::REMOVEDIR) {
            // A listing need not show what was moved up while it was read.
            Err(Errno::NOTEMPTY) if removal.moved > before => {}
            removed => return Ok(removed?),
        }
    }
}

struct Removal {
    /// The directory that is removed with all below it.
    top: OwnedFd,
    /// Directories that were moved there; the last one's name.
    moved: u64,
}

impl Removal {
    fn empty(&mut self, directory: &OwnedFd, levels: usize) -> io::Result<()> {
        for entry in Dir::read_from(directory)? {
            let entry = entry?;
            let name = entry.file_name();
            if matches!(name.to_bytes(), b"." | b"..") {
                continue;
            }
            match rustix::fs::unlinkat(directory, name, AtFlags::empty()) {
                Err(Errno::ISDIR) => {}
                Ok(()) | Err(Errno::NOENT) => continue,
                Err(errno) => return Err(errno.into()),
            }
            if levels == 0 {
                self.move_up(directory, name)?;
                continue;
            }
            let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            let resolve = ResolveFlags::NO_XDEV;
            let below = rustix::fs::openat2(directory, name, flags, Mode::empty(), resolve)?;
            self.empty(&below, levels - 1)?;
            rustix::fs::unlinkat(directory, name, AtFlags::REMOVEDIR)?;
        }
        Ok(())
    }

    fn move_up(&mut self, directory: &OwnedFd, name: &CStr) -> io::Result<()> {
        loop {
            self.moved += 1;
            match rustix::fs::renameat(directory, name, &self.top, self.moved.to_string()) {
                // Something has this name already.
                Err(Errno::NOTEMPTY | Errno::EXIST | Errno::NOTDIR) => {}
                moved => return Ok(moved?),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    /// Makes directories called `name` in each other.
    fn nest(top: &Path, name: &str, levels: usize) {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let mut directory = rustix::fs::open(top, flags, Mode::empty()).unwrap();
        for _ in 0..levels {
            rustix::fs::mkdirat(&directory, name, Mode::RWXU).unwrap();
            directory = rustix::fs::openat(&directory, name, flags, Mode::empty()).unwrap();
        }
        let flags = OFlags::CREATE | OFlags::WRONLY | OFlags::CLOEXEC;
        rustix::fs::openat(&directory, "file", flags, Mode::RUSR).unwrap();
    }

    #[test]
    fn a_hundred_thousand_directories_in_each_other_are_removed_with_little_stack() {
        // In memory: some disks take a millisecond for each directory.
        let dir = tempfile::tempdir_in("/dev/shm").unwrap();
        let tree = dir.path().join("tree");
        fs::create_dir(&tree).unwrap();
        nest(&tree, "1", 100_000);
        nest(&tree, "other", 40);
        let remove = move || remove_tree(&tree);
        let thread = std::thread::Builder::new().stack_size(128 << 10).spawn(remove).unwrap();
        thread.join().unwrap().unwrap();
        assert_eq!(dir.path().read_dir().unwrap().count(), 0);
    }

    #[test]
    fn what_a_link_leads_to_stays() {
        let dir = tempfile::tempdir().unwrap();
        let (tree, kept) = (dir.path().join("tree"), dir.path().join("kept"));
        fs::create_dir(&tree).unwrap();
        fs::create_dir(&kept).unwrap();
        fs::write(kept.join("file"), "text").unwrap();
        symlink(&kept, tree.join("link")).unwrap();
        remove_tree(&tree).unwrap();
        symlink(&kept, &tree).unwrap();
        remove_tree(&tree).unwrap();
        remove_tree(&tree).unwrap();
        assert_eq!(fs::read_to_string(kept.join("file")).unwrap(), "text");
        assert_eq!(dir.path().read_dir().unwrap().count(), 1);
    }
}
