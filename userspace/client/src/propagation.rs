//! Waits until a stored change has reached the nodes' kernels.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Result, bail};
use shoal_api::access::hostnames;
use shoal_api::{Node, NodeState, StatusRequest};
use tokio::time::{Instant, sleep};

use crate::client::Client;

/// How long ready nodes have to confirm a change before they are named.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The nodes whose kernel lacks what the managers have stored until now.
pub async fn unconfirmed<'n>(client: &Client, nodes: &'n [Node]) -> Result<Vec<&'n Node>> {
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

/// Fails if a node that runs tasks of these services does not apply their present network policies.
///
/// * `services` - their IDs. With none, the rules are those of the cluster, and concern all nodes.
///
/// # Errors
/// Names those nodes, or is what the daemon answered.
pub async fn confirm_rules(client: &Client, services: &[&str]) -> Result<()> {
    let tasks = client.tasks_and_forwarders(services, &[]).await?;
    let hosts = tasks.iter().filter(|it| !it.state().is_terminal()).map(|it| &it.node_id);
    let (hosts, mut nodes) = (BTreeSet::from_iter(hosts), client.nodes().await?);
    // The tasks of a node that is down get no packets, and it is sent the rules when it returns.
    nodes.retain(|node| hosts.contains(&node.id) && node.state() != NodeState::Down);
    let (nodes, older): (Vec<_>, Vec<_>) = nodes.into_iter().partition(Node::applies_policies);
    if let Some(names) = hostnames(&older) {
        bail!(
            "the rules are stored, but these nodes run a release that ignores them: {names}. \
             Upgrade or drain them"
        );
    }
    match hostnames(unconfirmed(client, &nodes).await?) {
        None => Ok(()),
        Some(names) => bail!(
            "the new rules are stored, but these nodes still apply the former ones: {names}. They \
             follow as soon as they reach a manager; see `shoal doctor`"
        ),
    }
}
