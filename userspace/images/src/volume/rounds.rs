//! The two ends of a move, which copies a volume in rounds while its task runs.
//!
//! The first round sends everything, and each later one what has changed. After each, the target
//! scans its own copy as the source has scanned the volume, and the two digests verify the whole.

use std::fs::File;
use std::io::{self, BufRead, Write as _};
use std::path::{Path, PathBuf};

use prost::Message as _;
use rustix::fs::{FileType, syncfs};
use shoal_api::volume_change::Change;
use shoal_api::{VolumeBlocks, VolumeChange, VolumeEntry, VolumeRoundStart};

use super::format::{Labels, portable};
use super::output::{Output, Sink};
use super::scan::{Scanned, Scanner, Settled};
use super::survey::Survey;
use super::unpack::ImportError;
use crate::archive::{self, ArchiveError, Entry, Kind};
use crate::tree::UnpackError;
use crate::tree::update::{Room, Update};

/// The size limit of one change, and of the blocks that follow it.
const CHANGE_BYTES_MAX: u32 = 1 << 20;

/// The source's end.
pub struct Sender(Scanner);

/// A round that lacks only its end, without which the target does not accept it.
pub struct Round {
    output: Output,
    scanned: Scanned,
}

/// The target's end.
pub struct Receiver {
    /// The directory of the copy, which is empty at first.
    root: PathBuf,
    ledger_directory: PathBuf,
    scanner: Option<Scanner>,
}

/// A round that is on the target's disk.
#[derive(Debug)]
pub struct Received {
    /// The labels of the volume.
    pub labels: Labels,
    /// Whether the whole copy is what the source has read.
    pub is_verified: bool,
}

impl Sender {
    /// * `seed` - is random, so that nobody can prepare two blocks with one hash.
    /// * `ledger_directory` - has room for a temporary file of 0.2 % of the volume's size.
    #[must_use]
    pub fn new(seed: u64, ledger_directory: &Path) -> Self {
        Self(Scanner::new(seed, ledger_directory))
    }

    /// Sends what has changed below `root` since the last round. After an error, there is no next.
    ///
    /// * `first` - the volume's survey, in the first round.
    /// * `is_final` - no task writes any more, and no round follows.
    ///
    /// # Errors
    /// A file cannot be read, or `sink` fails.
    pub fn round(
        &mut self,
        root: &Path,
        labels: Labels,
        first: Option<&Survey>,
        is_final: bool,
        sink: Sink,
    ) -> io::Result<Round> {
        let (disk_bytes, seed) = (first.map_or(0, Survey::disk_bytes), self.0.seed());
        let mut output = Output::new(sink, None);
        let start = VolumeRoundStart { labels: portable(labels), disk_bytes, seed };
        write(&mut output, Change::Start(start), &[])?;
        let settled = if is_final { Settled::NEVER } else { Settled::after_sync(root)? };
        let scanned = self.0.scan(root, settled, &mut |it, data| write(&mut output, it, data))?;
        Ok(Round { output, scanned })
    }
}

impl Round {
    /// The state of the files as the round has found them.
    #[must_use]
    pub fn survey(&self) -> Survey {
        self.scanned.survey
    }

    /// Sends the digest.
    ///
    /// # Errors
    /// The sink fails.
    pub fn finish(mut self) -> io::Result<()> {
        write(&mut self.output, Change::Digest(self.scanned.digest), &[])?;
        self.output.flush()
    }
}

impl Receiver {
    /// * `root` - an empty directory that nobody else writes to.
    /// * `ledger_directory` - has room for a temporary file of 0.2 % of the volume's size.
    #[must_use]
    pub fn new(root: PathBuf, ledger_directory: PathBuf) -> Self {
        Self { root, ledger_directory, scanner: None }
    }

