//! One file of a task's output, compressed or not, read line by line.
//!
//! A file is known by its inode, which no other can get while it is open here. Its compressed form
//! names that inode (`files::compress`).

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read, Seek as _, SeekFrom};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::Path;

use flate2::read::GzDecoder;

use super::files::{self, found};
use super::json;
use super::record::RECORD_MAX;

/// Bytes read at a time.
const BLOCK: usize = 32 << 10;
/// Bytes before an offset by which a truncation is noticed, until a line has been read.
const LOOK_BEHIND: u64 = 256;

/// An open file.
#[derive(Debug)]
pub(super) struct Segment {
    input: BufReader<Input>,
    inode: u64,
    /// The line that was given last, or as much of the next as there is.
    line: Vec<u8>,
    is_given: bool,
    /// The bytes that end at `offset`. If the file has others there, it has been truncated.
    previous: Vec<u8>,
    /// Of the next line, in the text.
    offset: u64,
}

#[derive(Debug)]
enum Input {
    Plain(File),
    Compressed(Box<GzDecoder<File>>),
}

impl Read for Input {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Plain(file) => file.read(buffer),
            Self::Compressed(decoder) => decoder.read(buffer),
        }
    }
}

impl Segment {
    /// `None` if there is no file of that age.
    pub(super) fn open(dir: &Path, age: u32) -> io::Result<Option<Self>> {
        let path = files::path(dir, age);
        if let Some(file) = found(File::open(&path))? {
            return Ok(Some(Self::new(file.metadata()?.ino(), Input::Plain(file), 0)));
        }
        let Some(file) = found(File::open(files::compressed(&path)))? else { return Ok(None) };
        let inode = file.metadata()?.ino();
        Ok(Some(Self::new(inode, Input::Compressed(Box::new(GzDecoder::new(file))), 0)))
    }

    fn new(inode: u64, input: Input, offset: u64) -> Self {
        let input = BufReader::with_capacity(BLOCK, input);
        Self { input, inode, line: Vec::new(), is_given: false, previous: Vec::new(), offset }
    }

    /// The same file, to be read from an offset on.
    pub(super) fn at(self, offset: u64) -> io::Result<Self> {
        let mut previous = Vec::new();
        let input = match self.input.into_inner() {
            Input::Plain(mut file) => {
                let start = file.seek(SeekFrom::Start(offset.saturating_sub(LOOK_BEHIND)))?;
                file.by_ref().take(offset - start).read_to_end(&mut previous)?;
                Input::Plain(file)
            }
            Input::Compressed(decoder) => {
                let mut file = decoder.into_inner();
                file.rewind()?;
                let mut decoder = GzDecoder::new(file);
                io::copy(&mut decoder.by_ref().take(offset), &mut io::sink())?;
                Input::Compressed(Box::new(decoder))
            }
        };
        Ok(Self { previous, ..Self::new(self.inode, input, offset) })
    }

    /// Where the next line begins.
    pub(super) fn offset(&self) -> u64 {
        self.offset
    }

    /// The same file, to be read from the first line that begins at or after an offset. If there is
    /// none, it is read from its end.
    pub(super) fn at_line_from(self, offset: u64) -> io::Result<Self> {
        let Some(before) = offset.checked_sub(1) else { return self.at(0) };
        let mut segment = self.at(before)?;
        let skipped = segment.input.skip_until(b'\n')? as u64;
        segment.at(before + skipped)
    }

    /// The length of the text as it is now; `None` if the file is compressed, and can only be read
    /// from its start.
    pub(super) fn length(&self) -> io::Result<Option<u64>> {
        match self.input.get_ref() {
            Input::Plain(file) => Ok(Some(file.metadata()?.len())),
            Input::Compressed(_) => Ok(None),
        }
    }

    /// The next line without its line feed; `None` until there is a whole one. What is longer than
    /// any record is an older release's line, and given in pieces.
    pub(super) fn line(&mut self) -> io::Result<Option<&[u8]>> {
        if std::mem::take(&mut self.is_given) {
            std::mem::swap(&mut self.line, &mut self.previous);
            self.line.clear();
        }
        while !self.line.ends_with(b"\n") {
            if self.input.buffer().is_empty() {
                self.rewind_if_truncated()?;
            }
            let is_json = self.line.starts_with(json::BEGINNING);
            let room = if is_json { json::LINE_MAX } else { RECORD_MAX } - self.line.len();
            if room == 0 {
                break;
            }
            // No further than the buffer, so that each refill is checked.
            let most = room.min(self.input.fill_buf()?.len()) as u64;
            if self.input.by_ref().take(most).read_until(b'\n', &mut self.line)? == 0 {
                return Ok(None);
            }
        }
        self.is_given = true;
        self.offset += self.line.len() as u64;
        Ok(Some(self.line.strip_suffix(b"\n").unwrap_or(&self.line)))
    }

    /// Users empty a log with `truncate`, and so does logrotate with `copytruncate`. The length
    /// alone does not tell, because the file may have grown again.
    fn rewind_if_truncated(&mut self) -> io::Result<()> {
        let Input::Plain(file) = self.input.get_mut() else { return Ok(()) };
        let mut found = vec![0; self.previous.len()];
        let length = file.read_at(&mut found, self.offset - self.previous.len() as u64)?;
        if found[..length] != self.previous || file.metadata()?.len() < self.offset {
            file.rewind()?;
            self.line.clear();
            self.previous.clear();
            self.offset = 0;
        }
        Ok(())
    }

    /// What the file ends with behind its last line feed, once [`Self::line`] has no more.
    pub(super) fn into_rest(self) -> Vec<u8> {
        self.line
    }

    /// The age that the file has now; `None` when it is gone.
    pub(super) fn age(&self, dir: &Path) -> io::Result<Option<u32>> {
        // A rotation has one age free at a time, and a file moves only towards later looks.
        let mut missing = 0;
        for age in 0..files::FILES_MAX {
            match self.is(&files::path(dir, age))? {
                Some(true) => return Ok(Some(age)),
                Some(false) => missing = 0,
                None if missing == 2 => break,
                None => missing += 1,
            }
        }
        Ok(None)
    }

    /// Whether this is the file of a path, in either form; `None` if there is none.
    fn is(&self, path: &Path) -> io::Result<Option<bool>> {
        if let Some(metadata) = found(path.metadata())? {
            return Ok(Some(metadata.ino() == self.inode));
        }
        let Some(file) = found(File::open(files::compressed(path)))? else { return Ok(None) };
        Ok(Some(match self.input.get_ref() {
            Input::Compressed(_) => file.metadata()?.ino() == self.inode,
            Input::Plain(_) => {
                let decoder = GzDecoder::new(file);
                let original = decoder.header().and_then(flate2::GzHeader::comment);
                original == Some(self.inode.to_string().as_bytes())
            }
        }))
    }
}
