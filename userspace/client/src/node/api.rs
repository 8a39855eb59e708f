//! The Engine API of another node, proxied through the managers.
//!
//! The node may be compromised, so each response has a size limit and a deadline. The exceptions
//! are a command's streams, and gRPC calls, which `runtime` limits.

use std::future::ready;
use std::io;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use bytes::Bytes;
use futures::{Stream, TryStreamExt as _};
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::client::conn::http2;
use hyper::header::{CONNECTION, CONTENT_TYPE, HOST, HeaderMap, HeaderValue, UPGRADE};
use hyper::upgrade::Upgraded;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::Value;
use shoal_api::bulk::WINDOW_BYTES;
use shoal_api::escape;
use shoal_proxy::frames;
use shoal_proxy::grpc::{self, Streaming};
use shoal_proxy::response::{self, ResponseError, deadline};
use tokio::io::{AsyncRead, AsyncWrite};
use tonic::Status;
use tonic::body::Body;

use crate::client::Client;

pub(super) const TIMEOUT: Duration =
    if cfg!(test) { Duration::from_secs(2) } else { response::TIMEOUT };

/// A connection to a node, for one request after the other.
pub struct NodeApi(SendRequest<Body>);

impl NodeApi {
    /// Connects to a node.
    ///
    /// # Errors
    /// This node is no manager, or the other one does not listen.
    pub async fn connect(client: &Client, node_id: &str) -> Result<Self> {
        Self::over(client.tunnel(node_id).await?).await
    }

    async fn over(stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) -> Result<Self> {
        let (sender, connection) = handshake(TokioIo::new(stream)).await?;
        tokio::spawn(connection.with_upgrades());
        Ok(Self(sender))
    }

    /// Sends a request and reads the body of the response, unless `deadline` comes first.
    ///
    /// # Errors
    /// Why it was refused, in the node's words, or the response is late or too large.
    pub(super) async fn call(
        &mut self,
        request: Request<Body>,
        deadline: impl Future<Output = ResponseError>,
    ) -> Result<Bytes> {
        let response = response::read(self.send(request), deadline).await?;
        ensure!(response.status().is_success(), error_of(&response));
        Ok(response.into_body())
    }

    /// Sends an object and reads that of the response.
    pub async fn post(&mut self, path: &str, object: &Value) -> Result<Value> {
        let request = Request::post(path).header(CONTENT_TYPE, "application/json");
        parse(&self.call(request.body(body(object.to_string()))?, deadline(TIMEOUT)).await?)
    }

    /// Makes one gRPC call. The caller limits its duration and the size of its messages.
    pub(super) async fn grpc(mut self, mut request: Request<Body>) -> Result<Response<Body>> {
        let upgrade = Request::post(grpc::UPGRADE_PATH).header(CONNECTION, "Upgrade");
        let response =
            self.send(upgrade.header(UPGRADE, grpc::PROTOCOL).body(Body::empty())?).await?;
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            response::read(ready(Ok(response)), deadline(TIMEOUT)).await?;
            return self.grpc_of_0_3(request).await;
        }
        let mut http2 = http2::Builder::new(TokioExecutor::new());
        http2.max_frame_size(grpc::MESSAGE_BYTES_MAX);
        http2.initial_stream_window_size(WINDOW_BYTES).initial_connection_window_size(WINDOW_BYTES);
        let (mut sender, connection) = http2.handshake(hyper::upgrade::on(response).await?).await?;
        tokio::spawn(connection);
        *request.uri_mut() = format!("http://node{}", request.uri().path()).parse()?;
        Ok(without_details(sender.send_request(request).await.map_err(ResponseError::broken)?))
    }

    /// Makes the call in the form that a node of release 0.3.0 serves.
    async fn grpc_of_0_3(mut self, request: Request<Body>) -> Result<Response<Body>> {
        let method = request.uri().path();
        let streaming = grpc::allowed(method).filter(|it| *it != Streaming::Both);
        let streaming = streaming.context("the node does not serve this method")?;
        let request = Request::post(frames::path(method, streaming)).body(match streaming {
            Streaming::Requests => stream_body(frames::stream_from_grpc(request.into_body())),
            _ => body(frames::message_from_grpc(request.into_body()).await?),
        })?;
        let response = self.send(request).await?;
        let messages = if streaming == Streaming::Responses && response.status().is_success() {
            stream_body(frames::stream_to_grpc(Body::new(response.into_body())))
        } else {
            let response = response::read(ready(Ok(response)), deadline(TIMEOUT)).await?;
            ensure!(response.status().is_success(), error_of(&response));
            body(frames::message_to_grpc(response.body()))
        };
        let ok = HeaderMap::from_iter([(Status::GRPC_STATUS, HeaderValue::from(0))]);
        Ok(Response::new(Body::new(messages.with_trailers(ready(Some(Ok(ok)))))))
    }

    /// Reads an object.
    pub async fn get(&mut self, path: &str) -> Result<Value> {
        parse(&self.call(Request::get(path).body(body(String::new()))?, deadline(TIMEOUT)).await?)
    }

    /// Turns the connection into a command's streams, which last as long as the command.
    pub async fn upgrade(&mut self, request: Request<Body>) -> Result<Upgraded> {
        let upgrading = async {
            let response = self.send(request).await?;
            if response.status() == StatusCode::SWITCHING_PROTOCOLS {
                return Ok(hyper::upgrade::on(response).await?);
            }
            Err(error_of(&response::read(ready(Ok(response)), deadline(TIMEOUT)).await?))
        };
        tokio::select! {
            upgraded = upgrading => upgraded,
            late = deadline(TIMEOUT) => Err(late.into()),
        }
    }

    async fn send(
        &mut self,
        mut request: Request<Body>,
    ) -> Result<Response<Incoming>, ResponseError> {
        request.headers_mut().insert(HOST, HeaderValue::from_static("node"));
        self.0.ready().await.map_err(ResponseError::broken)?;
        self.0.send_request(request).await.map_err(ResponseError::broken)
    }
}

