//! `shoal dashboard`: a read-only page on the loopback, for as long as the command runs.
//!
//! The daemon opens no port for it and has no users: this process asks over the local socket, and
//! whoever has the address that it prints may look. The page is the plain files of `page`.

mod api;
mod calls;
mod events;
mod flows;
mod guard;
mod tally;

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::header::{self, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use serde_json::json;
use shoal_api::SummaryRequest;
use shoal_client::Client;
use shoal_terminal::{say, sentence};
use tokio::net::TcpListener;

use self::api::Api;
use self::guard::Guard;
use crate::http_server::{self, Authenticated};

/// Connections at a time; a browser opens six.
const CLIENTS_MAX: usize = 256;
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Nothing but its own files, and no script that makes markup of text.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
                      connect-src 'self'; base-uri 'none'; form-action 'none'; \
                      frame-ancestors 'none'; require-trusted-types-for 'script'";

macro_rules! files {
    ($($kind:literal: $($name:literal),*;)*) => { &[$($(($name, $kind, include_str!(concat!("page/", $name)))),*),*] };
}

/// Each file's name, type and text.
const FILES: &[(&str, &str, &str)] = files! {
    "text/html; charset=utf-8": "index.html";
    "text/css; charset=utf-8": "style.css";
    "image/svg+xml": "icon.svg";
    "text/javascript; charset=utf-8": "app.js", "calls.js", "charts.js", "dom.js", "flows.js",
        "format.js", "layout.js", "map.js", "parts.js", "views.js";
};

/// Flags of `shoal dashboard`.
#[derive(clap::Args)]
#[command(after_help = "To open it from another machine, forward its port:
  ssh -t -L 9378:127.0.0.1:9378 MANAGER sudo shoal dashboard --port 9378")]
pub struct Args {
    /// Port on 127.0.0.1 [default: a free one].
    #[arg(short, long, value_name = "PORT")]
    port: Option<u16>,
}

/// Serves until the user ends it.
///
/// # Errors
/// This node is no manager, or the port is taken.
pub async fn run(client: Client, args: Args) -> anyhow::Result<()> {
    // Without a quorum the page says so itself.
    client.control().await?.summary(SummaryRequest {}).await?;
    let wanted = SocketAddr::from(([127, 0, 0, 1], args.port.unwrap_or(0)));
    let listener = TcpListener::bind(wanted).await;
    let listener =
        listener.with_context(|| format!("cannot listen on {wanted}: use another --port"))?;
    let (port, guard) = (listener.local_addr()?.port(), Guard::new());
    // In the fragment, which reaches no log and no `Referer`.
    say(&format!("http://127.0.0.1:{port}/#token={}\n", guard.token()));
    eprintln!(
        "Open this address in a browser; Ctrl-C ends the dashboard.\n\
         From another machine, forward the port first: ssh -L {port}:127.0.0.1:{port} THIS_HOST"
    );
    let server = Arc::new((guard, Api::start(client)));
    let serve = |stream, authenticated| {
        let server = Arc::clone(&server);
        async move {
            let ((guard, api), authenticated) = (&*server, &authenticated);
            let service = service_fn(|request| async move {
                Ok::<_, Infallible>(respond(&request, guard, api, authenticated).await)
            });
            let mut http = http1::Builder::new();
            http.timer(TokioTimer::new()).header_read_timeout(IDLE_TIMEOUT);
            // A browser that goes away is no news.
            let _ = http.serve_connection(TokioIo::new(stream), service).await;
        }
    };
    match http_server::accept(listener, CLIENTS_MAX, serve).await {}
}

async fn respond(
    request: &Request<Incoming>,
    guard: &Guard,
    api: &Api,
    authenticated: &Authenticated,
) -> Response<Full<Bytes>> {
    let failure = |status, message: &str| {
        response(status, "application/json", json!({ "Message": message }).to_string())
    };
    let path = request.uri().path();
    let call = path.strip_prefix("/api/");
    if let Err((status, message)) = guard.check(request.method(), request.headers(), call.is_some())
    {
        return failure(status, message);
    }
    if call.is_some() {
        authenticated.set();
    }
    let name = if path == "/" { "index.html" } else { path.trim_start_matches('/') };
    if let Some((_, kind, text)) = FILES.iter().find(|(file, ..)| *file == name) {
        return response(StatusCode::OK, kind, *text);
    }
    match api.call(call.unwrap_or_default(), request.uri().query().unwrap_or_default()).await {
        Some(Ok(document)) => response(StatusCode::OK, "application/json", document.to_string()),
        Some(Err(error)) => failure(StatusCode::SERVICE_UNAVAILABLE, &sentence(&error)),
        None => failure(StatusCode::NOT_FOUND, "page not found"),
    }
}

fn response(
    status: StatusCode,
    kind: &'static str,
    body: impl Into<Bytes>,
) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(body.into()));
    *response.status_mut() = status;
    let headers = [
        (header::CONTENT_TYPE, kind),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::CACHE_CONTROL, "no-store"),
    ];
    response
        .headers_mut()
        .extend(headers.map(|(name, value)| (name, HeaderValue::from_static(value))));
    response
}
