//! Waits until a stored change has reached the nodes' kernels.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;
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
