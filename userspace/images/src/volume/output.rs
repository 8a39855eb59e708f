//! Collects a stream's bytes in pieces, into which files are read without a further copy.

use std::fs::File;
use std::io::{self, Write};

use rustix::buffer::spare_capacity;
use rustix::io::pread;
use shoal_api::bulk::PIECE_BYTES;

use super::format::Hasher;
use crate::archive::Part;

/// Takes each piece of a stream.
pub type Sink = Box<dyn FnMut(Vec<u8>) -> io::Result<()> + Send>;

/// Gives full pieces to a sink, and the rest at a flush.
pub(super) struct Output {
    piece: Vec<u8>,
    sink: Sink,
    /// It sees each piece as that is sent.
    pub(super) hasher: Option<Hasher>,
    /// The length of the stream so far.
    pub(super) length: u64,
}

impl Output {
    pub(super) fn new(sink: Sink, hasher: Option<Hasher>) -> Self {
        Self { piece: Vec::with_capacity(PIECE_BYTES), sink, hasher, length: 0 }
    }

    /// Appends a part of a file. What the file has lost since its size was read is zeros.
    pub(super) fn copy(&mut self, file: &File, part: &Part) -> io::Result<()> {
        let (mut offset, end) = (part.offset, part.offset + part.length);
        while offset < end {
            self.make_room()?;
            let start = self.piece.len();
            let left = usize::try_from(end - offset).unwrap_or(usize::MAX);
            let stop = start.saturating_add(left).min(PIECE_BYTES);
            if pread(file, spare_capacity(&mut self.piece), offset)? == 0 {
                self.piece.resize(stop, 0);
            }
            self.piece.truncate(stop);
            offset += (self.piece.len() - start) as u64;
        }
        self.length += part.length;
        Ok(())
    }

    fn make_room(&mut self) -> io::Result<()> {
        if self.piece.len() == PIECE_BYTES { self.flush() } else { Ok(()) }
    }
}

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.make_room()?;
        let length = bytes.len().min(PIECE_BYTES - self.piece.len());
        self.piece.extend_from_slice(&bytes[..length]);
        self.length += length as u64;
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        let piece = std::mem::replace(&mut self.piece, Vec::with_capacity(PIECE_BYTES));
        self.hasher.iter_mut().for_each(|hasher| hasher.update(&piece));
        (self.sink)(piece)
    }
}
