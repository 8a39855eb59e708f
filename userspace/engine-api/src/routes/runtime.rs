//! The daemon's gRPC methods for users on other nodes. Those of `Runtime` take one protobuf message
//! and give one; `Local.Flows` gives a stream, each message behind its length in four bytes.

use axum::Router;
use axum::body::Body;
use axum::extract::{Path, Request, State};
use axum::routing::post;
use futures::TryStreamExt as _;
use prost::Message;
use shoal_api::{CheckTasksRequest, FlowsRequest, ListVolumesRequest, RemoveVolumeRequest};
use tonic::Status;

use crate::body::whole;
use crate::daemon::Daemon;
use crate::error::Error;

pub fn for_others() -> Router<Daemon> {
    Router::new()
        .route("/shoal.v1.Runtime/{method}", post(call))
        .route("/shoal.v1.Local/Flows", post(flows))
}

async fn flows(State(daemon): State<Daemon>, request: Request) -> Result<Body, Error> {
    let (parts, body) = request.into_parts();
    let request = decode::<FlowsRequest>(&whole(&parts.headers, body).await?)?;
    let responses = daemon.local().flows(request).await?.into_inner().map_ok(|response| {
        let length = u32::try_from(response.encoded_len()).unwrap_or(u32::MAX);
        [&length.to_be_bytes()[..], &response.encode_to_vec()].concat()
    });
    Ok(Body::from_stream(responses))
}

async fn call(
    State(daemon): State<Daemon>,
    Path(method): Path<String>,
    request: Request,
) -> Result<Vec<u8>, Error> {
    let (parts, body) = request.into_parts();
    let (body, mut runtime) = (whole(&parts.headers, body).await?, daemon.runtime());
    match method.as_str() {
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
