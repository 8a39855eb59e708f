//! The daemon's gRPC methods for users on other nodes, as far as [`grpc::METHODS`] allows them.

use std::convert::Infallible;
use std::sync::{Arc, OnceLock};

use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::http::header::{CONNECTION, UPGRADE};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use axum::{Extension, Router};
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioExecutor;
use shoal_api::bulk::WINDOW_BYTES;
use shoal_audit::Origin;
use shoal_client::Client;
use shoal_proxy::frames;
use shoal_proxy::grpc::{self, Streaming};
use tonic::body::Body as GrpcBody;
use tonic::{Code, Status};
use tower::ServiceExt as _;

use crate::body::whole;
use crate::daemon::Daemon;
use crate::error::Error;
use crate::stall::IsStream;

/// Holds a connection's request to switch to gRPC.
#[derive(Clone, Default)]
pub struct Switch(Arc<OnceLock<OnUpgrade>>);

impl Switch {
    /// Serves gRPC on the connection, if its client has asked for that.
    pub async fn serve(self, client: Client) -> hyper::Result<()> {
        let Some(upgrade) = self.0.get().cloned() else { return Ok(()) };
        // Each call runs in a Tokio task of its own.
        let origin = Origin::current();
        let service = service_fn(move |request: hyper::Request<_>| {
            let call = origin.clone().scope(call(client.clone(), request.map(GrpcBody::new)));
            async { Ok::<_, Infallible>(call.await.unwrap_or_else(Status::into_http)) }
        });
        let mut server = http2::Builder::new(TokioExecutor::new());
        server.max_frame_size(grpc::MESSAGE_BYTES_MAX);
        server
            .initial_stream_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES);
        server.serve_connection(upgrade.await?, service).await
    }
}

pub fn for_others() -> Router<Daemon> {
    let mut router = Router::new().route(grpc::UPGRADE_PATH, post(switch));
    for (method, streaming) in grpc::METHODS.into_iter().filter(|it| it.1 != Streaming::Both) {
        let handler = move |State(daemon), request| call_of_0_3(daemon, method, streaming, request);
        router = router.route(&frames::path(method, streaming), post(handler));
    }
    router
}

async fn switch(Extension(switch): Extension<Switch>, request: Request) -> impl IntoResponse {
    switch.0.get_or_init(|| hyper::upgrade::on(request));
    let headers = [(CONNECTION, "Upgrade"), (UPGRADE, grpc::PROTOCOL)];
    (StatusCode::SWITCHING_PROTOCOLS, headers, Extension(IsStream))
}

async fn call(client: Client, request: Request<GrpcBody>) -> Result<Response<GrpcBody>, Status> {
    if grpc::allowed(request.uri().path()).is_none() {
        return Err(Status::permission_denied("other nodes may not call this method"));
    }
    let transport = client.transport().await.map_err(|it| Status::from_error(it.into()))?;
    transport.oneshot(request).await
}

/// Serves a method in the form in which release 0.3.0 calls it.
async fn call_of_0_3(
    daemon: Daemon,
    method: &'static str,
    streaming: Streaming,
    request: Request,
) -> Result<Response, Error> {
    let (parts, body) = request.into_parts();
    let body = match streaming {
        Streaming::Requests => Body::from_stream(frames::stream_to_grpc(GrpcBody::new(body))),
        _ => frames::message_to_grpc(&whole(&parts.headers, body).await?).into(),
    };
    let request = Request::post(method).body(GrpcBody::new(body)).map_err(Error::bad)?;
    let (head, body) = call(daemon.client, request).await?.into_parts();
    match Status::from_header_map(&head.headers) {
        Some(status) if status.code() != Code::Ok => Err(status.into()),
        _ if streaming == Streaming::Responses => {
            let body = Body::from_stream(frames::stream_from_grpc(body));
            Ok((Extension(IsStream), body).into_response())
        }
        _ => Ok(frames::message_from_grpc(body).await?.into_response()),
    }
}
