//! Moves a volume: copies it while its tasks run, stops them, sends what has changed, verifies the
//! copy, and starts them there.
//!
//! The managers hold the tasks back for as long as the client renews its lease, and switch to the
//! target in one write. If the client dies before that, the tasks start again on the source.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, Error, Result, anyhow, ensure};
use futures::future::BoxFuture;
use shoal_api::local_volume::MOVE_LEASE;
use shoal_api::update_volume_location_request::Action;
use shoal_api::{
    BeginVolumeMove, ExistingCopy, Node, NodeState, Task, Volume, VolumeLocation, VolumeRef,
};
use shoal_docker_model::human::size;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::locations;
use super::rounds::Rounds;
use super::transfer::{self, Meter, on_node};
use crate::client::Client;
use crate::error::describe;
use crate::node::NodeRuntime;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const RENEW_INTERVAL: Duration = Duration::from_secs(3);
/// For a node to unmount a volume after its last task has ended.
const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(10);
/// For the source to mark its copy, which it is told at its next heartbeat.
const MARK_TIMEOUT: Duration = Duration::from_secs(10);
/// After a round that is this short, another one would not shorten the downtime noticeably.
const SHORT_ROUND: Duration = Duration::from_millis(500);
/// The feature level from which nodes copy in rounds. Older ones copy after the tasks have stopped.
const ROUNDS_LEVEL: u32 = 6;
/// The most rounds before the tasks are stopped.
const ROUNDS_MAX: usize = 5;

/// The copies that the target has staged, by volume.
#[derive(Default)]
pub struct Staged(BTreeMap<String, (VolumeRef, Option<Rounds>)>);

/// The move of a volume, and of those that a task mounts together with it.
pub struct Move<'a> {
    /// The client of a manager's daemon.
    pub client: &'a Client,
    /// The volume's name.
    pub volume: &'a str,
    /// The node whose copy is in use.
    pub from: NodeRuntime<'a>,
    /// The target node.
    pub to: NodeRuntime<'a>,
    /// What happens to a copy that the target already has.
    pub existing: ExistingCopy,
    /// Whether to stop a member of a clustered service while others are unavailable.
    pub force: bool,
    /// Receives a line for each step.
    pub progress: fn(&str),
    /// Observes the pieces of each round.
    pub meter: Meter,
}

