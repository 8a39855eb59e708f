//! `shoal stack deploy|ls|ps|services|rm|config`: services that belong together, from Compose
//! files.
//!
//! What the files mean is `shoal-stack`'s to say. Here they are read, compared with what the
//! cluster has (`shoal-client`), and brought there (`deploy`). A stack is nothing of its own: its
//! objects bear its name in a label, as Docker's do.

#[cfg(test)]
mod carry_over_tests;
mod deploy;
mod diff;
mod list;
mod load;
mod rm;
#[cfg(test)]
mod round_trip_tests;

use clap::Subcommand;
use shoal_client::Client;
use shoal_terminal::say;

use crate::{service, task};

/// Verbs of `shoal stack`.
#[derive(Subcommand)]
pub enum Verb {
    /// Deploy or update the services, networks, secrets and configs of Compose files.
    #[command(visible_alias = "up")]
    Deploy(Box<deploy::Args>),
    /// List stacks.
    #[command(visible_alias = "list")]
    Ls(list::Args),
    /// List the tasks of a stack, with each slot's history under its newest task.
    Ps {
        #[command(flatten)]
        list: task::List,
        /// Name of the stack.
        #[arg(value_name = "STACK", value_parser = load::name)]
        stack: String,
    },
    /// List the services of a stack.
    Services {
        #[command(flatten)]
        list: service::List,
        /// Name of the stack.
        #[arg(value_name = "STACK", value_parser = load::name)]
        stack: String,
    },
    /// Remove stacks and all their objects.
    #[command(visible_aliases = ["remove", "down"])]
    Rm(rm::Args),
    /// Print the merged Compose files, with variables interpolated and short syntax expanded.
    Config(load::Files),
}

/// Does what the verb says.
///
/// # Errors
/// What is wrong with a file, what the daemon answered, or why services do not come to be.
pub async fn run(client: &Client, verb: Verb) -> anyhow::Result<()> {
    match verb {
        Verb::Deploy(args) => deploy::run(client, *args).await,
        Verb::Ls(args) => list::stacks(client, &args).await,
        Verb::Ps { list, stack } => list::tasks(client, &list, &stack).await,
        Verb::Services { list, stack } => list::services(client, list, &stack).await,
        Verb::Rm(args) => rm::run(client, &args).await,
        Verb::Config(files) => {
            let project = files.project()?;
            for note in project.check()? {
                eprintln!("{note}");
            }
            say(&project.to_yaml());
            Ok(())
        }
    }
}
