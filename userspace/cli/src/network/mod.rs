//! `shoal network create|ls|inspect|doctor|stats|rm`.

use clap::Subcommand;
use shoal_api::Network;
use shoal_client::Client;
use shoal_docker_model::filter::{Filter, Filters};
use shoal_docker_model::human::rfc3339;
use shoal_terminal::listing::{Listing, Output, short};
use shoal_terminal::say;

mod create;
mod doctor;
mod inspect;
pub(crate) mod rm;
mod stats;

/// Verbs of `shoal network`.
#[derive(Subcommand)]
pub enum Verb {
    /// Create an overlay network for services.
    Create(create::Create),
    /// List networks.
    #[command(visible_alias = "list")]
    Ls(Ls),
    /// Show details of networks, as JSON.
    Inspect(inspect::Args),
    /// Check every node's data plane against the managers' state.
    ///
    /// Exits with status 1 if it finds a problem.
    Doctor(Output),
    /// Show traffic statistics of services and tasks on this node.
    ///
    /// For a service with published ports: client traffic that entered through this node, wherever
    /// its tasks run. For each task on this node: the traffic on its interfaces.
    Stats(stats::Args),
    /// Remove networks that no service uses.
    ///
    /// Waits for tasks that are still stopping, up to their stop grace period plus 30 seconds.
    #[command(visible_alias = "remove")]
    Rm {
        /// IDs or names.
        #[arg(required = true, value_name = "NETWORK")]
        networks: Vec<String>,
    },
}

/// Flags of `shoal network ls`.
#[derive(clap::Args)]
pub struct Ls {
    #[command(flatten)]
    output: Output,
    /// Filter by id or name (substring), label, driver=overlay, scope=swarm|local,
    /// type=builtin|custom, or dangling=true (used by no service).
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = Filter::parse)]
    filter: Vec<Filter>,
}

/// What filters may ask.
const KEYS: &[&str] = &["dangling", "driver", "id", "label", "name", "scope", "type"];

fn is_wanted(network: &Network, filters: &Filters) -> bool {
    let is_builtin =
        network.spec.as_ref().is_some_and(|spec| spec.ingress) || network.scope() == "local";
    let kind = if is_builtin { "builtin" } else { "custom" };
    let labels = network.spec.as_ref().map(|spec| spec.labels.clone()).unwrap_or_default();
    filters.any("id", |id| network.id.starts_with(id))
        && filters.any("name", |name| network.name().contains(name))
        && filters.any("driver", |driver| network.driver() == driver)
        && filters.any("scope", |scope| network.scope() == scope)
        && filters.any("type", |wanted| wanted == kind)
        && filters.labels("label", &labels)
}

const COLUMNS: &[(&str, &str)] =
    &[("NETWORK ID", "ID"), ("NAME", "Name"), ("DRIVER", "Driver"), ("SCOPE", "Scope")];

/// Does what the verb says.
///
/// # Errors
/// What the daemon answered, or a word that means nothing.
pub async fn run(client: &Client, verb: Verb) -> anyhow::Result<()> {
    match verb {
        Verb::Create(args) => create::run(client, args).await,
        Verb::Ls(args) => ls(client, &args).await,
        Verb::Inspect(args) => inspect::run(client, args).await,
        Verb::Doctor(output) => doctor::run(client, &output).await,
        Verb::Stats(args) => stats::run(client, args).await,
        Verb::Rm { networks } => rm::run(client, &networks).await,
    }
}

async fn ls(client: &Client, args: &Ls) -> anyhow::Result<()> {
    let filters = Filters::new(&args.filter, KEYS)?;
    filters.words("type", &["builtin", "custom"])?;
    filters.words("dangling", &["true", "false"])?;
    let mut networks = client.networks().await?;
    networks.retain(|network| is_wanted(network, &filters));
    if filters.has("dangling") {
        let services = client.services().await?;
        networks.retain(|network| {
            filters.any("dangling", |word| (word == "true") == network.is_dangling(&services))
        });
    }
    networks.sort_by_cached_key(|network| network.name().to_owned());
    let mut listing = Listing::new(COLUMNS);
    for network in &networks {
        let spec = network.spec.clone().unwrap_or_default();
        let created = network.meta.as_ref().map_or(0, |meta| meta.created_at_ns);
        let subnet = network.cidr().map(|subnet| subnet.to_string()).unwrap_or_default();
        let is_encrypted = spec.is_encrypted();
        listing.push(
            &short(&network.id),
            vec![short(&network.id), spec.name, network.driver().into(), network.scope().into()],
            vec![
                ("CreatedAt", rfc3339(created).into()),
                ("Subnet", subnet.into()),
                ("IPv6", spec.ipv6.to_string().into()),
                ("Internal", spec.internal.to_string().into()),
                ("Ingress", spec.ingress.to_string().into()),
                ("Encrypted", is_encrypted.to_string().into()),
            ],
        );
    }
    say(&listing.render(&args.output));
    Ok(())
}

#[cfg(test)]
mod tests {
    use shoal_api::NetworkSpec;

    use super::*;

    #[test]
    fn filters_choose_networks() {
        let spec = |name: &str, ingress| NetworkSpec {
            name: name.into(),
            ingress,
            labels: [("tier".to_owned(), "back".to_owned())].into(),
            ..NetworkSpec::default()
        };
        let network = |id: &str, name, ingress| Network {
            id: id.into(),
            spec: Some(spec(name, ingress)),
            ..Network::default()
        };
        let all = [network("a1", "ingress", true), network("b2", "backend", false)];
        let check = |filter: &str, expected: &[&str]| {
            let given = [Filter::parse(filter).unwrap()];
            let filters = Filters::new(&given, KEYS).unwrap();
            let found = all.iter().filter(|network| is_wanted(network, &filters));
            assert_eq!(found.map(Network::name).collect::<Vec<_>>(), expected, "{filter}");
        };
        check("name=end", &["backend"]);
        check("id=a", &["ingress"]);
        check("type=custom", &["backend"]);
        check("type=builtin", &["ingress"]);
        check("driver=overlay", &["ingress", "backend"]);
        check("label=tier=back", &["ingress", "backend"]);
        check("label=tier=front", &[]);
    }
}
