//! Refuses options that keep clients out, if a node's release does not know them.
//!
//! The managers check this too, but an older one would drop the option and open the port.

use shoal_api::features::Feature;
use shoal_api::{ServiceSpec, labels};
use shoal_client::Client;

/// * `stored` - the spec that this one replaces.
///
/// # Errors
/// A node is too old, or what the daemon answered.
pub async fn check(
    client: &Client,
    spec: &ServiceSpec,
    stored: Option<&ServiceSpec>,
) -> anyhow::Result<()> {
    let mut labelled = spec.clone();
    // A wrong label is the managers' to report.
    let _ = labels::apply(&mut labelled, stored);
    let features = Feature::begun_by(stored, &labelled);
    for feature in features.filter(|it| it.level >= Feature::DENY_FROM.level) {
        require(client, feature).await?;
    }
    Ok(())
}

/// # Errors
/// A node is too old for the feature.
pub async fn require(client: &Client, feature: Feature) -> anyhow::Result<()> {
    if let Some(node) = client.nodes().await?.iter().find(|node| feature.is_blocked_by(node)) {
        anyhow::bail!(
            "{} needs a newer release on node {}: upgrade or remove that node first",
            feature.name,
            node.hostname()
        );
    }
    Ok(())
}
