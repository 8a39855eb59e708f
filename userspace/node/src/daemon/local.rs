//! The service `Local`: what only this host's daemon can do.

use std::pin::Pin;
use std::time::{Duration, UNIX_EPOCH};

use shoal_agent::{AccessError, AgentHandle, FlowFilter};
use shoal_api::local_server::Local as Service;
use shoal_api::{
    BackupPiece, BackupRequest, BypassInfo, CheckTunnelRequest, CheckTunnelResponse,
    ConnectContainerRequest, ConnectContainerResponse, Counter, ErrorReason, ExplainRequest,
    ExplainResponse, Failure, FindTaskRequest, FindTaskResponse, FlowsRequest, FlowsResponse,
    InfoRequest, InfoResponse, InitRequest, InitResponse, JoinClusterRequest, JoinClusterResponse,
    LeaveRequest, LeaveResponse, ListOwnTasksRequest, ListOwnTasksResponse, LocalState,
    MetricsRequest, MetricsResponse, PrepareContainerRequest, PrepareContainerResponse,
    ProbeManagersRequest, ProbeManagersResponse, ReadOwnLogsRequest, RestoreRequest,
    RestoreResponse, SignalOwnTaskRequest, SignalOwnTaskResponse, StartXdpRequest,
    StartXdpResponse, StopOwnTaskRequest, StopOwnTaskResponse, SubscribeLogsResponse, TraceEvent,
    TraceRequest, TrafficRequest, TrafficResponse, UnlockRequest, UnlockResponse,
};
use shoal_client::error::sentence;
use shoal_runtime::docker::attached::{AttachedContainers, PrepareError};
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt as _};
use tonic::{Request, Response, Status, Streaming};
use tracing::warn;

use super::cluster::{AddressRequest, Cluster, MembershipView, availability, role};
use super::membership::{self, AskError};
use super::metrics::Metrics;
use super::packets;
use super::state::{Phase, Role};

/// Answers the command line.
pub struct Local {
    cluster: Cluster,
    metrics: Metrics,
}

impl Local {
    /// For this node.
    pub fn new(cluster: Cluster, metrics: Metrics) -> Self {
        Self { cluster, metrics }
    }

    /// Those that this host's engine runs on networks of the cluster.
    fn containers(&self) -> Result<AttachedContainers, Status> {
        let containers = self.cluster.look().agent.and_then(|agent| agent.attached_containers);
        containers.ok_or_else(|| {
            Status::not_found("this node is not part of a cluster, and has none of its networks")
        })
    }

    fn agent(&self) -> Result<AgentHandle, Status> {
        self.cluster.look().agent.ok_or_else(no_agent)
    }
}

fn not_in_cluster() -> Status {
    Status::failed_precondition("this node is not part of a cluster")
}

fn no_agent() -> Status {
    Status::unavailable("this node's agent is not running: see `shoal info`")
}

/// Why a task cannot be reached.
fn of_task(error: &AccessError) -> Status {
    let text = error.to_string();
    match error {
        AccessError::Unknown(_) => Status::not_found(text),
        AccessError::NotRunning(_) => Status::failed_precondition(text),
        AccessError::Signal(_) => Status::invalid_argument(text),
        AccessError::Executor(_) => Status::internal(text),
    }
}

/// Why a container does not get its networks.
fn of_container(error: &PrepareError) -> Status {
    let text = error.to_string();
    match error {
        PrepareError::NotFound { .. } | PrepareError::Unknown => Status::not_found(text),
        PrepareError::NotAttachable { .. } => Status::permission_denied(text),
        PrepareError::Mixed { .. } => Status::invalid_argument(text),
        PrepareError::Connected(_) => Status::already_exists(text),
        PrepareError::Unchanged(_) => Status::unavailable(text),
        PrepareError::Files(_) => Status::internal(text),
    }
}

/// One sentence, as the command line prints it. What cannot be done is the node's state or the
/// request; a code for each would tell a caller nothing more.
#[allow(clippy::needless_pass_by_value, reason = "used as a function for map_err")]
fn refusal(error: anyhow::Error) -> Status {
    let failure = match (error.downcast_ref::<Status>(), error.downcast_ref::<Failure>()) {
        (Some(status), _) => status.into(),
        (_, Some(failure)) => failure.clone(),
        _ if matches!(error.downcast_ref(), Some(AskError::NoAnswer { .. })) => {
            ErrorReason::NoManagerReachable.error(sentence(&error))
        }
        _ => ErrorReason::Unspecified.error(sentence(&error)),
    };
    failure.into()
}

