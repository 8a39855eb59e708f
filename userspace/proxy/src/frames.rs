//! A stream of protobuf messages in an HTTP body, each behind its length in four bytes.

use std::io;

use bytes::Bytes;
use futures::{Stream, TryStreamExt as _, stream};
use http_body_util::BodyExt as _;
use prost::Message;
use tokio::io::AsyncReadExt as _;
use tokio_util::io::StreamReader;
use tonic::codegen::{Body, StdError};

/// Several times what a node sends at once.
const MESSAGE_MAX: u32 = 1 << 20;

/// One message with its length.
pub fn encode(message: &impl Message) -> Bytes {
    let length = u32::try_from(message.encoded_len()).unwrap_or(u32::MAX);
    [&length.to_be_bytes()[..], &message.encode_to_vec()].concat().into()
}

/// The messages of a body. Its end is an error: a stream that can end says so in a message.
pub fn decode<M, B>(body: B) -> impl Stream<Item = io::Result<M>>
where
    M: Message + Default,
    B: Body<Data = Bytes, Error: Into<StdError>> + Unpin,
{
    let bytes = StreamReader::new(body.into_data_stream().map_err(io::Error::other));
    stream::try_unfold(bytes, |mut bytes| async {
        let broke_off = |_| io::Error::other("the connection was lost");
        let length = bytes.read_u32().await.map_err(broke_off)?;
        if length > MESSAGE_MAX {
            return Err(io::Error::other("the response is larger than 1 MiB"));
        }
        let mut message = vec![0; length as usize];
        bytes.read_exact(&mut message).await.map_err(broke_off)?;
        Ok(Some((M::decode(&message[..])?, bytes)))
    })
}
