//! The cluster: what `GET /swarm` and the block `Swarm.Cluster` of `GET /info` say.

use serde_json::{Value, json};
use shoal_api::{ADDRESS_POOL, Cluster, DATA_PATH_PORT, Node, SUBNET_SIZE};

use super::{Roots, object};
use crate::ClusterSpec;

/// All but the join tokens.
///
/// * `nodes` - one of them tells the port of the packets between nodes, which is the same on all.
#[must_use]
pub fn cluster(cluster: &Cluster, nodes: &[Node]) -> Value {
    let roots = Roots::of(cluster);
    let spec = cluster.spec.clone().unwrap_or_default();
    let pools = match cluster.address_pools.as_slice() {
        [] => vec![ADDRESS_POOL.to_owned()],
        pools => pools.to_vec(),
    };
    let size = if cluster.subnet_size == 0 { SUBNET_SIZE } else { cluster.subnet_size };
    let port = nodes.first().map_or(DATA_PATH_PORT, Node::data_path_port);
    let rest = json!({
        "Spec": ClusterSpec::of(&spec),
        "TLSInfo": roots.trusted(),
        "RootRotationInProgress": roots.rotating,
        "DefaultAddrPool": pools,
        "SubnetSize": size,
        "DataPathPort": port,
    });
    object(&cluster.id, cluster.meta.as_ref(), rest)
}

/// What newcomers show.
#[must_use]
pub fn tokens(cluster: &Cluster) -> Value {
    let root = cluster.root_ca.clone().unwrap_or_default();
    let tokens = root.tokens.unwrap_or_default();
    json!({ "Worker": tokens.worker, "Manager": tokens.manager })
}
