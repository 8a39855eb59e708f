//! `shoal volume`: the volumes of all nodes.
//!
//! A volume belongs to one node, so the same name may stand for different data on several.

use anyhow::Result;
use clap::Subcommand;
use serde_json::{Value, json};
use shoal_api::Volume;
use shoal_api::volume_use::Usage;
use shoal_client::Client;
use shoal_docker_model::filter::{Filter, Filters};
use shoal_docker_model::human::{rfc3339, size};
use shoal_terminal::listing::{Format, Listing, Output};
use shoal_terminal::say;

use self::inventory::Scope;
use crate::inspect::formatted;

mod archive;
mod copies;
mod inventory;
mod moving;
mod progress;
mod prune;
mod reset;
mod rm;

const COLUMNS: &[(&str, &str)] = &[
    ("DRIVER", "Driver"),
    ("VOLUME NAME", "Name"),
    ("NODE", "Node"),
    ("STATUS", "Status"),
    ("COPY", "Copy"),
];
const COLUMNS_WITH_SIZE: &[(&str, &str)] =
    &[COLUMNS[0], COLUMNS[1], COLUMNS[2], COLUMNS[3], ("SIZE", "Size"), COLUMNS[4]];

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
    /// Remove volumes that no task uses and no service references, with their data.
    #[command(visible_alias = "remove")]
    Rm(rm::Args),
    /// Remove local volumes that no task uses and no service references.
    Prune(prune::Args),
    /// Write a volume's files as a tar archive.
    Export(archive::ExportArgs),
    /// Create or populate a volume from a tar archive.
    Import(archive::ImportArgs),
    /// Move a volume and its tasks to another node. They stop only for the last changes.
    #[command(visible_alias = "mv")]
    Move(moving::Args),
    /// Let a volume's tasks start on another node, without its data. Nothing is deleted.
    Abandon(copies::AbandonArgs),
    /// Delete a bound volume's data, and let its task start with an empty volume.
    Reset(reset::Args),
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
            let documents: Vec<_> = found
                .iter()
                .map(|it| document(&it.0.name, &it.1, inventory.usage(it).is_some()))
                .collect();
            say(&formatted(&documents, format.as_ref())?);
            Ok(())
        }
        Verb::Rm(args) => rm::run(client, &args).await,
        Verb::Export(args) => archive::export(client, args).await,
        Verb::Import(args) => archive::import(client, args).await,
        Verb::Move(args) => moving::run(client, &args).await,
        Verb::Abandon(args) => copies::abandon(client, &args).await,
        Verb::Reset(args) => reset::run(client, &args).await,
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
    let inventory = scope.list(client, sizes).await?;
    let mut volumes = inventory.volumes.clone();
    volumes.retain(|found @ (_, volume)| {
        filters.any("name", |part| volume.name.contains(part))
            && filters.any("driver", |driver| volume.driver == driver)
            && filters.any("dangling", |word| (word == "true") == inventory.usage(found).is_none())
            && filters.labels("label", &volume.labels)
    });
    if output.quiet {
        volumes.dedup_by(|a, b| a.1.name == b.1.name);
    }
    for found in volumes {
        let status = match inventory.usage(&found) {
            None => "unused",
            Some(Usage::Unverified) => "unknown",
            Some(_) => "in use",
        };
        let copy = copies::describe(&found.1, inventory.location(&found));
        let (node, volume) = found;
        let mut cells = vec![volume.driver, volume.name.clone(), node.name, status.to_owned()];
        cells.extend(sizes.then(|| volume.bytes.map_or_else(|| "N/A".to_owned(), size)));
        cells.push(copy);
        let labels: Vec<_> = volume.labels.iter().map(|(key, it)| format!("{key}={it}")).collect();
        let extra =
            vec![("Mountpoint", volume.mountpoint.into()), ("Labels", labels.join(",").into())];
        listing.push(&volume.name, cells, extra);
    }
    say(&listing.render(output));
    Ok(())
}

/// Docker's fields, and the node.
fn document(node: &str, volume: &Volume, in_use: bool) -> Value {
    json!({
        "Name": volume.name,
        "Node": node,
        "Driver": volume.driver,
        "Mountpoint": volume.mountpoint,
        "CreatedAt": rfc3339(volume.created_at_ns),
        "Labels": volume.labels,
        "Options": volume.options,
        "Scope": "local",
        "InUse": in_use,
    })
}
