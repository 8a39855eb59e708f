//! `shoal volume prune`: removes unused volumes.
//!
//! Unlike Docker's, it spares a volume that a service names: a database that is scaled to zero, or
//! between two restarts, has no task either.

use anyhow::{Result, ensure};
use serde_json::json;
use shoal_api::escape;
use shoal_client::Client;
use shoal_docker_model::filter::{Filter, Filters};
use shoal_docker_model::human::size;
use shoal_terminal::listing::Format;
use shoal_terminal::output::confirm;
use shoal_terminal::{say, sentence};

use super::inventory::Scope;
use crate::inspect::formatted;

/// Flags of `shoal volume prune`.
#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    scope: Scope,
    /// Remove named volumes too, not only anonymous ones.
    #[arg(short, long)]
    all: bool,
    /// Remove only volumes with a label: label=KEY or label=KEY=VALUE. Repeatable.
    #[arg(long, value_name = "KEY=VALUE", value_parser = Filter::parse)]
    filter: Vec<Filter>,
    /// Do not prompt for confirmation.
    #[arg(short, long)]
    force: bool,
    /// Output format: json, or a Go template such as '{{.SpaceReclaimed}}'.
    #[arg(long, value_name = "FORMAT")]
    format: Option<Format>,
}

/// Shows what would go, asks, and removes it.
///
/// # Errors
/// No for an answer, or a volume that stays.
pub async fn run(client: &Client, args: &Args) -> Result<()> {
    let filters = Filters::new(&args.filter, &["label"])?;
    let inventory = args.scope.list(client, true).await?;
    ensure!(
        inventory.on_manager || !args.all,
        "only a manager knows which volumes the services need: run this there, with --node"
    );
    let mut volumes = inventory.volumes.clone();
    volumes.retain(|found @ (_, volume)| {
        volume.is_prunable(args.all)
            && filters.labels("label", &volume.labels)
            && inventory.usage(found).is_none()
    });
    let line = |node: &str, name: &str| format!("{} on {node}\n", escape::terminal(name));
    if !args.force && !volumes.is_empty() {
        let lines = volumes.iter().map(|(node, it)| line(&node.name, &it.name));
        let lines: String = lines.collect();
        let warning = format!("WARNING! This will delete these volumes:\n{}", lines.trim_end());
        ensure!(confirm(&warning)?, "volume prune has been cancelled");
    }
    let (mut removed, mut reclaimed, mut lines) = (Vec::new(), 0_u64, String::new());
    for (node, volume) in &volumes {
        match node.remove_volume(volume).await {
            Ok(()) => {
                removed.push(json!({ "Name": volume.name, "Node": node.name }));
                reclaimed = reclaimed.saturating_add(volume.bytes.unwrap_or_default());
                lines += &line(&node.name, &volume.name);
            }
            Err(error) => eprintln!("{}: {}", node.name, sentence(&error)),
        }
    }
    let left = volumes.len() - removed.len();
    say(&match &args.format {
        None | Some(Format::Table) => {
            let lines =
                if lines.is_empty() { lines } else { format!("Deleted Volumes:\n{lines}\n") };
            format!("{lines}Total reclaimed space: {}\n", size(reclaimed))
        }
        format => {
            let document = json!({ "VolumesDeleted": removed, "SpaceReclaimed": reclaimed });
            formatted(&[document], format.as_ref())?
        }
    });
    ensure!(left == 0, "{left} of the volumes could not be removed");
    Ok(())
}
