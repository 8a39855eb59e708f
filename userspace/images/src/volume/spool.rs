//! Bytes that are written once and read once: in memory, or in a temporary file if they are many.
//!
//! A volume may be leaving a disk because that is full. The bytes then stay in memory, so that they
//! neither end the move nor take the last room from the task.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor, Read as _, Seek as _, Write};
use std::path::{Path, PathBuf};

use rustix::fs::statvfs;

/// The bytes that go to the file at a time.
const BATCH_BYTES: usize = if cfg!(test) { 1 << 10 } else { 32 << 20 };
/// The free space below which the file does not grow.
const FREE_BYTES_MIN: u64 = 1 << 30;

/// What has been written, from its start.
pub(super) type Spooled = Box<dyn BufRead + Send>;

pub(super) struct Spool {
    /// `None` once the disk has had no room.
    directory: Option<PathBuf>,
    file: Option<File>,
    /// The length of the batches that are whole in the file.
    file_bytes: u64,
    /// What follows them.
    rest: Vec<u8>,
}

impl Spool {
    pub(super) fn new(directory: &Path) -> Self {
        Self { directory: Some(directory.to_owned()), file: None, file_bytes: 0, rest: Vec::new() }
    }

    pub(super) fn finish(self) -> io::Result<Spooled> {
        let rest = Cursor::new(self.rest);
        let Some(mut file) = self.file else { return Ok(Box::new(rest)) };
        file.rewind()?;
        Ok(Box::new(BufReader::new(file).take(self.file_bytes).chain(rest)))
    }

    fn spill(&mut self, directory: &Path) -> io::Result<()> {
        let disk = statvfs(directory)?;
        if disk.f_bavail * disk.f_frsize < FREE_BYTES_MIN {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let file = match &mut self.file {
            Some(file) => file,
            None => self.file.insert(tempfile::tempfile_in(directory)?),
        };
        file.write_all(&self.rest)?;
        self.file_bytes += self.rest.len() as u64;
        self.rest.clear();
        Ok(())
    }
}

impl Write for Spool {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.rest.extend_from_slice(bytes);
        if let Some(directory) = self.directory.take_if(|_| self.rest.len() >= BATCH_BYTES) {
            self.directory = self.spill(&directory).is_ok().then_some(directory);
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_that_the_disk_does_not_take_stay_in_memory() {
        let (directory, mut read) = (tempfile::tempdir().unwrap(), Vec::new());
        let mut spool = Spool::new(directory.path());
        let [first, second] = [1, 2].map(|byte| vec![byte; BATCH_BYTES + 1]);
        spool.write_all(&first).unwrap();
        directory.close().unwrap();
        spool.write_all(&second).unwrap();
        assert_eq!((spool.file_bytes, &spool.rest), (first.len() as u64, &second));
        spool.finish().unwrap().read_to_end(&mut read).unwrap();
        assert_eq!(read, [first, second].concat());
    }
}
