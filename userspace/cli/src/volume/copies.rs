//! `shoal volume abandon`, and what other commands say about which copy of a volume is in use.

use anyhow::Result;
use shoal_api::update_volume_location_request::Action;
use shoal_api::{AbandonVolume, Node, Volume, VolumeLocation, VolumeState};
use shoal_client::Client;
use shoal_client::volume::locations::{hostnames, in_use, list, source, update};
use shoal_docker_model::resolve::resolve;
use shoal_terminal::say;

use crate::warn;

/// Flags and arguments of `shoal volume abandon`.
#[derive(clap::Args)]
pub struct AbandonArgs {
    /// Node whose copy to abandon, by name or ID [default: the one whose copy is in use].
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
    /// Names: all volumes that a task mounts together.
    #[arg(required = true, value_name = "VOLUME")]
    volumes: Vec<String>,
}

/// Releases the tasks of a copy, and says where they go.
pub async fn abandon(client: &Client, args: &AbandonArgs) -> Result<()> {
    let nodes = client.nodes().await?;
    let (first, others) = (&args.volumes[0], args.volumes[1..].to_vec());
    let id = source(client, &nodes, first, ("--node", args.node.as_deref())).await?;
    let node = resolve(&id, &nodes).map_or("a removed node", Node::hostname);
    let before = list(client, &Vec::from_iter(args.volumes.iter().map(String::as_str))).await?;
    update(client, first, &id, Action::Abandon(AbandonVolume { others })).await?;
    for name in &args.volumes {
        say(&format!("Abandoned {name} on {node}; its data stays there\n"));
        let mut others = before.clone();
        others.retain(|it| {
            it.name == *name && it.node_id != id && it.state() == VolumeState::Current
        });
        warn::print([match hostnames(&nodes, &others) {
            others if others.is_empty() => {
                format!("on another node, tasks start with an empty volume {name}")
            }
            others => format!("tasks continue with the copy of {name} on {others}"),
        }]);
    }
    Ok(())
}

/// Tells the managers of an import, and warns if tasks will not see its data.
pub async fn note_import(client: &Client, name: &str, node_id: &str) -> Result<()> {
    update(client, name, node_id, Action::Imported(true)).await?;
    let (used, nodes) = (in_use(list(client, &[name]).await?), client.nodes().await?);
    if used.iter().all(|copy| copy.node_id != node_id) {
        let (there, here) = (hostnames(&nodes, &used), resolve(node_id, &nodes)?.hostname());
        warn::print([format!(
            "tasks still use the copy on {there}: switch with `shoal volume move --use-existing \
             {name} {here}`"
        )]);
    }
    Ok(())
}

/// The column COPY of `shoal volume ls`.
pub fn describe(volume: &Volume, copy: Option<&VolumeLocation>) -> String {
    let is_outdated = volume.stamp.as_ref().is_some_and(|it| it.outdated);
    let Some(copy) = copy.filter(|it| !is_outdated || it.adopts) else {
        return if is_outdated { "outdated".to_owned() } else { String::new() };
    };
    let services: Vec<_> = copy.bindings.iter().map(|it| it.service.as_str()).collect();
    match copy.state() {
        _ if copy.remote => "remote".to_owned(),
        _ if copy.moving.is_some() => "moving".to_owned(),
        VolumeState::Missing => "unexpected".to_owned(),
        _ if !services.is_empty() => format!("bound to {}", services.join(",")),
        VolumeState::Outdated | VolumeState::Incoming => "outdated".to_owned(),
        VolumeState::Current | VolumeState::New => String::new(),
    }
}
