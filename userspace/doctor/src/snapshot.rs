//! The cluster's state, read once for all checks.

use std::collections::{BTreeMap, BTreeSet};

use ipnetwork::IpNetwork;
use shoal_api::{
    Address, Cluster, ListNodesResponse, Network, Node, NodeProgress, NodeState, OverviewRequest,
    OverviewResponse, Page, Service, ServiceStatus, Task, VolumeLocation,
};
use shoal_client::Client;
use shoal_client::volume::locations;
use shoal_docker_model::human::now_ns;

use crate::tunnel;

/// Everything that the findings about a cluster are derived from.
pub struct Snapshot {
    /// The ID of the node that was asked.
    pub(crate) own_id: String,
    pub(crate) cluster: Cluster,
    pub(crate) listed: ListNodesResponse,
    /// The status of each node's data plane.
    pub(crate) progress: Vec<NodeProgress>,
    pub(crate) services: Vec<Service>,
    /// The task counts, by service ID.
    pub(crate) statuses: BTreeMap<String, ServiceStatus>,
    /// All tasks but the forwarders of external backends.
    pub(crate) tasks: Vec<Task>,
    forwarders: Vec<Task>,
    pub(crate) networks: Vec<Network>,
    pub(crate) addresses: Vec<Address>,
    pub(crate) copies: Vec<VolumeLocation>,
    pub(crate) overview: OverviewResponse,
    /// The deny list, which may be large. It is read only if a node has `DOCKER-USER` rules.
    pub(crate) denied: BTreeSet<IpNetwork>,
    /// Empty unless the tunnel was tested.
    pub(crate) tunnel_failures: Vec<String>,
    /// The time by the leader's clock.
    pub(crate) now_ns: u64,
    /// Positions in `listed`, by node ID.
    node_index: BTreeMap<String, usize>,
    /// Positions in `tasks` followed by `forwarders`, by service ID.
    task_index: BTreeMap<String, Vec<usize>>,
}

impl Snapshot {
    pub(crate) async fn read(client: &Client) -> anyhow::Result<Self> {
        let (listed, progress) = (client.list_nodes().await?, client.kernels().await?);
        let (services, statuses) = client.services_with_status().await?;
        let all = client.tasks_and_forwarders(&[], &[]).await?;
        let (forwarders, tasks): (Vec<_>, Vec<_>) = all.into_iter().partition(Task::is_forwarder);
        let mut task_index = BTreeMap::<_, Vec<_>>::new();
        for (at, task) in tasks.iter().chain(&forwarders).enumerate() {
            task_index.entry(task.service_id.clone()).or_default().push(at);
        }
        let mut page = Page { limit: 500, ..Page::default() };
        page.set_sort(shoal_api::SortKey::Failures);
        let request = OverviewRequest { services: Some(page), ..<_>::default() };
        let overview = client.overview(request).await?;
        let needs_denied = progress.iter().any(|it| docker_user_rules(it).is_some());
        Ok(Self {
            denied: if needs_denied { client.denied().await? } else { BTreeSet::new() },
            own_id: client.info().await?.node_id,
            cluster: client.cluster().await?,
            networks: client.networks().await?,
            addresses: client.addresses().await?,
            copies: locations::list(client, &[]).await?,
            statuses: statuses.into_iter().map(|it| (it.service_id.clone(), it)).collect(),
            now_ns: if overview.time_ns == 0 { now_ns() } else { overview.time_ns },
            node_index: listed.nodes.iter().map(|it| it.id.clone()).zip(0..).collect(),
            tunnel_failures: Vec::new(),
            listed,
            progress,
            services,
            tasks,
            forwarders,
            overview,
            task_index,
        })
    }

    /// Adds a test between this node and each other one, which covers every NIC in both directions.
    pub async fn with_tunnel_test(self, client: &Client) -> Self {
        let ready = self.listed.nodes.iter().filter(|node| node.state() == NodeState::Ready);
        let ready = Vec::from_iter(ready.map(Node::hostname));
        Self { tunnel_failures: tunnel::failures(client, Some(&ready)).await, ..self }
    }

    /// How many nodes the cluster has.
    pub fn node_count(&self) -> usize {
        self.listed.nodes.len()
    }

    /// A service's tasks, with its forwarders and its history.
    pub(crate) fn tasks(&self, service: &Service) -> impl Iterator<Item = &Task> + use<'_> {
        let positions = self.task_index.get(&service.id).into_iter().flatten();
        positions.map(|&at| {
            self.tasks.get(at).unwrap_or_else(|| &self.forwarders[at - self.tasks.len()])
        })
    }

    pub(crate) fn node(&self, id: &str) -> Option<&Node> {
        self.listed.nodes.get(*self.node_index.get(id)?)
    }

    pub(crate) fn runs(&self, task: &Task) -> bool {
        shoal_client::runs(task)
            && self.node(&task.node_id).is_some_and(|it| it.state() != NodeState::Down)
    }

    /// `web.1 on n2`.
    pub(crate) fn name(&self, task: &Task) -> String {
        self.node(&task.node_id)
            .map_or_else(|| task.name(), |it| format!("{} on {}", task.name(), it.hostname()))
    }
}

/// The `DOCKER-USER` rules that a node has reported, if it has any.
pub(crate) fn docker_user_rules(progress: &NodeProgress) -> Option<&[String]> {
    Some(&progress.kernel.as_ref()?.docker_user_rules[..]).filter(|it| !it.is_empty())
}

/// Whether a task has this name, hostname or overlay address.
pub(crate) fn is_called(task: &Task, word: &str) -> bool {
    let hostname = task
        .spec
        .as_ref()
        .and_then(|it| it.container.as_ref())
        .map(|it| it.hostname.replace("{{.Task.Slot}}", &task.slot.to_string()));
    let mut addresses =
        task.attachments.iter().filter(|it| it.vni != 0).flat_map(|it| [&it.address, &it.address6]);
    let names = [Some(task.name()), Some(shoal_api::template::task_name(task)), hostname];
    !word.is_empty()
        && !task.state().is_terminal()
        && (names.iter().flatten().any(|it| it == word)
            || addresses.any(|it| it.split('/').next() == Some(word)))
}
