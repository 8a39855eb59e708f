//! The volumes of the cluster's nodes; on a worker, or outside a cluster, those of this host.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use shoal_api::volume_use::{ClusterView, Usage, VIEW_TIMEOUT};
use shoal_api::{LocalState, NodeRole, Service, Volume, VolumeLocation, escape};
use shoal_client::Client;
use shoal_client::node::{NodeRuntime, concurrently};
use shoal_client::volume::locations;
use shoal_docker_model::resolve::resolve;
use shoal_terminal::sentence;
use tokio::time::timeout;

/// Which nodes a command is about.
#[derive(clap::Args)]
pub struct Scope {
    /// Only this node, by name or ID. Repeatable [default: all nodes on a manager, else this host].
    #[arg(long, value_name = "NODE")]
    pub node: Vec<String>,
}

/// What the nodes have listed.
pub struct Inventory<'a> {
    /// By name, then by node.
    pub volumes: Vec<(NodeRuntime<'a>, Volume)>,
    /// Whether the cluster's services can be read here.
    pub on_manager: bool,
    /// The node that was asked if there is only one, else this host.
    pub default_node: NodeRuntime<'a>,
    cluster: ClusterView,
    /// By name and node ID. Empty where the managers cannot be asked.
    locations: BTreeMap<(String, String), VolumeLocation>,
    /// Nodes that have not responded.
    silent: Vec<String>,
}

impl Scope {
    /// Asks the nodes, and says on stderr which do not respond.
    pub async fn list<'a>(&self, client: &'a Client, sizes: bool) -> Result<Inventory<'a>> {
        let info = client.info().await?;
        let on_manager = info.state() == LocalState::Active && info.role() == NodeRole::Manager;
        // Without a quorum, this host can still be asked by its name.
        let is_own = !self.node.is_empty() && self.node.iter().all(|word| *word == info.name);
        let own = NodeRuntime::local(client, &info.node_id, &info.name);
        let runtimes = if is_own || (!on_manager && self.node.is_empty()) {
            vec![own.clone()]
        } else {
            let mut nodes = client.nodes().await?;
            let ids = self.node.iter().map(|word| Ok(resolve(word, &nodes)?.id.clone()));
            let ids: Vec<_> = ids.collect::<Result<_>>()?;
            nodes.retain(|node| ids.is_empty() || ids.contains(&node.id));
            nodes.iter().map(|node| NodeRuntime::of(client, node, &info.node_id)).collect()
        };
        let default_node = if let [only] = &runtimes[..] { only.clone() } else { own };
        let listed = concurrently(runtimes.iter().map(|it| it.volumes(sizes)).collect()).await;
        let (mut volumes, mut silent) = (Vec::new(), Vec::new());
        for (runtime, listed) in runtimes.into_iter().zip(listed) {
            match listed {
                Ok(listed) => volumes.extend(listed.into_iter().map(|it| (runtime.clone(), it))),
                Err(error) => {
                    eprintln!(
                        "WARNING: cannot list the volumes of {}: {}",
                        runtime.name,
                        sentence(&error)
                    );
                    silent.push(runtime.name);
                }
            }
        }
        volumes.sort_by(|a, b| (&a.1.name, &a.0.name).cmp(&(&b.1.name, &b.0.name)));
        for (node, volume) in volumes.iter().filter(|(_, it)| !it.error.is_empty()) {
            eprintln!("WARNING: node {}: {}", node.name, escape::terminal(&volume.error));
        }
        let cluster = match ClusterView::without_managers(&info) {
            Some(view) => view,
            None => match timeout(VIEW_TIMEOUT, client.services()).await {
                Ok(Ok(services)) => ClusterView::Known { services },
                _ => {
                    eprintln!(
                        "WARNING: the managers do not respond: named volumes count as in use"
                    );
                    ClusterView::Unavailable
                }
            },
        };
        let locations = match cluster {
            ClusterView::Known { .. } if on_manager => {
                locations::list(client, &[]).await.unwrap_or_default()
            }
            _ => Vec::new(),
        };
        let locations =
            locations.into_iter().map(|it| ((it.name.clone(), it.node_id.clone()), it)).collect();
        Ok(Inventory { volumes, on_manager, default_node, cluster, locations, silent })
    }
}

impl<'a> Inventory<'a> {
    /// Why one of the volumes is in use; `None` if it is unused.
    pub fn usage(&self, (_, volume): &(NodeRuntime<'_>, Volume)) -> Option<Usage> {
        self.cluster.usage(volume)
    }

    /// What the managers have stored about one of the volumes.
    pub fn location(&self, (node, volume): &(NodeRuntime<'_>, Volume)) -> Option<&VolumeLocation> {
        self.locations.get(&(volume.name.clone(), node.id.clone()))
    }

    /// The cluster's services, as far as they are known here.
    pub fn services(&self) -> &[Service] {
        match &self.cluster {
            ClusterView::Known { services } => services,
            ClusterView::Worker | ClusterView::Unavailable => &[],
        }
    }

    /// The volumes of this name, one for each node that has it.
    ///
    /// # Errors
    /// No node has.
    pub fn named(&self, name: &str) -> Result<Vec<&(NodeRuntime<'a>, Volume)>> {
        let found: Vec<_> = self.volumes.iter().filter(|(_, it)| it.name == name).collect();
        ensure!(!found.is_empty(), "get {name}: no such volume");
        Ok(found)
    }

    /// # Errors
    /// A node is missing from the inventory.
    pub fn complete(&self) -> Result<()> {
        let silent = self.silent.join(", ");
        ensure!(silent.is_empty(), "{silent} did not respond: use --node to choose other nodes");
        Ok(())
    }
}
