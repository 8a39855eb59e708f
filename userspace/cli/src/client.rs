//! The connection to a daemon.
//!
//! gRPC over a unix socket or SSH. Opened at the first call, so that verbs which need no daemon
//! never see it; a daemon that is not there gives Docker's sentence.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use hyper_util::rt::TokioIo;
use shoal_api::control_client::ControlClient;
use shoal_api::images_client::ImagesClient;
use shoal_api::local_client::LocalClient;
use shoal_api::logs_client::LogsClient;
use shoal_api::{
    Cluster, Config, ErrorReason, GetClusterRequest, ListNodesResponse, ListRequest,
    ListTasksRequest, Network, Node, NodeProgress, OverviewRequest, OverviewResponse, Secret,
    Service, ServiceStatus, StatusRequest, StatusResponse, Task,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tonic::transport::{Channel, Endpoint, Uri};

use crate::ssh::Destination;

/// Answers of a large cluster are larger than tonic's 4 MiB.
const MESSAGE_BYTES_MAX: usize = 256 << 20;

/// How long names may take that a command can do without.
pub const NAME_LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a daemon may be silent until the user is told what the command waits for.
const WAIT_NOTICE_DELAY: Duration = Duration::from_secs(2);
/// What a client of HTTP/2 says first: its preface, and that it has no settings.
const GREETING: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// Nobody answers at the socket.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct NoDaemon(String);

/// Where a daemon is.
#[derive(Clone, Debug)]
pub enum Host {
    /// Its socket on this host.
    Local(PathBuf),
    /// On another host.
    Ssh(Destination),
}

impl std::str::FromStr for Host {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.strip_prefix("unix://") {
            Some(path) => Ok(Self::Local(path.into())),
            None => Ok(Self::Ssh(text.parse()?)),
        }
    }
}

/// The daemon behind a socket.
pub struct Client {
    host: Host,
    channel: tokio::sync::OnceCell<Channel>,
}

impl Client {
    /// Connects later.
    pub fn new(host: Host) -> Self {
        Self { host, channel: tokio::sync::OnceCell::new() }
    }

    /// Whether the daemon's files and processes are on another host.
    pub fn is_remote(&self) -> bool {
        matches!(self.host, Host::Ssh(_))
    }

    /// The daemon's own service.
    pub async fn local(&self) -> anyhow::Result<LocalClient<Channel>> {
        Ok(LocalClient::new(self.channel().await?.clone()))
    }

    /// The cluster, through the daemon.
    pub async fn control(&self) -> anyhow::Result<ControlClient<Channel>> {
        let client = ControlClient::new(self.channel().await?.clone());
        Ok(client.max_decoding_message_size(MESSAGE_BYTES_MAX))
    }

    /// Tasks' output, through the daemon.
    pub async fn logs(&self) -> anyhow::Result<LogsClient<Channel>> {
        Ok(LogsClient::new(self.channel().await?.clone()))
    }

    /// This host's images.
    pub async fn images(&self) -> anyhow::Result<ImagesClient<Channel>> {
        let client = ImagesClient::new(self.channel().await?.clone());
        Ok(client.max_decoding_message_size(MESSAGE_BYTES_MAX))
    }

    /// All services.
    pub async fn services(&self) -> anyhow::Result<Vec<Service>> {
        let answer = self.control().await?.list_services(ListRequest {}).await?;
        Ok(answer.into_inner().services)
    }

    /// All services, and how many tasks each has.
    pub async fn services_with_status(&self) -> anyhow::Result<(Vec<Service>, Vec<ServiceStatus>)> {
        let answer = self.control().await?.list_services(ListRequest {}).await?.into_inner();
        Ok((answer.services, answer.statuses))
    }

    /// All tasks.
    pub async fn tasks(&self) -> anyhow::Result<Vec<Task>> {
        self.tasks_of(&[], &[]).await
    }

    /// Tasks of these services and nodes, by their ids; all where nothing is named.
    pub async fn tasks_of(&self, services: &[&str], nodes: &[&str]) -> anyhow::Result<Vec<Task>> {
        self.list_tasks(services, nodes, false).await
    }

    /// The same, with the forwarders of external backends.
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

    /// The cluster, without its secrets but with its join tokens.
    pub async fn cluster(&self) -> anyhow::Result<Cluster> {
        let answer = self.control().await?.get_cluster(GetClusterRequest {}).await?.into_inner();
        answer.cluster.context("the daemon's response has no cluster")
    }

    /// All networks.
    pub async fn networks(&self) -> anyhow::Result<Vec<Network>> {
        let answer = self.control().await?.list_networks(ListRequest {}).await?;
        Ok(answer.into_inner().networks)
    }

