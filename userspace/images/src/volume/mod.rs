//! A volume as a tar archive that verifies itself.
//!
//! The format is pax, with two additions that other readers ignore: a global header whose comment
//! is the manifest, and, after the end marker, a block with the SHA-256 of all that precedes it.
//! An archive with a manifest must have the digest. Any other must have its end marker.

mod format;
mod pack;
#[cfg(test)]
mod tests;
mod walk;

use std::io::Read;
use std::path::Path;

use tar::Header;

use self::format::{BLOCK, MANIFEST, Manifest, portable};
pub use self::format::{LABELS_MAX_BYTES, Labels};
pub use self::pack::{Packed, pack};
pub use self::walk::Survey;
use crate::archive::{self, Archive, ArchiveError};
use crate::budget::Budget;
use crate::digest::Hashing;
use crate::store::decompress;
use crate::tree::{self, UnpackError};

const MANIFEST_MAX: u64 = 1 << 20;

/// Why an archive does not become a volume.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// It is truncated or malformed.
    #[error("cannot read the archive: {0}")]
    Archive(#[from] ArchiveError),
    /// Its digest is wrong.
    #[error("the archive does not match its checksum: it was corrupted or edited after the export")]
    Checksum,
    /// It has no files, and no manifest that says that this is right.
    #[error(
        "the archive contains no files, so the volume was not changed: check the command that \
         created the archive"
    )]
    Empty,
    /// The disk is too small.
    #[error(
        "not enough disk space: the volume needs {} MiB or more, and {} MiB are available",
        .needed_bytes.div_ceil(1 << 20), .room_bytes >> 20
    )]
    NoSpace {
        /// As far as known.
        needed_bytes: u64,
        /// What the import may take.
        room_bytes: u64,
    },
    /// A name, or the target of a hard link, is not in the volume.
    #[error("the archive refers to {0:?}, which is outside of the volume")]
    Outside(String),
    /// The system refuses.
    #[error(transparent)]
    Write(UnpackError),
}

/// Unpacks a plain, gzip or zstd archive into an empty directory, and reads `input` to its end.
///
/// * `replaces` - the files will take the place of others. An archive of an empty directory, such
///   as the mount point of a missing disk, is then refused too, unless it is an export.
///
/// # Errors
/// See [`ImportError`]. The directory may then hold a part of the files.
pub fn unpack(
    mut input: impl Read + Send,
    root: &Path,
    room_bytes: u64,
    replaces: bool,
) -> Result<Labels, ImportError> {
    // A pipe may deliver less than the magic number at first.
    let magic = up_to(&mut input, BLOCK as u64)?;
    let mut input = decompress(magic.chain(input)).map_err(archive::read)?;
    let (head, manifest) = manifest(&mut input)?;
    let has_digest = manifest.is_some();
    let Manifest { labels, disk_bytes } = manifest.unwrap_or_default();
    if disk_bytes > room_bytes {
        return Err(ImportError::NoSpace { needed_bytes: disk_bytes, room_bytes });
    }
    let mut hashing = Hashing::new(head.chain(&mut input));
    let mut archive = Archive::new(&mut hashing);
    let unpacked = tree::volume::unpack(&mut archive, root, &Budget::new(room_bytes));
    let entries = unpacked.map_err(|error| match error {
        UnpackError::Archive(error) => error.into(),
        UnpackError::TooLarge(_) => {
            ImportError::NoSpace { needed_bytes: room_bytes + 1, room_bytes }
        }
        UnpackError::Outside { name } | UnpackError::Link { link: name, .. } => {
            ImportError::Outside(name)
        }
        error => ImportError::Write(error),
    })?;
    if !archive.is_terminated {
        return Err(ArchiveError::Truncated.into());
    }
    // The end marker's second block.
    up_to(&mut hashing, BLOCK as u64)?;
    let digest = hashing.finish();
    if has_digest {
        let mut trailer = [0; BLOCK];
        input.read_exact(&mut trailer).map_err(archive::read)?;
        if !trailer.starts_with(digest.as_str().as_bytes()) {
            return Err(ImportError::Checksum);
        }
    }
    Archive::new(input).finish()?;
    let is_blank = || root.read_dir().is_ok_and(|mut files| files.next().is_none());
    if !has_digest && (entries == 0 || (replaces && is_blank())) {
        return Err(ImportError::Empty);
    }
    Ok(portable(labels))
}

/// The first bytes of an archive, and the manifest if they hold one.
fn manifest(mut input: impl Read) -> Result<(Vec<u8>, Option<Manifest>), ArchiveError> {
    let mut header = Header::new_old();
    input.read_exact(header.as_mut_bytes()).map_err(archive::read)?;
    if !header.entry_type().is_pax_global_extensions() || header.path_bytes() != MANIFEST.as_bytes()
    {
        return Ok((header.as_bytes().to_vec(), None));
    }
    let size = header.entry_size().map_err(|_| ArchiveError::Damaged)?;
    let records = up_to(input, size.min(MANIFEST_MAX))?;
    let json = archive::first_value(&records).ok_or(ArchiveError::Damaged)?;
    let manifest = serde_json::from_slice(json).map_err(|_| ArchiveError::Damaged)?;
    Ok(([&header.as_bytes()[..], &records].concat(), Some(manifest)))
}

fn up_to(input: impl Read, length: u64) -> Result<Vec<u8>, ArchiveError> {
    let mut bytes = Vec::new();
    input.take(length).read_to_end(&mut bytes).map_err(archive::read)?;
    Ok(bytes)
}