/// Does it to its end, also when the caller goes away: half a membership is none.
async fn to_its_end<T: Send + 'static>(
    work: impl Future<Output = anyhow::Result<T>> + Send + 'static,
) -> Result<T, Status> {
    match tokio::spawn(work).await {
        Ok(done) => done.map_err(refusal),
        Err(_) => Err(Status::internal("the daemon failed; see its log")),
    }
}

#[tonic::async_trait]
impl Service for Local {
    async fn init(&self, request: Request<InitRequest>) -> Result<Response<InitResponse>, Status> {
        let (cluster, request) = (self.cluster.clone(), request.into_inner());
        let answer = to_its_end(async move { cluster.init(request).await }).await?;
        Ok(Response::new(answer))
    }

    async fn join(
        &self,
        request: Request<JoinClusterRequest>,
    ) -> Result<Response<JoinClusterResponse>, Status> {
        let request = request.into_inner();
        let wishes = AddressRequest {
            availability: availability(request.availability).map_err(refusal)?,
            advertise_addr: super::host_name::resolve(&request.advertise_addr)
                .await
                .map_err(refusal)?,
            listen_addr: request.listen_addr,
            data_path_addr: request.data_path_addr,
            ..AddressRequest::default()
        };
        let (cluster, addrs, token) = (self.cluster.clone(), request.addrs, request.token);
        let joined = async move {
            cluster.join(&addrs, token.trim(), wishes, request.ignore_docker_user).await
        };
        let record = to_its_end(joined).await?;
        Ok(Response::new(JoinClusterResponse {
            node_id: record.node_id,
            role: role(record.role).into(),
            addr: record.advertise_addr,
            private_addr: record.advertise_private.map(|ip| ip.to_string()).unwrap_or_default(),
        }))
    }

    async fn leave(
        &self,
        request: Request<LeaveRequest>,
    ) -> Result<Response<LeaveResponse>, Status> {
        let (cluster, force) = (self.cluster.clone(), request.into_inner().force);
        to_its_end(async move { cluster.leave(force).await }).await?;
        Ok(Response::new(LeaveResponse {}))
    }

    async fn unlock(
        &self,
        request: Request<UnlockRequest>,
    ) -> Result<Response<UnlockResponse>, Status> {
        let (cluster, key) = (self.cluster.clone(), request.into_inner().unlock_key);
        to_its_end(async move { cluster.unlock(&key).await }).await?;
        Ok(Response::new(UnlockResponse {}))
    }

    type BackupStream = Pin<Box<dyn Stream<Item = Result<BackupPiece, Status>> + Send>>;

    async fn backup(
        &self,
        request: Request<BackupRequest>,
    ) -> Result<Response<Self::BackupStream>, Status> {
        let key = request.into_inner().key;
        let pieces = self.cluster.backup(&key).await.map_err(refusal)?;
        Ok(Response::new(Box::pin(pieces)))
    }

    async fn restore(
        &self,
        request: Request<Streaming<RestoreRequest>>,
    ) -> Result<Response<RestoreResponse>, Status> {
        let (cluster, pieces) = (self.cluster.clone(), request.into_inner());
        let answer = to_its_end(async move { cluster.restore(pieces).await }).await?;
        Ok(Response::new(answer))
    }

    type TraceStream = ReceiverStream<Result<TraceEvent, Status>>;

    async fn trace(
        &self,
        request: Request<TraceRequest>,
    ) -> Result<Response<Self::TraceStream>, Status> {
        let events = packets::trace(&self.cluster, &request.into_inner()).await;
        Ok(Response::new(events.map_err(refusal)?))
    }

    async fn explain(
        &self,
        request: Request<ExplainRequest>,
    ) -> Result<Response<ExplainResponse>, Status> {
        let answer = packets::explain(&self.cluster, &request.into_inner()).await;
        Ok(Response::new(answer.map_err(refusal)?))
    }

