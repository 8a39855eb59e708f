//! The daemon's gRPC services, as the endpoints ask them.

use shoal_api::control_client::ControlClient;
use shoal_api::images_client::ImagesClient;
use shoal_api::local_client::LocalClient;
use shoal_api::logs_client::LogsClient;
use shoal_api::runtime_client::RuntimeClient;
use shoal_api::{
    Cluster, FindRequest, GetClusterRequest, InfoRequest, InfoResponse, ListNodesResponse,
    ListRequest, ListServicesResponse, ListTasksRequest, LocalState, Network, NodeRole, Task,
};
use shoal_docker_model::resolve::{Named, position};
use tonic::service::Routes;

use crate::engine::Engine;
use crate::error::Error;
use crate::execs::{Enter, Execs};

/// Answers of a large cluster are larger than tonic's 4 MiB.
const MESSAGE_BYTES_MAX: usize = 256 << 20;

/// Where everything is asked; clones share it.
#[derive(Clone)]
pub struct Daemon {
    /// The daemon's own, called without a connection.
    pub services: Routes,
    /// Of this host, for what is no business of the cluster; `None` asks nobody.
    pub engine: Option<Engine>,
    /// Makes further processes in tasks.
    pub enter: Enter,
    /// Those that clients asked for.
    pub execs: Execs,
    /// Whether users on other nodes ask, who reach nothing but tasks.
    pub is_for_others: bool,
}

impl Daemon {
    /// The cluster.
    pub fn control(&self) -> ControlClient<Routes> {
        ControlClient::new(self.services.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX)
    }

    /// This node.
    pub fn local(&self) -> LocalClient<Routes> {
        LocalClient::new(self.services.clone())
    }

    /// Tasks' output.
    pub fn logs(&self) -> LogsClient<Routes> {
        LogsClient::new(self.services.clone())
    }

    /// This node's images.
    pub fn images(&self) -> ImagesClient<Routes> {
        ImagesClient::new(self.services.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX)
    }

    /// This node's volumes and dry runs.
    pub fn runtime(&self) -> RuntimeClient<Routes> {
        RuntimeClient::new(self.services.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX)
    }

    /// What this node is.
    pub async fn info(&self) -> Result<InfoResponse, Error> {
        Ok(self.local().info(InfoRequest {}).await?.into_inner())
    }

    /// The cluster, without its secrets but with its join tokens.
    pub async fn cluster(&self) -> Result<Cluster, Error> {
        let answer = self.control().get_cluster(GetClusterRequest {}).await?.into_inner();
        answer.cluster.ok_or_else(|| Error::unexpected("cluster"))
    }

    /// All services with the numbers of their tasks, in one order.
    pub async fn services(&self) -> Result<ListServicesResponse, Error> {
        Ok(self.control().list_services(ListRequest {}).await?.into_inner())
    }

    /// The object that a word means.
    pub async fn find<T: Named>(&self, word: &str) -> Result<T, Error> {
        let mut meant: Vec<T> = self.meant(vec![word.to_owned()]).await?;
        Ok(meant.swap_remove(position(word, &meant)?))
    }

    /// All objects that one of the words can mean.
    pub async fn meant<T: Named>(&self, words: Vec<String>) -> Result<Vec<T>, Error> {
        if words.is_empty() {
            return Ok(Vec::new());
        }
        let request = FindRequest { kind: T::KIND.into(), words };
        let found = self.control().find(request).await?.into_inner().objects;
        Ok(found.into_iter().filter_map(T::of).collect())
    }

    /// All nodes, who leads, and whom the leader reaches.
    pub async fn nodes(&self) -> Result<ListNodesResponse, Error> {
        Ok(self.control().list_nodes(ListRequest {}).await?.into_inner())
    }

    /// Tasks of these services and nodes, by their ids; all where nothing is named.
    pub async fn tasks(
        &self,
        service_ids: Vec<String>,
        node_ids: Vec<String>,
    ) -> Result<Vec<Task>, Error> {
        let request = ListTasksRequest { service_ids, node_ids, with_forwarders: false };
        Ok(self.control().list_tasks(request).await?.into_inner().tasks)
    }

    /// All networks.
    pub async fn networks(&self) -> Result<Vec<Network>, Error> {
        Ok(self.control().list_networks(ListRequest {}).await?.into_inner().networks)
    }
}

/// Whether a node can be asked about its cluster.
pub fn is_manager(info: &InfoResponse) -> bool {
    info.state() == LocalState::Active && info.role() == NodeRole::Manager
}
