//! The host's Docker Engine, where there is one: what is not the cluster's goes to it as it came,
//! with streams whole in both directions.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::header::{CONNECTION, CONTENT_TYPE, HOST, TRANSFER_ENCODING};
use axum::http::uri::PathAndQuery;
use axum::http::{Request, StatusCode};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt as _, TryFutureExt as _};
use http_body_util::{BodyExt as _, Limited};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use serde::Serialize;
use serde_json::Value;
use shoal_proxy::copy;
use shoal_proxy::response::{self, ResponseError};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, split};
use tokio::net::UnixStream;
use tracing::debug;

use crate::body::holding;
use crate::error::Error;
use crate::execs::Lease;
use crate::linger::linger;
use crate::stall::IsStream;
use crate::version::{NEWEST, Version};

/// An engine that is asked who it is answers at once, or is none.
const GREETING: Duration = Duration::from_secs(5);
/// Bytes of an answer that is read here and not passed on.
const ANSWER_MAX: usize = 64 << 20;

/// Where it would answer.
#[derive(Clone, Debug)]
pub struct Engine(Arc<Path>);

/// A connection to it.
pub struct Line {
    sender: SendRequest<Body>,
    /// The newest version that it speaks.
    newest: Version,
}

impl Line {
    /// Greets whoever answers. `None` where that is no engine.
    pub async fn greet(
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    ) -> Option<Self> {
        let (mut sender, connection) = handshake(TokioIo::new(stream)).await.ok()?;
        tokio::spawn(connection.with_upgrades());
        let ping = Request::get("/_ping").header(HOST, "docker").body(Body::empty()).ok()?;
        let pong = sender.send_request(ping).map_err(ResponseError::broken);
        let pong = response::read(pong, response::deadline(GREETING)).await.ok()?;
        let newest = pong.headers().get("api-version")?.to_str().ok()?;
        let newest = Version(newest.strip_prefix("1.")?.parse().ok()?);
        tokio::time::timeout(GREETING, sender.ready()).await.ok()?.ok()?;
        Some(Self { sender, newest })
    }

    /// Hands a request on. `None` for one that makes no sense.
    pub async fn pass(self, mut request: Request<Body>) -> Option<Response> {
        let Self { mut sender, newest } = self;
        let version = request.extensions().get().copied().unwrap_or(NEWEST).min(newest);
        let path = request.uri().path_and_query().map_or("/", PathAndQuery::as_str);
        *request.uri_mut() = format!("/v{version}{path}").parse().ok()?;
        let client = hyper::upgrade::on(&mut request);
        // A command is remembered for as long as its streams last.
        let lease = request.extensions_mut().remove::<Lease>();
        let mut response = match sender.send_request(request).await {
            Ok(response) => response,
            Err(error) => {
                let message = format!("lost the connection to the Docker Engine: {error}");
                return Some(Error { status: StatusCode::BAD_GATEWAY, message }.into_response());
            }
        };
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            let engine = hyper::upgrade::on(&mut response);
            let lease = lease.clone();
            tokio::spawn(async move {
                let _lease = lease;
                let (Ok(client), Ok(engine)) = tokio::join!(client, engine) else { return };
                join(TokioIo::new(client), TokioIo::new(engine)).await;
            });
        } else {
            // Of the other connection.
            response.headers_mut().remove(CONNECTION);
            response.headers_mut().remove(TRANSFER_ENCODING);
        }
        let mut response = response.map(|body| holding(body, lease));
        response.extensions_mut().insert(IsStream);
        Some(response)
    }
}

/// Passes everything on until the engine has said all, or the client hears no more. A command that
/// reads no more may still speak.
async fn join(client: impl AsyncRead + AsyncWrite, engine: impl AsyncRead + AsyncWrite) {
    let ((mut asks, mut hears), (mut says, mut is_told)) = (split(client), split(engine));
    let telling = async {
        let copied = copy(&mut asks, &mut is_told).await;
        debug!(?copied, "a client closed its stream to the Docker Engine");
        let _ = is_told.shutdown().await;
        std::future::pending::<()>().await;
    };
    let hearing = async {
        let copied = copy(&mut says, &mut hears).await;
        debug!(?copied, "a stream of the Docker Engine has ended");
        let _ = hears.shutdown().await;
    };
    tokio::select! {
        () = hearing => {}
        () = telling => {}
    }
    drop((says, is_told));
    linger(asks).await;
}

/// What an answer says in JSON, if it is not too much.
pub async fn object(response: Response) -> Option<Value> {
    let body = Limited::new(response.into_body(), ANSWER_MAX).collect().await.ok()?.to_bytes();
    serde_json::from_slice(&body).ok()
}

impl Engine {
    /// The engine at a socket, if there is one.
    pub fn new(socket: PathBuf) -> Self {
        Self(socket.into())
    }

    /// `None` where nobody answers.
    pub async fn connect(&self) -> Option<Line> {
        Line::greet(UnixStream::connect(&*self.0).await.ok()?).await
    }

    /// The newest version that it speaks; `None` where nobody answers.
    pub async fn newest(&self) -> Option<Version> {
        Some(self.connect().await?.newest)
    }

    /// Hands a request on. `None` where nobody answers.
    pub async fn pass(&self, request: Request<Body>) -> Option<Response> {
        self.connect().await?.pass(request).await
    }

    /// Hands an object on.
    pub async fn post(
        &self,
        path: &str,
        version: Version,
        object: &impl Serialize,
    ) -> Option<Response> {
        let request = Request::post(path).header(HOST, "docker");
        let request = request.header(CONTENT_TYPE, "application/json");
        let mut request = request.body(Body::from(serde_json::to_vec(object).ok()?)).ok()?;
        request.extensions_mut().insert(version);
        self.pass(request).await
    }

    /// Hands a read on.
    async fn get(&self, path: &str, version: Version) -> Option<Response> {
        let mut request = Request::get(path).header(HOST, "docker").body(Body::empty()).ok()?;
        request.extensions_mut().insert(version);
        self.pass(request).await.filter(|response| response.status().is_success())
    }

    /// What a read gives; `None` where nobody answers, or with a refusal.
    pub async fn read(&self, path: &str, version: Version) -> Option<Value> {
        object(self.get(path, version).await?).await
    }

    /// Whether it has a network of this very name.
    pub async fn has_network(&self, name: &str, version: Version) -> bool {
        let network = self.read(&format!("/networks/{name}"), version).await;
        network.is_some_and(|network| network["Name"] == name)
    }

    /// A stream of objects, each a line or several at once; never half of one.
    pub async fn lines(&self, path: &str, version: Version) -> Option<BoxStream<'static, Bytes>> {
        let body = self.get(path, version).await?.into_body();
        let lines =
            futures::stream::unfold((body, Vec::new()), |(mut body, mut begun)| async move {
                loop {
                    let frame = body.frame().await?.ok()?;
                    let Ok(piece) = frame.into_data() else { continue };
                    begun.extend_from_slice(&piece);
                    if let Some(end) = begun.iter().rposition(|byte| *byte == b'\n') {
                        let rest = begun.split_off(end + 1);
                        return Some((Bytes::from(begun), (body, rest)));
                    }
                    if begun.len() > ANSWER_MAX {
                        return None;
                    }
                }
            });
        Some(lines.boxed())
    }
}
