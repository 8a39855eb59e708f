//! The daemon's gRPC services, and the queries that many callers need.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use anyhow::Context as _;
use futures::future::BoxFuture;
use futures::{FutureExt as _, TryFutureExt as _};
use hyper::{Request, Response};
use ipnetwork::IpNetwork;
use shoal_api::control_client::ControlClient;
use shoal_api::deny_list::Lists;
use shoal_api::images_client::ImagesClient;
use shoal_api::local_client::LocalClient;
use shoal_api::logs_client::LogsClient;
use shoal_api::runtime_client::RuntimeClient;
use shoal_api::{
    Cluster, Config, DenyList, GetClusterRequest, InfoRequest, InfoResponse, ListNodesResponse,
    ListRequest, ListTasksRequest, Network, Node, NodeProgress, OverviewRequest, OverviewResponse,
    Secret, Service, ServiceStatus, StatusRequest, StatusResponse, Task,
};
use shoal_proxy::Connection;
use tokio::sync::OnceCell;
use tonic::Status;
use tonic::body::Body;
use tonic::service::Routes;
use tower::ServiceExt as _;

use crate::host::Host;

/// Responses of a large cluster are larger than tonic's 4 MiB.
const MESSAGE_BYTES_MAX: usize = 256 << 20;

/// The time limit for looking up names that a command can do without.
pub const NAME_LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

type Call = BoxFuture<'static, Result<Response<Body>, Status>>;

/// Carries gRPC calls over a socket, within the process, or to another node. It is one type for all
/// three, so that the generated clients are not compiled for each.
#[derive(Clone)]
pub struct Transport(Arc<dyn Fn(Request<Body>) -> Call + Send + Sync>);

impl Transport {
    pub(crate) fn new(call: impl Fn(Request<Body>) -> Call + Send + Sync + 'static) -> Self {
        Self(Arc::new(call))
    }
}

impl tower::Service<Request<Body>> for Transport {
    type Response = Response<Body>;
    type Error = Status;
    type Future = Call;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Call {
        (self.0)(request)
    }
}

/// A client of one daemon. Clones share the connection.
#[derive(Clone)]
pub struct Client(Target);

#[derive(Clone)]
enum Target {
    InProcess(Transport),
    Host { host: Host, on_wait: fn(&str), transport: Arc<OnceCell<Transport>> },
}

impl Client {
    /// Creates a client that connects at its first call, so that a command can fail on its
    /// arguments without a daemon.
    ///
    /// * `on_wait` - receives a notice if the daemon is slow to respond.
    pub fn new(host: Host, on_wait: fn(&str)) -> Self {
        Self(Target::Host { host, on_wait, transport: Arc::default() })
    }

    /// Creates a client that runs the daemon's services in the caller's own task.
    pub fn in_process(services: Routes) -> Self {
        Self(Target::InProcess(Transport::new(move |request| {
            services.clone().oneshot(request).map_err(|never| match never {}).boxed()
        })))
    }

    /// Whether the daemon's files and processes are on another host.
    pub fn is_remote(&self) -> bool {
        matches!(self.0, Target::Host { host: Host::Ssh(_), .. })
    }

    /// Returns the connection, and opens it if necessary.
    pub async fn transport(&self) -> anyhow::Result<Transport> {
        let (host, on_wait, transport) = match &self.0 {
            Target::InProcess(transport) => return Ok(transport.clone()),
            Target::Host { host, on_wait, transport } => (host, *on_wait, transport),
        };
        let connect = async move {
            let channel = host.connect(on_wait).await?;
            anyhow::Ok(Transport::new(move |request| {
                channel.clone().oneshot(request).map_err(|it| Status::from_error(it.into())).boxed()
            }))
        };
        // Boxed, because this future is part of every call's future.
        transport.get_or_try_init(|| connect).boxed().await.cloned()
    }

    /// Opens a tunnel to another node, through the managers.
    pub async fn tunnel(&self, node_id: &str) -> anyhow::Result<Connection> {
        Ok(Connection::open(self.transport().await?, node_id).await?)
    }

    /// The daemon's own service.
    pub async fn local(&self) -> anyhow::Result<LocalClient<Transport>> {
        Ok(LocalClient::new(self.transport().await?))
    }

    /// The cluster, through the daemon.
    pub async fn control(&self) -> anyhow::Result<ControlClient<Transport>> {
        let client = ControlClient::new(self.transport().await?);
        Ok(client.max_decoding_message_size(MESSAGE_BYTES_MAX))
    }

    /// Tasks' output, through the daemon.
    pub async fn logs(&self) -> anyhow::Result<LogsClient<Transport>> {
        Ok(LogsClient::new(self.transport().await?))
    }

    /// This host's images.
    pub async fn images(&self) -> anyhow::Result<ImagesClient<Transport>> {
        let client = ImagesClient::new(self.transport().await?);
        Ok(client.max_decoding_message_size(MESSAGE_BYTES_MAX))
    }

    /// This host's volumes and dry runs.
    pub async fn runtime(&self) -> anyhow::Result<RuntimeClient<Transport>> {
        let client = RuntimeClient::new(self.transport().await?);
        Ok(client.max_decoding_message_size(MESSAGE_BYTES_MAX))
    }

