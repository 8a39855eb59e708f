//! The errors of reading an archive.

use std::io;

/// Most that one entry may say of the next one; as in Go's reader.
pub(super) const NOTE_MAX: u64 = 1 << 20;

/// Why an archive cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    /// It ends in the middle.
    #[error("it is truncated")]
    Truncated,
    /// A header is none.
    #[error("it is not a tar archive, or a corrupt one")]
    Damaged,
    /// What is said of an entry is too long.
    #[error("an entry's name or attributes are longer than {NOTE_MAX} bytes")]
    Note,
    /// The reader below failed.
    #[error(transparent)]
    Read(io::Error),
}

pub(crate) fn read(error: io::Error) -> ArchiveError {
    match error.kind() {
        io::ErrorKind::UnexpectedEof => ArchiveError::Truncated,
        _ => ArchiveError::Read(error),
    }
}