    /// All floating IPs.
    pub async fn addresses(&self) -> anyhow::Result<Vec<shoal_api::Address>> {
        let answer =
            self.control().await?.list_addresses(ListRequest {}).await.map_err(needs_upgrade)?;
        Ok(answer.into_inner().addresses)
    }

    /// All secrets, without their data.
    pub async fn secrets(&self) -> anyhow::Result<Vec<Secret>> {
        let answer = self.control().await?.list_secrets(ListRequest {}).await?;
        Ok(answer.into_inner().secrets)
    }

    /// All configs, without their data.
    pub async fn configs(&self) -> anyhow::Result<Vec<Config>> {
        let answer = self.control().await?.list_configs(ListRequest {}).await?;
        Ok(answer.into_inner().configs)
    }

    /// How far every node's kernel is.
    pub async fn status(&self) -> anyhow::Result<StatusResponse> {
        Ok(self.control().await?.status(StatusRequest::default()).await?.into_inner())
    }

    /// How far every node's kernel is, and how it is otherwise.
    pub async fn kernels(&self) -> anyhow::Result<Vec<NodeProgress>> {
        let request = StatusRequest { kernels: true };
        Ok(self.control().await?.status(request).await?.into_inner().nodes)
    }

    /// The leader's figures.
    pub async fn overview(&self, request: OverviewRequest) -> anyhow::Result<OverviewResponse> {
        Ok(self.control().await?.overview(request).await.map_err(needs_upgrade)?.into_inner())
    }

    /// The connection itself.
    pub async fn channel(&self) -> anyhow::Result<&Channel> {
        self.channel.get_or_try_init(|| self.connect()).await
    }

    async fn connect(&self) -> anyhow::Result<Channel> {
        // The first attempt is made here, since tonic would wrap its error twice.
        let mut first = match &self.host {
            Host::Local(socket) => Self::wait_for(socket).await.map(|()| None)?,
            Host::Ssh(host) => Some(host.dial().await.map_err(|error| {
                NoDaemon(format!("Cannot connect to the Shoal daemon at {host}: {error:#}"))
            })?),
        };
        let host = self.host.clone();
        let connector = tower::service_fn(move |_: Uri| {
            let (first, host) = (first.take(), host.clone());
            async move {
                let stream = match (first, host) {
                    (Some(stream), _) => Ok(stream),
                    (None, Host::Local(socket)) => UnixStream::connect(socket).await,
                    (None, Host::Ssh(host)) => host.dial().await.map_err(std::io::Error::other),
                };
                stream.map(TokioIo::new)
            }
        });
        let endpoint = Endpoint::from_static("http://shoal.local");
        endpoint
            .connect_with_connector(connector)
            .await
            .context("the Shoal daemon does not respond")
    }

    async fn wait_for(socket: &Path) -> anyhow::Result<()> {
        let shown = socket.display().to_string();
        if shown.contains("://") {
            anyhow::bail!(NoDaemon(format!(
                "invalid socket {shown}: use the path of a Unix socket, or `shoal -H \
                 ssh://USER@HOST` for another host"
            )));
        }
        let tried = UnixStream::connect(socket).await;
        let mut stream = tried.map_err(|error| {
            NoDaemon(match error.kind() {
                ErrorKind::PermissionDenied => format!(
                    "permission denied while trying to connect to the Shoal daemon at \
                     unix://{shown}: run the command as root"
                ),
                ErrorKind::NotFound | ErrorKind::ConnectionRefused => format!(
                    "Cannot connect to the Shoal daemon at unix://{shown}. Is the shoal daemon \
                     running?"
                ),
                _ => format!("Cannot connect to the Shoal daemon at unix://{shown}: {error}"),
            })
        })?;
        // A daemon has its socket before it serves. What goes wrong here, the connection tells.
        let mut answer = std::pin::pin!(async {
            stream.write_all(GREETING).await?;
            stream.read_u8().await
        });
        if tokio::time::timeout(WAIT_NOTICE_DELAY, &mut answer).await.is_err() {
            eprintln!(
                "The Shoal daemon at unix://{shown} does not respond yet: it may be starting. \
                 Waiting for it."
            );
            let _ = answer.await;
        }
        Ok(())
    }
}

/// Says what helps if the daemon does not know a call.
pub fn needs_upgrade(status: tonic::Status) -> anyhow::Error {
    match status.code() {
        tonic::Code::Unimplemented => {
            anyhow::anyhow!("the daemon runs an older release: restart it")
        }
        _ => status.into(),
    }
}

/// Whether a write was refused because another writer was faster.
pub fn out_of_sequence(status: &tonic::Status) -> bool {
    ErrorReason::of(status) == ErrorReason::VersionConflict
}
