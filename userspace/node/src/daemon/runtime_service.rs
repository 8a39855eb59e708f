//! The service `Runtime`: this host's volumes, and dry runs of task specs.

use std::net::SocketAddr;

use shoal_api::runtime_server::Runtime;
use shoal_api::{
    CheckTasksRequest, CheckTasksResponse, CreateVolumeRequest, CreateVolumeResponse,
    ExportVolumeRequest, ImportVolumeRequest, ImportVolumeResponse, ListSocketsRequest,
    ListSocketsResponse, ListVolumesRequest, ListVolumesResponse, ReceiveVolumeRequest,
    ReceiveVolumeResponse, RemoveVolumeRequest, RemoveVolumeResponse, SendVolumeRequest,
    VolumePiece,
};
use shoal_runtime::host::{Runtimes, VolumeError};
use tokio_stream::StreamExt as _;
use tonic::codegen::BoxStream;
use tonic::{Code, Request, Response, Status, Streaming};

/// Answers the command line and the Engine API.
pub struct RuntimeService(pub Runtimes);

#[tonic::async_trait]
impl Runtime for RuntimeService {
    async fn list_sockets(
        &self,
        request: Request<ListSocketsRequest>,
    ) -> Result<Response<ListSocketsResponse>, Status> {
        let request = request.into_inner();
        let read = move || shoal_agent::listeners(request.pid, request.protocol());
        let found = tokio::task::spawn_blocking(read).await;
        let found = found.map_err(|error| Status::internal(error.to_string()))?;
        let addr = |(ip, port)| Some(SocketAddr::new(ip, u16::try_from(port).ok()?).to_string());
        Ok(Response::new(ListSocketsResponse {
            addrs: found.into_iter().filter_map(addr).collect(),
        }))
    }

    async fn list_volumes(
        &self,
        request: Request<ListVolumesRequest>,
    ) -> Result<Response<ListVolumesResponse>, Status> {
        let volumes = self.0.volumes(request.into_inner().sizes).await.map_err(status)?;
        Ok(Response::new(ListVolumesResponse { volumes }))
    }

    async fn create_volume(
        &self,
        request: Request<CreateVolumeRequest>,
    ) -> Result<Response<CreateVolumeResponse>, Status> {
        let volume = self.0.create_volume(request.into_inner()).await.map_err(status)?;
        Ok(Response::new(CreateVolumeResponse { volume: Some(volume) }))
    }

    async fn remove_volume(
        &self,
        request: Request<RemoveVolumeRequest>,
    ) -> Result<Response<RemoveVolumeResponse>, Status> {
        let RemoveVolumeRequest { name, even_if_idle } = request.into_inner();
        let runtimes = self.0.clone();
        // To its end, even if the caller goes away: the volume's lock must outlast the deletion.
        let removed =
            tokio::spawn(async move { runtimes.remove_volume(&name, even_if_idle).await }).await;
        removed.map_err(|error| Status::internal(error.to_string()))?.map_err(status)?;
        Ok(Response::new(RemoveVolumeResponse {}))
    }

    type ExportVolumeStream = BoxStream<VolumePiece>;

    async fn export_volume(
        &self,
        request: Request<ExportVolumeRequest>,
    ) -> Result<Response<Self::ExportVolumeStream>, Status> {
        let pieces = self.0.export_volume(request.into_inner()).await;
        Ok(Response::new(Box::pin(pieces.map_err(status)?.map(Ok))))
    }

    async fn import_volume(
        &self,
        request: Request<Streaming<ImportVolumeRequest>>,
    ) -> Result<Response<ImportVolumeResponse>, Status> {
        let mut requests = request.into_inner();
        let first = requests.message().await?.unwrap_or_default();
        let rest = requests.map_while(|request| request.ok()?.piece);
        let pieces = Box::pin(tokio_stream::iter(first.piece).chain(rest));
        let volume = first.volume.unwrap_or_default();
        self.0.import_volume(volume, first.replace, pieces).await.map_err(status)?;
        Ok(Response::new(ImportVolumeResponse {}))
    }

    type SendVolumeStream = BoxStream<VolumePiece>;

    async fn send_volume(
        &self,
        request: Request<Streaming<SendVolumeRequest>>,
    ) -> Result<Response<Self::SendVolumeStream>, Status> {
        let mut requests = request.into_inner();
        let volume = requests.message().await?.and_then(|first| first.volume).unwrap_or_default();
        let pieces = self.0.send_volume(volume, Box::pin(requests.map_while(Result::ok))).await;
        Ok(Response::new(Box::pin(pieces.map_err(status)?.map(Ok))))
    }

    type ReceiveVolumeStream = BoxStream<ReceiveVolumeResponse>;

    async fn receive_volume(
        &self,
        request: Request<Streaming<ReceiveVolumeRequest>>,
    ) -> Result<Response<Self::ReceiveVolumeStream>, Status> {
        let mut requests = request.into_inner();
        let first = requests.message().await?.unwrap_or_default();
        let (volume, rest) = (first.volume.unwrap_or_default(), requests.map_while(Result::ok));
        let rounds = self.0.receive_volume(volume, first.replace, Box::pin(rest)).await;
        let respond =
            |round: Result<(), _>| round.map(|()| ReceiveVolumeResponse {}).map_err(status);
        Ok(Response::new(Box::pin(rounds.map_err(status)?.map(respond))))
    }

    async fn check_tasks(
        &self,
        request: Request<CheckTasksRequest>,
    ) -> Result<Response<CheckTasksResponse>, Status> {
        let findings = self.0.check(request.into_inner().specs).await;
        Ok(Response::new(CheckTasksResponse { findings }))
    }
}

fn status(error: VolumeError) -> Status {
    let code = match error {
        VolumeError::NotFound(_) => Code::NotFound,
        VolumeError::InUse(_) | VolumeError::Conflict(_) => Code::FailedPrecondition,
        VolumeError::Invalid(_) => Code::InvalidArgument,
        VolumeError::Failed(_) => Code::Internal,
    };
    Status::new(code, error.to_string())
}
