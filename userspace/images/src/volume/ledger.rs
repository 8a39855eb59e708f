//! The ledger of a move: what a round has found of each file, down to a hash of each block.
//!
//! Its lines are in the order of the walk, so the next round reads them alongside. It takes 0.2 %
//! of the volume's size, and moves from memory to a temporary file when it grows large.

use std::ffi::OsString;
use std::io::{self, BufRead as _, Read, Write};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::{Path, PathBuf};

use super::spool::{Spool, Spooled};

/// Stands in the place of an index after a line's last block.
const END: u64 = u64::MAX;

/// One file.
#[derive(Clone)]
pub(super) struct Line {
    pub(super) path: PathBuf,
    /// It is the first name of a regular file, and is followed by its blocks.
    pub(super) has_content: bool,
    /// Differs if the file has changed. `None` if a change could go unnoticed.
    pub(super) version: Option<u64>,
    /// The file need not be read again while it has this version.
    pub(super) is_confirmed: bool,
    /// A hash of the metadata that every copy must have.
    pub(super) summary: u64,
}

/// A block that is no hole.
#[derive(Clone, Copy)]
pub(super) struct Block {
    pub(super) index: u64,
    pub(super) hash: u64,
}

/// A ledger that is being written.
pub(super) struct Writer(Spool);

/// A ledger that is being read.
pub(super) struct Reader {
    input: Spooled,
    /// The current line; `None` after the last.
    pub(super) line: Option<Line>,
    /// Its next block.
    block: Option<Block>,
}

impl Writer {
    /// * `directory` - where a large ledger is kept, without a name.
    pub(super) fn new(directory: &Path) -> Self {
        Self(Spool::new(directory))
    }

    pub(super) fn begin_line(&mut self, line: &Line) -> io::Result<()> {
        let path = line.path.as_os_str().as_bytes();
        self.numbers(&[line.has_content.into(), line.version.unwrap_or(0), line.summary])?;
        self.numbers(&[line.is_confirmed.into(), path.len() as u64])?;
        self.0.write_all(path)
    }

    pub(super) fn block(&mut self, block: Block) -> io::Result<()> {
        self.numbers(&[block.index, block.hash])
    }

    pub(super) fn end_line(&mut self) -> io::Result<()> {
        self.numbers(&[END])
    }

    pub(super) fn finish(self) -> io::Result<Reader> {
        let mut reader = Reader { input: self.0.finish()?, line: None, block: None };
        reader.next_line().map(|()| reader)
    }

    fn numbers(&mut self, numbers: &[u64]) -> io::Result<()> {
        numbers.iter().try_for_each(|number| self.0.write_all(&number.to_ne_bytes()))
    }
}

impl Reader {
    /// Moves on to the next line.
    pub(super) fn next_line(&mut self) -> io::Result<()> {
        while self.take_block_before(END)?.is_some() {}
        self.line = None;
        if self.input.fill_buf()?.is_empty() {
            return Ok(());
        }
        let (has_content, version) =
            (self.number()? != 0, Some(self.number()?).filter(|it| *it != 0));
        let (summary, is_confirmed) = (self.number()?, self.number()? != 0);
        let (length, mut path) = (self.number()?, Vec::new());
        self.input.by_ref().take(length).read_to_end(&mut path)?;
        let path = OsString::from_vec(path).into();
        self.line = Some(Line { path, has_content, version, is_confirmed, summary });
        self.block = self.read_block()?;
        Ok(())
    }

    /// Takes the current line's next block, if its index is below `limit`.
    pub(super) fn take_block_before(&mut self, limit: u64) -> io::Result<Option<Block>> {
        let taken = self.block.take_if(|block| block.index < limit);
        if taken.is_some() {
            self.block = self.read_block()?;
        }
        Ok(taken)
    }

    fn read_block(&mut self) -> io::Result<Option<Block>> {
        Ok(match self.number()? {
            END => None,
            index => Some(Block { index, hash: self.number()? }),
        })
    }

    fn number(&mut self) -> io::Result<u64> {
        let mut bytes = [0; 8];
        self.input.read_exact(&mut bytes).map(|()| u64::from_ne_bytes(bytes))
    }
}
