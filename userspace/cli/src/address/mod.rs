//! `shoal address create|ls|inspect|rm|config`: floating IPs.

mod create;
mod routing_daemon;

use clap::Subcommand;
use serde_json::{Value, json};
use shoal_api::{Address, RemoveAddressRequest};
use shoal_client::Client;
use shoal_docker_model::resolve::resolve;
use shoal_doctor::floating::Reports;
use shoal_terminal::listing::{Format, Listing, Output, short};
use shoal_terminal::say;

use crate::each::each;
use crate::inspect::formatted;

/// Verbs of `shoal address`.
#[derive(Subcommand)]
pub enum Verb {
    /// Create floating IPs, and wait until a node announces them.
    ///
    /// Every node serves published ports on them. Exits with status 1 if no node can announce one,
    /// or on an IP address conflict; in that case the address is removed again.
    Create(create::Args),
    /// List floating IPs and the nodes that announce them.
    #[command(visible_alias = "list")]
    Ls(Output),
    /// Show details of addresses, and each node's announcement role, as JSON.
    Inspect {
        /// Output format: json, or a Go template such as '{{.Spec.Name}}'.
        #[arg(short, long, value_name = "FORMAT")]
        format: Option<Format>,
        /// IDs or names.
        #[arg(required = true, value_name = "ADDRESS")]
        addresses: Vec<String>,
    },
    /// Remove addresses on which no service explicitly publishes a port.
    #[command(visible_alias = "remove")]
    Rm {
        /// IDs or names.
        #[arg(required = true, value_name = "ADDRESS")]
        addresses: Vec<String>,
    },
    /// Print a BIRD or FRR configuration that exports the addresses with `--announce route` by BGP.
    Config(routing_daemon::Args),
}

const COLUMNS: &[(&str, &str)] = &[
    ("ID", "ID"),
    ("NAME", "Name"),
    ("IP", "IP"),
    ("ANNOUNCE", "Announce"),
    ("NODES", "Nodes"),
    ("STATUS", "Status"),
];

/// Does what the verb says.
///
/// # Errors
/// What the daemon answered, or a word that means nothing.
pub async fn run(client: &Client, verb: Verb) -> anyhow::Result<()> {
    match verb {
        Verb::Create(args) => create::run(client, args).await,
        Verb::Ls(output) => ls(client, &output).await,
        Verb::Inspect { format, addresses } => inspect(client, &addresses, format.as_ref()).await,
        Verb::Rm { addresses } => rm(client, &addresses).await,
        Verb::Config(args) => {
            say(&routing_daemon::text(&args)?);
            Ok(())
        }
    }
}

async fn ls(client: &Client, output: &Output) -> anyhow::Result<()> {
    let (mut addresses, reports) = (client.addresses().await?, Reports::fetch(client).await?);
    addresses.sort_by(|one, other| one.name().cmp(other.name()));
    let mut listing = Listing::new(COLUMNS);
    for address in &addresses {
        let announce = address.spec.clone().unwrap_or_default().announce();
        // `--quiet` names each address once.
        for ip in address.ips().take(if output.quiet { 1 } else { usize::MAX }) {
            let announcement = reports.announcement(ip, announce);
            let cells = [
                short(&address.id),
                address.name().to_owned(),
                ip.to_string(),
                announce.word().to_owned(),
                announcement.nodes().join(","),
                announcement.to_string(),
            ];
            listing.push(&short(&address.id), cells.into(), Vec::new());
        }
    }
    say(&listing.render(output));
    Ok(())
}

async fn inspect(client: &Client, words: &[String], format: Option<&Format>) -> anyhow::Result<()> {
    let (addresses, reports) = (client.addresses().await?, Reports::fetch(client).await?);
    let found: Vec<_> = words.iter().map(|word| resolve(word, &addresses)).collect();
    let documents: Vec<Value> = found.iter().flatten().map(|it| document(it, &reports)).collect();
    say(&formatted(&documents, format)?);
    Ok(found.into_iter().try_for_each(|found| found.map(drop))?)
}

fn document(address: &Address, reports: &Reports) -> Value {
    let spec = address.spec.clone().unwrap_or_default();
    let status = |ip| {
        let announcement = reports.announcement(ip, spec.announce());
        json!({ "IP": ip, "Status": announcement.to_string(), "Announcing": announcement.nodes(), "Nodes": reports.documents(ip) })
    };
    let rest = json!({
        "Spec": {
            "Name": spec.name,
            "Labels": spec.labels,
            "IPs": spec.ips,
            "Announce": spec.announce().word(),
            "Constraints": spec.constraints,
            "Interface": spec.interface,
        },
        "Status": address.ips().map(status).collect::<Vec<_>>(),
    });
    shoal_docker_model::document::object(&address.id, address.meta.as_ref(), rest)
}

async fn rm(client: &Client, words: &[String]) -> anyhow::Result<()> {
    let (addresses, control) = (client.addresses().await?, client.control().await?);
    each(words, async |word| {
        let address_id = resolve(word, &addresses)?.id.clone();
        control.clone().remove_address(RemoveAddressRequest { address_id }).await?;
        Ok(())
    })
    .await
}
