//! `shoal volume move`: stops a volume's tasks, copies and verifies it, and starts them there.
//!
//! The managers hold the tasks back for as long as this command renews its lease, and switch to the
//! target in one write. If the command dies before that, the tasks start again on the source.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, Error, Result, anyhow, ensure};
use shoal_api::local_volume::MOVE_LEASE;
use shoal_api::update_volume_location_request::Action;
use shoal_api::{
    BeginVolumeMove, ExistingCopy, InfoRequest, Node, NodeState, Task, Volume, VolumeLocation,
};
use shoal_docker_model::resolve::resolve;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::{locations, members, transfer};
use crate::client::Client;
use crate::human::size;
use crate::node_runtime::NodeRuntime;
use crate::service::{Awaited, Wait, wait_all};
use crate::{say, sentence};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const RENEW_INTERVAL: Duration = Duration::from_secs(3);
/// For a node to unmount a volume after its last task has ended.
const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(10);
/// For the source to mark its copy, which it is told at its next heartbeat.
const MARK_TIMEOUT: Duration = Duration::from_secs(10);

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

struct Move<'a> {
    client: &'a Client,
    args: &'a Args,
    from: NodeRuntime<'a>,
    to: NodeRuntime<'a>,
}

/// Moves a volume, and waits until its services have converged.
pub async fn run(client: &Client, args: &Args) -> Result<()> {
    let nodes = client.nodes().await?;
    let own = client.local().await?.info(InfoRequest {}).await?.into_inner().node_id;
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
    let moved = Move { client, args, from, to }.run().await?;
    if args.wait.detach {
        return Ok(());
    }
    let mut services = client.services().await?;
    services.retain(|it| {
        !it.mode().is_job() && moved.iter().any(|copy| copy.binding(it.name()).is_some())
    });
    let awaited = services.into_iter().map(|service| Awaited {
        service,
        changed: true,
        until_complete: false,
    });
    wait_all(client, awaited.collect(), args.wait.begin()).await.map(drop)
}

