//! `shoal volume rm`: removes unused volumes by name.

use anyhow::{Context as _, Result, bail, ensure};
use shoal_api::Volume;
use shoal_api::update_volume_location_request::Action;
use shoal_api::volume_use::Usage;
use shoal_client::Client;
use shoal_client::volume::locations;

use super::inventory::{Inventory, Scope};
use crate::each::each;

/// Flags and arguments of `shoal volume rm`.
#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    scope: Scope,
    /// Remove a volume from every node that has one of this name.
    #[arg(long, conflicts_with = "node")]
    all_nodes: bool,
    /// Remove a volume that a service or a stopped task references. A mounted one is never removed.
    #[arg(short, long)]
    force: bool,
    /// Names.
    #[arg(required = true, value_name = "VOLUME")]
    volumes: Vec<String>,
}

/// Removes each volume from all of its chosen nodes, unless one of them uses it.
pub async fn run(client: &Client, args: &Args) -> Result<()> {
    let inventory = args.scope.list(client, false).await?;
    // Or a volume would be taken for the only one of its name.
    inventory.complete()?;
    each(&args.volumes, async |name| {
        let found = inventory.named(name)?;
        ensure!(
            found.len() == 1 || args.all_nodes || !args.scope.node.is_empty(),
            "volume {name} exists on {}: choose with --node, or use --all-nodes",
            nodes(&inventory, name, |_| true)
        );
        let mounted = nodes(&inventory, name, Volume::is_mounted);
        ensure!(mounted.is_empty(), "remove {name}: volume is in use on {mounted}");
        if inventory.on_manager && found.iter().any(|(_, volume)| volume.may_be_shared()) {
            check_other_nodes(client, name, args.force).await?;
        }
        if let Some(usage) =
            found.iter().find_map(|it| inventory.usage(it).filter(|it| *it != Usage::Unverified))
            && !args.force
        {
            bail!(
                "remove {name}: volume is in use: {usage}. Use --force to delete its data anyway"
            );
        }
        for found @ (node, volume) in found {
            node.remove_volume(volume).await.with_context(|| format!("node {}", node.name))?;
            if let Some(copy) = inventory.location(found) {
                // The node's own report may come after a new service has been created.
                locations::update(client, name, &node.id, Action::Removed(true)).await?;
                if !copy.bindings.is_empty() && !copy.remote && inventory.usage(found).is_some() {
                    eprintln!(
                        "Tasks that are bound to {name} now wait for it: import a backup, or let \
                         them start empty with `shoal volume reset {name}`"
                    );
                }
            }
        }
        Ok(())
    })
    .await
}

/// A plugin with shared storage deletes the data for all nodes.
async fn check_other_nodes(client: &Client, name: &str, force: bool) -> Result<()> {
    let all = Scope { node: Vec::new() }.list(client, false).await?;
    let mounted = nodes(&all, name, |volume| volume.may_be_shared() && volume.is_mounted());
    ensure!(
        mounted.is_empty(),
        "remove {name}: volume is in use on {mounted}, and its plugin may share it between nodes"
    );
    ensure!(
        force || all.complete().is_ok(),
        "remove {name}: a node that does not respond may use this plugin's volume. Use --force to \
         delete its data anyway"
    );
    Ok(())
}

/// The names of the nodes whose volume of this name meets a condition.
fn nodes(inventory: &Inventory<'_>, name: &str, meets: impl Fn(&Volume) -> bool) -> String {
    let found = inventory.volumes.iter().filter(|(_, it)| it.name == name && meets(it));
    found.map(|(node, _)| node.name.as_str()).collect::<Vec<_>>().join(", ")
}
