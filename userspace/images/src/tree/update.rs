//! Applies the changes of one round of a move to the staged copy, with the guards of a layer.
//!
//! The changes come from another node, which may be compromised. Nobody else writes to the copy.

use std::fs::File;
use std::io::{self, BufRead, ErrorKind, Seek as _, SeekFrom};
use std::path::Path;

use rustix::fs::{FileType, Mode, OFlags, futimens, openat};

use super::volume::{Files, remove_attributes};
use super::{Place, UnpackError, own, shown, times};
use crate::archive::{Archive, ArchiveError, Entry, Kind};
use crate::budget::{Budget, ENTRY_BYTES, TooLarge};
use crate::bulk;

/// The room is measured again after so many bytes. Overwriting takes none, removing gives some
/// back, and other programs write to the disk, too.
const ALLOWANCE_MAX: u64 = 64 << 20;

/// Measures how many more bytes the disk may take.
pub type Room<'a> = &'a dyn Fn() -> io::Result<u64>;

/// One round's changes to a directory.
pub(crate) struct Update<'a> {
    files: Files<'a>,
    /// The regular file that blocks are written to.
    open: Option<(File, Entry)>,
    room: Room<'a>,
    /// What may be written before the room is measured again.
    allowance: u64,
}

impl<'a> Update<'a> {
    pub(crate) fn new(root: &Path, room: Room<'a>) -> Result<Self, UnpackError> {
        // No directory is ever implied, so the tree itself has nothing to charge.
        static NOTHING: Budget = Budget::new(0);
        Ok(Self { files: Files::new(root, &NOTHING)?, open: None, room, allowance: 0 })
    }

    /// Creates or replaces an entry. A directory keeps what is in it.
    ///
    /// * `patch` - a regular file keeps its content, too.
    pub(crate) fn put(&mut self, entry: Entry, patch: bool) -> Result<(), UnpackError> {
        self.close()?;
        let attributes = entry.attributes.iter().map(|(name, value)| name.len() + value.len());
        self.spend(ENTRY_BYTES + attributes.sum::<usize>() as u64)?;
        let failed = |source| UnpackError::Write { name: shown(&entry.path), source };
        if entry.kind == Kind::File {
            let place = self.place(&entry.path)?;
            let file = if patch { reopen(&place) } else { place.create() }.map_err(failed)?;
            file.set_len(entry.size).map_err(failed)?;
            self.open = Some((file, entry));
            return Ok(());
        }
        if entry.kind == Kind::Directory {
            let parts = self.files.go_to(&entry.path)?;
            // Without its default ACL, it passes nothing on to the entries that follow.
            let existing = match parts.is_empty() {
                true => self.files.tree.open(b"").ok(),
                false => self.place(&entry.path)?.open_directory().ok(),
            };
            existing.map_or(Ok(()), remove_attributes).map_err(failed)?;
        }
        self.files.put(entry, &mut Archive::new(io::empty()))
    }

    /// Writes the next `length` bytes of `input` into the file of the last entry.
    pub(crate) fn write(
        &mut self,
        (offset, length): (u64, u64),
        input: impl BufRead,
    ) -> Result<(), UnpackError> {
        // Even one byte takes a block of the disk, and a few may straddle two.
        self.spend(length + 2 * ENTRY_BYTES)?;
        let is_inside = |it: &&mut (File, Entry)| offset.saturating_add(length) <= it.1.size;
        let (file, entry) = self.open.as_mut().filter(is_inside).ok_or(ArchiveError::Damaged)?;
        let written =
            file.seek(SeekFrom::Start(offset)).and_then(|_| bulk::copy(input.take(length), file));
        written.map_err(|source| match source.kind() {
            ErrorKind::UnexpectedEof => ArchiveError::Truncated.into(),
            _ => UnpackError::Write { name: shown(&entry.path), source },
        })
    }

    /// Removes a file, or a directory with all that is in it.
    pub(crate) fn remove(&mut self, path: &[u8]) -> Result<(), UnpackError> {
        self.close()?;
        self.place(path)?.clear().map_err(|source| UnpackError::Write { name: shown(path), source })
    }

    pub(crate) fn finish(mut self) -> Result<(), UnpackError> {
        self.close()?;
        self.files.finish()
    }

    fn spend(&mut self, bytes: u64) -> Result<(), UnpackError> {
        if bytes > self.allowance {
            let room =
                (self.room)().map_err(|source| UnpackError::Write { name: "/".into(), source });
            self.allowance = room?.min(ALLOWANCE_MAX);
        }
        let limit = self.allowance;
        self.allowance = limit.checked_sub(bytes).ok_or(TooLarge { limit })?;
        Ok(())
    }

    /// Gives the open file its metadata, which each write would have changed.
    fn close(&mut self) -> Result<(), UnpackError> {
        let Some((file, mut entry)) = self.open.take() else { return Ok(()) };
        let attributes = std::mem::take(&mut entry.attributes);
        let owned = own(&file, &entry).and_then(|()| Ok(futimens(&file, &times(&entry))?));
        owned.map_err(|source| UnpackError::Write { name: shown(&entry.path), source })?;
        let parts = self.files.go_to(&entry.path)?;
        self.files.set_attributes(&parts, attributes).map(drop)
    }

    fn place(&mut self, path: &[u8]) -> Result<Place, UnpackError> {
        let parts = self.files.go_to(path)?;
        let (name, above) = parts.split_last().ok_or(ArchiveError::Damaged)?;
        let directory = self.files.tree.open(&above.join(&b'/'));
        let place = directory.and_then(|directory| Place::new(directory, name));
        place.map_err(|source| UnpackError::Write { name: shown(path), source })
    }
}

/// Opens a file of an earlier round. A device must never be opened in its place.
fn reopen(place: &Place) -> io::Result<File> {
    if place.kind() != Some(FileType::RegularFile) {
        return Err(io::Error::other("an earlier round has not sent this file"));
    }
    let flags = OFlags::WRONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let file = File::from(openat(&place.directory, &place.name, flags, Mode::empty())?);
    remove_attributes(&file).map(|()| file)
}
