//! `shoal service rebalance`.

use shoal_api::{Service, UpdateState};
use shoal_client::rollout::Operation;
use shoal_client::{Client, NoDaemon};
use shoal_terminal::{say, sentence};

use super::change::{self, Change};
use super::flags::Wait;
use super::rollout;

/// Flags and arguments of `shoal service rebalance`.
#[derive(clap::Args)]
pub struct Args {
    /// Do not wait for unavailable members of a clustered service.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    wait: Wait,
    /// IDs or names.
    #[arg(required = true, value_name = "SERVICE")]
    services: Vec<String>,
}

/// Rebalances one service after the other, so that each finds the nodes as the last one left them;
/// goes on after an error.
///
/// # Errors
/// What is in the way, each with its service.
pub async fn run(client: &Client, args: Args) -> anyhow::Result<()> {
    let policy = args.wait.begin();
    let mut errors = Vec::new();
    for word in &args.services {
        let rebalance = async {
            let service =
                change::change(client, word, |_| Ok(Change::Rebalance { force: args.force }))
                    .await?;
            match moving(&service) {
                0 => say(&format!("{word} is balanced: no task moves\n")),
                1 => say(&format!("{word}: 1 task moves\n")),
                tasks => say(&format!("{word}: {tasks} tasks move\n")),
            }
            if args.wait.detach || moving(&service) == 0 {
                return Ok(());
            }
            rollout::wait(client, service, Operation::Change, policy).await
        };
        match rebalance.await {
            Ok(()) => {}
            Err(error) if error.is::<NoDaemon>() => return Err(error),
            Err(error) => errors.push(format!("{word}: {}", sentence(&error))),
        }
    }
    anyhow::ensure!(errors.is_empty(), "{}", errors.join("\n"));
    Ok(())
}

/// How many tasks the rebalance that has just begun moves.
fn moving(service: &Service) -> u64 {
    let status = service.update_status.as_ref().filter(|it| it.state() == UpdateState::Updating);
    status.map_or(0, |status| status.slots)
}
