//! Location of the log's file, and its rewrite after a failed flush.
//!
//! A flush that failed must not be repeated: the system may have dropped what it could not write,
//! shows it as written nevertheless, and says yes to the next flush. After one, nothing that is
//! read back from the file counts; the log is written whole into another file, which then takes its
//! place. A write that was refused, as on a full disk, leaves no such doubt.
//!
//! A process that was killed cannot tell whether its last flush failed. So a file that was not
//! closed in order is written anew, too, before anything that is read of it counts as stored.

use std::fs::OpenOptions;
use std::io;
use std::ops::Bound;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use redb::backends::FileBackend;
use redb::{BackendError, Database, RepairSession, StorageBackend};

use super::reserve::Reserve;
use crate::storage::files::{self, Disk, Os};

/// Where a log's file lies; tests put a failing disk there.
pub trait Place: Send {
    /// Opens the file.
    ///
    /// # Errors
    /// There is none, it is in use or none of ours, or the disk refused.
    fn open(&self) -> Result<Database, redb::Error>;

    /// An empty file beside it.
    ///
    /// # Errors
    /// The disk refused.
    fn fresh(&self) -> Result<Database, redb::Error>;

    /// Puts the file of [`Place::fresh`], which is closed by now, into the place of the other.
    ///
    /// # Errors
    /// The disk refused.
    fn replace(&self) -> io::Result<()>;

    /// Whether a flush of the file has failed.
    fn is_doubtful(&self) -> bool;

    /// Whether the file had not been closed in order when it was opened.
    fn was_left_open(&self) -> bool;
}

/// A file of the operating system.
pub struct OsPlace {
    path: PathBuf,
    doubtful: Arc<AtomicBool>,
    left_open: Arc<AtomicBool>,
}

impl OsPlace {
    /// The file at `path`.
    pub fn new(path: &Path) -> Self {
        Self { path: path.into(), doubtful: Arc::default(), left_open: Arc::default() }
    }
}

impl Place for OsPlace {
    fn open(&self) -> Result<Database, redb::Error> {
        let file = OpenOptions::new().read(true).write(true).open(&self.path)?;
        if file.metadata()?.len() == 0 {
            // It would be made a new database.
            return Err(io::Error::new(io::ErrorKind::InvalidData, "an empty file").into());
        }
        let reserve = Reserve::of(file.try_clone()?);
        let file = FileBackend::new(file);
        let watched = Watched { file, doubtful: self.doubtful.clone(), reserve };
        let left_open = self.left_open.clone();
        // redb repairs what was not closed, and nothing else.
        let repairs = move |_: &mut RepairSession| left_open.store(true, Ordering::SeqCst);
        Ok(Database::builder().set_repair_callback(repairs).create_with_backend(watched)?)
    }

    fn fresh(&self) -> Result<Database, redb::Error> {
        create(&files::beside(&self.path))
    }

    fn replace(&self) -> io::Result<()> {
        Os.rename(&files::beside(&self.path), &self.path)?;
        Os.sync_directory(self.path.parent().expect("a log lies in a directory"))?;
        self.doubtful.store(false, Ordering::SeqCst);
        Ok(())
    }

    fn is_doubtful(&self) -> bool {
        self.doubtful.load(Ordering::SeqCst)
    }

    fn was_left_open(&self) -> bool {
        self.left_open.load(Ordering::SeqCst)
    }
}

/// A new database in the place of any other file. Only its owner can read it.
///
/// # Errors
/// The disk refused.
pub fn create(path: &Path) -> Result<Database, redb::Error> {
    Os.remove(path)?;
    let file = OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).open(path)?;
    Ok(Database::builder().create_with_backend(FileBackend::new(file))?)
}

/// A file that remembers whether a flush has failed, and keeps room for what comes next.
#[derive(Debug)]
struct Watched {
    file: FileBackend,
    doubtful: Arc<AtomicBool>,
    reserve: Reserve,
}

impl StorageBackend for Watched {
    fn len(&self) -> Result<u64, BackendError> {
        self.file.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.file.read(offset, out)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        Ok(self.reserve.outlast(|| Ok(self.file.set_len(len)?))?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.file.sync_data().inspect_err(|_| self.doubtful.store(true, Ordering::SeqCst))?;
        self.reserve.keep();
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.file.write(offset, data)
    }

    fn close(&self) -> Result<(), BackendError> {
        self.file.close()
    }

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.file.try_lock_range(start, end)
    }

    fn try_lock_shared_range(
        &self,
        start: Bound<u64>,
        end: Bound<u64>,
    ) -> Result<bool, BackendError> {
        self.file.try_lock_shared_range(start, end)
    }

    fn lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.lock_range(start, end)
    }

    fn lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.lock_shared_range(start, end)
    }

    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.unlock_range(start, end)
    }

    fn query_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.file.query_lock_range(start, end)
    }
}
