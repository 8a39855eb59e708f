//! An archive's pieces as a reader and a writer, for blocking threads.

use std::io::{self, Cursor, ErrorKind, Read, Write};

use shoal_api::VolumePiece;
use tokio::sync::mpsc::{Receiver, Sender};

/// The most data in one piece.
pub(super) const PIECE_BYTES: usize = 256 << 10;

/// Sends each write as a piece.
pub(super) struct Writer {
    pub(super) pieces: Sender<VolumePiece>,
    pub(super) total_bytes: u64,
}

/// Reads pieces up to the last one. Any other end is an error.
pub(super) struct Reader {
    pieces: Receiver<VolumePiece>,
    current: Cursor<Vec<u8>>,
    is_last: bool,
}

impl Write for Writer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let length = bytes.len().min(PIECE_BYTES);
        let (data, total_bytes) = (bytes[..length].to_vec(), self.total_bytes);
        let piece = VolumePiece { data, total_bytes, ..VolumePiece::default() };
        self.pieces.blocking_send(piece).map_err(|_| ErrorKind::BrokenPipe)?;
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Reader {
    pub(super) fn new(pieces: Receiver<VolumePiece>) -> Self {
        Self { pieces, current: Cursor::default(), is_last: false }
    }
}

impl Read for Reader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let length = self.current.read(buffer)?;
            if length > 0 || self.is_last || buffer.is_empty() {
                return Ok(length);
            }
            let piece = self.pieces.blocking_recv().filter(|piece| piece.error.is_empty());
            let piece = piece.ok_or(ErrorKind::UnexpectedEof)?;
            (self.current, self.is_last) = (Cursor::new(piece.data), piece.last);
        }
    }
}
