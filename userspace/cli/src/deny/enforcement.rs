//! Finds the nodes on which a new ban is not in force.

use std::collections::BTreeSet;

use anyhow::Result;
use ipnetwork::IpNetwork;
use shoal_api::access::{banned_nodes_warning, hostnames};

use crate::client::Client;
use crate::propagation::unconfirmed;

/// The warnings about entries that were just added to the cluster's deny list.
pub(super) async fn warnings(client: &Client, added: &BTreeSet<IpNetwork>) -> Result<Vec<String>> {
    let nodes = client.nodes().await?;
    let warnings = [
        banned_nodes_warning(added, &nodes),
        hostnames(unconfirmed(client, &nodes).await?).map(|it| {
            format!(
                "these nodes have not applied the ban yet, and may still serve its clients: {it}. \
                 See `shoal network doctor`"
            )
        }),
    ];
    Ok(warnings.into_iter().flatten().collect())
}
