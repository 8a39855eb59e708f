//! `shoal volume ls|inspect|rm|prune`: the volumes of all nodes.
//!
//! A volume belongs to one node, so the same name may stand for different data on several.

use anyhow::{Context as _, Result, ensure};
use clap::Subcommand;
use serde_json::{Value, json};
use shoal_api::Volume;

use self::inventory::Scope;
use crate::client::Client;
use crate::each::each;
use crate::filter::{Filter, Filters};
use crate::human::{rfc3339, size};
use crate::inspect::formatted;
use crate::listing::{Format, Listing, Output};
use crate::say;

mod inventory;
mod prune;

const COLUMNS: &[(&str, &str)] =
    &[("DRIVER", "Driver"), ("VOLUME NAME", "Name"), ("NODE", "Node"), ("STATUS", "Status")];
const COLUMNS_WITH_SIZE: &[(&str, &str)] =
    &[COLUMNS[0], COLUMNS[1], COLUMNS[2], COLUMNS[3], ("SIZE", "Size")];

/// Verbs of `shoal volume`.
#[derive(Subcommand)]
pub enum Verb {
    /// List the volumes of all nodes.
    #[command(visible_alias = "list")]
    Ls {
        #[command(flatten)]
        scope: Scope,
        /// Filter by name=PART, driver=NAME, label=KEY[=VALUE] or dangling=true|false. Repeatable.
        #[arg(short, long, value_name = "KEY=VALUE", value_parser = Filter::parse)]
        filter: Vec<Filter>,
        /// Also show disk usage, which reads every directory of the volumes.
        #[arg(short, long)]
        size: bool,
        #[command(flatten)]
        output: Output,
    },
    /// Show details of volumes, as JSON: one object for each node that has the volume.
    Inspect {
        #[command(flatten)]
        scope: Scope,
        /// Output format: json, or a Go template such as '{{.Mountpoint}}'.
        #[arg(short, long, value_name = "FORMAT")]
        format: Option<Format>,
        /// Names.
        #[arg(required = true, value_name = "VOLUME")]
        volumes: Vec<String>,
    },
    /// Remove volumes that no task uses, with their data.
    #[command(visible_alias = "remove")]
    Rm {
        #[command(flatten)]
        scope: Scope,
        /// Remove a volume from every node that has one of this name.
        #[arg(long, conflicts_with = "node")]
        all_nodes: bool,
        /// Names.
        #[arg(required = true, value_name = "VOLUME")]
        volumes: Vec<String>,
    },
    /// Remove local volumes that no task uses and no service names.
    Prune(prune::Args),
}

/// Does what the verb says.
///
/// # Errors
/// What a node answered, or a name that means nothing.
pub async fn run(client: &Client, verb: Verb) -> Result<()> {
    match verb {
        Verb::Ls { scope, filter, size, output } => {
            ls(client, &scope, &filter, size, &output).await
        }
        Verb::Inspect { scope, format, volumes } => {
            let inventory = scope.list(client, false).await?;
            let found = volumes.iter().map(|name| inventory.named(name));
            let found = found.collect::<Result<Vec<_>>>()?.concat();
            let documents: Vec<_> =
                found.iter().map(|(node, it)| document(&node.name, it)).collect();
            say(&formatted(&documents, format.as_ref())?);
            Ok(())
        }
        Verb::Rm { scope, all_nodes, volumes } => rm(client, &scope, all_nodes, &volumes).await,
        Verb::Prune(args) => prune::run(client, &args).await,
    }
}

async fn ls(
    client: &Client,
    scope: &Scope,
    filter: &[Filter],
    sizes: bool,
    output: &Output,
) -> Result<()> {
    let filters = Filters::new(filter, &["name", "driver", "label", "dangling"])?;
    filters.words("dangling", &["true", "false"])?;
    let mut listing = Listing::new(if sizes { COLUMNS_WITH_SIZE } else { COLUMNS });
    let mut volumes = scope.list(client, sizes).await?.volumes;
    volumes.retain(|(_, volume)| {
        filters.any("name", |part| volume.name.contains(part))
            && filters.any("driver", |driver| volume.driver == driver)
            && filters.any("dangling", |word| (word == "true") != volume.in_use)
            && filters.labels("label", &volume.labels)
    });
    if output.quiet {
        volumes.dedup_by(|a, b| a.1.name == b.1.name);
    }
    for (node, volume) in volumes {
        let status = if volume.in_use { "in use" } else { "unused" };
        let mut cells = vec![volume.driver, volume.name.clone(), node.name, status.to_owned()];
        cells.extend(sizes.then(|| volume.bytes.map_or_else(|| "N/A".to_owned(), size)));
        let labels: Vec<_> = volume.labels.iter().map(|(key, it)| format!("{key}={it}")).collect();
        let extra =
            vec![("Mountpoint", volume.mountpoint.into()), ("Labels", labels.join(",").into())];
        listing.push(&volume.name, cells, extra);
    }
    say(&listing.render(output));
    Ok(())
}

async fn rm(client: &Client, scope: &Scope, all_nodes: bool, names: &[String]) -> Result<()> {
    let inventory = scope.list(client, false).await?;
    // Or a volume would be taken for the only one of its name.
    inventory.complete()?;
    each(names, async |name| {
        let found = inventory.named(name)?;
        let nodes = |only_used: bool| {
            let found = found.iter().filter(|(_, volume)| volume.in_use || !only_used);
            found.map(|(node, _)| node.name.as_str()).collect::<Vec<_>>().join(", ")
        };
        ensure!(
            found.len() == 1 || all_nodes || !scope.node.is_empty(),
            "volume {name} exists on {}: choose with --node, or use --all-nodes",
            nodes(false)
        );
        ensure!(nodes(true).is_empty(), "remove {name}: volume is in use on {}", nodes(true));
        for (node, _) in found {
            node.remove_volume(name).await.with_context(|| format!("node {}", node.name))?;
        }
        Ok(())
    })
    .await
}

/// Docker's fields, and the node.
fn document(node: &str, volume: &Volume) -> Value {
    json!({
        "Name": volume.name,
        "Node": node,
        "Driver": volume.driver,
        "Mountpoint": volume.mountpoint,
        "CreatedAt": rfc3339(volume.created_at_ns),
        "Labels": volume.labels,
        "Options": volume.options,
        "Scope": "local",
        "InUse": volume.in_use,
    })
}
