//! Finds the nodes on which a new ban is not in force.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Result;
use ipnetwork::IpNetwork;
use shoal_api::access::{banned_nodes_warning, hostnames};
use shoal_api::{Node, NodeState, StatusRequest};
use tokio::time::{Instant, sleep};

use crate::client::Client;

/// How long ready nodes have to confirm a ban before they are named.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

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
                "these nodes do not have the ban yet, and may still serve its clients: {it}. See \
                 `shoal network doctor`"
            )
        }),
    ];
    Ok(warnings.into_iter().flatten().collect())
}

/// The nodes whose kernel lacks what the managers have stored until now.
async fn unconfirmed<'n>(client: &Client, nodes: &'n [Node]) -> Result<Vec<&'n Node>> {
    let (mut control, deadline) = (client.control().await?, Instant::now() + CONFIRM_TIMEOUT);
    // Later writes must not raise the index that a node has to reach.
    let mut behind: BTreeMap<&str, (&Node, u64)> =
        nodes.iter().map(|node| (node.id.as_str(), (node, u64::MAX))).collect();
    loop {
        for progress in control.status(StatusRequest::default()).await?.into_inner().nodes {
            let Some((_, goal)) = behind.get_mut(progress.node_id.as_str()) else { continue };
            *goal = progress.wanted_index.min(*goal);
            if progress.held_index >= *goal {
                behind.remove(progress.node_id.as_str());
            }
        }
        let may_confirm = behind.values().any(|(node, _)| node.state() == NodeState::Ready);
        if !may_confirm || Instant::now() >= deadline {
            return Ok(behind.into_values().map(|(node, _)| node).collect());
        }
        sleep(POLL_INTERVAL).await;
    }
}
