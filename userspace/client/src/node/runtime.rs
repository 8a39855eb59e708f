//! The runtimes of the cluster's nodes: this host's by its daemon, the others through the managers.

use std::error::Error as _;
use std::net::SocketAddr;

use anyhow::{Result, anyhow, bail};
use futures::future::join_all;
use futures::stream::BoxStream;
use futures::{FutureExt as _, StreamExt as _, TryFutureExt as _, TryStreamExt as _};
use shoal_api::local_client::LocalClient;
use shoal_api::runtime_client::RuntimeClient;
use shoal_api::{
    CheckTasksRequest, ExportVolumeRequest, Finding, FlowsRequest, FlowsResponse,
    ImportVolumeRequest, ListSocketsRequest, ListVolumesRequest, Node, NodeState,
    ReceiveVolumeRequest, ReceiveVolumeResponse, RemoveVolumeRequest, SendVolumeRequest, TaskSpec,
    Volume, VolumePiece, escape,
};
use shoal_proxy::grpc;
use shoal_proxy::response::{ResponseError, deadline};
use tokio::sync::Semaphore;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Response, Status, Streaming};

use super::api::{NodeApi, TIMEOUT};
use crate::client::{Client, Transport};
use crate::error::describe;

/// How many nodes are called at a time.
const CONCURRENCY: usize = 32;

/// A client of one node's runtime and flow log.
#[derive(Clone)]
pub struct NodeRuntime<'a> {
    client: &'a Client,
    /// The node's ID; empty outside a cluster.
    pub id: String,
    /// The node's host name, fit for a terminal.
    pub name: String,
    route: Route,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Route {
    Local,
    Tunnel,
    Down,
    Removed,
}

impl<'a> NodeRuntime<'a> {
    /// Addresses this host's node.
    pub fn local(client: &'a Client, id: &str, name: &str) -> Self {
        Self {
            client,
            id: id.to_owned(),
            name: escape::terminal(name).into_owned(),
            route: Route::Local,
        }
    }

    /// Addresses a node of the cluster.
    ///
    /// * `own_id` - this host's node.
    pub fn of(client: &'a Client, node: &Node, own_id: &str) -> Self {
        let route = match node.state() {
            _ if node.id == own_id => Route::Local,
            NodeState::Ready => Route::Tunnel,
            NodeState::Down | NodeState::Unknown => Route::Down,
        };
        Self { route, ..Self::local(client, &node.id, node.hostname()) }
    }

    /// Stands for a node that is no longer in the cluster.
    pub fn removed(client: &'a Client, id: &str) -> Self {
        Self { route: Route::Removed, ..Self::local(client, id, "a removed node") }
    }

    /// Addresses a node that the caller knows to be ready.
    pub fn ready(client: &'a Client, id: &str, own_id: &str) -> Self {
        let route = if id == own_id { Route::Local } else { Route::Tunnel };
        Self { route, ..Self::local(client, id, id) }
    }

    /// Whether the node is no longer in the cluster.
    pub fn is_removed(&self) -> bool {
        matches!(self.route, Route::Removed)
    }

    /// Lists the node's volumes.
    pub async fn volumes(&self, sizes: bool) -> Result<Vec<Volume>> {
        let mut runtime = self.runtime().await?;
        let listed = self.unary(runtime.list_volumes(ListVolumesRequest { sizes })).await?;
        Ok(listed.volumes.into_iter().filter(|volume| is_word(&volume.name)).collect())
    }

    /// Lists the addresses on which a process listens.
    pub async fn sockets(&self, request: ListSocketsRequest) -> Result<Vec<SocketAddr>> {
        let listed = self.unary(self.runtime().await?.list_sockets(request)).await?;
        Ok(listed.addrs.iter().filter_map(|it| it.parse().ok()).collect())
    }

    /// Removes a volume, unless a task has begun to use it since it was listed.
    pub async fn remove_volume(&self, volume: &Volume) -> Result<()> {
        let request = RemoveVolumeRequest { name: volume.name.clone(), even_if_idle: volume.idle };
        self.unary(self.runtime().await?.remove_volume(request)).await.map(drop)
    }

    /// Asks what the node would reject in these specs.
    pub async fn check(&self, specs: Vec<TaskSpec>) -> Result<Vec<Finding>> {
        let mut runtime = self.runtime().await?;
        Ok(self.unary(runtime.check_tasks(CheckTasksRequest { specs })).await?.findings)
    }