/// Removes a status's binary details from a node's headers and trailers. Shoal uses none, and tonic
/// panics if they are not Base64.
fn without_details<B>(mut response: Response<B>) -> Response<Body>
where
    B: hyper::body::Body<Data = Bytes, Error: std::error::Error + Send + Sync> + Send + 'static,
{
    response.headers_mut().remove(Status::GRPC_STATUS_DETAILS);
    let clean = |mut frame: Frame<Bytes>| {
        frame.trailers_mut().and_then(|trailers| trailers.remove(Status::GRPC_STATUS_DETAILS));
        frame
    };
    response.map(|body| Body::new(body.map_frame(clean)))
}

/// Makes the body of a request.
pub fn body(bytes: impl Into<Bytes>) -> Body {
    Body::new(Full::new(bytes.into()))
}

pub(super) fn stream_body(chunks: impl Stream<Item = io::Result<Bytes>> + Send + 'static) -> Body {
    Body::new(StreamBody::new(chunks.map_ok(Frame::data)))
}

/// The object of a body; null for an empty one.
fn parse(body: &[u8]) -> Result<Value> {
    match body.is_empty() {
        true => Ok(Value::Null),
        false => serde_json::from_slice(body).context("the node's response is not JSON"),
    }
}

/// The node's error message, escaped for a terminal.
fn error_of(response: &Response<Bytes>) -> anyhow::Error {
    match parse(response.body()).unwrap_or_default()["message"].as_str() {
        Some(message) => anyhow!("{}", escape::terminal(message)),
        None => anyhow!("unexpected status {}: check the node's daemon", response.status()),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::future::pending;

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    /// A node that reads one byte of the request, sends this, and stays connected.
    pub async fn replying(reply: String) -> NodeApi {
        let (ours, mut theirs) = tokio::io::duplex(4_096);
        tokio::spawn(async move {
            theirs.read_u8().await.unwrap();
            // The client hangs up on too much.
            let _ = theirs.write_all(reply.as_bytes()).await;
            pending::<()>().await;
        });
        NodeApi::over(ours).await.unwrap()
    }

    async fn check(reply: String, expected: &str) {
        let (mut reads, mut upgrades) = (replying(reply.clone()).await, replying(reply).await);
        let request = Request::post("/").body(body(String::new())).unwrap();
        let (read, upgraded) = tokio::join!(reads.get("/"), upgrades.upgrade(request));
        for error in [read.unwrap_err(), upgraded.unwrap_err()] {
            assert!(error.to_string().starts_with(expected), "{error}");
        }
    }

    #[tokio::test]
    async fn a_response_has_a_size_limit_and_a_deadline() {
        let endless = |status: &str| format!("HTTP/1.1 {status}\r\n\r\n");
        let flood = " ".repeat(2 << 20);
        tokio::join!(
            check(endless("200 OK") + &flood, "the response is larger than 1 MiB"),
            check(endless("500 No") + &flood, "the response is larger than 1 MiB"),
            check(endless("200 OK"), "the request timed out"),
            check(String::new(), "the request timed out"),
        );
    }

    #[tokio::test]
    async fn malformed_status_details_of_a_node_are_dropped() {
        let status = HeaderMap::from_iter([
            (Status::GRPC_STATUS, HeaderValue::from(2)),
            (Status::GRPC_STATUS_DETAILS, HeaderValue::from_static("!")),
        ]);
        let mut response = Response::new(body("").with_trailers(ready(Some(Ok(status.clone())))));
        *response.headers_mut() = status;
        let (head, rest) = without_details(response).into_parts();
        for headers in [&head.headers, rest.collect().await.unwrap().trailers().unwrap()] {
            assert_eq!(Status::from_header_map(headers).unwrap().code(), tonic::Code::Unknown);
        }
    }

    #[tokio::test]
    async fn a_refusal_stays_on_one_line() {
        let reply = "HTTP/1.1 404 No\r\nContent-Length: 18\r\n\r\n{\"message\":\"a\\nb\"}";
        check(reply.to_owned(), r"a\nb").await;
    }
}