    /// Applies one round, syncs the copy, and reads back what has changed in it.
    ///
    /// # Errors
    /// The round is truncated or malformed, or does not fit in the room, or the disk fails.
    pub fn round(
        &mut self,
        mut input: impl BufRead,
        room: Room<'_>,
    ) -> Result<Received, ImportError> {
        let failed = |source| ImportError::Write(UnpackError::Write { name: "/".into(), source });
        // Opened first, so that the sync reports every failed write since.
        let disk = File::open(&self.root).map_err(failed)?;
        let Change::Start(VolumeRoundStart { labels, disk_bytes, seed }) = read(&mut input)? else {
            return Err(ArchiveError::Damaged.into());
        };
        let room_bytes = room().map_err(failed)?;
        if disk_bytes > room_bytes {
            return Err(ImportError::NoSpace { needed_bytes: disk_bytes, room_bytes });
        }
        let digest = apply(&mut input, &self.root, room)
            .map_err(|error| ImportError::of(error, room_bytes))?;
        if !input.fill_buf().map_err(archive::read)?.is_empty() {
            return Err(ArchiveError::Damaged.into());
        }
        let scanner =
            self.scanner.get_or_insert_with(|| Scanner::new(seed, &self.ledger_directory));
        let scanned = std::thread::scope(|scope| {
            let syncing = scope.spawn(|| syncfs(disk));
            let scanned = scanner.scan(&self.root, Settled::now(), &mut |_, _| Ok(()));
            syncing.join().expect("a system call does not panic")?;
            scanned
        });
        let is_verified = scanned.map_err(failed)?.digest == digest;
        Ok(Received { labels: portable(labels), is_verified })
    }
}

/// Applies changes up to the digest, and returns that.
fn apply(mut input: impl BufRead, root: &Path, room: Room<'_>) -> Result<u64, UnpackError> {
    let mut update = Update::new(root, room)?;
    loop {
        match read(&mut input)? {
            Change::Entry(entry) => {
                let patch = entry.patch;
                update.put(to_entry(entry)?, patch)?;
            }
            Change::Blocks(VolumeBlocks { offset, length: length @ ..=CHANGE_BYTES_MAX }) => {
                update.write((offset, length.into()), &mut input)?;
            }
            Change::Remove(path) => update.remove(&path)?,
            Change::Digest(digest) => return update.finish().map(|()| digest),
            Change::Start(_) | Change::Blocks(_) => return Err(ArchiveError::Damaged.into()),
        }
    }
}

fn to_entry(entry: VolumeEntry) -> Result<Entry, ArchiveError> {
    let kind = match FileType::from_raw_mode(entry.mode) {
        _ if entry.mode == 0 => Kind::HardLink,
        FileType::RegularFile => Kind::File,
        FileType::Directory => Kind::Directory,
        FileType::Symlink => Kind::Symlink,
        FileType::Fifo => Kind::Pipe,
        FileType::CharacterDevice => Kind::Character,
        FileType::BlockDevice => Kind::Block,
        FileType::Socket | FileType::Unknown => return Err(ArchiveError::Damaged),
    };
    Ok(Entry {
        path: entry.path,
        link: entry.link,
        kind,
        mode: entry.mode & 0o7777,
        uid: entry.uid,
        gid: entry.gid,
        modified: entry.modified_s,
        modified_ns: entry.modified_ns,
        size: entry.size,
        parts: None,
        device: (entry.device_major, entry.device_minor),
        attributes: entry.attributes.into_iter().collect(),
    })
}

pub(super) fn write(output: &mut impl io::Write, change: Change, data: &[u8]) -> io::Result<()> {
    let message = VolumeChange { change: Some(change) }.encode_to_vec();
    let length = u32::try_from(message.len()).map_err(io::Error::other)?;
    [&length.to_be_bytes(), &message[..], data].iter().try_for_each(|it| output.write_all(it))
}

fn read(mut input: impl BufRead) -> Result<Change, ArchiveError> {
    let mut length = [0; 4];
    input.read_exact(&mut length).map_err(archive::read)?;
    let length @ ..=CHANGE_BYTES_MAX = u32::from_be_bytes(length) else {
        return Err(ArchiveError::Note);
    };
    let mut message = vec![0; length as usize];
    input.read_exact(&mut message).map_err(archive::read)?;
    VolumeChange::decode(&*message).ok().and_then(|it| it.change).ok_or(ArchiveError::Damaged)
}
