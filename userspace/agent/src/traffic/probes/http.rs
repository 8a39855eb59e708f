//! The checks that send an HTTP request: `http`, `https`, `grpc` and `grpcs`.
//!
//! Certificates are not verified. A check sends no secret, and the clients verify for themselves.

use std::sync::Arc;

use http_body_util::{BodyExt as _, Empty, Full, Limited};
use hyper::body::Bytes;
use hyper::client::conn::{http1, http2};
use hyper::header::{ACCEPT, CONNECTION, CONTENT_TYPE, HOST, TE, USER_AGENT};
use hyper::http::uri::Authority;
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use shoal_api::ReadinessCheck;
use shoal_api::probe::{Probe, ProbeKind, Statuses};
use shoal_shim::logs::Tls;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_util::either::Either;
use tonic::Code;

use super::failure::{Failure, FailureKind, Outcome};

/// The most that is read of a response's header, and of its body.
const RESPONSE_BYTES: usize = 64 << 10;
const AGENT: &str = "shoal-readiness";
/// Before a gRPC message: whether it is compressed, and its length.
const GRPC_PREFIX: usize = 5;

/// `grpc.health.v1.HealthCheckRequest`.
#[derive(Message)]
struct HealthRequest {
    #[prost(string, tag = "1")]
    service: String,
}

/// `grpc.health.v1.HealthCheckResponse`.
#[derive(Message)]
struct HealthResponse {
    #[prost(int32, tag = "1")]
    status: i32,
}

type Stream = Either<TcpStream, TlsStream<TcpStream>>;

pub(super) struct Request<'a> {
    pub(super) probe: &'a Probe,
    pub(super) options: &'a ReadinessCheck,
    /// With an optional port.
    pub(super) host: String,
}

impl Request<'_> {
    pub(super) async fn send(&self, stream: TcpStream, deadline: Instant) -> Outcome {
        let mut status = None;
        let exchange = async {
            // The messages of a TLS or HTTP/2 handshake must not wait for delayed ACKs.
            stream.set_nodelay(true).map_err(Failure::broken)?;
            let stream = match self.probe.kind {
                ProbeKind::Https => Either::Right(self.secure(stream, b"http/1.1").await?),
                ProbeKind::Grpcs => Either::Right(self.secure(stream, b"h2").await?),
                _ => Either::Left(stream),
            };
            match self.probe.kind.is_http() {
                true => self.get(stream, &mut status).await,
                false => self.call_health(stream).await,
            }
        };
        let outcome = timeout_at(deadline, exchange).await;
        let passing: Statuses = self.options.statuses.parse().unwrap_or_default();
        match status {
            Some(status) if passing.contains(status) => Ok(()),
            Some(status) => Err(rejected(format!("status {status}"))),
            None => outcome.unwrap_or_else(|_| {
                Err(Failure::timeout(FailureKind::Broken, self.options.timeout()))
            }),
        }
    }

    async fn secure(
        &self,
        stream: TcpStream,
        protocol: &[u8],
    ) -> Result<TlsStream<TcpStream>, Failure> {
        let tls = Tls { skip_verify: true, ..Tls::default() };
        let mut config = tls.client().map_err(Failure::broken)?;
        config.alpn_protocols = vec![protocol.to_vec()];
        let authority: Authority = self.host.parse().map_err(Failure::broken)?;
        let name = ServerName::try_from(authority.host().trim_matches(['[', ']']).to_owned());
        let connector = TlsConnector::from(Arc::new(config));
        let connected = connector.connect(name.map_err(Failure::broken)?, stream).await;
        connected.map_err(|error| Failure::broken(format!("TLS handshake failed: {error}")))
    }

    /// Sets the status as soon as it is known. The body is read only to spare the server a reset.
    async fn get(&self, stream: Stream, status: &mut Option<u16>) -> Outcome {
        let request = hyper::Request::get(format!("/{}", self.probe.argument))
            .header(HOST, &self.host)
            .header(USER_AGENT, AGENT)
            .header(ACCEPT, "*/*")
            .header(CONNECTION, "close")
            .body(Empty::<Bytes>::new())
            .map_err(Failure::broken)?;
        let mut builder = http1::Builder::new();
        builder.max_buf_size(RESPONSE_BYTES).title_case_headers(true);
        let (mut sender, connection) =
            builder.handshake(TokioIo::new(stream)).await.map_err(Failure::broken)?;
        let exchange = async move {
            let response = sender.send_request(request).await.map_err(Failure::broken)?;
            *status = Some(response.status().as_u16());
            let _ = Limited::new(response.into_body(), RESPONSE_BYTES).collect().await;
            Ok(())
        };
        // The connection's own error reaches the request, too.
        tokio::join!(exchange, connection).0
    }

    async fn call_health(&self, stream: Stream) -> Outcome {
        let service = String::from_utf8_lossy(&self.probe.payload()).into_owned();
        let message = HealthRequest { service }.encode_to_vec();
        let length = u32::try_from(message.len()).expect("a probe's argument is short");
        let body = [&[0][..], &length.to_be_bytes(), &message].concat();
        let scheme = if self.probe.kind == ProbeKind::Grpcs { "https" } else { "http" };
        let uri = format!("{scheme}://{}/grpc.health.v1.Health/Check", self.host);
        let request = hyper::Request::post(uri)
            .header(CONTENT_TYPE, "application/grpc")
            .header(TE, "trailers")
            .header(USER_AGENT, AGENT)
            .body(Full::new(Bytes::from(body)))
            .map_err(Failure::broken)?;
        let handshake = http2::handshake(TokioExecutor::new(), TokioIo::new(stream));
        let (mut sender, connection) = handshake.await.map_err(Failure::broken)?;
        let exchange = async move {
            let response = sender.send_request(request).await.map_err(Failure::broken)?;
            let (head, body) = response.into_parts();
            if !head.status.is_success() {
                return Err(rejected(format!("status {}", head.status.as_u16())));
            }
            let body =
                Limited::new(body, RESPONSE_BYTES).collect().await.map_err(Failure::broken)?;
            // A response without a message has its status among the headers.
            let status = body.trailers().unwrap_or(&head.headers).get("grpc-status");
            match status.map(|it| Code::from_bytes(it.as_bytes())) {
                Some(Code::Ok) => serving(&body.to_bytes()),
                Some(code) => Err(rejected(format!("gRPC status {code:?}"))),
                None => Err(Failure::broken("the response is not gRPC")),
            }
        };
        tokio::join!(exchange, connection).0
    }
}

fn serving(body: &[u8]) -> Outcome {
    let message = HealthResponse::decode(body.get(GRPC_PREFIX..).unwrap_or_default());
    match message.map_err(Failure::broken)?.status {
        1 => Ok(()),
        2 => Err(rejected("health status NOT_SERVING".to_owned())),
        _ => Err(rejected("health status UNKNOWN".to_owned())),
    }
}

fn rejected(text: String) -> Failure {
    Failure::new(FailureKind::Rejected, text)
}
