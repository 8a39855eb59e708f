//! The HTTP server of `metrics_addr`: `/metrics`, and on managers `/targets`.
//!
//! Service names and traffic are nobody's business but the operator's, so an address beyond the
//! loopback is refused without a token or client certificates.

use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, HOST, HeaderValue, WWW_AUTHENTICATE};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use shoal_config::Config;
use shoal_loops::End;
use shoal_metrics::{CLASSIC_CONTENT_TYPE, classic};
use shoal_tools::http_server::{self, Authenticated, host_address};
use subtle::ConstantTimeEq as _;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tracing::{debug, info};

use super::Metrics;
use crate::daemon::client_tls;

/// Connections at a time.
const CLIENTS_MAX: usize = 64;
/// For a TLS handshake, and from a response to the next request's headers.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// The shortest token: nothing limits how fast one is guessed.
const TOKEN_MIN: usize = 16;
const TEXT: &str = "text/plain; charset=utf-8";

/// The open port.
pub struct Server {
    listener: std::net::TcpListener,
    guard: Guard,
}

/// What a client must show; if both are set, both.
#[derive(Clone)]
struct Guard {
    token: Option<Arc<str>>,
    tls: Option<TlsAcceptor>,
}

impl Server {
    /// Opens it, if a setting asks for that.
    ///
    /// # Errors
    /// It would be open to everybody, a file cannot be used, or the port is taken.
    pub fn bind(config: &Config) -> anyhow::Result<Option<Self>> {
        let Some(addr) = config.metrics_addr else { return Ok(None) };
        let token = config.metrics_token_file.as_deref().map(token).transpose()?;
        let tls = config.metrics_tls.as_deref().map(client_tls::config).transpose();
        let tls = tls.context("--metrics-tls needs certificates")?.map(|it| Arc::new(it).into());
        ensure!(
            addr.ip().to_canonical().is_loopback() || token.is_some() || tls.is_some(),
            "--metrics-addr {addr} would allow unauthenticated access: set --metrics-token-file or \
             --metrics-tls, or use 127.0.0.1"
        );
        ensure!(addr.port() != 0, "--metrics-addr needs a port, such as 9377");
        let listener = std::net::TcpListener::bind(addr)
            .with_context(|| format!("cannot listen on --metrics-addr {addr}"))?;
        listener.set_nonblocking(true)?;
        Ok(Some(Self { listener, guard: Guard { token, tls } }))
    }

    /// Serves until it is dropped.
    pub async fn serve(self, metrics: Metrics) -> End {
        let listener = match TcpListener::from_std(self.listener) {
            Ok(listener) => listener,
            Err(error) => return End::Failed(error.to_string()),
        };
        if let Ok(addr) = listener.local_addr() {
            info!(%addr, "serving metrics");
        }
        let serve = |stream, admitted| self.guard.clone().greet(stream, metrics.clone(), admitted);
        match http_server::accept(listener, CLIENTS_MAX, serve).await {}
    }
}

fn token(file: &Path) -> anyhow::Result<Arc<str>> {
    let shown = file.display();
    let bytes =
        std::fs::read(file).with_context(|| format!("cannot read --metrics-token-file {shown}"))?;
    let text = shoal_api::text::decode(&bytes).with_context(|| format!("cannot read {shown}"))?;
    let token = text.trim();
    ensure!(
        token.len() >= TOKEN_MIN && token.bytes().all(|byte| byte.is_ascii_graphic()),
        "{shown} must hold one token of at least {TOKEN_MIN} ASCII characters: create one with \
         `openssl rand -hex 32`"
    );
    Ok(token.into())
}

impl Guard {
    async fn greet(self, stream: TcpStream, metrics: Metrics, admitted: Authenticated) {
        let Some(tls) = &self.tls else { return self.converse(stream, &metrics, &admitted).await };
        match timeout(IDLE_TIMEOUT, tls.accept(stream)).await {
            Ok(Ok(stream)) => self.converse(stream, &metrics, &admitted).await,
            Ok(Err(error)) => debug!(%error, "refused a metrics client"),
            Err(_late) => {}
        }
    }

    async fn converse(
        &self,
        stream: impl AsyncRead + AsyncWrite + Unpin,
        metrics: &Metrics,
        admitted: &Authenticated,
    ) {
        let service = service_fn(|request| async move {
            Ok::<_, Infallible>(self.respond(request, metrics, admitted).await)
        });
        let mut server = http1::Builder::new();
        server.timer(TokioTimer::new()).header_read_timeout(IDLE_TIMEOUT).max_buf_size(16 << 10);
        if let Err(error) = server.serve_connection(TokioIo::new(stream), service).await {
            debug!(%error, "a metrics client disconnected");
        }
    }

