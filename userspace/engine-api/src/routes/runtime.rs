//! The gRPC service `Runtime` for users on other nodes: one protobuf message in, one out.

use axum::Router;
use axum::extract::{Path, Request, State};
use axum::routing::post;
use prost::Message;
use shoal_api::{CheckTasksRequest, ListVolumesRequest, RemoveVolumeRequest};
use tonic::Status;

use crate::body::whole;
use crate::daemon::Daemon;
use crate::error::Error;

pub fn for_others() -> Router<Daemon> {
    Router::new().route("/shoal.v1.Runtime/{method}", post(call))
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
