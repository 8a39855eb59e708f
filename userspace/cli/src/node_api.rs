//! The Engine API of another node, proxied through the managers.
//!
//! The node may be compromised, so no response leaves this file unread, but a command's streams
//! and those of flows and volumes, which are read message by message.

use std::future::{pending, ready};
use std::io;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use bytes::Bytes;
use futures::{Stream, StreamExt as _};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::header::{CONTENT_TYPE, HOST, HeaderValue};
use hyper::upgrade::Upgraded;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use prost::Message;
use serde_json::Value;
use shoal_api::{FlowsRequest, FlowsResponse, escape};
use shoal_proxy::response::{self, ResponseError, deadline};
use shoal_proxy::{Connection, frames};
use tokio::io::{AsyncRead, AsyncWrite};

use crate::client::Client;

const TIMEOUT: Duration = if cfg!(test) { Duration::from_secs(2) } else { response::TIMEOUT };

/// What goes to it.
pub type Body = BoxBody<Bytes, io::Error>;

/// A connection to it, for one request after the other.
pub struct NodeApi(SendRequest<Body>);

impl NodeApi {
    /// Connects to a node.
    ///
    /// # Errors
    /// This node is no manager, or the other one does not listen.
    pub async fn connect(client: &Client, node_id: &str) -> Result<Self> {
        Self::over(Connection::open(client.channel().await?.clone(), node_id).await?).await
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
    pub async fn call(
        &mut self,
        request: Request<Body>,
        deadline: impl Future<Output = ResponseError>,
    ) -> Result<Bytes> {
        let response = response::read(self.send(request), deadline).await?;
        ensure!(response.status().is_success(), refusal(&response));
        Ok(response.into_body())
    }

    /// Sends an object and reads that of the response.
    ///
    /// # Errors
    /// As [`call`](Self::call).
    pub async fn post(&mut self, path: &str, object: &Value) -> Result<Value> {
        let request = Request::post(path).header(CONTENT_TYPE, "application/json");
        parse(&self.call(request.body(body(object.to_string()))?, deadline(TIMEOUT)).await?)
    }

    /// Calls a method of the node's gRPC service `Runtime`.
    ///
    /// # Errors
    /// As [`call`](Self::call).
    pub async fn runtime<R: Message + Default>(
        &mut self,
        method: &str,
        message: &impl Message,
    ) -> Result<R> {
        let request = Request::post(format!("/shoal.v1.Runtime/{method}"));
        let request = request.body(body(message.encode_to_vec()))?;
        let response = response::read(self.send(request), deadline(TIMEOUT)).await?;
        ensure!(response.status().is_success(), unserved(&response));
        R::decode(response.into_body()).context("the node's response cannot be read")
    }

    /// Calls the node's `Local.Flows`. The caller limits how long each response may take.
    ///
    /// # Errors
    /// As [`call`](Self::call).
    pub async fn flows(
        self,
        request: &FlowsRequest,
    ) -> Result<impl Stream<Item = Result<FlowsResponse>> + use<>> {
        self.download("/shoal.v1.Local/Flows", request.encode_to_vec()).await
    }

    /// Calls a method that responds with a stream. The caller limits how long that may take.
    ///
    /// # Errors
    /// As [`call`](Self::call).
    pub async fn download<R: Message + Default>(
        mut self,
        path: &str,
        request: Vec<u8>,
    ) -> Result<impl Stream<Item = Result<R>> + use<R>> {
        let response = self.send(Request::post(path).body(body(request))?).await?;
        if !response.status().is_success() {
            return Err(unserved(&response::read(ready(Ok(response)), deadline(TIMEOUT)).await?));
        }
        Ok(frames::decode(response.into_body()).map(move |message| {
            let _connection = &self;
            Ok(message?)
        }))
    }

    /// Calls a method that takes a stream. The caller limits how long that may take.
    ///
    /// # Errors
    /// As [`call`](Self::call).
    pub async fn upload(
        mut self,
        path: &str,
        messages: impl Stream<Item: Message> + Send + Sync + 'static,
    ) -> Result<()> {
        let frames = messages.map(|message| Ok(Frame::data(frames::encode(&message))));
        let request = Request::post(path).body(Body::new(StreamBody::new(frames)))?;
        let response = response::read(self.send(request), pending()).await?;
        ensure!(response.status().is_success(), unserved(&response));
        Ok(())
    }

    /// Reads an object.
    ///
    /// # Errors
    /// As [`call`](Self::call).
    pub async fn get(&mut self, path: &str) -> Result<Value> {
        parse(&self.call(Request::get(path).body(body(String::new()))?, deadline(TIMEOUT)).await?)
    }

    /// Turns the connection into a command's streams, which last as long as the command.
    ///
    /// # Errors
    /// As [`call`](Self::call).
    pub async fn upgrade(&mut self, request: Request<Body>) -> Result<Upgraded> {
        let upgrading = async {
            let response = self.send(request).await?;
            if response.status() == StatusCode::SWITCHING_PROTOCOLS {
                return Ok(hyper::upgrade::on(response).await?);
            }
            Err(refusal(&response::read(ready(Ok(response)), deadline(TIMEOUT)).await?))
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

/// A text or message to send.
pub fn body(bytes: impl Into<Bytes>) -> Body {
    Full::new(bytes.into()).map_err(|never| match never {}).boxed()
}

/// The object of a body; null for an empty one.
fn parse(body: &[u8]) -> Result<Value> {
    match body.is_empty() {
        true => Ok(Value::Null),
        false => serde_json::from_slice(body).context("the node's response is not JSON"),
    }
}

/// Why the node did not serve a gRPC method.
fn unserved(response: &Response<Bytes>) -> anyhow::Error {
    match response.status() == StatusCode::NOT_FOUND && response.body().is_empty() {
        true => anyhow!("its daemon is too old for this: upgrade it"),
        false => refusal(response),
    }
}

/// Why the node refused, in its words.
fn refusal(response: &Response<Bytes>) -> anyhow::Error {
    match parse(response.body()).unwrap_or_default()["message"].as_str() {
        Some(message) => anyhow!("{}", escape::terminal(message)),
        None => anyhow!("unexpected status {}: check the node's daemon", response.status()),
    }
}

#[cfg(test)]
pub mod tests {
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
    async fn a_refusal_stays_on_one_line() {
        let reply = "HTTP/1.1 404 No\r\nContent-Length: 18\r\n\r\n{\"message\":\"a\\nb\"}";
        check(reply.to_owned(), r"a\nb").await;
    }
}
