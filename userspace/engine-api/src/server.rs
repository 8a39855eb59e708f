//! Clients' connections, and what each of them may hold.

use std::convert::Infallible;
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::body::{Body, HttpBody};
use axum::response::IntoResponse as _;
use axum::{Extension, Router, middleware};
use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::{TokioIo, TokioTimer};
use shoal_audit::{Peer, record_request};
use shoal_client::Client;
use shoal_proxy::Connection;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tower::{BoxError, Service as _};
use tracing::{debug, warn};

use crate::daemon::Daemon;
use crate::disconnect::Disconnect;
use crate::drain::ReadToEnd;
use crate::error::Error;
use crate::execs::Enter;
use crate::quota::{self, Quotas};
use crate::routes::grpc::Switch;
use crate::stall::{IsStream, Watched};
use crate::{audit, read_only, routes, version};

/// Connections at a time. When there are so many, idle ones make room: they cost some kilobytes
/// each, and their clients connect again when they have a question.
const CLIENTS_MAX: usize = 4_096;
/// How long a connection may be idle, and a request's headers may take. Docker's own client closes
/// an idle one after 30 s: ours must not go at the same moment.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// What is held of a request's headers or of an answer that is written: a login may be long.
const BUFFER: usize = 64 << 10;
/// How long a client may take nothing of an answer that is held for it.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a connection keeps its place in any case.
const GREETING: Duration = Duration::from_secs(1);
/// After a connection that could not be taken, as when no file descriptor is free.
const PAUSE: Duration = Duration::from_millis(100);

/// Answers clients until it is dropped, and their requests with it.
///
/// * `services` - the daemon's: `Control`, `Local`, `Logs`, `Images`, `Runtime` and `Proxy`.
/// * `engine` - the socket of this host's Docker Engine, which need not be there.
/// * `enter` - makes the process of a further command in a task.
pub async fn serve(
    listener: UnixListener,
    services: Routes,
    engine: Option<PathBuf>,
    enter: Enter,
) -> Infallible {
    serve_at_most(CLIENTS_MAX, listener, services, engine, enter).await
}

/// * `clients_max` - connections at a time.
pub(crate) async fn serve_at_most(
    clients_max: usize,
    listener: UnixListener,
    services: Routes,
    engine: Option<PathBuf>,
    enter: Enter,
) -> Infallible {
    let router = router(services, engine, enter);
    accept(clients_max, listener, |_| Some(router.clone())).await
}

/// What the clients of a socket may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// All that root may.
    Full,
    /// List, inspect and watch.
    ReadOnly,
}

/// Like [`serve`], for a socket that tasks mount.
///
/// * `task_of` - a number that identifies a client's task; `None` refuses the client.
pub async fn serve_tasks(
    listener: UnixListener,
    (services, engine, enter): (Routes, PathBuf, Enter),
    access: Access,
    task_of: impl Fn(&UnixStream) -> Option<u64>,
) -> Infallible {
    let router = router(services, Some(engine), enter);
    let mut quotas = Quotas::new();
    let admit = move |client: &UnixStream| {
        let task = task_of(client)?;
        if access == Access::Full {
            return Some(router.clone());
        }
        let quota = middleware::from_fn_with_state(quotas.connect(task)?, quota::enforce);
        let limited = Router::new().fallback_service(router.clone()).layer(quota);
        Some(limited.layer(middleware::from_fn(read_only::guard)))
    };
    accept(CLIENTS_MAX, listener, admit).await
}

fn router(services: Routes, engine: Option<PathBuf>, enter: Enter) -> Router {
    routes::all(Daemon::new(services, engine, enter))
}

/// * `admit` - the routes for a client; `None` refuses it.
async fn accept(
    clients_max: usize,
    listener: UnixListener,
    mut admit: impl FnMut(&UnixStream) -> Option<Router>,
) -> Infallible {
    let places = Arc::new(Semaphore::new(clients_max));
    let mut clients = JoinSet::new();
    let mut crowded = CancellationToken::new();
    loop {
        if places.available_permits() == 0 {
            crowded.cancel();
            crowded = CancellationToken::new();
        }
        let place = places.clone().acquire_owned().await.expect("nobody closes it");
        while clients.try_join_next().is_some() {}
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => {
                warn!(%error, "failed to accept an Engine API connection");
                tokio::time::sleep(PAUSE).await;
                continue;
            }
        };
        let Some(router) = admit(&stream) else { continue };
        let crowded = crowded.clone();
        clients.spawn(async move {
            let peer = stream.peer_cred().map(Peer::Process).unwrap_or_default();
            peer.scope(converse(router, stream, crowded)).await;
            drop(place);
        });
    }
}

