//! What `shoal info` has learned, for both of its formats.

use shoal_api::{Cluster, InfoResponse, LocalState, Node, NodeRole};
use shoal_client::Client;

/// All that there is to tell.
#[derive(Default)]
pub(super) struct View {
    pub(super) info: InfoResponse,
    /// On managers that reach the leader.
    pub(super) cluster: Option<(Cluster, Vec<Node>)>,
    /// Why this node cannot go on, or why the cluster did not answer.
    pub(super) error: String,
}

impl View {
    pub(super) async fn read(client: &Client) -> anyhow::Result<Self> {
        let mut info = client.info().await?;
        if let Some(wireguard) = &mut info.wireguard {
            wireguard.peers.sort_by(|one, other| one.name.cmp(&other.name));
        }
        if let Some(bypass) = &mut info.bypass {
            bypass.peers.sort_by(|one, other| one.name.cmp(&other.name));
        }
        let mut view = Self { error: info.error.clone(), info, cluster: None };
        if view.is_manager() {
            // At once: without a leader each of them waits as long as it may.
            match tokio::try_join!(client.cluster(), client.list_nodes()) {
                Ok((cluster, listed)) => view.cluster = Some((cluster, listed.nodes)),
                Err(error) => {
                    let status = error.downcast_ref::<tonic::Status>();
                    view.error =
                        status.map_or_else(|| error.to_string(), |s| s.message().to_owned());
                }
            }
        }
        Ok(view)
    }

    /// Whether this node can be asked about the cluster.
    pub(super) fn is_manager(&self) -> bool {
        self.info.state() == LocalState::Active && self.info.role() == NodeRole::Manager
    }

    /// This node's address without a port, as Docker shows it.
    pub(super) fn addr(&self) -> String {
        let addr = &self.info.addr;
        addr.parse::<std::net::SocketAddr>().map_or_else(|_| addr.clone(), |a| a.ip().to_string())
    }

    pub(super) fn state(&self) -> &'static str {
        match self.info.state() {
            LocalState::Inactive => "inactive",
            LocalState::Pending => "pending",
            LocalState::Active => "active",
            LocalState::Error => "error",
            LocalState::Locked => "locked",
        }
    }

    /// Node id and host:port of each manager, by address; the id where it is known.
    pub(super) fn managers(&self) -> Vec<(String, String)> {
        let known = match &self.cluster {
            Some((_, nodes)) => nodes
                .iter()
                .filter_map(|node| Some((node.id.clone(), node.manager.as_ref()?.addr.clone())))
                .collect(),
            None => self.info.managers.iter().map(|addr| (String::new(), addr.clone())).collect(),
        };
        let mut known: Vec<(String, String)> = known;
        known.sort_by(|a, b| a.1.cmp(&b.1));
        known
    }

    /// What an operator should do something about, in Docker's words.
    pub(super) fn warnings(&self) -> Vec<String> {
        let managers = self
            .cluster
            .as_ref()
            .map_or(0, |(_, nodes)| nodes.iter().filter(|node| node.manager.is_some()).count());
        if managers == 2 { vec![TWO_MANAGERS.to_owned()] } else { Vec::new() }
    }
}

/// Two managers need each other for every write: one alone would be safer.
pub(super) const TWO_MANAGERS: &str = "\
WARNING: Running Swarm in a two-manager configuration. This configuration provides
         no fault tolerance, and poses a high risk to lose control over the cluster.
         Add a third manager, or demote one: see docs/operations.md.";