    async fn traffic(
        &self,
        _: Request<TrafficRequest>,
    ) -> Result<Response<TrafficResponse>, Status> {
        Ok(Response::new(packets::traffic(&self.cluster).await.map_err(refusal)?))
    }

    async fn metrics(
        &self,
        _: Request<MetricsRequest>,
    ) -> Result<Response<MetricsResponse>, Status> {
        Ok(Response::new(MetricsResponse { text: self.metrics.text().await }))
    }

    type FlowsStream = Pin<Box<dyn Stream<Item = Result<FlowsResponse, Status>> + Send>>;

    async fn flows(
        &self,
        request: Request<FlowsRequest>,
    ) -> Result<Response<Self::FlowsStream>, Status> {
        let FlowsRequest { services, client, failed } = request.into_inner();
        let network = (!client.is_empty()).then(|| client.parse()).transpose();
        let network = network
            .map_err(|_| Status::invalid_argument(format!("{client:?} is not a valid CIDR")))?;
        let sampler = self.agent()?.sampler;
        let responses = sampler.flows(FlowFilter { services, client: network, failed });
        let responses = ReceiverStream::new(responses.map_err(Status::resource_exhausted)?);
        Ok(Response::new(Box::pin(responses.map(|it| it.map_err(Status::unavailable)))))
    }

    async fn find_task(
        &self,
        request: Request<FindTaskRequest>,
    ) -> Result<Response<FindTaskResponse>, Status> {
        let found = self.cluster.running_task(&request.into_inner().task);
        found.map(Response::new).map_err(|error| Status::not_found(error.to_string()))
    }

    async fn probe_managers(
        &self,
        _: Request<ProbeManagersRequest>,
    ) -> Result<Response<ProbeManagersResponse>, Status> {
        let unreachable = membership::unreachable(self.cluster.managers().await).await;
        Ok(Response::new(ProbeManagersResponse { unreachable: unreachable.collect() }))
    }

    async fn list_own_tasks(
        &self,
        request: Request<ListOwnTasksRequest>,
    ) -> Result<Response<ListOwnTasksResponse>, Status> {
        let (cluster, request) = (self.cluster.clone(), request.into_inner());
        let tasks = tokio::task::spawn_blocking(move || cluster.own_tasks(request)).await;
        tasks.map(Response::new).map_err(|error| Status::internal(error.to_string()))
    }

    type ReadOwnLogsStream =
        Pin<Box<dyn Stream<Item = Result<SubscribeLogsResponse, Status>> + Send>>;

    async fn read_own_logs(
        &self,
        request: Request<ReadOwnLogsRequest>,
    ) -> Result<Response<Self::ReadOwnLogsStream>, Status> {
        let ReadOwnLogsRequest { task_id, options } = request.into_inner();
        let pieces = self.agent()?.tasks.logs(&task_id, &options.unwrap_or_default());
        Ok(Response::new(Box::pin(pieces.map_err(|error| of_task(&error))?.map(Ok))))
    }

    async fn stop_own_task(
        &self,
        request: Request<StopOwnTaskRequest>,
    ) -> Result<Response<StopOwnTaskResponse>, Status> {
        let StopOwnTaskRequest { task_id, signal, timeout_ns } = request.into_inner();
        let (signal, grace) =
            ((signal != 0).then_some(signal), timeout_ns.map(Duration::from_nanos));
        let tasks = self.agent()?.tasks;
        // The task is killed after its grace period, also if the caller does not wait that long.
        let stopped = to_its_end(async move { Ok(tasks.stop(&task_id, signal, grace).await) });
        stopped.await?.map_err(|error| of_task(&error))?;
        Ok(Response::new(StopOwnTaskResponse {}))
    }

    async fn signal_own_task(
        &self,
        request: Request<SignalOwnTaskRequest>,
    ) -> Result<Response<SignalOwnTaskResponse>, Status> {
        let SignalOwnTaskRequest { task_id, signal } = request.into_inner();
        self.agent()?.tasks.signal(&task_id, signal).await.map_err(|error| of_task(&error))?;
        Ok(Response::new(SignalOwnTaskResponse {}))
    }

    async fn prepare_container(
        &self,
        request: Request<PrepareContainerRequest>,
    ) -> Result<Response<PrepareContainerResponse>, Status> {
        let prepared = self.containers()?.prepare(request.get_ref()).await;
        prepared.map(Response::new).map_err(|error| of_container(&error))
    }

