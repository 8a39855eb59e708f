//! The anonymous volumes of a task that has ended.
//!
//! They stay while the task is in the history, unless they have filled a manager's disk. One that
//! covered a part of a named volume is [moved there](shoal_runtime::stranded) before the task's
//! successor is prepared, and no eviction deletes its data.

use std::time::Duration;

use shoal_api::{Task, TaskState, TaskStatus};
use shoal_runtime::disk_usage::is_vacant;
use shoal_runtime::stranded::Outcome;
use shoal_runtime::task_files::created_at_ns;
use shoal_runtime::{ExecutorError, Stranded};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use super::context::TaskLoop;
use super::waiting::{RETRY, retry};
use crate::host::eviction::{DiskPressure, TaskData};
use crate::task_state::desired_state::{DesiredState, reached};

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
        !self.task.written_sources().is_empty() && !self.context.files.is_settled(&self.task.id)
    }

    /// Records that the task strands no data. Without the record, it is merely examined again.
    pub(super) fn settle(&self) {
        if self.may_strand()
            && let Err(error) = self.context.files.settle(&self.task.id)
        {
            tracing::debug!(task.id = %self.task.id, %error, "cannot write the task's files");
        }
    }

    /// Waits until the task that this one replaces has put its data in place.
    pub(super) async fn predecessor_settled(&mut self) {
        let began = Instant::now();
        while let Some(id) = self.context.volumes.former(&self.task)
            && !self.context.files.is_settled(&id)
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
        let (id, begun) = (self.task.id.clone(), Instant::now());
        let failure = "cannot move the task's anonymous volume into the mount around it; retrying";
        let rescued = retry(&id, failure, self, |it| {
            Box::pin(async move {
                let result = it.try_rescue().await;
                if matches!(result, Err(RescueError::Lookup(_))) && begun.elapsed() > LOOKUP_TIMEOUT
                {
                    it.volume_guard = None;
                }
                result
            })
        });
        rescued.await;
    }

    pub(super) async fn try_rescue(&mut self) -> Result<(), RescueError> {
        if self.may_strand() && has_run(&self.status) {
            for mut stranded in self.controller.stranded().await? {
                let (id, source) = (self.task.id.clone(), stranded.source.clone());
                let tasks = self.context.files.load()?;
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
        let (context, id) = (self.context.clone(), self.task.id.clone());
        let evicted = async {
            let directories = runner?.anonymous_volumes().await.ok().filter(|it| !it.is_empty())?;
            Some(context.eviction.evicted(&id, TaskData { directories, has_volumes: true }).await)
        };
        tokio::select! {
            biased;
            () = reached(&mut desired, DesiredState::Remove) => {}
            Some((pressure, _writer)) = evicted => self.free_disk(pressure).await,
        }
        reached(&mut desired, DesiredState::Remove).await;
    }

    /// Deletes what an evicted task has written, unless some of it belongs in another mount.
    pub(super) async fn free_disk(&mut self, pressure: DiskPressure) {
        if is_rescued(self.controller.stranded().await) {
            tracing::warn!(task.id = %self.task.id, "deleting the task's files: {pressure}");
            self.forget().await;
        } else {
            tracing::warn!(
                task.id = %self.task.id,
                "the task's anonymous volumes stay, because their data may belong in another \
                 mount; export and remove them with `shoal volume`: {pressure}"
            );
        }
        self.clean().await;
    }
}

/// Whether it is certain that no data is left in the volumes that covered other mounts.
fn is_rescued(stranded: Result<Vec<Stranded>, ExecutorError>) -> bool {
    stranded.is_ok_and(|all| all.iter().all(|it| is_vacant(&it.files).unwrap_or(false)))
}

/// Whether the task's command has begun. One that never did has only its image's files.
fn has_run(status: &TaskStatus) -> bool {
    use TaskState::{Complete, Failed, Running, Starting};
    status.pid != 0 || matches!(status.state(), Starting | Running | Complete | Failed)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::fs;

    use super::*;

    #[test]
    fn stranded_data_is_evicted_only_after_it_has_been_moved() {
        let dir = tempfile::tempdir().unwrap();
        let [files, root] = ["anonymous", "named"].map(|name| dir.path().join(name));
        fs::create_dir(&files).and_then(|()| fs::write(files.join("rows"), "1")).unwrap();
        let stranded = Stranded {
            files,
            source: "db".into(),
            root: Some(root.clone()),
            options: BTreeMap::new(),
            path: "data".into(),
            is_shared: false,
        };
        assert!(matches!(stranded.rescue("t"), Ok(Outcome::Left(_))));
        assert!(!is_rescued(Ok(vec![stranded.clone()])));
        fs::create_dir(&root).unwrap();
        assert_eq!(stranded.rescue("t").unwrap(), Outcome::Moved);
        assert!(is_rescued(Ok(vec![stranded])));
        assert!(!is_rescued(Err(ExecutorError("the engine does not respond".into()))));
    }
}
