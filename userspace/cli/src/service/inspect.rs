//! `shoal service inspect`: whole services with Docker's field names, by a template, or for people.

use serde_json::Value;
use shoal_client::Client;
use shoal_docker_model::human::now_ns;
use shoal_docker_model::resolve::resolve;
use shoal_terminal::say;

use super::pretty;
use crate::inspect::{Document as _, Style};

/// Flags and arguments of `shoal service inspect`.
#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    style: Style,
    /// IDs or names.
    #[arg(required = true, value_name = "SERVICE")]
    services: Vec<String>,
}

/// Prints the services that the words mean.
///
/// # Errors
/// The first word that means nothing, after those that were found, or what the daemon answered.
pub async fn run(client: &Client, args: Args) -> anyhow::Result<()> {
    args.style.check()?;
    let services: Vec<shoal_api::Service> = client.candidates(&args.services).await?;
    let found: Vec<_> = args.services.iter().map(|word| resolve(word, &services)).collect();
    let services = found.iter().flatten();
    let mut documents: Vec<Value> = services.map(|service| service.document()).collect();
    if args.style.is_pretty() {
        name_networks(client, &mut documents).await?;
    }
    let now_ns = now_ns();
    say(&args.style.text(&documents, |service| pretty::text(service, now_ns))?);
    for service in found {
        service?;
    }
    Ok(())
}

/// People know networks by their names, specs by their ids.
async fn name_networks(client: &Client, services: &mut [Value]) -> anyhow::Result<()> {
    let targets = services.iter_mut().filter_map(|service| {
        service.pointer_mut("/Spec/TaskTemplate/Networks").and_then(Value::as_array_mut)
    });
    let mut targets = targets.flatten().map(|network| &mut network["Target"]).peekable();
    if targets.peek().is_some() {
        let networks = client.networks().await?;
        for target in targets {
            if let Some(network) = networks.iter().find(|network| *target == network.id.as_str()) {
                *target = network.name().into();
            }
        }
    }
    Ok(())
}