    async fn respond(
        &self,
        request: Request<Incoming>,
        metrics: &Metrics,
        admitted: &Authenticated,
    ) -> Response<Full<Bytes>> {
        if !self.admits(request.headers().get(AUTHORIZATION)) {
            let text = "send the token of metrics_token_file as `Authorization: Bearer TOKEN`\n";
            let mut refusal = response(StatusCode::UNAUTHORIZED, TEXT, text.into());
            refusal.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
            return refusal;
        }
        if !self.serves_host(request.headers().get(HOST)) {
            let text = "use localhost or an IP address in the URL, or set metrics_token_file\n";
            return response(StatusCode::FORBIDDEN, TEXT, text.into());
        }
        admitted.set();
        match (request.method(), request.uri().path()) {
            (&Method::GET | &Method::HEAD, "/metrics") => {
                let text = metrics.text().await;
                let accepted = request.headers().get(ACCEPT).and_then(|it| it.to_str().ok());
                if accepted.is_some_and(|it| it.contains("application/openmetrics-text")) {
                    response(StatusCode::OK, shoal_metrics::CONTENT_TYPE, text)
                } else {
                    response(StatusCode::OK, CLASSIC_CONTENT_TYPE, classic(&text))
                }
            }
            (&Method::GET | &Method::HEAD, "/targets") => match metrics.targets().await {
                // An error, and not an empty list: Prometheus then keeps the targets that it has.
                Ok(targets) if targets == serde_json::json!([]) => {
                    let text = "no node is known to serve metrics on a non-loopback address\n";
                    response(StatusCode::SERVICE_UNAVAILABLE, TEXT, text.into())
                }
                Ok(targets) => response(StatusCode::OK, "application/json", format!("{targets}\n")),
                Err(status) => response(
                    StatusCode::SERVICE_UNAVAILABLE,
                    TEXT,
                    format!("{}\n", status.message()),
                ),
            },
            _ => response(StatusCode::NOT_FOUND, TEXT, "use GET /metrics or GET /targets\n".into()),
        }
    }

    /// Without credentials, only this keeps out the pages in a browser on this host.
    fn serves_host(&self, host: Option<&HeaderValue>) -> bool {
        self.token.is_some()
            || self.tls.is_some()
            || host.is_none_or(|host| host_address(host.as_bytes()).is_some())
    }

    fn admits(&self, authorization: Option<&HeaderValue>) -> bool {
        let Some(token) = &self.token else { return true };
        authorization.and_then(|value| value.to_str().ok()).is_some_and(|value| {
            // The service discovery of Prometheus 2.42, which Debian 12 has, sends no scheme.
            let (scheme, shown) = value.trim().split_once(' ').unwrap_or(("bearer", value));
            scheme.eq_ignore_ascii_case("bearer")
                && bool::from(shown.trim().as_bytes().ct_eq(token.as_bytes()))
        })
    }
}

fn response(status: StatusCode, kind: &'static str, body: String) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::from(body));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}

#[cfg(test)]
mod tests {
    use shoal_config::{Environment, Flags, load};

    use super::*;

    fn bind(addr: &str, token: Option<&[u8]>) -> Result<Guard, String> {
        let dir = tempfile::tempdir().unwrap();
        let [settings, file] = ["shoal.toml", "token"].map(|name| dir.path().join(name));
        std::fs::write(&settings, "").unwrap();
        std::fs::write(&file, token.unwrap_or_default()).unwrap();
        // A port that was free a moment ago.
        let port = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
        let metrics_addr = format!("{addr}:{port}").parse().ok();
        let flags =
            Flags { metrics_addr, metrics_token_file: token.map(|_| file), ..Flags::default() };
        let config = load(flags, None, Some(&settings), &Environment(&|_| None)).unwrap();
        Server::bind(&config).map(|it| it.unwrap().guard).map_err(|error| error.to_string())
    }

    #[test]
    fn only_the_loopback_is_served_without_credentials() {
        assert!(bind("127.0.0.1", None).unwrap().admits(None));
        for addr in ["0.0.0.0", "[::]", "192.0.2.1"] {
            assert!(
                bind(addr, None).err().unwrap().contains("would allow unauthenticated access"),
                "{addr}"
            );
        }
        for token in ["", "short\n", "two words of enough length"] {
            assert!(bind("0.0.0.0", Some(token.as_bytes())).err().unwrap().contains("at least 16"));
        }
    }

    #[test]
    fn a_dns_name_is_served_only_with_credentials() {
        let serves = |token, host| {
            bind("127.0.0.1", token).unwrap().serves_host(Some(&HeaderValue::from_static(host)))
        };
        for host in ["localhost:9377", "127.0.0.2", "[::1]:1"] {
            assert!(serves(None, host), "{host}");
        }
        for host in ["example.org:9377", "127.0.0.1.example.org", "localhost.example.org"] {
            assert!(!serves(None, host) && serves(Some(b"0123456789abcdef"), host), "{host}");
        }
    }

    #[test]
    fn a_token_is_read_as_editors_save_it() {
        let text = "\u{feff}0123456789abcdef\r\n";
        let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for saved in [text.as_bytes(), &utf16] {
            let guard = bind("127.0.0.1", Some(saved)).unwrap();
            let admits = |value| guard.admits(Some(&HeaderValue::from_static(value)));
            assert!(admits("Bearer 0123456789abcdef") && admits("bearer 0123456789abcdef"));
            assert!(!admits("Bearer 0123456789abcde") && !admits("Basic 0123456789abcdef"));
            assert!(admits(" 0123456789abcdef") && !admits("Bearer") && !guard.admits(None));
        }
    }
}
