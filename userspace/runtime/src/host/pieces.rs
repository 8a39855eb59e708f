//! Connects a stream of a volume's pieces with the blocking thread that writes or reads them.

use std::io::ErrorKind;
use std::time::Duration;

use futures::stream::{self, BoxStream, Stream, StreamExt as _};
use shoal_api::VolumePiece;
use shoal_images::bulk::Feed;
use shoal_images::volume::Sink;
use tokio::sync::mpsc::{Receiver, Sender};
use tokio::time::timeout;

use crate::native::volumes::VolumeError;

/// A sender that is busy with millions of files sends an empty piece this often.
const KEEPALIVE: Duration = Duration::from_secs(10);

/// Sends what a blocking thread writes.
pub(super) fn sink(pieces: Sender<VolumePiece>, total_bytes: u64) -> Sink {
    Box::new(move |data| {
        let piece = VolumePiece { data: data.into(), total_bytes, ..VolumePiece::default() };
        Ok(pieces.blocking_send(piece).map_err(|_| ErrorKind::BrokenPipe)?)
    })
}

/// The piece that ends an archive or a round.
pub(super) fn end(outcome: &Result<(), VolumeError>) -> VolumePiece {
    match outcome {
        Ok(()) => VolumePiece { last: true, ..VolumePiece::default() },
        Err(error) => VolumePiece { error: error.to_string(), ..VolumePiece::default() },
    }
}

/// The pieces, and empty ones while there are none.
pub(super) fn with_keepalive(pieces: Receiver<VolumePiece>) -> BoxStream<'static, VolumePiece> {
    let next = |mut pieces: Receiver<VolumePiece>| async {
        let next = timeout(KEEPALIVE, pieces.recv()).await;
        Some((next.unwrap_or_else(|_| Some(VolumePiece::default()))?, pieces))
    };
    stream::unfold(pieces, next).boxed()
}

/// Passes pieces on up to a last one. At any other end, the reader gets an error.
pub(super) async fn feed(mut pieces: impl Stream<Item = VolumePiece> + Unpin, reader: Feed) {
    while let Some(VolumePiece { data, last, error, .. }) = pieces.next().await
        && error.is_empty()
        && reader.send(data).await
    {
        if last {
            return reader.end().await;
        }
    }
}
