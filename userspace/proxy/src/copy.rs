//! Copies one asynchronous stream to another in large pieces.

use std::io;

use shoal_api::bulk::PIECE_BYTES;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

/// Copies until `from` ends, and flushes each piece. `tokio::io::copy` moves 8 KiB at a time.
///
/// # Errors
/// Either stream fails.
pub async fn copy(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
) -> io::Result<()> {
    let mut piece = Vec::with_capacity(PIECE_BYTES);
    while from.read_buf(&mut piece).await? > 0 {
        to.write_all(&piece).await?;
        to.flush().await?;
        piece.clear();
    }
    Ok(())
}