impl Move<'_> {
    /// Asks the managers which copies would move, without changing anything.
    pub async fn plan(&self) -> Result<Vec<VolumeLocation>> {
        self.begin(true).await
    }

    /// Copies the planned volumes while their tasks run, until a further round would gain little.
    /// The managers know nothing of this, and dropping the result undoes it.
    pub async fn stage(&self, planned: &[VolumeLocation]) -> Result<Staged> {
        let mut staged = Staged::default();
        if self.existing == ExistingCopy::Use {
            return Ok(staged);
        }
        let (from, to) = (&self.from.name, &self.to.name);
        let nodes: Vec<Node> =
            self.client.meant(vec![self.from.id.clone(), self.to.id.clone()]).await?;
        let has_rounds = nodes.iter().all(|node| node.feature_level() >= ROUNDS_LEVEL);
        let services = self.client.services().await?;
        for VolumeLocation { name, .. } in planned {
            let volume = transfer::reference(name, &services);
            let mut rounds = None;
            if has_rounds {
                (self.progress)(&format!("Copying {name} from {from} to {to}"));
                let replace = self.existing == ExistingCopy::Replace;
                let opened = Rounds::open(volume.clone(), &self.from, &self.to, replace).await?;
                let bytes = rounds.insert(opened).next(false, self.meter).await?;
                (self.progress)(&format!("Copied {}", size(bytes)));
            }
            staged.0.insert(name.clone(), (volume, rounds));
        }
        Ok(staged)
    }

    /// Sends what has changed since the last round, and again for as long as that gets faster.
    pub async fn catch_up(&self, staged: &mut Staged) -> Result<()> {
        let mut previous = Duration::MAX;
        for _ in 1..ROUNDS_MAX {
            let (began, mut bytes) = (Instant::now(), 0);
            for rounds in staged.0.values_mut().filter_map(|(_, rounds)| rounds.as_mut()) {
                bytes += rounds.next(false, self.meter).await?;
            }
            let took = began.elapsed();
            if took < SHORT_ROUND {
                break;
            }
            (self.progress)(&format!("Copied {} of changes", size(bytes)));
            if took > previous / 4 * 3 {
                break;
            }
            previous = took;
        }
        Ok(())
    }

    /// Moves the staged copies, and returns them as they were when the move began.
    ///
    /// * `interrupted` - cancels the move with its error, if it resolves before the commit.
    pub async fn run(
        &self,
        staged: Staged,
        interrupted: BoxFuture<'_, Error>,
    ) -> Result<Vec<VolumeLocation>> {
        let sources = self.begin(false).await?;
        let moving = sources.first().and_then(|source| source.moving.as_ref());
        let id = &moving.context("the move has timed out: run it again")?.id;
        let mut outcome = tokio::select! {
            copied = self.stop_and_copy(&sources, staged) => copied,
            lost = self.renew(id) => Err(lost),
            error = interrupted => Err(error),
        };
        if outcome.is_ok() {
            outcome = self.update(Action::CommitMove(id.clone())).await.map(drop);
        }
        if let Err(error) = outcome {
            return Err(self.cancel(id, &error).await);
        }
        // A source that does not respond gets its mark when it returns.
        let _ = timeout(MARK_TIMEOUT, self.wait_for_marks(&sources)).await;
        Ok(sources)
    }

    async fn begin(&self, dry_run: bool) -> Result<Vec<VolumeLocation>> {
        let (target_node_id, existing) = (self.to.id.clone(), self.existing.into());
        let request = BeginVolumeMove { target_node_id, existing, dry_run, force: self.force };
        self.update(Action::BeginMove(request)).await
    }

    /// Asks the nodes for what the managers do not know, before any task is stopped.
    pub async fn check(&self, sources: &[VolumeLocation]) -> Result<()> {
        let (from, to) = (&self.from.name, &self.to.name);
        let on_target = self.to.volumes(false).await.with_context(|| format!("node {to}"))?;
        for VolumeLocation { name, .. } in sources {
            let exists = on_target.iter().any(|it| it.name == *name);
            if self.existing == ExistingCopy::Use {
                ensure!(exists, "node {to} has no copy of volume {name}: omit --use-existing");
                continue;
            }

            ensure!(
                !exists || self.existing == ExistingCopy::Replace,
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

    async fn stop_and_copy(&self, sources: &[VolumeLocation], mut staged: Staged) -> Result<()> {
        let (from, to) = (&self.from, &self.to);
        let mut copies = Vec::new();
        for VolumeLocation { name, .. } in
            sources.iter().filter(|_| self.existing != ExistingCopy::Use)
        {
            let changed = || format!("volume {name} has come to belong to this move: run it again");
            copies.push(staged.0.remove(name).with_context(changed)?);
        }
        self.wait_for_tasks(sources).await?;
        for (volume, rounds) in copies {
            let name = volume.name.clone();
            self.wait_for_unmount(&name).await?;
            if let Some(mut rounds) = rounds {
                let bytes = size(rounds.next(true, self.meter).await?);
                (self.progress)(&format!(
                    "Copied the last {bytes} of {name}, and verified the copy"
                ));
            } else {
                (self.progress)(&format!("Copying {name} from {} to {}", from.name, to.name));
                let bytes = transfer::copy(volume, from, to, self.meter).await?;
                (self.progress)(&format!("Copied and verified {}", size(bytes)));
            }
            // The source's own check has ended before the target's sync.
            let listed = from.volumes(false).await.map_err(|error| on_node(&from.name, error))?;
            let is_mounted = listed.iter().any(|it| it.name == name && it.is_mounted());
            ensure!(
                !is_mounted,
                "volume {name} was mounted on {} during the copy: try again",
                from.name
            );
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
                (self.progress)(&format!("Stopping {name}"));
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
        let (error, name) = (describe(error), self.volume);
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
        locations::update(self.client, self.volume, &self.from.id, action).await
    }
}
