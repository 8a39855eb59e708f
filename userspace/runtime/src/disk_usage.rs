//! How much of a disk some directories take, and how much room is left on it.

use std::fs::{self, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::statvfs;

/// The disk is under pressure when less than its size divided by this is free.
pub const THRESHOLD_DIVISOR: u64 = 50;
/// Upper limit of that threshold.
pub const THRESHOLD_MAX: Usage = Usage { bytes: 1 << 30, files: 500_000 };
/// What `stat` counts blocks in, whatever the file system's are.
const BLOCK: u64 = 512;

/// Disk usage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// The size of the allocated blocks.
    pub bytes: u64,
    /// The number of files and directories.
    pub files: u64,
}

/// Bytes that all below a directory takes of its disk; 0 if there is no such directory.
pub fn bytes_below(directory: PathBuf) -> u64 {
    fs::metadata(&directory).map_or(0, |found| below(vec![directory], found.dev(), |_| true).bytes)
}

/// What all below some directories takes of a disk. Tasks nest directories as deep as they like: no
/// call per level.
///
/// * `counts` - selects the files that are added up.
pub fn below(
    mut directories: Vec<PathBuf>,
    disk: u64,
    counts: impl Fn(&Metadata) -> bool,
) -> Usage {
    let mut taken = Usage::default();
    while let Some(directory) = directories.pop() {
        // What goes away meanwhile, or has a path that is too long, does not count.
        for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
            let Ok(found) = entry.metadata() else { continue };
            if found.dev() != disk {
                continue;
            }
            if counts(&found) {
                taken.bytes += found.blocks() * BLOCK;
                taken.files += 1;
            }
            if found.is_dir() {
                directories.push(entry.path());
            }
        }
    }
    taken
}

/// Bytes that can be written to a directory's disk, with a margin before it comes under pressure.
pub(crate) fn room_bytes(directory: &Path) -> io::Result<u64> {
    let disk = statvfs(directory)?;
    let threshold = (disk.f_blocks * disk.f_frsize / THRESHOLD_DIVISOR).min(THRESHOLD_MAX.bytes);
    Ok((disk.f_bavail * disk.f_frsize).saturating_sub(2 * threshold))
}

/// Whether nothing is at a path, or an empty directory.
///
/// # Errors
/// The path cannot be examined.
pub fn is_vacant(path: &Path) -> io::Result<bool> {
    match fs::symlink_metadata(path) {
        Ok(found) => Ok(found.is_dir() && fs::read_dir(path)?.next().is_none()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(true),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_files_below_a_directory_count_however_deep() {
        let dir = tempfile::tempdir().unwrap();
        let deep = dir.path().join("a/".repeat(500));
        fs::create_dir_all(&deep).unwrap();
        let disk = fs::metadata(dir.path()).unwrap().dev();
        let taken = |disk| below(vec![dir.path().into()], disk, |_| true);
        let before = taken(disk);
        fs::write(deep.join("file"), vec![7; 1 << 20]).unwrap();
        let after = taken(disk);
        assert!(after.bytes >= before.bytes + (1 << 20));
        assert_eq!((before.files, after.files), (500, 501));
        assert_eq!(taken(disk + 1), Usage::default());
    }
}
