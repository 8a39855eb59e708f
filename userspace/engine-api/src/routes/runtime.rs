//! The daemon's gRPC methods for users on other nodes. A body is one protobuf message, or a stream
//! of them as [`frames`].

use axum::body::Body;
use axum::extract::{Path, Request, State};
use axum::routing::post;
use axum::{Extension, Router};
use futures::TryStreamExt as _;
use prost::Message;
use shoal_api::{
    CheckTasksRequest, ExportVolumeRequest, FlowsRequest, ImportVolumeRequest, ListSocketsRequest,
    ListVolumesRequest, RemoveVolumeRequest,
};
use shoal_proxy::frames;
use tonic::Status;

use crate::body::whole;
use crate::daemon::Daemon;
use crate::error::Error;
use crate::stall::IsStream;

pub fn for_others() -> Router<Daemon> {
    Router::new()
        .route("/shoal.v1.Runtime/{method}", post(call))
        // With a suffix, so that an older release refuses them before it reads the body.
        .route("/shoal.v1.Runtime/ExportVolume/stream", post(export_volume))
        .route("/shoal.v1.Runtime/ImportVolume/stream", post(import_volume))
        .route("/shoal.v1.Local/Flows", post(flows))
}

async fn flows(State(daemon): State<Daemon>, request: Request) -> Result<Body, Error> {
    let (parts, body) = request.into_parts();
    let request = decode::<FlowsRequest>(&whole(&parts.headers, body).await?)?;
    let responses = daemon.local().flows(request).await?.into_inner();
    Ok(Body::from_stream(responses.map_ok(|response| frames::encode(&response))))
}

async fn export_volume(
    State(daemon): State<Daemon>,
    request: Request,
) -> Result<(Extension<IsStream>, Body), Error> {
    let (parts, body) = request.into_parts();
    let request = decode::<ExportVolumeRequest>(&whole(&parts.headers, body).await?)?;
    let pieces = daemon.runtime().export_volume(request).await?.into_inner();
    Ok((Extension(IsStream), Body::from_stream(pieces.map_ok(|piece| frames::encode(&piece)))))
}

async fn import_volume(State(daemon): State<Daemon>, body: Body) -> Result<Vec<u8>, Error> {
    // After an error the last piece is missing, so the import fails.
    let requests = frames::decode::<ImportVolumeRequest, _>(body);
    let requests = tokio_stream::StreamExt::map_while(requests, Result::ok);
    encode(daemon.runtime().import_volume(requests).await)
}

async fn call(
    State(daemon): State<Daemon>,
    Path(method): Path<String>,
    request: Request,
) -> Result<Vec<u8>, Error> {
    let (parts, body) = request.into_parts();
    let (body, mut runtime) = (whole(&parts.headers, body).await?, daemon.runtime());
    match method.as_str() {
        "ListSockets" => encode(runtime.list_sockets(decode::<ListSocketsRequest>(&body)?).await),
        "ListVolumes" => encode(runtime.list_volumes(decode::<ListVolumesRequest>(&body)?).await),
        "RemoveVolume" => {
            encode(runtime.remove_volume(decode::<RemoveVolumeRequest>(&body)?).await)
        }
        "CheckTasks" => encode(runtime.check_tasks(decode::<CheckTasksRequest>(&body)?).await),
        _ => Err(Error::not_found("page not found")),
    }
}

fn decode<T: Message + Default>(body: &[u8]) -> Result<T, Error> {
    T::decode(body).map_err(Error::bad)
}

fn encode(response: Result<tonic::Response<impl Message>, Status>) -> Result<Vec<u8>, Error> {
    Ok(response?.into_inner().encode_to_vec())
}
