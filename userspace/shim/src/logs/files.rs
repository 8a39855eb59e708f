//! The files of one task's output: `output.log` grows, `output.log.1` is the one before it, and so
//! on to the oldest. A full file may be compressed, and is `output.log.1.gz` then.
//!
//! Output that log shippers are to find lies elsewhere, and only there. `output.log` is a symbolic
//! link then, and the files are named after its target.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, symlink};
use std::path::{Path, PathBuf};

use flate2::{Compression, GzBuilder};
use serde::{Deserialize, Serialize};

/// The file that grows.
const OUTPUT: &str = "output.log";
/// Permission bits of the files; Docker's.
pub(crate) const MODE: u32 = 0o640;
/// No task may keep more; a search for the oldest file ends here.
pub const FILES_MAX: u32 = 1_000;

/// How much of a task's output is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// Bytes that a file may grow to.
    pub max_bytes: u64,
    /// Files, the growing one among them; 0 keeps nothing at all.
    pub max_files: u32,
}

impl Default for Limits {
    /// 20 MiB: what a service says too much must not fill the disk of its host.
    fn default() -> Self {
        Self { max_bytes: 10 << 20, max_files: 2 }
    }
}

/// Path of a file by its age; 0 is the one that grows.
pub fn path(dir: &Path, age: u32) -> PathBuf {
    let own = dir.join(OUTPUT);
    let growing = fs::read_link(&own).unwrap_or(own);
    if age == 0 { growing } else { growing.with_added_extension(age.to_string()) }
}

/// Path of the same file once it is compressed.
pub(super) fn compressed(path: &Path) -> PathBuf {
    path.with_added_extension("gz")
}

/// Has the output go to a file elsewhere, unless it has a place already.
pub(crate) fn redirect(dir: &Path, growing: &Path) -> io::Result<()> {
    match symlink(growing, dir.join(OUTPUT)) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        _ => Ok(()),
    }
}

/// Makes room for a new growing file: every file is one older, and the oldest goes.
///
/// # Errors
/// A file that cannot be renamed or removed.
pub fn rotate(dir: &Path, limits: Limits) -> io::Result<()> {
    if limits.max_files < 2 {
        return remove(&path(dir, 0));
    }
    let oldest = oldest(dir).unwrap_or(0).min(limits.max_files - 2);
    for age in (0..=oldest).rev() {
        let (from, to) = (path(dir, age), path(dir, age + 1));
        // What had that age goes, in either form.
        if rename(&from, &to)? {
            remove(&compressed(&to))?;
        } else if rename(&compressed(&from), &compressed(&to))? {
            remove(&to)?;
        }
    }
    Ok(())
}

/// Compresses the file that was full last. One of its two forms is whole at any time, and the new
/// one names the inode of the old, by which a reader knows where it was.
pub(crate) fn compress(dir: &Path) -> io::Result<()> {
    let plain = path(dir, 1);
    // Hidden from shippers that look for `*.log*`.
    let temporary = plain.with_file_name(".compressing");
    let write = || {
        let mut input = File::open(&plain)?;
        let mut options = OpenOptions::new();
        let output = options.write(true).create(true).truncate(true).mode(MODE).open(&temporary)?;
        let header = GzBuilder::new().comment(input.metadata()?.ino().to_string());
        let mut encoder = header.write(output, Compression::default());
        io::copy(&mut input, &mut encoder)?;
        encoder.finish()?;
        fs::rename(&temporary, compressed(&plain))
    };
    write().inspect_err(|_| drop(remove(&temporary)))?;
    remove(&plain)
}

/// Age of the oldest file; `None` when there is none.
pub fn oldest(dir: &Path) -> Option<u32> {
    let exists = |age: &u32| {
        let path = path(dir, *age);
        path.exists() || compressed(&path).exists()
    };
    (u32::from(!exists(&0))..FILES_MAX).take_while(exists).last()
}

/// `None` in the place of the error that there is no such file.
pub(super) fn found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// `false` if there is no such file.
fn rename(from: &Path, to: &Path) -> io::Result<bool> {
    Ok(found(fs::rename(from, to))?.is_some())
}

fn remove(path: &Path) -> io::Result<()> {
    found(fs::remove_file(path)).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_files_that_are_there_cost_a_rotation_time() {
        let dir = tempfile::tempdir().unwrap();
        let limits = Limits { max_bytes: 1, max_files: u32::MAX };
        for number in ["one", "two", "three"] {
            fs::write(path(dir.path(), 0), number).unwrap();
            rotate(dir.path(), limits).unwrap();
        }
        let text = |age| fs::read_to_string(path(dir.path(), age)).ok();
        let all = [text(0), text(1), text(2), text(3)];
        assert_eq!(all, [None, Some("three".into()), Some("two".into()), Some("one".into())]);
        rotate(dir.path(), Limits { max_files: 2, ..limits }).unwrap();
        assert_eq!(oldest(dir.path()), Some(3), "a rotation without a growing file moves nothing");
    }
}
