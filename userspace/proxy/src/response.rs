//! Reads an HTTP response of another node, with a size limit and a deadline.
//!
//! A compromised worker may send without end, or nothing at all. Every response that is held in
//! memory goes through [`read`]; a stream that the user asked for races its head against
//! [`deadline`] and is passed on piece by piece.

use std::fmt::Display;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt as _;
use tonic::codegen::Body;
use tonic::codegen::http::Response;

/// For a request that takes a node no time, also a busy one with a Docker Engine.
pub const TIMEOUT: Duration = Duration::from_secs(60);
/// The largest responses list an archive's images, or repeat a command's arguments.
const BODY_MAX_MIB: usize = 1;

/// Why there is no response.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ResponseError {
    /// The deadline passed.
    #[error("the request timed out after {} s: check the node, and try again", .after.as_secs())]
    Timeout {
        /// How long the node had.
        after: Duration,
    },
    /// The body is over the limit.
    #[error("the response is larger than {BODY_MAX_MIB} MiB: check the node's daemon")]
    TooLarge,
    /// The connection ended first.
    #[error("lost the connection to the node: {cause}")]
    Broken {
        /// What HTTP says.
        cause: String,
    },
}

impl ResponseError {
    /// The connection failed with this error.
    pub fn broken(cause: impl Display) -> Self {
        Self::Broken { cause: cause.to_string() }
    }
}

/// Waits for a response and reads all of it, unless `deadline` comes first.
///
/// # Errors
/// That of `response` or `deadline`, or the body is too large or breaks off.
pub async fn read<B: Body<Data = Bytes, Error: Display>>(
    response: impl Future<Output = Result<Response<B>, ResponseError>>,
    deadline: impl Future<Output = ResponseError>,
) -> Result<Response<Bytes>, ResponseError> {
    let reading = async {
        let (head, body) = response.await?.into_parts();
        // Copied at once: a frame of one byte can keep a whole read buffer alive.
        let (mut body, mut bytes) = (pin!(body), Vec::new());
        while let Some(frame) = body.frame().await {
            let Ok(data) = frame.map_err(ResponseError::broken)?.into_data() else { continue };
            if bytes.len() + data.len() > BODY_MAX_MIB << 20 {
                return Err(ResponseError::TooLarge);
            }
            bytes.extend_from_slice(&data);
        }
        Ok(Response::from_parts(head, bytes.into()))
    };
    tokio::select! {
        read = reading => read,
        late = deadline => Err(late),
    }
}

/// Ends with a timeout.
pub async fn deadline(after: Duration) -> ResponseError {
    tokio::time::sleep(after).await;
    ResponseError::Timeout { after }
}