impl Move<'_> {
    /// Returns the sources, as they were when the move began.
    async fn run(&self) -> Result<Vec<VolumeLocation>> {
        let planned = members::wait(self.args.wait.begin(), || self.begin(true)).await?;
        let (mut interrupt, mut terminate) =
            (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
        self.check(&planned).await?;
        let sources = self.begin(false).await?;
        let moving = sources.first().and_then(|source| source.moving.as_ref());
        let id = &moving.context("the move has timed out: run it again")?.id;
        let mut outcome = tokio::select! {
            copied = self.stop_and_copy(&sources) => copied,
            lost = self.renew(id) => Err(lost),
            _ = interrupt.recv() => Err(anyhow!("the move was interrupted")),
            _ = terminate.recv() => Err(anyhow!("the move was terminated")),
        };
        if outcome.is_ok() {
            outcome = self.update(Action::CommitMove(id.clone())).await.map(drop);
        }
        if let Err(error) = outcome {
            return Err(self.cancel(id, &error).await);
        }
        // A source that does not respond gets its mark when it returns.
        let _ = timeout(MARK_TIMEOUT, self.wait_for_marks(&sources)).await;
        let (from, to) = (&self.from.name, &self.to.name);
        for VolumeLocation { name, .. } in &sources {
            if self.from.id == self.to.id {
                say(&format!("Switched {name} to the files on {to}\n"));
                continue;
            }
            say(&format!("Moved {name} from {from} to {to}\n"));
            // A host that has joined again has only one copy, and the command would delete it.
            if from != to && !self.from.is_removed() {
                self.progress(&format!("{from} keeps the old copy: `shoal volume rm --force --node {from} {name}` deletes it"));
            }
        }
        Ok(sources)
    }

    async fn begin(&self, dry_run: bool) -> Result<Vec<VolumeLocation>> {
        let existing = match self.args {
            Args { use_existing: true, .. } => ExistingCopy::Use,
            Args { replace: true, .. } => ExistingCopy::Replace,
            _ => ExistingCopy::Refuse,
        };
        let (target_node_id, existing) = (self.to.id.clone(), existing.into());
        let wish = BeginVolumeMove { target_node_id, existing, dry_run, force: self.args.force };
        self.update(Action::BeginMove(wish)).await
    }

    /// Asks the nodes for what the managers do not know, before any task is stopped.
    async fn check(&self, sources: &[VolumeLocation]) -> Result<()> {
        let (from, to) = (&self.from.name, &self.to.name);
        let on_target = self.to.volumes(false).await.with_context(|| format!("node {to}"))?;
        for VolumeLocation { name, .. } in sources {
            let exists = on_target.iter().any(|it| it.name == *name);
            if self.args.use_existing {
                ensure!(exists, "node {to} has no copy of volume {name}: omit --use-existing");
                continue;
            }

            ensure!(
                !exists || self.args.replace,
                "node {to} already has a volume {name}: overwrite it with --replace"
            );
            let listed = self.from.volumes(false).await.with_context(|| format!("node {from}"))?;
            let volume = listed.iter().find(|it| it.name == *name);
            let volume = volume.with_context(|| {
                format!("volume {name} is missing on {from}: see `shoal volume abandon`")
            })?;
            ensure!(
                !volume.may_be_shared() && volume.options.is_empty(),
                "volume {name} has a plugin or driver options, so Shoal cannot copy its files: \
                 provide them on {to}, drain {from}, and run `shoal volume abandon {name}`"
            );
        }
        Ok(())
    }

    async fn stop_and_copy(&self, sources: &[VolumeLocation]) -> Result<()> {
        self.wait_for_tasks(sources).await?;
        for VolumeLocation { name, .. } in sources.iter().filter(|_| !self.args.use_existing) {
            self.wait_for_unmount(name).await?;
            self.progress(&format!("Copying {name} from {} to {}", self.from.name, self.to.name));
            let bytes =
                transfer::copy(self.client, name, &self.from, &self.to, self.args.wait.quiet)
                    .await?;
            self.progress(&format!("Copied and verified {}", size(bytes)));
        }
        Ok(())
    }

    async fn wait_for_tasks(&self, sources: &[VolumeLocation]) -> Result<()> {
        let stops = |task: &Task| {
            !task.state().is_terminal()
                && sources.iter().any(|it| task.bound_volumes.contains(&it.name))
        };
        let is_reachable =
            |node: &Node| node.id == self.from.id && node.state() == NodeState::Ready;
        let mut named = BTreeSet::new();
        loop {
            let mut tasks = self.client.tasks_of(&[], &[&self.from.id]).await?;
            tasks.retain(stops);
            // The managers decide whether the tasks of a silent node count as stopped.
            if tasks.is_empty() || !self.client.nodes().await?.iter().any(is_reachable) {
                return Ok(());
            }
            for name in tasks.iter().map(Task::name).filter(|name| named.insert(name.clone())) {
                self.progress(&format!("Stopping {name}"));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn wait_for_unmount(&self, name: &str) -> Result<()> {
        let (deadline, node) = (Instant::now() + UNMOUNT_TIMEOUT, &self.from.name);
        loop {
            let listed = self.from.volumes(false).await.with_context(|| format!("node {node}"))?;
            if !listed.iter().any(|it| it.name == name && it.is_mounted()) {
                return Ok(());
            }
            ensure!(
                Instant::now() < deadline,
                "volume {name} is still mounted on {node}: stop the container that uses it"
            );
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until the source has marked its copies as outdated, so that no export that follows the
    /// move takes them for current.
    async fn wait_for_marks(&self, sources: &[VolumeLocation]) -> Result<()> {
        let is_unmarked = |volume: &Volume| {
            volume.stamp.as_ref().is_some_and(|it| !it.outdated)
                && sources.iter().any(|it| it.name == volume.name && it.stamp == volume.stamp)
        };
        while self.from.id != self.to.id && self.from.volumes(false).await?.iter().any(is_unmarked)
        {
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Renews the lease, also through an election. Returns only when it is lost.
    async fn renew(&self, id: &str) -> Error {
        let mut expiry = Instant::now() + MOVE_LEASE;
        loop {
            sleep(RENEW_INTERVAL).await;
            let sent = Instant::now();
            match timeout_at(expiry, self.update(Action::RenewMove(id.to_owned()))).await {
                Ok(Ok(_)) => expiry = sent + MOVE_LEASE,
                Ok(Err(_)) if sent + RENEW_INTERVAL < expiry => {}
                Ok(Err(error)) => return error,
                Err(_) => return anyhow!("the managers have not renewed the move's lease in time"),
            }
        }
    }

    /// Ends a failed move, and adds to its error which copy is in use.
    async fn cancel(&self, id: &str, error: &Error) -> Error {
        let (error, name) = (sentence(error), &self.args.volume);
        match self.update(Action::CancelMove(id.to_owned())).await {
            Ok(_) => anyhow!(
                "{error}\nVolume {name} stays on {}, and its tasks return there.",
                self.from.name
            ),
            // It may be the response to the commit that was lost.
            Err(_) => anyhow!("{error}\n`shoal volume ls` shows which copy of {name} is in use."),
        }
    }

    async fn update(&self, action: Action) -> Result<Vec<VolumeLocation>> {
        locations::update(self.client, &self.args.volume, &self.from.id, action).await
    }

    fn progress(&self, line: &str) {
        if !self.args.wait.quiet {
            eprintln!("{line}");
        }
    }
}
