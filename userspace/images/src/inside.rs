//! Opens what lies inside of a directory, wherever the links on the way lead.

use std::os::fd::{AsFd, OwnedFd};

use rustix::fs::{Mode, OFlags, ResolveFlags};
use rustix::io::{Errno, Result};
use rustix::path::Arg;

/// Searches before the host counts as too busy for one.
const TRIES: usize = 1_000;

/// Opens `path` below `directory`; `within` says what becomes of links that lead out: `BENEATH`
/// refuses them, `IN_ROOT` follows them as if the directory were the root.
///
/// The kernel breaks off at a `..` if anything on the host was renamed or mounted meanwhile, since
/// that may have moved the directory itself. The search then begins anew.
///
/// # Errors
/// The system refuses.
pub fn open_inside(
    directory: impl AsFd,
    path: impl Arg + Copy,
    flags: OFlags,
    within: ResolveFlags,
) -> Result<OwnedFd> {
    let resolve = within | ResolveFlags::NO_MAGICLINKS;
    let mut tries = 0;
    loop {
        tries += 1;
        match rustix::fs::openat2(&directory, path, flags | OFlags::CLOEXEC, Mode::empty(), resolve)
        {
            Err(Errno::AGAIN) if tries < TRIES => {}
            opened => return opened,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    #[test]
    fn directories_open_while_others_rename_files() {
        let dir = tempfile::tempdir_in("/dev/shm").unwrap();
        let root = dir.path().join("root");
        fs::create_dir(&root).unwrap();
        symlink("../..", root.join("up")).unwrap();
        let (one, other) = (dir.path().join("one"), dir.path().join("other"));
        fs::write(&one, "").unwrap();
        let root = fs::File::open(root).unwrap();
        let done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                while !done.load(Ordering::Relaxed) {
                    fs::rename(&one, &other).unwrap();
                    fs::rename(&other, &one).unwrap();
                }
            });
            let open = || open_inside(&root, "up/../up", OFlags::PATH, ResolveFlags::IN_ROOT);
            let failed = (0..50_000).find_map(|_| open().err());
            done.store(true, Ordering::Relaxed);
            assert_eq!(failed, None);
        });
    }
}
