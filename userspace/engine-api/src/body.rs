//! Bodies: JSON that comes in and JSON that goes out, and how much of both is held for slow
//! clients.

use std::time::Duration;

use axum::body::{Body, HttpBody};
use axum::extract::{FromRequest, Request};
use axum::http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http_body_util::BodyExt as _;
use serde::de::DeserializeOwned;
use serde::{Deserialize as _, Serialize};
use serde_json::Value;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout_at};
use tower::BoxError;

use crate::error::Error;

/// Bytes of a request's body: a config of 1000 KiB in base64, with room.
pub const BODY_MAX: usize = 4 << 20;
/// How long a client may take to send one, apart from its wait for a place. They come from this
/// host.
const READ_MAX: Duration = Duration::from_secs(if cfg!(test) { 2 } else { 30 });
/// Values in a request's body: many small ones need far more memory than their text. The largest
/// spec that a cluster keeps has fewer.
const VALUES_MAX: usize = 100_000;

/// Bytes that every client may have held for it, of a request or an answer.
const SMALL: usize = 64 << 10;
/// Places for larger bodies of requests: the next ones wait.
static READING: Semaphore = Semaphore::const_new(16);
/// KiB of larger answers that clients have not taken yet: two lists of 100,000 tasks.
static UNREAD: Semaphore = Semaphore::const_new(512 << 10);

/// A body in JSON; an empty one and `null` mean an object in which nothing is said.
pub struct Json<T>(pub T);

impl<T: DeserializeOwned + Default, S: Sync> FromRequest<S> for Json<T> {
    type Rejection = Error;

    async fn from_request(request: Request, _: &S) -> Result<Self, Error> {
        let (parts, body) = request.into_parts();
        let bytes = whole(&parts.headers, body).await?;
        if bytes.is_empty() {
            return Ok(Self(T::default()));
        }
        let kind = parts.headers.get(CONTENT_TYPE).map_or(b"".as_slice(), HeaderValue::as_bytes);
        let kind = String::from_utf8_lossy(kind);
        if kind.split(';').next().is_none_or(|kind| kind.trim() != "application/json") {
            return Err(Error::bad(format!(
                "unsupported Content-Type header ({kind}): must be 'application/json'"
            )));
        }
        Ok(Self(read::<Option<T>>(&bytes)?.unwrap_or_default()))
    }
}

/// Reads JSON; a wrong type is told with the way to it.
fn read<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Error> {
    let wrong = |error: serde_json::Error| Error::bad(format!("invalid JSON: {error}"));
    if bytes.iter().filter(|byte| matches!(byte, b',' | b'[' | b'{')).count() > VALUES_MAX {
        return Err(too_large(format!("the limit is {VALUES_MAX} values")));
    }
    let mut reader = serde_json::Deserializer::from_slice(bytes);
    let value = Value::deserialize(&mut reader).map_err(wrong)?;
    reader.end().map_err(|_| Error::bad("unexpected content after JSON"))?;
    serde_json::from_value(value).map_err(wrong)
}

fn too_large(most: String) -> Error {
    let message = format!("http: request body too large: {most}");
    Error { status: StatusCode::PAYLOAD_TOO_LARGE, message }
}

/// All of a body, up to [`BODY_MAX`].
///
/// # Errors
/// It is larger, breaks off, or does not come in time.
pub async fn whole(headers: &HeaderMap, mut body: Body) -> Result<Bytes, Error> {
    let too_large = || too_large(format!("the limit is {BODY_MAX} bytes"));
    let length = headers.get(CONTENT_LENGTH).and_then(|length| length.to_str().ok());
    // Told before it is sent.
    if length.and_then(|length| length.parse::<u64>().ok()) > Some(BODY_MAX as u64) {
        return Err(too_large());
    }
    let (mut whole, mut place) = (Vec::new(), None);
    let mut end = Instant::now() + READ_MAX;
    let late = |_| {
        let message = "timed out reading the request body".to_owned();
        Error { status: StatusCode::REQUEST_TIMEOUT, message }
    };
    while let Some(frame) = timeout_at(end, body.frame()).await.map_err(late)? {
        let frame =
            frame.map_err(|error| Error::bad(format!("cannot read the request body: {error}")))?;
        let Ok(piece) = frame.into_data() else { continue };
        if whole.len() + piece.len() > BODY_MAX {
            return Err(too_large());
        }
        if whole.len() + piece.len() > SMALL && place.is_none() {
            place = READING.acquire().await.ok();
            end = Instant::now() + READ_MAX;
            // At once: to grow step by step takes several times as much. What is unused takes none.
            whole.reserve_exact(BODY_MAX - whole.len());
        }
        whole.extend_from_slice(&piece);
    }
    Ok(whole.into())
}

/// An answer in JSON, with a line feed as Go ends it.
pub fn json(status: StatusCode, value: &impl Serialize) -> Response {
    let mut text = serde_json::to_vec(value).expect("keys are texts and numbers are finite");
    text.push(b'\n');
    match hold(text) {
        Some(text) => (status, [(CONTENT_TYPE, "application/json")], text).into_response(),
        None => {
            let message = "too many unread responses: try again later".to_owned();
            Error { status: StatusCode::SERVICE_UNAVAILABLE, message }.into_response()
        }
    }
}

/// The usual answer.
pub fn ok(value: &impl Serialize) -> Response {
    json(StatusCode::OK, value)
}

/// A body that keeps a value until it has been sent or given up.
pub fn holding<B>(body: B, value: impl Send + 'static) -> Body
where
    B: HttpBody<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
{
    // Unlike `map_frame`, this keeps the body's length.
    Body::new(body.map_err(move |error| {
        let _held = &value;
        error
    }))
}

/// A large answer until its client has it.
struct Unread {
    text: Vec<u8>,
    _room: SemaphorePermit<'static>,
}

impl AsRef<[u8]> for Unread {
    fn as_ref(&self) -> &[u8] {
        &self.text
    }
}

/// `None` where clients have too much to read already.
fn hold(text: Vec<u8>) -> Option<Bytes> {
    if text.len() <= SMALL {
        return Some(text.into());
    }
    let room = UNREAD.try_acquire_many(u32::try_from(text.len() >> 10).ok()?).ok()?;
    Some(Bytes::from_owner(Unread { text, _room: room }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_clients_do_not_read_is_held_up_to_a_limit() {
        let held: Vec<_> = std::iter::from_fn(|| hold(vec![0; 64 << 20])).take(99).collect();
        assert_eq!(held.len(), 8);
        assert!(hold(vec![0; SMALL]).is_some(), "small ones always go");
        drop(held);
        assert!(hold(vec![0; SMALL + 1]).is_some());
    }

    #[test]
    fn a_body_of_very_many_values_is_refused_before_it_is_taken_apart() {
        let many = format!("[{}0]", "0,".repeat(VALUES_MAX));
        let error = read::<Value>(many.as_bytes()).unwrap_err();
        assert_eq!(error.status, StatusCode::PAYLOAD_TOO_LARGE, "{error:?}");
    }
}
