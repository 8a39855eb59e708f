//! Reads a volume's archive, or any other tar archive, into a directory.

use std::io::{BufRead, Read};
use std::path::Path;

use tar::Header;

use super::format::{BLOCK, Checksum, Labels, Manifest, portable};
use crate::archive::{self, Archive, ArchiveError};
use crate::budget::Budget;
use crate::bulk::Observed;
use crate::store::decompress;
use crate::tree::{self, UnpackError};

const MANIFEST_MAX: u64 = 1 << 20;

/// What the header of an export says.
type Exported = (Checksum, Manifest);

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

impl ImportError {
    pub(super) fn of(error: UnpackError, room_bytes: u64) -> Self {
        match error {
            UnpackError::Archive(error) => error.into(),
            UnpackError::TooLarge(_) => Self::NoSpace { needed_bytes: room_bytes + 1, room_bytes },
            UnpackError::Outside { name } | UnpackError::Link { link: name, .. } => {
                Self::Outside(name)
            }
            error => Self::Write(error),
        }
    }
}

/// Unpacks a plain, gzip or zstd archive into an empty directory, and reads `input` to its end.
///
/// * `replaces` - the files will take the place of others. An archive of an empty directory, such
///   as the mount point of a missing disk, is then refused too, unless it is an export.
///
/// # Errors
/// See [`ImportError`]. The directory may then hold a part of the files.
pub fn unpack(
    input: impl BufRead,
    root: &Path,
    room_bytes: u64,
    replaces: bool,
) -> Result<Labels, ImportError> {
    let mut input = decompress(input).map_err(archive::read)?;
    let (head, manifest) = manifest(&mut input)?;
    let (checksum, manifest) = manifest.unzip();
    let Manifest { labels, disk_bytes } = manifest.unwrap_or_default();
    if disk_bytes > room_bytes {
        return Err(ImportError::NoSpace { needed_bytes: disk_bytes, room_bytes });
    }
    let mut hasher = checksum.map(Checksum::hasher);
    let hash = |bytes: &[u8]| hasher.iter_mut().for_each(|hasher| hasher.update(bytes));
    let mut hashing = Observed(head.chain(&mut input), hash);
    let mut archive = Archive::new(&mut hashing);
    let unpacked = tree::volume::unpack(&mut archive, root, &Budget::new(room_bytes));
    let entries = unpacked.map_err(|error| ImportError::of(error, room_bytes))?;
    if !archive.is_terminated {
        return Err(ArchiveError::Truncated.into());
    }
    // The end marker's second block.
    up_to(&mut hashing, BLOCK as u64)?;
    if let Some(hasher) = hasher {
        let mut trailer = [0; BLOCK];
        input.read_exact(&mut trailer).map_err(archive::read)?;
        if !trailer.starts_with(hasher.finish().as_bytes()) {
            return Err(ImportError::Checksum);
        }
    }
    Archive::new(input).finish()?;
    let is_blank = || root.read_dir().is_ok_and(|mut files| files.next().is_none());
    if checksum.is_none() && (entries == 0 || (replaces && is_blank())) {
        return Err(ImportError::Empty);
    }
    Ok(portable(labels))
}

/// The first bytes of an archive, and the manifest if they hold one.
fn manifest(mut input: impl Read) -> Result<(Vec<u8>, Option<Exported>), ArchiveError> {
    let mut header = Header::new_old();
    input.read_exact(header.as_mut_bytes()).map_err(archive::read)?;
    let named =
        Checksum::ALL.into_iter().find(|it| header.path_bytes() == it.manifest_name().as_bytes());
    let Some(checksum) = named.filter(|_| header.entry_type().is_pax_global_extensions()) else {
        return Ok((header.as_bytes().to_vec(), None));
    };
    let size = header.entry_size().map_err(|_| ArchiveError::Damaged)?;
    let records = up_to(input, size.min(MANIFEST_MAX))?;
    let json = archive::first_value(&records).ok_or(ArchiveError::Damaged)?;
    let manifest = serde_json::from_slice(json).map_err(|_| ArchiveError::Damaged)?;
    Ok(([&header.as_bytes()[..], &records].concat(), Some((checksum, manifest))))
}

fn up_to(input: impl Read, length: u64) -> Result<Vec<u8>, ArchiveError> {
    let mut bytes = Vec::new();
    input.take(length).read_to_end(&mut bytes).map_err(archive::read)?;
    Ok(bytes)
}