    async fn connect_container(
        &self,
        request: Request<ConnectContainerRequest>,
    ) -> Result<Response<ConnectContainerResponse>, Status> {
        let connected = self.containers()?.connect(request.into_inner()).await;
        connected
            .map(|()| Response::new(ConnectContainerResponse {}))
            .map_err(|error| of_container(&error))
    }

    async fn check_tunnel(
        &self,
        _: Request<CheckTunnelRequest>,
    ) -> Result<Response<CheckTunnelResponse>, Status> {
        let paths = self.cluster.look().agent.ok_or_else(not_in_cluster)?.paths;
        Ok(Response::new(paths.check_tunnel().await))
    }

    async fn start_xdp(
        &self,
        _: Request<StartXdpRequest>,
    ) -> Result<Response<StartXdpResponse>, Status> {
        let dataplane = self.cluster.look().agent.ok_or_else(not_in_cluster)?.dataplane;
        dataplane.start_xdp().await.map_err(|error| Status::internal(error.to_string()))?;
        Ok(Response::new(StartXdpResponse { nics: dataplane.nics() }))
    }

    async fn info(&self, _: Request<InfoRequest>) -> Result<Response<InfoResponse>, Status> {
        let mut info = InfoResponse {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            name: self.cluster.name(),
            runtime: self.cluster.runtime(),
            runtime_reason: self.cluster.runtime_reason().to_owned(),
            ..InfoResponse::default()
        };
        let MembershipView { record, agent, credentials, locked, trouble } = self.cluster.look();
        let Some(record) = record else { return Ok(Response::new(info)) };
        info.set_state(match record.phase {
            _ if locked => LocalState::Locked,
            Phase::Restored => LocalState::Inactive,
            _ if trouble.is_some() => LocalState::Error,
            Phase::Active => LocalState::Active,
            Phase::Founding | Phase::Joining | Phase::Leaving => LocalState::Pending,
        });
        info.error = match record.phase {
            Phase::Restored if !locked => format!(
                "the state of node {} is restored: use it with \"shoal init \
                 --force-new-cluster\", or discard it with \"shoal leave\"",
                record.node_id
            ),
            _ if locked => super::manager_gateway::LOCKED.to_owned(),
            _ => trouble.unwrap_or_default(),
        };
        info.set_role(role(record.role));
        info.managers = self.cluster.managers().await;
        info.node_id = record.node_id;
        info.cluster_id = record.cluster_id;
        info.addr = match record.role {
            Role::Manager => record.advertise_addr,
            Role::Worker => record.data_path_addr.to_string(),
        };
        if let Some(credentials) = credentials {
            info.certificate_not_after_ns = credentials.certificate().not_after.nanos();
        }
        if let Some(AgentHandle { dataplane, peers, alone_since, paths, .. }) = agent {
            // Before the ways: whoever sees an index sees the nodes that it brought.
            info.held_index = dataplane.held_index();
            info.wireguard = dataplane.wireguard();
            let port = record.data_path_port.into();
            info.bypass = dataplane.bypass().await.map(|bypass| BypassInfo { port, ..bypass });
            let health = dataplane.health();
            info.health_port = health.port.unwrap_or_default().into();
            info.unhealthy = health.unhealthy.map(|why| why.to_string()).unwrap_or_default();
            match dataplane.status().await {
                Ok(status) => {
                    info.dataplane = status.map(|status| status.pairs()).unwrap_or_default();
                    info.nics = dataplane.nics();
                }
                Err(error) => warn!(%error, "cannot read the data plane's settings"),
            }
            match dataplane.counters().await {
                Ok(counters) => {
                    let show = |(name, (packets, bytes))| Counter { name, packets, bytes };
                    info.counters = counters.into_iter().map(show).collect();
                }
                Err(error) => warn!(%error, "the data plane's counters cannot be read"),
            }
            info.unreachable_nodes = peers.unreachable();
            let since = alone_since.borrow().and_then(|it| it.duration_since(UNIX_EPOCH).ok());
            info.no_manager_since_ns =
                since.and_then(|it| it.as_nanos().try_into().ok()).unwrap_or(0);
            info.ways = paths.in_doubt();
        }
        Ok(Response::new(info))
    }
}
