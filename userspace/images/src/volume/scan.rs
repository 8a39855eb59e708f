//! Compares a directory with the ledger of the round before, and reports what has changed.
//!
//! The new ledger describes exactly what was reported, also of a file that a task wrote to while it
//! was read. Whoever applies the changes of all rounds therefore has a copy with the same digest.

use std::fs::File;
use std::hash::Hasher as _;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use prost::Message as _;
use rustix::fs::{FileType, SeekFrom, Statx, fstatfs, seek, syncfs};
use shoal_api::bulk::PIECE_BYTES;
use shoal_api::volume_change::Change;
use shoal_api::{VolumeBlocks, VolumeEntry};
use twox_hash::XxHash3_64;

use super::extents::{parts, read_padded};
use super::ledger::{Block, Line, Reader, Writer};
use super::survey::{Survey, Surveying};
use super::walk::{Described, Found, HardLinks, kind, walk};

/// The unit in which content is compared: a page of most databases.
const BLOCK_BYTES: usize = 8 << 10;
/// How old a change time must be before it is relied on. The clock of a file system may be as
/// coarse as one second, and a write sets the time before it copies its data.
const SETTLING_TIME: Duration = Duration::from_secs(2);
/// The magic numbers of ext4, XFS and Btrfs. They set the change time also at the first write to a
/// clean page of a memory map, which tmpfs, for one, does not.
const TIMESTAMPS_ALL_WRITES: [u32; 3] = [0xef53, 0x5846_5342, 0x9123_683e];

/// Takes a change, and the bytes that follow it.
pub(super) type Report<'a> = &'a mut dyn FnMut(Change, &[u8]) -> io::Result<()>;

/// What one side of a move remembers between rounds.
pub(super) struct Scanner {
    seed: u64,
    ledger_directory: PathBuf,
    ledger: Option<Reader>,
}

/// The result of a scan.
pub(super) struct Scanned {
    /// Covers all names, content and metadata, apart from times and holes, which depend on the file
    /// system.
    pub(super) digest: u64,
    pub(super) survey: Survey,
}

/// A time before which a file's last change must lie, for an equal change time in a later round to
/// mean equal content.
#[derive(Clone, Copy)]
pub(super) struct Settled {
    before: Option<Duration>,
    /// A direct write of a task may be under way during a read, and nothing waits for one. A
    /// version then counts only when two rounds have read the file with it.
    has_other_writers: bool,
}

struct Scan<'a> {
    seed: u64,
    settled: Settled,
    old: Reader,
    new: Writer,
    digest: XxHash3_64,
    /// The hash of a block of zeros.
    zeros: u64,
    links: HardLinks,
    /// The directories around the current path. Each has its entry until that has been reported.
    ancestors: Vec<(PathBuf, Option<VolumeEntry>)>,
    report: Report<'a>,
}

impl Settled {
    /// No file is relied on.
    pub(super) const NEVER: Self = Self { before: None, has_other_writers: true };

    /// For a directory that only this process writes to.
    pub(super) fn now() -> Self {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).ok();
        Self {
            before: now.and_then(|now| now.checked_sub(SETTLING_TIME)),
            has_other_writers: false,
        }
    }

    /// For a directory that a task writes to. A page that is dirty in a memory map can change
    /// without a trace, so all pages are written out first.
    pub(super) fn after_sync(root: &Path) -> io::Result<Self> {
        let (root, settled) = (File::open(root)?, Self { has_other_writers: true, ..Self::now() });
        let magic = fstatfs(&root)?.f_type;
        let is_reliable = TIMESTAMPS_ALL_WRITES.iter().any(|known| i64::from(*known) == magic);
        // The error may be about another program's file.
        Ok(if is_reliable && syncfs(root).is_ok() { settled } else { Self::NEVER })
    }

    fn includes(self, stat: &Statx) -> bool {
        let changed = u64::try_from(stat.stx_ctime.tv_sec).unwrap_or(u64::MAX);
        self.before.is_some_and(|settled| Duration::new(changed, stat.stx_ctime.tv_nsec) < settled)
    }
}

impl Scanner {
    pub(super) fn new(seed: u64, ledger_directory: &Path) -> Self {
        Self { seed, ledger_directory: ledger_directory.to_owned(), ledger: None }
    }

    pub(super) fn seed(&self) -> u64 {
        self.seed
    }

