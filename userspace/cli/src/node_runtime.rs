//! The runtimes of the cluster's nodes: this host's by its daemon, the others through the managers.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use anyhow::{Result, bail};
use futures::stream::BoxStream;
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use prost::Message as _;
use shoal_api::runtime_client::RuntimeClient;
use shoal_api::{
    CheckTasksRequest, CheckTasksResponse, ExportVolumeRequest, Finding, ImportVolumeRequest,
    ListSocketsRequest, ListSocketsResponse, ListVolumesRequest, ListVolumesResponse, Node,
    NodeState, RemoveVolumeRequest, RemoveVolumeResponse, TaskSpec, Volume, VolumePiece, escape,
};
use tokio_stream::wrappers::ReceiverStream;

use crate::client::{Client, needs_upgrade};
use crate::node_api::NodeApi;

/// Nodes that are asked at a time.
const CONCURRENCY: usize = 32;

/// One node's.
#[derive(Clone)]
pub struct NodeRuntime<'a> {
    client: &'a Client,
    /// The node's ID; empty outside a cluster.
    pub id: String,
    /// The node's host name, fit for a terminal.
    pub name: String,
    route: Route,
}

#[derive(Clone)]
enum Route {
    Local,
    Proxy,
    Down,
    Removed,
}

impl<'a> NodeRuntime<'a> {
    /// This host's.
    pub fn local(client: &'a Client, id: &str, name: &str) -> Self {
        Self {
            client,
            id: id.to_owned(),
            name: escape::terminal(name).into_owned(),
            route: Route::Local,
        }
    }

    /// That of a node of the cluster.
    ///
    /// * `own_id` - this host's node.
    pub fn of(client: &'a Client, node: &Node, own_id: &str) -> Self {
        let route = match node.state() {
            _ if node.id == own_id => Route::Local,
            NodeState::Ready => Route::Proxy,
            NodeState::Down | NodeState::Unknown => Route::Down,
        };
        Self { route, ..Self::local(client, &node.id, node.hostname()) }
    }

    /// That of a node that is no longer in the cluster.
    pub fn removed(client: &'a Client, id: &str) -> Self {
        Self { route: Route::Removed, ..Self::local(client, id, "a removed node") }
    }

    pub fn is_removed(&self) -> bool {
        matches!(self.route, Route::Removed)
    }

    /// # Errors
    /// The node does not respond, here and below.
    pub async fn volumes(&self, sizes: bool) -> Result<Vec<Volume>> {
        let request = ListVolumesRequest { sizes };
        let response: ListVolumesResponse = match self.proxy().await? {
            Some(mut api) => api.runtime("ListVolumes", &request).await?,
            None => self.own().await?.list_volumes(request).await?.into_inner(),
        };
        Ok(response.volumes.into_iter().filter(|volume| is_word(&volume.name)).collect())
    }

    pub async fn sockets(&self, request: ListSocketsRequest) -> Result<Vec<SocketAddr>> {
        let response: ListSocketsResponse = match self.proxy().await? {
            Some(mut api) => api.runtime("ListSockets", &request).await?,
            None => {
                self.own().await?.list_sockets(request).await.map_err(needs_upgrade)?.into_inner()
            }
        };
        Ok(response.addrs.iter().filter_map(|it| it.parse().ok()).collect())
    }

    /// Removes a volume, unless a task has begun to use it since it was listed.
    pub async fn remove_volume(&self, volume: &Volume) -> Result<()> {
        let request = RemoveVolumeRequest { name: volume.name.clone(), even_if_idle: volume.idle };
        let RemoveVolumeResponse {} = match self.proxy().await? {
            Some(mut api) => api.runtime("RemoveVolume", &request).await?,
            None => self.own().await?.remove_volume(request).await?.into_inner(),
        };
        Ok(())
    }

    pub async fn export_volume(
        &self,
        request: ExportVolumeRequest,
    ) -> Result<BoxStream<'static, Result<VolumePiece>>> {
        let Some(api) = self.proxy().await? else {
            let pieces = self.own().await?.export_volume(request).await.map_err(needs_upgrade)?;
            return Ok(pieces.into_inner().err_into().boxed());
        };
        let path = "/shoal.v1.Runtime/ExportVolume/stream";
        Ok(api.download(path, request.encode_to_vec()).await?.boxed())
    }

    pub async fn import_volume(&self, requests: ReceiverStream<ImportVolumeRequest>) -> Result<()> {
        match self.proxy().await? {
            Some(api) => api.upload("/shoal.v1.Runtime/ImportVolume/stream", requests).await,
            None => {
                self.own().await?.import_volume(requests).await.map(drop).map_err(needs_upgrade)
            }
        }
    }

    pub async fn check(&self, specs: Vec<TaskSpec>) -> Result<Vec<Finding>> {
        let request = CheckTasksRequest { specs };
        let response: CheckTasksResponse = match self.proxy().await? {
            Some(mut api) => api.runtime("CheckTasks", &request).await?,
            None => self.own().await?.check_tasks(request).await?.into_inner(),
        };
        Ok(response.findings)
    }

    async fn proxy(&self) -> Result<Option<NodeApi>> {
        match &self.route {
            Route::Local => Ok(None),
            Route::Proxy => NodeApi::connect(self.client, &self.id).await.map(Some),
            Route::Down | Route::Removed => bail!("the node is not ready"),
        }
    }

    async fn own(&self) -> Result<RuntimeClient<tonic::transport::Channel>> {
        Ok(RuntimeClient::new(self.client.channel().await?.clone()))
    }
}

/// Does the same for many nodes side by side; the results keep their order.
pub async fn for_each<T, R>(
    nodes: impl IntoIterator<Item = T>,
    ask: impl AsyncFn(T) -> R,
) -> Vec<R> {
    // Unordered, so that a silent node does not hold up those behind it.
    let asked = stream::iter(nodes).enumerate().map(|(at, node)| ask(node).map(move |it| (at, it)));
    let results: BTreeMap<_, _> = asked.buffer_unordered(CONCURRENCY).collect().await;
    results.into_values().collect()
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
        let (last, asked) = (3 * CONCURRENCY, Notify::new());
        let results = for_each(0..=last, async |node| {
            match node {
                0 => asked.notified().await,
                _ if node == last => asked.notify_one(),
                _ => {}
            }
            node
        });
        let results = tokio::time::timeout(Duration::from_secs(10), results).await.unwrap();
        assert_eq!(results, (0..=last).collect::<Vec<_>>());
    }

    #[test]
    fn a_node_cannot_name_a_volume_like_a_flag_or_two_volumes() {
        assert!(is_word("s_data") && is_word("bucket/a-b"));
        assert!(!["--all-nodes", "a db", "*", ""].into_iter().any(is_word));
    }
}
