//! The check at the mount: a task waits until its node has the copies that its assignment names.

use std::time::Duration;

use shoal_runtime::host::Runtimes;
use tokio::time::{Instant, sleep};

use super::context::TaskLoop;
use super::waiting::Stopped;
use crate::task_state::desired_state::DesiredState;

/// Between two checks, since a disk or an engine's volume can appear without the daemon.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A shorter wait is not reported: after a move, the stamp comes with the next heartbeat.
const REPORT_DELAY: Duration = Duration::from_secs(2);

/// When the copies are checked.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Before {
    /// The runtime creates a missing volume when it prepares the task.
    Preparing,
    /// A copy that the runtime has created with permission gets its stamp.
    Ready,
    /// The managers must have stored that the permission is used, before anything is written.
    Starting,
}

impl TaskLoop {
    /// Waits until the task may go on. A check is never cancelled, since it may write a stamp.
    pub(super) async fn await_copies(&mut self, step: Before) -> Result<(), Stopped> {
        let (mut changes, began) = (Runtimes::changes(), Instant::now());
        loop {
            let desired = self.desired.borrow_and_update().clone();
            if desired.state >= DesiredState::Stop {
                return Err(Stopped);
            }
            changes.mark_unchanged();
            self.task.expected_copies = desired.expected_copies;
            let creates = self.task.expected_copies.iter().any(|it| it.may_create);
            if step != Before::Starting || !creates {
                match self.check_copies(step).await {
                    Ok(()) => break,
                    Err(why) if began.elapsed() >= REPORT_DELAY => self.report_wait(why),
                    Err(_) => {}
                }
            }
            tokio::select! {
                Ok(()) = self.desired.changed() => {}
                Ok(()) = changes.changed() => {}
                () = sleep(POLL_INTERVAL) => {}
            }
        }
        if !self.task.expected_copies.is_empty() {
            self.report_wait(String::new());
            if step == Before::Preparing {
                // The copy decides which runtime runs the task.
                self.controller = self.context.executor.controller(&self.task);
            }
        }
        Ok(())
    }

    async fn check_copies(&mut self, step: Before) -> Result<(), String> {
        for expected in &self.task.expected_copies {
            let checked =
                self.context.runtimes.check_copy(&self.task, expected, step == Before::Ready).await;
            let name = &expected.name;
            checked.map_err(|why| {
                format!(
                    "waits for volume {name}: {why}; see `shoal doctor`, and if the data is lost, \
                     import a backup or run `shoal volume reset {name}`"
                )
            })?;
        }
        Ok(())
    }
}
