//! `shoal network inspect`: whole networks with Docker's field names, and who is on them.

use serde_json::Value;
use shoal_api::Everybody;
use shoal_client::Client;
use shoal_docker_model::resolve::resolve;
use shoal_terminal::listing::Format;
use shoal_terminal::say;

use crate::inspect::{Document, formatted};

/// Flags and arguments of `shoal network inspect`.
#[derive(clap::Args)]
pub struct Args {
    /// Also show the network's services, tasks and nodes.
    #[arg(short, long)]
    verbose: bool,
    /// Output format: json, or a Go template such as '{{.Name}}'.
    #[arg(short, long, value_name = "FORMAT")]
    format: Option<Format>,
    /// IDs or names.
    #[arg(required = true, value_name = "NETWORK")]
    networks: Vec<String>,
}

/// Prints the networks that the words mean.
///
/// # Errors
/// The first word that means nothing, after those that were found, or what the daemon answered.
pub async fn run(client: &Client, args: Args) -> anyhow::Result<()> {
    let networks = client.networks().await?;
    let found: Vec<_> = args.networks.iter().map(|word| resolve(word, &networks)).collect();
    let shown = || found.iter().filter_map(|found| found.as_ref().ok().copied());
    let mut documents: Vec<Value> = shown().map(Document::document).collect();
    let mut local = client.local().await?.max_decoding_message_size(usize::MAX);
    let own =
        local.list_own_tasks(shoal_api::ListOwnTasksRequest::default()).await?.into_inner().tasks;
    for (network, document) in shown().zip(&mut documents) {
        document["Containers"] = shoal_docker_model::document::containers(network, own.iter());
    }
    if args.verbose {
        let (services, tasks) =
            (client.services().await?, client.tasks_and_forwarders(&[], &[]).await?);
        let everybody = Everybody::new(services, tasks, client.nodes().await?);
        for (network, document) in shown().zip(&mut documents) {
            document["Services"] = everybody.services_on(network);
            document["Peers"] = everybody.peers_of(network);
        }
    }
    say(&formatted(&documents, args.format.as_ref())?);
    for network in found {
        network?;
    }
    Ok(())
}
