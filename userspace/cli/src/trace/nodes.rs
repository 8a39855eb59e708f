//! The names of the nodes that a trace mentions.

use std::collections::BTreeMap;

use shoal_api::{LocalState, NodeRole};
use shoal_client::{Client, NAME_LOOKUP_TIMEOUT};
use shoal_terminal::listing::short;
use tokio::time::timeout;

/// Nodes' names by id, where this node can ask for them.
#[derive(Default)]
pub struct Nodes(pub(super) BTreeMap<String, String>);

impl Nodes {
    /// # Errors
    /// What the daemon answered about itself.
    pub async fn read(client: &Client) -> anyhow::Result<Self> {
        let info = client.info().await?;
        if info.state() != LocalState::Active || info.role() != NodeRole::Manager {
            return Ok(Self([(info.node_id, info.name)].into()));
        }
        // Packets are there to be seen also without a leader, and ids will do.
        let nodes = timeout(NAME_LOOKUP_TIMEOUT, client.nodes()).await.unwrap_or(Ok(Vec::new()));
        let nodes = nodes.unwrap_or_default();
        Ok(Self(nodes.into_iter().map(|it| (it.id.clone(), it.hostname().to_owned())).collect()))
    }

    /// Its name, or the short id of one without.
    pub fn name(&self, id: &str) -> String {
        self.0.get(id).cloned().unwrap_or_else(|| short(id))
    }
}
