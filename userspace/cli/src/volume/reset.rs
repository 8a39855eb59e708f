//! `shoal volume reset`: deletes the data of a bound volume, and lets its task start empty.

use anyhow::{Context as _, Result, ensure};
use shoal_api::ResetVolume;
use shoal_api::features::Feature;
use shoal_api::update_volume_location_request::Action;
use shoal_client::Client;
use shoal_client::node::NodeRuntime;
use shoal_client::volume::locations;
use shoal_docker_model::resolve::resolve;
use shoal_terminal::output::confirm;
use shoal_terminal::say;

/// Flags and arguments of `shoal volume reset`.
#[derive(clap::Args)]
pub struct Args {
    /// Node whose copy to reset, by name or ID [default: the one whose copy is in use].
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
    /// Do not prompt for confirmation.
    #[arg(short, long)]
    force: bool,
    /// Name. Stop its task first, with `shoal task stop`.
    #[arg(value_name = "VOLUME")]
    volume: String,
}

/// Deletes the copy, and then tells the managers. In between, its task waits.
pub async fn run(client: &Client, args: &Args) -> Result<()> {
    let (name, nodes) = (&args.volume, client.nodes().await?);
    shoal_client::preflight::require(client, Feature::VOLUME_STAMPS).await?;
    let id = locations::source(client, &nodes, name, ("--node", args.node.as_deref())).await?;
    let node = resolve(&id, &nodes).with_context(|| {
        format!("the node of volume {name} was removed: run `shoal volume abandon {name}`")
    })?;
    let own = client.info().await?.node_id;
    let runtime = NodeRuntime::of(client, node, &own);
    let (host, reset) = (&runtime.name, |dry_run| Action::Reset(ResetVolume { dry_run }));
    locations::update(client, name, &id, reset(true)).await?;
    if !args.force {
        let warning = format!("WARNING! This will delete all files of volume {name} on {host}.");
        ensure!(confirm(&warning)?, "volume reset has been cancelled");
        locations::update(client, name, &id, reset(true)).await?;
    }
    let mut volumes = runtime.volumes(false).await.with_context(|| format!("node {host}"))?;
    volumes.retain(|volume| volume.name == *name);
    ensure!(
        volumes.iter().all(|it| !it.may_be_shared() && it.options.is_empty()),
        "volume {name} has a plugin or driver options, so Shoal does not delete its files: delete \
         them with the tools of that storage"
    );
    ensure!(
        volumes.len() < 2,
        "both runtimes of {host} have a volume {name}: export and remove them with `shoal volume`"
    );
    for volume in &volumes {
        runtime.remove_volume(volume).await.with_context(|| format!("node {host}"))?;
    }
    locations::update(client, name, &id, reset(false)).await?;
    say(&format!("Reset {name} on {host}; its next task starts with an empty volume\n"));
    Ok(())
}