    /// Streams the node's flow log. The caller limits how long each response may take.
    pub async fn flows(
        &self,
        request: FlowsRequest,
    ) -> Result<BoxStream<'static, Result<FlowsResponse>>> {
        let (transport, limit) = self.transport().await?;
        let mut local = LocalClient::new(transport).max_decoding_message_size(limit);
        self.stream(local.flows(request).await)
    }

    /// Streams a volume's archive. The caller limits how long each chunk may take.
    pub(crate) async fn export_volume(
        &self,
        request: ExportVolumeRequest,
    ) -> Result<BoxStream<'static, Result<VolumePiece>>> {
        self.stream(self.runtime().await?.export_volume(request).await)
    }

    /// Creates a volume from an archive. The caller limits how long that may take.
    pub(crate) async fn import_volume(
        &self,
        requests: ReceiverStream<ImportVolumeRequest>,
    ) -> Result<()> {
        let imported = self.runtime().await?.import_volume(requests).await;
        imported.map(drop).map_err(|status| self.route.error(status))
    }

    /// Streams the rounds of a move. The caller limits how long each piece may take.
    pub(crate) async fn send_volume(
        &self,
        requests: ReceiverStream<SendVolumeRequest>,
    ) -> Result<BoxStream<'static, Result<VolumePiece>>> {
        self.stream(self.runtime().await?.send_volume(requests).await)
    }

    /// Stages the rounds of a move. The caller limits how long each may take.
    pub(crate) async fn receive_volume(
        &self,
        requests: ReceiverStream<ReceiveVolumeRequest>,
    ) -> Result<BoxStream<'static, Result<ReceiveVolumeResponse>>> {
        self.stream(self.runtime().await?.receive_volume(requests).await)
    }

    /// Returns the transport to the node, and the size limit of its messages.
    async fn transport(&self) -> Result<(Transport, usize)> {
        match self.route {
            Route::Local => return Ok((self.client.transport().await?, usize::MAX)),
            Route::Down | Route::Removed => bail!("the node is not ready"),
            Route::Tunnel => {}
        }
        let (client, id) = (self.client.clone(), self.id.clone());
        let transport = Transport::new(move |request| {
            let (client, id) = (client.clone(), id.clone());
            let call = async move { NodeApi::connect(&client, &id).await?.grpc(request).await };
            call.map_err(|error| Status::unknown(describe(&error))).boxed()
        });
        Ok((transport, grpc::MESSAGE_BYTES_MAX as usize))
    }

    async fn runtime(&self) -> Result<RuntimeClient<Transport>> {
        let (transport, limit) = self.transport().await?;
        Ok(RuntimeClient::new(transport).max_decoding_message_size(limit))
    }

    /// Waits for a response; for another node's, only until a deadline.
    async fn unary<T>(&self, call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T> {
        tokio::select! {
            response = call => response.map(Response::into_inner).map_err(|it| self.route.error(it)),
            late = deadline(TIMEOUT), if self.route != Route::Local => Err(late.into()),
        }
    }

    fn stream<T: 'static>(
        &self,
        response: Result<Response<Streaming<T>>, Status>,
    ) -> Result<BoxStream<'static, Result<T>>> {
        let route = self.route;
        let messages = response.map_err(|status| route.error(status))?.into_inner();
        Ok(messages.map_err(move |status| route.error(status)).boxed())
    }
}

impl Route {
    /// Another node's status is untrusted: only its escaped text is kept.
    fn error(self, status: Status) -> anyhow::Error {
        match status.code() {
            _ if self == Self::Local => status.into(),
            _ if status.source().is_some_and(<dyn std::error::Error>::is::<hyper::Error>) => {
                anyhow!("the connection was lost")
            }
            Code::OutOfRange => ResponseError::TooLarge.into(),
            _ => anyhow!("{}", escape::terminal(status.message())),
        }
    }
}

/// Runs calls to many nodes concurrently. The results keep the order of the calls.
pub async fn concurrently<R>(calls: Vec<impl Future<Output = R>>) -> Vec<R> {
    let slots = Semaphore::new(CONCURRENCY);
    let limited = Vec::from_iter(calls.into_iter().map(|call| async {
        let _slot = slots.acquire().await;
        call.await
    }));
    join_all(limited).await
}

/// Whether a name from a node is one word in `volume rm $(shoal volume ls -q)`, and no flag.
fn is_word(name: &str) -> bool {
    let is_special = |c: char| c.is_whitespace() || matches!(c, '*' | '?' | '[');
    !name.is_empty() && !name.starts_with('-') && !name.contains(is_special)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::sync::Notify;

    use super::*;

    #[tokio::test]
    async fn a_slow_node_holds_up_no_other() {
        let (last, asked) = (3 * CONCURRENCY, &Notify::new());
        let results = concurrently(Vec::from_iter((0..=last).map(|node| async move {
            match node {
                0 => asked.notified().await,
                _ if node == last => asked.notify_one(),
                _ => {}
            }
            node
        })));
        let results = tokio::time::timeout(Duration::from_secs(10), results).await.unwrap();
        assert_eq!(results, (0..=last).collect::<Vec<_>>());
    }

    #[test]
    fn a_node_cannot_name_a_volume_like_a_flag_or_two_volumes() {
        assert!(is_word("s_data") && is_word("bucket/a-b"));
        assert!(!["--all-nodes", "a db", "*", ""].into_iter().any(is_word));
    }
}
