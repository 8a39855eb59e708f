//! Room that the log keeps for itself on a disk that others fill.
//!
//! The disk gives the log's file more blocks than the file is long, and no one else can take them.
//! So a manager on a full disk still votes, and the cluster still takes the writes by which it gets
//! rid of what fills its disks.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::fs::{FallocateFlags, fallocate, fstatvfs};
use tracing::debug;

/// Bytes beyond the file's end: some thousand writes.
pub(super) const BYTES: u64 = 8 << 20;
/// Bytes that must be free: on a small disk the reserve would be in the way itself.
const PLENTY: u64 = 4 * BYTES;
/// What `stat` counts blocks in, whatever the file system's are.
const BLOCK: u64 = 512;

/// The blocks of one file.
#[derive(Debug)]
pub(super) struct Reserve {
    file: File,
    /// This file system gives no blocks ahead.
    impossible: AtomicBool,
}

impl Reserve {
    /// * `file` - another handle of the log's.
    pub(super) fn of(file: File) -> Self {
        Self { file, impossible: AtomicBool::new(false) }
    }

    /// Fills the reserve up where there is plenty of room. Costs a look at the file while it is
    /// full.
    pub(super) fn keep(&self) {
        if self.impossible.load(Ordering::Relaxed) {
            return;
        }
        match self.fill() {
            Err(error) if error.kind() != io::ErrorKind::StorageFull => {
                debug!(%error, "cannot reserve disk space for the Raft log");
                self.impossible.store(true, Ordering::Relaxed);
            }
            _ => {}
        }
    }

    /// Changes the file's length by `set_len`. A file that gets shorter loses its reserve, so it
    /// takes that back at once, however little room there is: soon others would have it.
    pub(super) fn outlast(&self, set_len: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let before = self.file.metadata()?;
        set_len()?;
        let (held, len) = (before.blocks() * BLOCK, self.file.metadata()?.len());
        if len < before.len() && held > before.len() {
            // Without it the log works all the same.
            let _ = fallocate(&self.file, FallocateFlags::KEEP_SIZE, 0, held.min(len + BYTES));
        }
        Ok(())
    }

    fn fill(&self) -> io::Result<()> {
        let file = self.file.metadata()?;
        let wanted = file.len() + BYTES;
        if file.blocks() * BLOCK >= wanted {
            return Ok(());
        }
        let disk = fstatvfs(&self.file)?;
        if disk.f_bavail.saturating_mul(disk.f_frsize) < PLENTY {
            return Ok(());
        }
        Ok(fallocate(&self.file, FallocateFlags::KEEP_SIZE, 0, wanted)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_gets_shorter_keeps_its_reserve_and_gets_none_that_it_had_not() {
        let file = tempfile::tempfile().unwrap();
        let reserve = Reserve::of(file.try_clone().unwrap());
        let shorten = |len| {
            reserve.outlast(|| file.set_len(len)).unwrap();
            file.metadata().unwrap().blocks() * BLOCK
        };
        file.set_len(2 << 20).unwrap();
        assert_eq!(shorten(1 << 20), 0);
        reserve.keep();
        assert!(shorten(1 << 16) >= (1 << 16) + BYTES);
    }
}
