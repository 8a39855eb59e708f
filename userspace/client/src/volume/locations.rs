//! The managers' record of which copy of a volume is in use.

use anyhow::{Result, bail};
use shoal_api::constraint::abridged;
use shoal_api::update_volume_location_request::Action;
use shoal_api::{ListVolumeLocationsRequest, Node, UpdateVolumeLocationRequest, VolumeLocation};
use shoal_docker_model::resolve::resolve;

use crate::client::Client;

/// The copies of these volumes; without a name, of all.
pub async fn list(client: &Client, names: &[&str]) -> Result<Vec<VolumeLocation>> {
    let request =
        ListVolumeLocationsRequest { names: names.iter().map(|it| (*it).to_owned()).collect() };
    let response = client.control().await?.list_volume_locations(request).await;
    Ok(response?.into_inner().locations)
}

/// Changes a node's copy, and returns all copies that were changed.
pub async fn update(
    client: &Client,
    name: &str,
    node_id: &str,
    action: Action,
) -> Result<Vec<VolumeLocation>> {
    let (name, node_id, action) = (name.to_owned(), node_id.to_owned(), Some(action));
    let request = UpdateVolumeLocationRequest { name, node_id, action };
    let response = client.control().await?.update_volume_location(request).await;
    Ok(response?.into_inner().locations)
}

/// Of one volume's copies, those that services are bound to, or else the current ones.
pub fn in_use(mut copies: Vec<VolumeLocation>) -> Vec<VolumeLocation> {
    let rank = |copy: &VolumeLocation| copy.bindings.iter().map(|it| it.confirmed).max();
    let best = copies.iter().filter_map(rank).max();
    copies.retain(|copy| copy.is_active() && rank(copy) == best);
    copies
}

/// The ID of the node whose copy a command is about. The node may have been removed.
///
/// * `chosen` - the value of `flag`.
pub async fn source(
    client: &Client,
    nodes: &[Node],
    name: &str,
    (flag, chosen): (&str, Option<&str>),
) -> Result<String> {
    let mut copies = list(client, &[name]).await?;
    if copies.is_empty() {
        bail!("get {name}: no such volume");
    }
    if let Some(word) = chosen {
        let is_id = copies.iter().any(|copy| copy.node_id == word);
        let id = if is_id { word } else { &resolve(word, nodes)?.id };
        copies.retain(|copy| copy.node_id == id);
    }
    match &in_use(copies)[..] {
        [only] => Ok(only.node_id.clone()),
        [] => {
            let place = chosen.map(|node| format!(" on {node}")).unwrap_or_default();
            bail!("volume {name} has no current copy{place}: see `shoal volume ls`")
        }
        several => bail!("volume {name} is on {}: choose with {flag}", hostnames(nodes, several)),
    }
}

/// Names the nodes of these copies.
pub fn hostnames(nodes: &[Node], copies: &[VolumeLocation]) -> String {
    let name = |id: &String| resolve(id, nodes).map_or(id.as_str(), Node::hostname).to_owned();
    abridged(copies.iter().map(|copy| name(&copy.node_id)))
}