    /// The state of the daemon's own node.
    pub async fn info(&self) -> anyhow::Result<InfoResponse> {
        Ok(self.local().await?.info(InfoRequest {}).await?.into_inner())
    }

    /// All services.
    pub async fn services(&self) -> anyhow::Result<Vec<Service>> {
        let response = self.control().await?.list_services(ListRequest {}).await?;
        Ok(response.into_inner().services)
    }

    /// All services, and how many tasks each has.
    pub async fn services_with_status(&self) -> anyhow::Result<(Vec<Service>, Vec<ServiceStatus>)> {
        let response = self.control().await?.list_services(ListRequest {}).await?.into_inner();
        Ok((response.services, response.statuses))
    }

    /// All tasks.
    pub async fn tasks(&self) -> anyhow::Result<Vec<Task>> {
        self.tasks_of(&[], &[]).await
    }

    /// Tasks of these services and nodes, by their ids; all where nothing is named.
    pub async fn tasks_of(&self, services: &[&str], nodes: &[&str]) -> anyhow::Result<Vec<Task>> {
        self.list_tasks(services, nodes, false).await
    }

    /// Like [`tasks_of`](Self::tasks_of), with the forwarders of external backends.
    pub async fn tasks_and_forwarders(
        &self,
        services: &[&str],
        nodes: &[&str],
    ) -> anyhow::Result<Vec<Task>> {
        self.list_tasks(services, nodes, true).await
    }

    async fn list_tasks(
        &self,
        services: &[&str],
        nodes: &[&str],
        with_forwarders: bool,
    ) -> anyhow::Result<Vec<Task>> {
        let ids = |ids: &[&str]| ids.iter().map(|&id| id.to_owned()).collect();
        let request =
            ListTasksRequest { service_ids: ids(services), node_ids: ids(nodes), with_forwarders };
        Ok(self.control().await?.list_tasks(request).await?.into_inner().tasks)
    }

    /// All nodes, who leads, and whom the leader reaches.
    pub async fn list_nodes(&self) -> anyhow::Result<ListNodesResponse> {
        Ok(self.control().await?.list_nodes(ListRequest {}).await?.into_inner())
    }

    /// All nodes.
    pub async fn nodes(&self) -> anyhow::Result<Vec<Node>> {
        Ok(self.list_nodes().await?.nodes)
    }

    /// The cluster, without its secrets.
    pub async fn cluster(&self) -> anyhow::Result<Cluster> {
        self.get_cluster(GetClusterRequest { without_tokens: true }).await
    }

    /// The same with its join tokens, which the audit log records.
    pub async fn cluster_with_tokens(&self) -> anyhow::Result<Cluster> {
        self.get_cluster(GetClusterRequest { without_tokens: false }).await
    }

    async fn get_cluster(&self, request: GetClusterRequest) -> anyhow::Result<Cluster> {
        let response = self.control().await?.get_cluster(request).await?.into_inner();
        response.cluster.context("the daemon's response has no cluster")
    }

    /// All networks.
    pub async fn networks(&self) -> anyhow::Result<Vec<Network>> {
        let response = self.control().await?.list_networks(ListRequest {}).await?;
        Ok(response.into_inner().networks)
    }

    /// All floating IPs.
    pub async fn addresses(&self) -> anyhow::Result<Vec<shoal_api::Address>> {
        let response = self.control().await?.list_addresses(ListRequest {}).await?;
        Ok(response.into_inner().addresses)
    }

    /// All secrets, without their data.
    pub async fn secrets(&self) -> anyhow::Result<Vec<Secret>> {
        let response = self.control().await?.list_secrets(ListRequest {}).await?;
        Ok(response.into_inner().secrets)
    }

    /// All configs, without their data.
    pub async fn configs(&self) -> anyhow::Result<Vec<Config>> {
        let response = self.control().await?.list_configs(ListRequest {}).await?;
        Ok(response.into_inner().configs)
    }

    /// The index that each node's data plane has applied.
    pub async fn status(&self) -> anyhow::Result<StatusResponse> {
        Ok(self.control().await?.status(StatusRequest::default()).await?.into_inner())
    }

    /// The applied index and the status of each node's data plane.
    pub async fn kernels(&self) -> anyhow::Result<Vec<NodeProgress>> {
        let request = StatusRequest { kernels: true };
        Ok(self.control().await?.status(request).await?.into_inner().nodes)
    }

    /// The leader's statistics.
    pub async fn overview(&self, request: OverviewRequest) -> anyhow::Result<OverviewResponse> {
        Ok(self.control().await?.overview(request).await?.into_inner())
    }

    /// The cluster's deny list, by list.
    pub async fn deny_lists(&self) -> anyhow::Result<Lists> {
        let stored = self.control().await?.get_deny_list(ListRequest {}).await?;
        let mut lists = Lists::new();
        for (name, networks) in stored.get_ref().shards.iter().flat_map(DenyList::by_list) {
            lists.entry(name).or_default().extend(networks);
        }
        Ok(lists)
    }

    /// All entries of the cluster's deny list.
    pub async fn denied(&self) -> anyhow::Result<BTreeSet<IpNetwork>> {
        Ok(self.deny_lists().await?.into_values().flatten().collect())
    }
}
