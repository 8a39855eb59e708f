//! Draining of unread request bodies. A client that is still writing when the server closes the
//! connection gets a broken pipe instead of the response.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::{Body, HttpBody};
use http_body_util::BodyExt as _;
use hyper::Request;
use hyper::body::{Frame, Incoming, SizeHint};
use hyper::header::EXPECT;
use tokio::runtime::Handle;

/// How long a client may go on to send what nobody wants.
const READ_MAX: Duration = Duration::from_secs(30);

/// A body that is read to its end, also when it is given up.
pub struct ReadToEnd(Option<Incoming>);

impl ReadToEnd {
    /// Takes a request's body, but for one that its client only sends when it is asked to.
    pub fn of(request: Request<Incoming>) -> Request<Body> {
        if request.headers().contains_key(EXPECT) {
            return request.map(Body::new);
        }
        request.map(|body| Body::new(Self(Some(body))))
    }
}

impl HttpBody for ReadToEnd {
    type Data = <Incoming as HttpBody>::Data;
    type Error = <Incoming as HttpBody>::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Self::Data>, Self::Error>>> {
        match &mut self.0 {
            Some(body) => Pin::new(body).poll_frame(cx),
            None => Poll::Ready(None),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.0.as_ref().is_none_or(HttpBody::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.0.as_ref().map_or_else(SizeHint::default, HttpBody::size_hint)
    }
}

impl Drop for ReadToEnd {
    fn drop(&mut self) {
        let Some(mut body) = self.0.take().filter(|body| !body.is_end_stream()) else { return };
        let Ok(runtime) = Handle::try_current() else { return };
        runtime.spawn(tokio::time::timeout(READ_MAX, async move {
            while let Some(Ok(_)) = body.frame().await {}
        }));
    }
}
