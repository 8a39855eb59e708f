//! Converts between gRPC's bodies and those that release 0.3.0 sends over HTTP/1.
//!
//! There, a single message is the whole body, and each message of a stream follows its length in
//! four bytes. gRPC puts one more byte, the compression flag, before that length.

use std::io;

use bytes::Bytes;
use futures::{Stream, TryStreamExt as _, stream};
use http_body_util::BodyExt as _;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _};
use tokio_util::io::StreamReader;
use tonic::body::Body;

use crate::grpc::{MESSAGE_BYTES_MAX, Streaming};
use crate::response::ResponseError;

/// The path at which release 0.3.0 serves a method.
#[must_use]
pub fn path(method: &str, streaming: Streaming) -> String {
    let has_suffix = streaming != Streaming::Neither && method.starts_with("/shoal.v1.Runtime/");
    format!("{method}{}", if has_suffix { "/stream" } else { "" })
}

/// Frames one message for gRPC.
#[must_use]
pub fn message_to_grpc(message: &[u8]) -> Bytes {
    let length = u32::try_from(message.len()).unwrap_or(u32::MAX);
    [&[0], &length.to_be_bytes()[..], message].concat().into()
}

/// Reads the only message of a gRPC body that this process has written.
///
/// # Errors
/// The body fails.
pub async fn message_from_grpc(body: Body) -> Result<Bytes, tonic::Status> {
    let frame = body.collect().await?.to_bytes();
    Ok(frame.slice(frame.len().min(5)..))
}

/// Frames a stream's messages for gRPC.
pub fn stream_to_grpc(body: Body) -> impl Stream<Item = io::Result<Bytes>> {
    messages(body, 0).map_ok(|message| message_to_grpc(&message))
}

/// Frames the messages of a gRPC stream for release 0.3.0.
pub fn stream_from_grpc(body: Body) -> impl Stream<Item = io::Result<Bytes>> {
    messages(body, 1).map_ok(|message| message_to_grpc(&message).slice(1..))
}

/// * `flag_bytes` - how many bytes precede each length.
fn messages(body: Body, flag_bytes: usize) -> impl Stream<Item = io::Result<Vec<u8>>> {
    let bytes = StreamReader::new(body.into_data_stream().map_err(io::Error::other));
    stream::try_unfold(bytes, move |mut bytes| async move {
        let lost = |_| io::Error::other("the connection was lost");
        if bytes.fill_buf().await.map_err(lost)?.is_empty() {
            return Ok(None);
        }
        bytes.consume(flag_bytes);
        let length = bytes.read_u32().await.map_err(lost)?;
        if length > MESSAGE_BYTES_MAX {
            return Err(io::Error::other(ResponseError::TooLarge));
        }
        let mut message = vec![0; length as usize];
        bytes.read_exact(&mut message).await.map_err(lost)?;
        Ok(Some((message, bytes)))
    })
}
