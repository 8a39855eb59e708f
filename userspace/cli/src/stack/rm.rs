//! `shoal stack rm`: services, then secrets and configs, then the networks that their tasks leave.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use shoal_api::{FileKind, RemoveConfigRequest, RemoveSecretRequest, RemoveServiceRequest};
use shoal_client::Client;
use shoal_client::stack::current::{CurrentState, is_of};
use shoal_terminal::{say, sentence};

use super::load;
use crate::network::rm;
use crate::parse;

/// Flags and arguments of `shoal stack rm`.
#[derive(clap::Args)]
pub struct Args {
    /// Exit without waiting for tasks to stop. Their networks remain until the next `shoal stack
    /// rm`.
    #[arg(short, long, num_args = 0..=1, require_equals = true, default_missing_value = "true",
        value_name = "true|false", default_value = "false", hide_default_value = true,
        value_parser = parse::truth, action = clap::ArgAction::Set)]
    detach: bool,
    /// Stack names.
    #[arg(required = true, value_name = "STACK", value_parser = load::name)]
    stacks: Vec<String>,
}

/// Removes all that belongs to the stacks; goes on after an error.
///
/// # Errors
/// What is left, and why.
pub async fn run(client: &Client, args: &Args) -> Result<()> {
    let mut failed = Vec::new();
    for stack in &args.stacks {
        remove(client, stack, args.detach, &mut failed).await?;
    }
    ensure!(failed.is_empty(), "{}", failed.join("\n"));
    Ok(())
}

async fn remove(
    client: &Client,
    stack: &str,
    detach: bool,
    failed: &mut Vec<String>,
) -> Result<()> {
    let present = CurrentState::read(client).await?;
    let mut control = client.control().await?;
    let mut found = false;
    let mut note = |what: &str, name: &str, outcome: Result<()>| {
        found = true;
        if let Err(error) = outcome {
            failed.push(format!("{what} {name} stays: {}", sentence(&error)));
        }
    };
    let mut grace = Duration::ZERO;
    for service in present.services_of(stack) {
        say(&format!("Removing service {}\n", service.name()));
        let stop = service.spec.as_ref().and_then(|spec| spec.task.as_ref());
        grace = stop.map_or(grace, |task| grace.max(task.stop_grace_period()));
        let request = RemoveServiceRequest { service_id: service.id.clone() };
        let removed = control.remove_service(request).await.map(drop);
        note("service", service.name(), removed.map_err(Into::into));
    }
    for kind in [FileKind::Secret, FileKind::Config] {
        for stored in present.files(kind).iter().filter(|it| is_of(stack, &it.spec.labels)) {
            let (id, name) = (stored.id.clone(), &stored.spec.name);
            say(&format!("Removing {} {name}\n", kind.word()));
            let removed = match kind {
                FileKind::Secret => {
                    control.remove_secret(RemoveSecretRequest { secret_id: id }).await.map(drop)
                }
                FileKind::Config => {
                    control.remove_config(RemoveConfigRequest { config_id: id }).await.map(drop)
                }
            };
            note(kind.word(), name, removed.map_err(Into::into));
        }
    }
    let deadline = if detach { Instant::now() } else { rm::deadline(grace) };
    for network in &present.networks {
        if !network.spec.as_ref().is_some_and(|spec| is_of(stack, &spec.labels)) {
            continue;
        }
        say(&format!("Removing network {}\n", network.name()));
        note("network", network.name(), rm::remove(client, &network.id, deadline).await);
    }
    if !found {
        eprintln!("Nothing found in stack: {stack}");
    }
    Ok(())
}
