//! `shoal service create|update|rollback|ls|ps|logs|scale|rm|inspect`. One file per verb; the
//! waiting is in `rollout`.

mod change;
pub mod create;
mod envfile;
mod files;
mod flags;
pub mod help;
mod inspect;
mod ls;
mod mount;
mod names;
mod networks;
mod note;
pub mod prepare;
mod pretty;
mod progress;
mod rebalance;
mod rm;
mod rollout;
mod scale;
mod update;
pub mod warnings;

use clap::Subcommand;
use shoal_client::Client;
use shoal_client::rollout::no_suitable_node;
use shoal_docker_model::resolve::resolve;
use shoal_terminal::say;

use crate::{logs, task};

pub use change::{Change, change};
pub use flags::network_policy;
pub use flags::{Wait, WaitPolicy, later::Later};
pub use ls::{Args as List, run as list};
pub use rollout::wait_all;

/// Verbs of `shoal service`.
#[derive(Subcommand)]
pub enum Verb {
    /// Create a service.
    #[command(override_usage = "shoal service create [OPTIONS] IMAGE [COMMAND] [ARG...]")]
    Create(Box<create::Args>),
    /// Update a service.
    ///
    /// Omitted options keep their values; the defaults shown are those of a new service.
    #[command(override_usage = "shoal service update [OPTIONS] SERVICE")]
    Update(Box<update::Args>),
    /// Roll a service back to its previous spec.
    Rollback(update::Rollback),
    /// Roll a canary update out to all of a service's tasks.
    Promote(update::OneService),
    /// List services.
    #[command(visible_alias = "list")]
    Ls(ls::Args),
    /// List the tasks of services, with each slot's history under its newest task.
    Ps {
        #[command(flatten)]
        list: task::List,
        /// IDs or names.
        #[arg(required = true, value_name = "SERVICE")]
        services: Vec<String>,
    },
    /// Show the logs of a service's tasks.
    Logs(logs::Args),
    /// Set the number of replicas of services.
    Scale(scale::Args),
    /// Spread the tasks of services evenly after nodes have joined or returned.
    ///
    /// Moves as few tasks as possible, at most 1,000 at a time, in the order and at the pace of the
    /// service's rolling updates.
    Rebalance(rebalance::Args),
    /// Remove services and their tasks.
    #[command(visible_alias = "remove")]
    Rm {
        /// IDs or names.
        #[arg(required = true, value_name = "SERVICE")]
        services: Vec<String>,
    },
    /// Show details of services.
    Inspect(inspect::Args),
}

/// Does what the verb says.
///
/// # Errors
/// What the daemon answered, or a word that means nothing.
pub async fn run(client: &Client, verb: Verb) -> anyhow::Result<()> {
    match verb {
        Verb::Create(args) => create::run(client, *args).await,
        Verb::Update(args) => update::run(client, *args).await,
        Verb::Rollback(args) => update::rollback(client, args).await,
        Verb::Promote(args) => update::promote(client, args).await,
        Verb::Ls(args) => ls::run(client, args).await,
        Verb::Logs(args) => logs::run(client, args).await,
        Verb::Scale(args) => scale::run(client, args).await,
        Verb::Rebalance(args) => rebalance::run(client, args).await,
        Verb::Rm { services } => rm::run(client, &services).await,
        Verb::Inspect(args) => inspect::run(client, args).await,
        Verb::Ps { list, services: words } => {
            let services: Vec<shoal_api::Service> = client.candidates(&words).await?;
            let found: Vec<_> = words.iter().map(|word| resolve(word, &services)).collect();
            let ids: Vec<&str> = found.iter().flatten().map(|s| s.id.as_str()).collect();
            if !ids.is_empty() {
                let (tasks, nodes) =
                    (client.tasks_and_forwarders(&ids, &[]).await?, client.nodes().await?);
                let placeless = |service: &shoal_api::Service| {
                    let why = no_suitable_node(service, &nodes)?;
                    let mut own = tasks.iter().filter(|task| task.service_id == service.id);
                    own.all(|task| task.state().is_terminal())
                        .then(|| format!("No suitable node for service {}: {why}", service.name()))
                };
                let placeless = found.iter().flatten().filter_map(|it| placeless(it));
                // A slot may have been stopped before it ever had a task.
                let stopped = found.iter().flatten().flat_map(|it| it.stopped_names());
                let stopped = stopped.filter(|name| tasks.iter().all(|it| it.name() != *name));
                let notes =
                    Vec::from_iter(placeless.chain(stopped.map(|it| format!("{it} is stopped"))));
                say(&task::show_by_backend(tasks, &nodes, &services, &list)?);
                for note in notes {
                    eprintln!("{note}");
                }
            }
            for service in found {
                service?;
            }
            Ok(())
        }
    }
}