    /// Reports what has changed since the last scan; at the first, everything.
    pub(super) fn scan(
        &mut self,
        root: &Path,
        settled: Settled,
        report: Report<'_>,
    ) -> io::Result<Scanned> {
        let (seed, empty) = (self.seed, || Writer::new(&self.ledger_directory));
        let mut scan = Scan {
            seed,
            settled,
            old: self.ledger.take().map_or_else(|| empty().finish(), Ok)?,
            new: empty(),
            digest: XxHash3_64::with_seed(seed),
            zeros: XxHash3_64::oneshot_with_seed(seed, &[0; BLOCK_BYTES]),
            links: HardLinks::default(),
            ancestors: Vec::new(),
            report,
        };
        let (mut surveying, mut buffer) = (Surveying::default(), vec![0; PIECE_BYTES]);
        walk(root, |found| {
            let Some(stat) = found.stat()? else { return Ok(()) };
            surveying.add(&stat);
            scan.visit(found, &stat, &mut buffer)
        })?;
        scan.remove_before(None)?;
        self.ledger = Some(scan.new.finish()?);
        Ok(Scanned { digest: scan.digest.finish(), survey: surveying.finish() })
    }
}

impl Scan<'_> {
    fn visit(&mut self, found: &Found<'_>, stat: &Statx, buffer: &mut [u8]) -> io::Result<()> {
        self.remove_before(Some(found.path))?;
        self.go_to(found.path);
        let old = self.old.line.clone().filter(|line| line.path == found.path);
        let is_known = old.is_some();
        let is_same_file =
            |old: &&Line| old.is_confirmed && old.version == Some(self.version(stat));
        if let Some(link) = self.links.first_path(stat) {
            // It is always reported, because its first name may have been replaced.
            let entry = VolumeEntry { path: bytes(found.path), link, ..VolumeEntry::default() };
            self.begin_line(&self.line(found.path, &entry))?;
            self.report(Change::Entry(entry))?;
        } else if let Some(line) = old.as_ref().filter(is_same_file) {
            self.links.note(found, stat);
            self.begin_line(line)?;
            while let Some(block) = self.old.take_block_before(u64::MAX)? {
                self.record(block)?;
            }
        } else {
            let Some(described) = found.describe()? else { return Ok(()) };
            self.links.note(found, &described.stat);
            self.compare(found.path, described, old, buffer)?;
        }
        self.new.end_line()?;
        if is_known { self.old.next_line() } else { Ok(()) }
    }

    /// Reports a file if it differs from its old line, and begins its new one.
    fn compare(
        &mut self,
        path: &Path,
        Described { stat, content, link, attributes }: Described,
        old: Option<Line>,
        buffer: &mut [u8],
    ) -> io::Result<()> {
        let entry = VolumeEntry {
            path: bytes(path),
            mode: stat.stx_mode.into(),
            uid: stat.stx_uid,
            gid: stat.stx_gid,
            modified_s: stat.stx_mtime.tv_sec,
            modified_ns: stat.stx_mtime.tv_nsec,
            size: if content.is_some() { stat.stx_size } else { 0 },
            link,
            device_major: stat.stx_rdev_major,
            device_minor: stat.stx_rdev_minor,
            attributes: attributes.into_iter().collect(),
            patch: false,
        };
        let line = self.line(path, &entry);
        if let Some(file) = content {
            let version = self.settled.includes(&stat).then(|| self.version(&stat));
            let is_confirmed = !self.settled.has_other_writers
                || old.as_ref().is_some_and(|old| old.version == version);
            self.begin_line(&Line { has_content: true, version, is_confirmed, ..line })?;
            let patch = old.is_some_and(|old| old.has_content);
            self.report(Change::Entry(VolumeEntry { patch, ..entry }))?;
            return self.compare_content(&file, &stat, patch, buffer);
        }
        let version = Some(self.hash(&entry.encode_to_vec()));
        self.begin_line(&Line { version, ..line })?;
        let is_same = old.is_some_and(|old| old.version == version);
        if kind(&stat) == FileType::Directory {
            self.ancestors.push((path.to_owned(), Some(entry)));
            return if is_same { Ok(()) } else { self.report_ancestors() };
        }
        if is_same { Ok(()) } else { self.report(Change::Entry(entry)) }
    }

    /// Reports the blocks that the old line does not have.
    ///
    /// * `patch` - the current line of the old ledger is this file's.
    fn compare_content(
        &mut self,
        file: &File,
        stat: &Statx,
        patch: bool,
        buffer: &mut [u8],
    ) -> io::Result<()> {
        const BLOCK: u64 = BLOCK_BYTES as u64;
        let size = stat.stx_size;
        // This takes the inode's lock, and so waits for a write that has already set the time.
        let _ = seek(file, SeekFrom::Data(0));
        let mut offset = 0;
        for part in parts(file, stat)? {
            offset = offset.max(part.offset / BLOCK * BLOCK);
            let end = (part.offset + part.length).next_multiple_of(BLOCK).min(size);
            while offset < end {
                let length = usize::try_from(end - offset).unwrap_or(usize::MAX).min(buffer.len());
                let padded = &mut buffer[..length.next_multiple_of(BLOCK_BYTES)];
                read_padded(file, &mut padded[..length], offset)?;
                padded[length..].fill(0);
                let first = offset / BLOCK;
                self.zero_old_blocks(patch.then_some(first), size)?;
                let mut changed = Vec::new();
                for (index, bytes) in (first..).zip(padded.chunks(BLOCK_BYTES)) {
                    let hash = self.hash(bytes);
                    let old = if patch { self.old.take_block_before(index + 1)? } else { None };
                    changed.push(old.is_none_or(|old| old.hash != hash));
                    self.record(Block { index, hash })?;
                }
                let mut start = 0;
                for run in changed.chunk_by(PartialEq::eq) {
                    let stop = length.min(start + run.len() * BLOCK_BYTES);
                    if run[0] {
                        self.report_blocks(offset + start as u64, &padded[start..stop])?;
                    }
                    start = stop;
                }
                offset += padded.len() as u64;
            }
        }
        self.zero_old_blocks(patch.then(|| size.div_ceil(BLOCK)), size)
    }

    /// Overwrites the old blocks before an index, which have become holes.
    fn zero_old_blocks(&mut self, limit: Option<u64>, size: u64) -> io::Result<()> {
        while let Some(block) = self.old.take_block_before(limit.unwrap_or(0))? {
            let offset = block.index * BLOCK_BYTES as u64;
            let length = usize::try_from(size - offset).unwrap_or(usize::MAX).min(BLOCK_BYTES);
            if block.hash != self.zeros {
                self.report_blocks(offset, &[0; BLOCK_BYTES][..length])?;
            }
        }
        Ok(())
    }

    /// Reports the removal of the old lines before a path, or of all that are left.
    fn remove_before(&mut self, path: Option<&Path>) -> io::Result<()> {
        while let Some(line) = self.old.line.take_if(|it| path.is_none_or(|path| it.path < path)) {
            self.go_to(&line.path);
            // What was in a removed or replaced directory has gone with it.
            if self.ancestors.last().map(|(path, _)| &**path) == line.path.parent() {
                self.report(Change::Remove(bytes(&line.path)))?;
            }
            self.old.next_line()?;
        }
        Ok(())
    }

    fn go_to(&mut self, path: &Path) {
        while self.ancestors.pop_if(|(directory, _)| !path.starts_with(directory)).is_some() {}
    }

    /// The directories come first, because a change in one alters its time on the target.
    fn report(&mut self, change: Change) -> io::Result<()> {
        self.report_ancestors()?;
        (self.report)(change, &[])
    }

    fn report_ancestors(&mut self) -> io::Result<()> {
        let mut unreported = self.ancestors.iter_mut().filter_map(|(_, entry)| entry.take());
        unreported.try_for_each(|entry| (self.report)(Change::Entry(entry), &[]))
    }

    fn report_blocks(&mut self, offset: u64, data: &[u8]) -> io::Result<()> {
        let length = u32::try_from(data.len()).expect("it is at most a piece");
        (self.report)(Change::Blocks(VolumeBlocks { offset, length }), data)
    }

    /// The line of an entry that has no content and no version.
    fn line(&self, path: &Path, entry: &VolumeEntry) -> Line {
        let timeless = VolumeEntry { modified_s: 0, modified_ns: 0, ..entry.clone() };
        let summary = self.hash(&timeless.encode_to_vec());
        Line {
            path: path.to_owned(),
            has_content: false,
            version: None,
            is_confirmed: false,
            summary,
        }
    }

    fn begin_line(&mut self, line: &Line) -> io::Result<()> {
        self.digest.write(&line.summary.to_le_bytes());
        self.new.begin_line(line)
    }

    fn record(&mut self, block: Block) -> io::Result<()> {
        if block.hash != self.zeros {
            self.digest.write([block.index, block.hash].map(u64::to_le_bytes).as_flattened());
        }
        self.new.block(block)
    }

    /// The version of a regular file. A task cannot set the change time.
    fn version(&self, stat: &Statx) -> u64 {
        let (seconds, ns) = (stat.stx_ctime.tv_sec.cast_unsigned(), stat.stx_ctime.tv_nsec.into());
        let numbers = [stat.stx_ino, stat.stx_size, stat.stx_mode.into(), seconds, ns];
        self.hash(numbers.map(u64::to_le_bytes).as_flattened())
    }

    fn hash(&self, bytes: &[u8]) -> u64 {
        XxHash3_64::oneshot_with_seed(self.seed, bytes)
    }
}

fn bytes(path: &Path) -> Vec<u8> {
    path.as_os_str().as_bytes().to_vec()
}
