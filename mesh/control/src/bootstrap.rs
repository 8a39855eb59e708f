//! Bootstrap of a new cluster, and forced recovery from one manager after loss of quorum.
//!
//! The founder brings all that is random, like the root, the tokens and the unlock key, since its
//! own certificate is issued by that root before there is a manager. After `--force-new-cluster`
//! the store is made to agree with Raft's membership: one manager remains, all other nodes are
//! workers, and count as missing until they respond.

use std::fmt;

use ipnetwork::Ipv4Network;
use shoal_api::id::IdSource;
use shoal_api::{
    Cluster, ClusterSpec, Cursors, JoinRequest, ManagerStatus, Network, NetworkSpec, Node,
    NodeRole, NodeState, RootCa, validate,
};

use crate::answer::WriteAnswer;
use crate::draft::Draft;
use crate::encryption;
use crate::ipam::subnets::{choose_subnet, subnets_of};
use crate::nodes::data_path;
use crate::nodes::membership;
use crate::nodes::node_failure::MISSING;
use crate::refusal::Refusal;
use crate::writes::networks;

/// What the first manager brings to found a cluster.
#[derive(Clone, Default)]
pub struct Founding {
    /// The manager's own node.
    pub node: JoinRequest,
    /// As in the manager's certificate. If empty, control chooses one.
    pub cluster_id: String,
    /// The root with its key, its digest and both join tokens.
    pub root_ca: RootCa,
    /// `SWMKEY-1-…`; empty without autolock.
    pub unlock_key: String,
    /// The spec that the operator wants; `None` for all defaults.
    pub spec: Option<ClusterSpec>,
    /// CIDRs that subnets are cut from, beginning with the ingress network's. Empty means
    /// `10.0.0.0/8`.
    pub address_pools: Vec<String>,
    /// Prefix length of those subnets; 0 means 24.
    pub subnet_size: u32,
}

/// Without the secrets.
impl fmt::Debug for Founding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Founding")
            .field("node", &self.node)
            .field("cluster_id", &self.cluster_id)
            .field("root_ca", &self.root_ca)
            .field("spec", &self.spec)
            .field("address_pools", &self.address_pools)
            .field("subnet_size", &self.subnet_size)
            .finish_non_exhaustive()
    }
}

/// Stages the cluster, if there is none yet, and then the manager's own node.
pub(crate) fn bootstrap(
    draft: &mut Draft<'_>,
    ids: &mut IdSource,
    founding: Founding,
) -> Result<WriteAnswer, Refusal> {
    let Founding { mut node, cluster_id, root_ca, unlock_key, spec, address_pools, subnet_size } =
        founding;
    node.spec.get_or_insert_default().set_role(NodeRole::Manager);
    membership::check_join(&node, NodeRole::Manager)?;
    membership::check_id(&cluster_id)?;
    if draft.cluster().is_none() {
        let mut spec = spec.unwrap_or_default();
        if spec.name.is_empty() {
            spec.name = validate::CLUSTER_NAME.into();
        }
        validate::cluster_spec(&spec)?;
        validate::health_options(&ClusterSpec::default(), &spec)?;
        validate::address_pools(&address_pools, subnet_size)?;
        if spec.encrypts_all() {
            let first = spec.wireguard_port_or_default();
            let port =
                Node { data_path_port: node.data_path_port, ..Node::default() }.data_path_port();
            if (first..=first + 1).contains(&port) {
                return Err(Refusal::WireguardPortTaken {
                    port,
                    user: "the data path port".into(),
                });
            }
        }
        if spec.autolock == unlock_key.is_empty() {
            return Err(Refusal::UnlockKey);
        }
        let id = ids.next_id();
        let subnet6 = networks::local_subnet6(draft, &id).to_string();
        let of_host: Vec<_> = node.description.iter().flat_map(subnets_of).collect();
        let subnet = choose_subnet(&address_pools, subnet_size, &[], &of_host)?;
        let network = ingress_network(id, subnet)?;
        let network = Network { subnet6, ..network };
        let id = if cluster_id.is_empty() { ids.next_id() } else { cluster_id };
        draft.put(Cluster {
            id,
            name: validate::CLUSTER_NAME.into(),
            seed: ids.next_u64(),
            last: Some(Cursors::default()),
            encryption: encryption::at_first(&spec),
            spec: Some(spec),
            root_ca: Some(root_ca),
            unlock_key,
            address_pools,
            subnet_size,
            ..Cluster::default()
        });
        draft.put(network);
    }
    membership::admit(draft, node, NodeRole::Manager)
}