/// Serves clients that the caller has authenticated by TLS.
#[derive(Clone)]
pub struct ForTls(Router);

impl ForTls {
    /// With what [`serve`] has.
    #[must_use]
    pub fn new(services: Routes, engine: PathBuf, enter: Enter) -> Self {
        Self(router(services, Some(engine), enter))
    }

    /// Serves one connection.
    pub async fn serve(
        self,
        client: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        peer: Peer,
    ) {
        peer.scope(converse(self.0, client, CancellationToken::new())).await;
    }
}

/// Answers users on other nodes, who come through the managers.
///
/// It is theirs only as far as `routes::for_others` goes: a manager commands this node's tasks
/// and volumes, and not its engine.
#[derive(Clone)]
pub struct ForOthers(Router, Client);

impl ForOthers {
    /// With what [`serve`] has.
    #[must_use]
    pub fn new(services: Routes, engine: PathBuf, enter: Enter) -> Self {
        let daemon = Daemon { is_for_others: true, ..Daemon::new(services, Some(engine), enter) };
        Self(routes::for_others(daemon.clone()), daemon.client)
    }

    /// Serves one tunnel until its user goes away.
    pub fn answer(self, user: Connection) -> BoxFuture<'static, ()> {
        let (gone, peer) = (user.gone(), Peer::Relayed(user.user().to_owned()));
        peer.scope(self.serve(user, gone)).boxed()
    }

    /// * `gone` - is cancelled when the user has gone away.
    pub(crate) async fn serve(
        self,
        user: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        gone: CancellationToken,
    ) {
        let switch = Switch::default();
        let router = self.0.layer(Extension(Disconnect(gone))).layer(Extension(switch.clone()));
        converse(router, user, CancellationToken::new()).await;
        if let Err(error) = switch.serve(self.1).await {
            debug!(%error, "a gRPC client on another node disconnected");
        }
    }
}

/// Answers a client's requests.
///
/// * `crowded` - is cancelled when its place is needed as soon as it asks nothing.
async fn converse(
    router: Router,
    client: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    crowded: CancellationToken,
) {
    let is_stream = Arc::new(AtomicBool::new(false));
    let stream = TokioIo::new(Watched::new(client, WRITE_TIMEOUT, is_stream.clone()));
    let service = service_fn(move |request| {
        let (router, is_stream) = (router.clone(), is_stream.clone());
        async move {
            let response = answer(router, ReadToEnd::of(request)).await;
            let marked = response.extensions().get::<IsStream>().is_some();
            is_stream.store(marked, Ordering::Relaxed);
            Ok::<_, Infallible>(response)
        }
    });
    let mut server = http1::Builder::new();
    server.timer(TokioTimer::new()).header_read_timeout(IDLE_MAX).max_buf_size(BUFFER);
    // Clients of an engine's containers take a connection over.
    let mut conversation = pin!(server.serve_connection(stream, service).with_upgrades());
    let ended = tokio::select! {
        ended = conversation.as_mut() => ended,
        () = async {
            // Who has just come is about to ask.
            tokio::time::sleep(GREETING).await;
            crowded.cancelled().await;
        } => {
            conversation.as_mut().graceful_shutdown();
            conversation.await
        }
    };
    if let Err(error) = ended {
        debug!(%error, "an Engine API client disconnected");
    }
}

/// One request from its version to its answer.
pub async fn answer<B>(mut router: Router, mut request: Request<B>) -> Response<Body>
where
    B: HttpBody<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    let mut response = match version::take(request.uri_mut()) {
        Ok(version) => {
            request.extensions_mut().insert(version);
            let line = audit::is_recorded(&request)
                .then(|| (request.method().clone(), request.uri().path().to_owned()));
            // The daemon's services run in here, and their fault must not cost the connection.
            let serving =
                AssertUnwindSafe(router.call(request)).catch_unwind().map(|it| match it {
                    Ok(Ok(response)) => response,
                    Err(_panicked) => Error::failed().into_response(),
                });
            match line {
                Some((method, path)) => record_request(&method, &path, serving).await,
                None => serving.await,
            }
        }
        Err(error) => error.into_response(),
    };
    version::sign(response.headers_mut());
    response
}
