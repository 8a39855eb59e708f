//! Host shutdown: traffic leaves the tasks, then each gets its stop signal and grace period.
//!
//! The tasks end as `SHUTDOWN` whatever their exit code, so the managers count neither a failure
//! nor a completion. Without an agent, [`stop_tasks`](crate::stop_tasks) stops them.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use shoal_runtime::KILL_TIMEOUT;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::dataplane::DataplaneClient;
use crate::host::obstacle::Obstacles;
use crate::leader::reporter::Reporter;
use crate::peers::Peers;
use crate::task_state::conditions::Conditions;
use crate::task_state::desired_state::{DesiredState, DesiredTask};

/// The status message of a task that the shutdown has stopped.
pub(crate) const MESSAGE: &str = "the host shut down";
/// Until the other nodes avoid this node's tasks.
const DRAIN_DELAY: Duration = Duration::from_secs(1);
/// For the last statuses. The managers may be shutting down too.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    #[default]
    Up,
    Draining,
    Stopping,
}

/// Tells the tasks' loops of the shutdown, which lasts until none of them follows it any more.
#[derive(Clone, Debug, Default)]
pub(crate) struct ShutdownSignal(watch::Sender<Phase>);

impl ShutdownSignal {
    pub(crate) fn has_begun(&self) -> bool {
        *self.0.borrow() > Phase::Up
    }

    /// Applies a shutdown to one task. Drop it when the task has ended and is cleaned up.
    pub(crate) async fn follow(
        self,
        task_id: String,
        desired: watch::Sender<DesiredTask>,
        conditions: Conditions,
    ) -> Infallible {
        // A container that a user has attached keeps its networks until its engine stops it.
        if desired.borrow().attachments.is_none() {
            // Neither wait can fail, since `self` is a sender.
            let mut phase = self.0.subscribe();
            let _ = phase.wait_for(|phase| *phase >= Phase::Draining).await;
            conditions.drain(&task_id);
            let _ = phase.wait_for(|phase| *phase == Phase::Stopping).await;
            desired.send_modify(|task| task.state = task.state.max(DesiredState::Stop));
            let grace = desired.borrow().grace;
            sleep(grace + KILL_TIMEOUT).await;
            tracing::warn!(task.id = %task_id, "the task did not stop in time; the shutdown continues");
        }
        std::future::pending().await
    }
}

/// Prepares an agent for its host's shutdown.
#[derive(Clone, Debug)]
pub struct HostShutdown {
    pub(crate) signal: ShutdownSignal,
    pub(crate) obstacles: Arc<Obstacles>,
    pub(crate) peers: Peers,
    pub(crate) dataplane: DataplaneClient,
    pub(crate) reporter: Reporter,
}

impl HostShutdown {
    /// Turns new tasks and connections away, then stops all tasks. Takes at most the longest grace
    /// period, the shutdown delay and about 20 s.
    pub async fn run(self) {
        self.signal.0.send_replace(Phase::Draining);
        self.obstacles.shut_down();
        self.peers.shut_down();
        let delay = self.dataplane.health().shutdown_delay.unwrap_or(DRAIN_DELAY);
        tokio::join!(self.dataplane.host_shuts_down(), sleep(delay));
        self.signal.0.send_replace(Phase::Stopping);
        self.signal.0.closed().await;
        let _ = timeout(REPORT_TIMEOUT, self.reporter.flushed()).await;
    }
}
