//! `shoal volume move`.

use std::time::Duration;

use anyhow::{Error, Result, anyhow, bail};
use futures::FutureExt as _;
use shoal_api::{ErrorReason, ExistingCopy, VolumeLocation};
use shoal_client::Client;
use shoal_client::error::describe;
use shoal_client::node::NodeRuntime;
use shoal_client::rollout::Awaited;
use shoal_client::volume::locations;
use shoal_client::volume::moving::Move;
use shoal_client::volume::transfer::Meter;
use shoal_docker_model::resolve::resolve;
use shoal_terminal::say;
use tokio::signal::unix::{SignalKind, signal};

use super::progress::meter;
use crate::service::{Wait, WaitPolicy, wait_all};
use crate::warn;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Flags and arguments of `shoal volume move`.
#[derive(clap::Args)]
pub struct Args {
    /// Node to move from, by name or ID [default: the one whose copy is in use].
    #[arg(long, value_name = "NODE")]
    from: Option<String>,
    /// Overwrite the copy that the target node already has.
    #[arg(long)]
    replace: bool,
    /// Copy nothing, and switch to the data that the target node already has.
    #[arg(long, conflicts_with = "replace")]
    use_existing: bool,
    /// Do not wait for unavailable members of a clustered service.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    wait: Wait,
    /// Name. Volumes that a task mounts together with it move too.
    #[arg(value_name = "VOLUME")]
    volume: String,
    /// Target node, by name or ID.
    #[arg(value_name = "NODE")]
    node: String,
}

/// Moves a volume, and waits until its services have converged.
pub async fn run(client: &Client, args: &Args) -> Result<()> {
    let nodes = client.nodes().await?;
    let own = client.info().await?.node_id;
    let target = resolve(&args.node, &nodes)?;
    let copies = locations::list(client, &[&args.volume]).await?;
    // After `volume abandon`, a copy is taken back where it is.
    let is_abandoned = !copies.is_empty() && copies.iter().all(|copy| !copy.is_active());
    let source = match args.use_existing && args.from.is_none() && is_abandoned {
        true => target.id.clone(),
        false => {
            locations::source(client, &nodes, &args.volume, ("--from", args.from.as_deref()))
                .await?
        }
    };
    let from = match resolve(&source, &nodes) {
        Ok(node) => NodeRuntime::of(client, node, &own),
        Err(_) => NodeRuntime::removed(client, &source),
    };
    let to = NodeRuntime::of(client, target, &own);
    let existing = match args {
        Args { use_existing: true, .. } => ExistingCopy::Use,
        Args { replace: true, .. } => ExistingCopy::Replace,
        _ => ExistingCopy::Refuse,
    };
    let quiet = args.wait.quiet;
    let progress: fn(&str) = if quiet { |_| {} } else { |line| eprintln!("{line}") };
    let meter: Meter = if quiet { || Box::new(|_| {}) } else { meter };
    let (volume, force) = (&*args.volume, args.force);
    let moving = Move { client, volume, from, to, existing, force, progress, meter };
    let planned = plan(&moving, args.wait.begin()).await?;
    moving.check(&planned).await?;
    let mut interrupted = interrupted()?.boxed();
    let staging = async {
        let mut staged = moving.stage(&planned).await?;
        moving.catch_up(&mut staged).await?;
        // A member may have failed during a long copy.
        plan(&moving, args.wait.begin()).await.map(|_| staged)
    };
    let staged = tokio::select! {
        staged = staging => staged,
        error = &mut interrupted => Err(error),
    };
    let stays =
        |error| anyhow!("{}\nVolume {volume} stays on {}.", describe(&error), moving.from.name);
    let moved = moving.run(staged.map_err(stays)?, interrupted).await?;
    report(&moving, &moved);
    if args.wait.detach {
        return Ok(());
    }
    let mut services = client.services().await?;
    services.retain(|it| {
        !it.mode().is_job() && moved.iter().any(|copy| copy.binding(it.name()).is_some())
    });
    let awaited = services.into_iter().map(Awaited::changed);
    wait_all(client, awaited.collect(), args.wait.begin()).await.map(drop)
}

/// Plans the move, and waits while members of a clustered service are unavailable.
async fn plan(moving: &Move<'_>, policy: WaitPolicy) -> Result<Vec<VolumeLocation>> {
    loop {
        let outcome = moving.plan().await;
        let status = outcome.as_ref().err().and_then(|error| error.downcast_ref::<tonic::Status>());
        let waits =
            |status: &&tonic::Status| ErrorReason::of(status) == ErrorReason::MembersUnavailable;
        let Some(why) = status.filter(waits).map(|status| status.message().to_owned()) else {
            return outcome;
        };
        warn::print([format!("the move waits, because {why}")]);
        tokio::select! {
            () = tokio::time::sleep(RETRY_INTERVAL) => {}
            _ = policy.over() => bail!("the move has not begun, because {why}"),
        }
    }
}

/// Catches SIGINT and SIGTERM from now on, and resolves at the first.
fn interrupted() -> Result<impl Future<Output = Error>> {
    let (mut interrupt, mut terminate) =
        (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => anyhow!("the move was interrupted"),
            _ = terminate.recv() => anyhow!("the move was terminated"),
        }
    })
}

fn report(moving: &Move<'_>, moved: &[VolumeLocation]) {
    let (from, to) = (&moving.from.name, &moving.to.name);
    for VolumeLocation { name, .. } in moved {
        if moving.from.id == moving.to.id {
            say(&format!("Switched {name} to the files on {to}\n"));
            continue;
        }
        say(&format!("Moved {name} from {from} to {to}\n"));
        // A host that has joined again has only one copy, and the command would delete it.
        if from != to && !moving.from.is_removed() {
            let remove = format!("shoal volume rm --force --node {from} {name}");
            (moving.progress)(&format!("{from} keeps the old copy: `{remove}` deletes it"));
        }
    }
}
