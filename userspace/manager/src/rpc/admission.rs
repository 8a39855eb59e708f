//! Admission: judges who calls before anything of the call's message is read.
//!
//! A method sees its caller only once its first message is there whole, and room for that is made
//! as soon as its length is announced. So a caller that the method would refuse is refused here, by
//! the path and the connection's certificate; [`caller`] knows who may call what. A node's calls
//! also count against its [`Quota`].
//!
//! A short request is still read to its end and discarded, if need be after the refusal was sent.
//! Dropping it would reset the stream, upon which some clients, such as curl, discard the response.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt as _, TryFutureExt as _};
use http_body_util::BodyExt as _;
use hyper::body::{Buf, Bytes};
use hyper::{Request, Response};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tonic::Status;
use tonic::body::Body;
use tonic::service::Routes;
use tower::Service;
use tower::layer::layer_fn;

use super::caller;
use super::quota::{Call, OpenCalls, Quota};
use super::shared::Shared;

/// For how long a refusal waits for the rest of its request: curl is slow to notice an early one.
const REFUSAL_DELAY: Duration = Duration::from_millis(50);
/// For how long the stream stays open for that rest.
const LINGER: Duration = Duration::from_secs(2);
/// A longer rest is cut off.
const LINGER_BYTES: usize = 16 << 10;
/// Streams that linger at a time, since they count against no quota. Further ones are reset.
const LINGERING_MAX: usize = 1_024;

/// Puts the judge in front of all services.
pub fn before(routes: Routes, shared: &Arc<Shared>) -> Routes {
    let (shared, calls) = (shared.clone(), OpenCalls::default());
    let lingering = Arc::new(Semaphore::new(LINGERING_MAX));
    let judged = layer_fn(move |inner| Judged {
        inner,
        shared: shared.clone(),
        calls: calls.clone(),
        lingering: lingering.clone(),
    });
    routes.into_axum_router().layer(judged).into()
}

/// Services behind the judge.
#[derive(Clone)]
struct Judged<S> {
    inner: S,
    shared: Arc<Shared>,
    calls: OpenCalls,
    lingering: Arc<Semaphore>,
}

impl<S> Judged<S> {
    /// Admits a call, and counts it if a node makes it and its method has a quota.
    fn admit(&self, request: &Request<Body>) -> Result<Option<Arc<Call>>, Status> {
        let (path, connection) = (request.uri().path(), request.extensions());
        caller::may_begin(&self.shared, path, connection)?;
        let counted = caller::node_id(connection).zip(Quota::of(path));
        counted.map(|(node_id, quota)| self.calls.begin(node_id, quota)).transpose()
    }
}

impl<S, In, Out> Service<Request<In>> for Judged<S>
where
    S: Service<Request<Body>, Response = Response<Out>, Error = Infallible>,
    S::Future: Send + 'static,
    In: hyper::body::Body<Data = Bytes> + Send + 'static,
    In::Error: Into<tower::BoxError>,
    Out: hyper::body::Body<Data = Bytes> + Send + 'static,
    Out::Error: Into<tower::BoxError>,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request<In>) -> Self::Future {
        let mut request = request.map(Body::new);
        let call = match self.admit(&request) {
            Ok(Some(call)) => call,
            Ok(None) => return self.inner.call(request).map_ok(|it| it.map(Body::new)).boxed(),
            Err(refusal) => {
                return refuse(request.into_body(), refusal, self.lingering.clone())
                    .map(Ok)
                    .boxed();
            }
        };
        request.extensions_mut().insert(call.clone());
        let is_stream = call.quota().is_stream();
        let response = self.inner.call(request.map(|body| call.clone().limit(body)));
        let response = response.map_ok(|response| response.map(|body| holding(call, body)));
        if is_stream {
            return response.boxed();
        }
        // What the leader's loop has in its queue stays there if the caller cancels, so the call
        // must count until the loop has answered.
        let failed = |error: tokio::task::JoinError| Status::internal(error.to_string());
        tokio::spawn(response).unwrap_or_else(move |error| Ok(failed(error).into_http())).boxed()
    }
}

/// A response's body, with which its call ends.
fn holding<B>(call: Arc<Call>, body: B) -> Body
where
    B: hyper::body::Body<Data = Bytes> + Send + 'static,
    B::Error: Into<tower::BoxError>,
{
    Body::new(Body::new(body).map_frame(move |frame| {
        let _ = &call;
        frame
    }))
}

async fn refuse(body: Body, refusal: Status, lingering: Arc<Semaphore>) -> Response<Body> {
    let mut rest = discard(body).boxed();
    if timeout(REFUSAL_DELAY, &mut rest).await.is_err()
        && let Ok(permit) = lingering.try_acquire_owned()
    {
        tokio::spawn(timeout(LINGER, rest).map(move |_| drop(permit)));
    }
    refusal.into_http()
}

async fn discard(mut body: Body) {
    let mut bytes = 0;
    while bytes < LINGER_BYTES
        && let Some(Ok(frame)) = body.frame().await
    {
        bytes += frame.data_ref().map_or(0, Buf::remaining);
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::StreamBody;
    use hyper::body::Frame;
    use tokio::sync::mpsc;
    use tokio_stream::wrappers::ReceiverStream;

    use super::*;

    /// Refuses a request that has not ended, and returns its sender.
    async fn refused(lingering: &Arc<Semaphore>) -> mpsc::Sender<Result<Frame<Bytes>, Status>> {
        let (client, frames) = mpsc::channel(1);
        let body = Body::new(StreamBody::new(ReceiverStream::new(frames)));
        refuse(body, Status::unauthenticated("no certificate"), lingering.clone()).await;
        client
    }

    #[tokio::test]
    async fn a_refused_request_stays_open_until_it_is_too_long_or_too_late() {
        let lingering = Arc::new(Semaphore::new(1));
        for (bytes, deadline) in [(LINGER_BYTES, LINGER / 2), (5, LINGER * 5)] {
            let client = refused(&lingering).await;
            assert!(refused(&lingering).await.is_closed(), "more linger than may");
            let frame = Frame::data(Bytes::from(vec![0; bytes]));
            assert!(client.send(Ok(frame)).await.is_ok(), "the refusal has reset the stream");
            assert!(timeout(deadline, client.closed()).await.is_ok(), "{bytes} bytes hold it");
        }
    }
}
