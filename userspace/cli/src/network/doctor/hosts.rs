//! Findings about the hosts themselves: their settings, NICs and hypervisors.

use shoal_api::{Node, NodeProgress, NodeState};
use shoal_client::Client;

use super::{Finding, State, accuse};
use crate::tunnel_test;

pub(super) fn add_warnings(
    nodes: &[Node],
    progress: &[NodeProgress],
    findings: &mut [Vec<Finding>],
) {
    for (node, findings) in nodes.iter().zip(findings).filter(|(it, _)| is_ready(it)) {
        let own = progress.iter().filter(|it| it.node_id == node.id);
        let warnings = own.flat_map(|it| &it.kernel).flat_map(|kernel| &kernel.warnings);
        findings.extend(warnings.map(|warning| (State::Warning, warning.clone())));
    }
}

/// Tests between this node and each other one, which covers every NIC in both directions.
pub(super) async fn check_tunnel(
    client: &Client,
    nodes: &[Node],
    findings: &mut [Vec<Finding>],
) -> anyhow::Result<()> {
    let counts = |name: &str| nodes.iter().any(|node| node.hostname() == name && is_ready(node));
    for failure in tunnel_test::failures(client, counts).await {
        let own = client.info().await?.node_id;
        let own = nodes.iter().position(|node| node.id == own).unwrap_or(0);
        accuse(&mut findings[own], failure);
    }
    Ok(())
}

fn is_ready(node: &Node) -> bool {
    node.state() == NodeState::Ready
}