/// The network that clients' requests come to tasks by.
fn ingress_network(id: String, subnet: Ipv4Network) -> Result<Network, Refusal> {
    let gateway = subnet.nth(1).ok_or_else(|| Refusal::Subnet { subnet: subnet.to_string() })?;
    let size = subnet.prefix();
    let subnet = subnet.to_string();
    let spec = NetworkSpec {
        name: "ingress".into(),
        subnet: subnet.clone(),
        ingress: true,
        ipv6: true,
        ..NetworkSpec::default()
    };
    let gateway = format!("{gateway}/{size}");
    // The first search goes on after the gateway's address.
    Ok(Network { id, spec: Some(spec), gateway, last_address: 1, subnet, ..Network::default() })
}

/// Makes this manager the only one: the others become workers.
///
/// * `raft_id` - the manager's id in the membership that was written while it was offline.
pub(crate) fn force_new(
    draft: &mut Draft<'_>,
    request: JoinRequest,
    raft_id: u64,
) -> Result<WriteAnswer, Refusal> {
    membership::check_join(&request, NodeRole::Manager)?;
    let Some(cluster) = draft.cluster().cloned() else { return Err(Refusal::NoCluster) };
    membership::check_ports(draft, &request, NodeRole::Manager)?;
    let known = draft.node(&request.node_id).cloned();
    let others = draft.nodes().filter(|node| node.id != request.node_id);
    let others = others.filter(|node| node.is_manager() || node.role() == NodeRole::Manager);
    let others: Vec<_> = others.map(|node| Node::clone(node)).collect();
    let mut node = match known {
        Some(node) => Node::clone(&node),
        None => membership::new_node(draft, &request)?,
    };
    for mut other in others {
        other.manager = None;
        other.spec.get_or_insert_default().set_role(NodeRole::Worker);
        draft.put(other);
    }
    if node.manager.as_ref().is_none_or(|manager| manager.raft_id != raft_id) {
        mark_others_missing(draft, &node.id);
    }
    crate::volumes::withdraw_permissions(draft);
    let mut cluster = Cluster::clone(draft.cluster().unwrap_or(&cluster));
    cluster.learns_volumes = true;
    let last = cluster.last.get_or_insert_default();
    last.raft_id = last.raft_id.max(raft_id);
    // The operator wants this node, so it does not count as removed any more.
    cluster.removed_nodes.remove(&request.node_id);
    draft.put(cluster);
    node.spec.get_or_insert_default().set_role(NodeRole::Manager);
    node.manager = Some(ManagerStatus { raft_id, addr: request.addr.clone() });
    membership::describe(&mut node, request);
    data_path::take(draft, &node);
    let id = node.id.clone();
    draft.put(node);
    Ok(WriteAnswer::Joined(id))
}

/// The stored states of the other nodes date from before the disaster.
fn mark_others_missing(draft: &mut Draft<'_>, own_id: &str) {
    let was_up = |node: &Node| match node.state() {
        NodeState::Ready => true,
        NodeState::Unknown => node.silent_since().is_some(),
        NodeState::Down => false,
    };
    let others = draft.nodes().filter(|node| node.id != own_id && was_up(node));
    for mut node in others.map(|node| Node::clone(node)).collect::<Vec<_>>() {
        let status = node.status.get_or_insert_default();
        status.set_state(NodeState::Unknown);
        status.message = MISSING.into();
        status.silent_since_ns = draft.now().nanos();
        status.missing_since_recovery = true;
        draft.put(node);
    }
}
