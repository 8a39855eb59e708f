//! The nodes and their managers, as the subcommands read them.

use shoal_api::{ListNodesResponse, Node};
use shoal_client::Client;
use shoal_docker_model::document::Managers;
use shoal_docker_model::resolve::{ResolveError, resolve};

/// The nodes, and which of them this one is.
pub(super) struct View {
    pub(super) nodes: Vec<Node>,
    pub(super) managers: Managers,
    pub(super) own: String,
}

impl View {
    pub(super) async fn read(client: &Client) -> anyhow::Result<Self> {
        let ListNodesResponse { nodes, leader_id, reachable } = client.list_nodes().await?;
        let own = client.info().await?.node_id;
        Ok(Self { nodes, managers: Managers { leader: leader_id, reachable }, own })
    }

    /// The node that a word means.
    pub(super) fn find(&self, word: &str) -> Result<&Node, ResolveError> {
        resolve(if word == "self" { &self.own } else { word }, &self.nodes)
    }
}
