//! Finds the nodes on which a new ban is not in force.

use std::collections::BTreeSet;

use anyhow::Result;
use ipnetwork::IpNetwork;
use shoal_api::Node;
use shoal_api::access::{banned_nodes_warning, hostnames};
use shoal_client::Client;
use shoal_client::propagation::unconfirmed;

/// The warnings about entries that were just added to the cluster's deny list.
pub(super) async fn warnings(client: &Client, added: &BTreeSet<IpNetwork>) -> Result<Vec<String>> {
    let nodes = client.nodes().await?;
    let mut old: Vec<&Node> = nodes.iter().filter(|it| !it.filters_host_network()).collect();
    if !old.is_empty() {
        let tasks = client.tasks().await?;
        let unfiltered = tasks.iter().filter(|task| task.holds_host_network_ports());
        let unfiltered: BTreeSet<&String> = unfiltered.map(|task| &task.node_id).collect();
        old.retain(|node| !node.has_deny_lists() || unfiltered.contains(&node.id));
    }
    let (partly, wholly): (Vec<_>, Vec<_>) = old.into_iter().partition(|it| it.has_deny_lists());
    let warnings = [
        banned_nodes_warning(added, &nodes),
        hostnames(wholly)
            .map(|it| format!("nodes of an older release ignore the ban: upgrade {it}")),
        hostnames(partly).map(|it| {
            format!("nodes of an older release ignore the ban on the host network: upgrade {it}")
        }),
        hostnames(unconfirmed(client, &nodes).await?).map(|it| {
            format!(
                "these nodes have not applied the ban yet, and may still serve its clients: {it}. \
                 See `shoal network doctor`"
            )
        }),
    ];
    Ok(warnings.into_iter().flatten().collect())
}
