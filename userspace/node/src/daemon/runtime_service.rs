//! The service `Runtime`: this host's volumes, and dry runs of task specs.

use shoal_agent::executor::host::{Runtimes, VolumeError};
use shoal_api::runtime_server::Runtime;
use shoal_api::{
    CheckTasksRequest, CheckTasksResponse, CreateVolumeRequest, CreateVolumeResponse,
    ListVolumesRequest, ListVolumesResponse, RemoveVolumeRequest, RemoveVolumeResponse,
};
use tonic::{Code, Request, Response, Status};

/// Answers the command line and the Engine API.
pub struct RuntimeService(pub Runtimes);

#[tonic::async_trait]
impl Runtime for RuntimeService {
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
        let (runtimes, name) = (self.0.clone(), request.into_inner().name);
        // To its end, even if the caller goes away: the volume's lock must outlast the deletion.
        let removed = tokio::spawn(async move { runtimes.remove_volume(&name).await }).await;
        removed.map_err(|error| Status::internal(error.to_string()))?.map_err(status)?;
        Ok(Response::new(RemoveVolumeResponse {}))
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
        VolumeError::InUse(_) => Code::FailedPrecondition,
        VolumeError::Invalid(_) => Code::InvalidArgument,
        VolumeError::Failed(_) => Code::Internal,
    };
    Status::new(code, error.to_string())
}
