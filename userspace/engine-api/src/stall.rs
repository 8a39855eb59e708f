//! Write timeout: a client that does not read its response is disconnected, which frees the
//! response's memory.
//!
//! Streams are another matter: of those hardly anything is held, and a pager may stop for hours.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep_until};

/// Marks an answer that is a stream, in its extensions.
#[derive(Clone, Copy)]
pub struct IsStream;

/// A connection whose writes end when the client reads nothing for long.
pub struct Watched<T> {
    stream: T,
    /// How long a client may take nothing of an answer.
    timeout: Duration,
    /// Set while a stream is written.
    is_stream: Arc<AtomicBool>,
    /// Runs while the client takes nothing.
    late: Option<Pin<Box<Sleep>>>,
}

impl<T> Watched<T> {
    /// Watches a connection.
    ///
    /// * `timeout` - how long a client may take nothing of an answer.
    /// * `is_stream` - says that it may take its time.
    pub fn new(stream: T, timeout: Duration, is_stream: Arc<AtomicBool>) -> Self {
        Self { stream, timeout, is_stream, late: None }
    }

    fn watch<R>(&mut self, cx: &mut Context<'_>, written: Poll<R>) -> Poll<Result<R, io::Error>> {
        if let Poll::Ready(written) = written {
            self.late = None;
            return Poll::Ready(Ok(written));
        }
        if self.is_stream.load(Ordering::Relaxed) {
            self.late = None;
            return Poll::Pending;
        }
        let end = Instant::now() + self.timeout;
        let late = self.late.get_or_insert_with(|| Box::pin(sleep_until(end)));
        ready!(late.as_mut().poll(cx));
        Poll::Ready(Err(io::Error::new(
            io::ErrorKind::TimedOut,
            "the client stopped reading the response",
        )))
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Watched<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Watched<T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.watch(cx, written).map(Result::flatten)
    }

    /// Without it, answers would be copied into one piece first.
    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, pieces);
        self.watch(cx, written).map(Result::flatten)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(cx);
        self.watch(cx, flushed).map(Result::flatten)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt as _;

    use super::*;

    #[tokio::test]
    async fn who_reads_nothing_of_an_answer_is_let_go_and_who_reads_nothing_of_a_stream_is_not() {
        let timeout = Duration::from_millis(20);
        for (is_stream, most) in [(false, Duration::from_secs(20)), (true, timeout * 10)] {
            let (ours, _theirs) = tokio::io::duplex(8);
            let mut ours = Watched::new(ours, timeout, Arc::new(AtomicBool::new(is_stream)));
            match tokio::time::timeout(most, ours.write_all(&[0; 16])).await {
                Ok(written) => {
                    assert!(!is_stream);
                    assert_eq!(written.unwrap_err().kind(), io::ErrorKind::TimedOut);
                }
                Err(_) => assert!(is_stream),
            }
        }
    }
}
