//! Moves the bytes of archives without needless copies: from a network's pieces to a blocking
//! thread, through a hash, and into files.

use std::io::{self, BufRead, ErrorKind, Read, Write};

use bytes::{Buf as _, Bytes};
use tokio::sync::mpsc;

/// The pieces that wait between the network and the disk.
pub const QUEUE: usize = 4;

/// Writes all of `from` straight out of its buffer, in whatever size that has.
pub(crate) fn copy(mut from: impl BufRead, mut to: impl Write) -> io::Result<()> {
    loop {
        let length = match from.fill_buf()? {
            [] => return Ok(()),
            piece => to.write_all(piece).map(|()| piece.len())?,
        };
        from.consume(length);
    }
}

/// Implements `Read` by way of `BufRead`.
pub(crate) fn read(from: &mut impl BufRead, buffer: &mut [u8]) -> io::Result<usize> {
    let length = Read::read(&mut from.fill_buf()?, buffer)?;
    from.consume(length);
    Ok(length)
}

/// Connects an asynchronous sender with a blocking reader.
#[must_use]
pub fn pipe() -> (Feed, Pieces) {
    let (sender, queue) = mpsc::channel(QUEUE);
    (Feed(sender), Pieces { queue, current: Bytes::new(), has_ended: false })
}

/// The sending end. If it is dropped before its [`end`](Self::end), the reader gets an error, so
/// that a part is never taken for the whole.
#[derive(Debug)]
pub struct Feed(mpsc::Sender<Option<Bytes>>);

/// The reading end.
#[derive(Debug)]
pub struct Pieces {
    queue: mpsc::Receiver<Option<Bytes>>,
    current: Bytes,
    has_ended: bool,
}

impl Feed {
    /// Passes a piece on. Returns whether the reader still reads.
    pub async fn send(&self, piece: Bytes) -> bool {
        self.0.send(Some(piece)).await.is_ok()
    }

    /// Tells the reader that it has got everything.
    pub async fn end(self) {
        // A reader that has stopped has an error of its own.
        let _ = self.0.send(None).await;
    }
}

impl BufRead for Pieces {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        while self.current.is_empty() && !self.has_ended {
            match self.queue.blocking_recv().ok_or(ErrorKind::UnexpectedEof)? {
                Some(piece) => self.current = piece,
                None => self.has_ended = true,
            }
        }
        Ok(&self.current)
    }

    fn consume(&mut self, length: usize) {
        self.current.advance(length);
    }
}

impl Read for Pieces {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        read(self, buffer)
    }
}

/// A reader that shows an observer, such as a hash function, every byte that is consumed.
pub(crate) struct Observed<R, F>(pub(crate) R, pub(crate) F);

impl<R: BufRead, F: FnMut(&[u8])> BufRead for Observed<R, F> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        self.0.fill_buf()
    }

    fn consume(&mut self, length: usize) {
        if length > 0 {
            (self.1)(&self.0.fill_buf().expect("the bytes are in the buffer")[..length]);
            self.0.consume(length);
        }
    }
}

impl<R: BufRead, F: FnMut(&[u8])> Read for Observed<R, F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        read(self, buffer)
    }
}
