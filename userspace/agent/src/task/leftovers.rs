//! The anonymous volumes of a task that has ended.
//!
//! They stay while the task is in the history, unless a manager's disk needs the room. One that
//! covered a part of a named volume is [moved there](crate::executor::stranded) before the task's
//! successor is prepared.

use std::time::Duration;

use shoal_api::{Task, TaskState, TaskStatus};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use super::{RETRY, TaskLoop};
use crate::backoff::Backoff;
use crate::executor::ExecutorError;
use crate::executor::stranded::{Outcome, Stranded};
use crate::task_state::desired_state::{DesiredState, reached};
use crate::task_state::disk::created_at_ns;

/// How long an ended task holds up its successor while its runtime does not respond: an engine may
/// have been uninstalled.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(60);

/// Why stranded data is not in its place yet.
#[derive(Debug, thiserror::Error)]
pub(super) enum RescueError {
    #[error(transparent)]
    Lookup(#[from] ExecutorError),
    #[error(transparent)]
    Move(#[from] std::io::Error),
}

impl TaskLoop {
    /// Whether an earlier release may have given the task a volume that strands its data.
    fn may_strand(&self) -> bool {
        !self.task.written_sources().is_empty() && !self.sinks.files.is_settled(&self.task.id)
    }

    /// Records that the task strands no data. Without the record, it is merely examined again.
    pub(super) fn settle(&self) {
        if self.may_strand()
            && let Err(error) = self.sinks.files.settle(&self.task.id)
        {
            tracing::debug!(task.id = %self.task.id, %error, "cannot write the task's files");
        }
    }

    /// Waits until the task that this one replaces has put its data in place.
    pub(super) async fn predecessor_settled(&mut self) {
        let began = Instant::now();
        while let Some(id) = self.volumes.former(&self.task)
            && !self.sinks.files.is_settled(&id)
            && self.desired.borrow().state < DesiredState::Stop
        {
            if began.elapsed() > LOOKUP_TIMEOUT {
                self.report_wait(format!(
                    "waits for the data of task {id} to be moved out of its anonymous volume: the \
                     daemon's log has the cause; to go on without that data, export and remove \
                     that volume with `shoal volume`"
                ));
            }
            sleep(RETRY.0).await;
        }
        self.report_wait(String::new());
    }

    /// Moves the stranded data of a task that no longer runs; does not give up. Its successor waits
    /// meanwhile, or it would start without that data.
    pub(super) async fn rescue(&mut self) {
        let (begun, mut backoff) = (Instant::now(), Backoff::new(RETRY.0, RETRY.1));
        while let Err(error) = self.try_rescue().await {
            tracing::warn!(
                task.id = %self.task.id, %error,
                "cannot move the task's anonymous volume into the mount around it; retrying"
            );
            if matches!(error, RescueError::Lookup(_)) && begun.elapsed() > LOOKUP_TIMEOUT {
                self.volume_guard = None;
            }
            sleep(backoff.next_delay()).await;
        }
    }

    pub(super) async fn try_rescue(&mut self) -> Result<(), RescueError> {
        if self.may_strand() && has_run(&self.status) {
            for mut stranded in self.controller.stranded().await? {
                let (id, source) = (self.task.id.clone(), stranded.source.clone());
                let tasks = self.sinks.files.load()?;
                let objection = self.objection(&stranded, &tasks);
                stranded.is_shared |= tasks.iter().any(|(other, status)| {
                    other.id != id
                        && has_run(status)
                        && !status.state().is_terminal()
                        && other.written_sources().contains(&source)
                });
                let outcome = match objection {
                    Some(why) => Outcome::Left(why),
                    None => spawn_blocking(move || stranded.rescue(&id))
                        .await
                        .map_err(std::io::Error::other)??,
                };
                match outcome {
                    Outcome::Moved => tracing::info!(
                        task.id = %self.task.id, source,
                        "moved the data of the image's VOLUME into the mount around it"
                    ),
                    Outcome::Left(why) => tracing::warn!(
                        task.id = %self.task.id, source, why,
                        "the data of the image's VOLUME stays in an anonymous volume: save it \
                         with `shoal volume export` while the task is in the history"
                    ),
                }
            }
        }
        self.settle();
        Ok(())
    }

    /// Why the task's data may not be the service's latest.
    ///
    /// * `tasks` - all of this node.
    fn objection(&self, stranded: &Stranded, tasks: &[(Task, TaskStatus)]) -> Option<&'static str> {
        let supersedes = |(other, status): &(Task, TaskStatus)| {
            other.service_name == self.task.service_name
                && (other.slot == self.task.slot
                    || other.written_sources().contains(&stranded.source))
                && created_at_ns(other) > created_at_ns(&self.task)
                && has_run(status)
        };
        if tasks.iter().any(supersedes) {
            return Some("a newer task has already used the mount");
        }
        (stranded.is_shared && self.had_ended)
            .then_some("a newer task may have used the mount on another node")
    }

    /// Waits until the task leaves the history. Its anonymous volumes may be evicted before that.
    pub(super) async fn stay_in_history(&mut self) {
        let (runner, mut desired) = (self.controller.runner(), self.desired.clone());
        let (eviction, id) = (self.eviction.clone(), self.task.id.clone());
        let evicted = async {
            let volumes = runner?.anonymous_volumes().await.ok().filter(|it| !it.is_empty())?;
            Some(eviction.evicted(&id, volumes).await)
        };
        tokio::select! {
            biased;
            () = reached(&mut desired, DesiredState::Remove) => {}
            Some((pressure, _writer)) = evicted => {
                tracing::warn!(task.id = %id, "deleting an ended task's anonymous volumes: {pressure}");
                self.forget().await;
            }
        }
        self.reached(DesiredState::Remove).await;
    }
}

/// Whether the task's command has begun. One that never did has only its image's files.
fn has_run(status: &TaskStatus) -> bool {
    use TaskState::{Complete, Failed, Running, Starting};
    status.pid != 0 || matches!(status.state(), Starting | Running | Complete | Failed)
}
