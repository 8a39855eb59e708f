//! The order of a task's steps, and those that come before its command starts.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use shoal_api::template::{self, NodeFacts, TemplateError};
use shoal_api::{Task, TaskState, TaskStatus};
use shoal_loops::Backoff;
use shoal_routing::Condition;
use shoal_runtime::{ExecutorError, RunState, api_socket};
use tokio::sync::watch;
use tokio::time::sleep;

use super::context::{TaskContext, TaskLoop};
use super::copies::Before;
use super::status::End;
use super::waiting::{Stopped, until_stopped};
use crate::task_state::desired_state::{DesiredState, DesiredTask, reached};
use crate::traffic::Findings;

/// The first and the longest delay before a loop that has panicked is started again.
const RESTART: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));

/// Runs a task's loop until the task is removed. A panic affects neither the daemon nor another
/// task: the task is adopted again, as by a restarted daemon.
pub(crate) async fn supervise(
    context: Arc<TaskContext>,
    mut task: Task,
    mut status: TaskStatus,
    (set_desired, desired): (watch::Sender<DesiredTask>, watch::Receiver<DesiredTask>),
) {
    let template_error = fill_placeholders(&mut task, &context.node).err();
    let mut backoff = Backoff::new(RESTART.0, RESTART.1);
    loop {
        let task_loop = TaskLoop {
            context: Arc::clone(&context),
            task: task.clone(),
            template_error: template_error.clone(),
            status: status.clone(),
            desired: desired.clone(),
            controller: context.executor.controller(&task),
            paths: context.dataplane.task_paths.clone(),
            registration: None,
            volume_guard: None,
            had_ended: status.state().is_terminal(),
        };
        if AssertUnwindSafe(task_loop.run(set_desired.clone())).catch_unwind().await.is_ok() {
            return;
        }
        tracing::error!(task.id = %task.id, "a task's supervisor failed; restarting it");
        sleep(backoff.next_delay()).await;
        status = context.files.status(&task.id).unwrap_or(status);
    }
}

/// Expands the task's templates, so that no executor sees one. The copy on disk keeps them.
fn fill_placeholders(task: &mut Task, node: &NodeFacts) -> Result<(), TemplateError> {
    let container = task.spec.as_mut().and_then(|spec| spec.container.take());
    let Some(mut container) = container else { return Ok(()) };
    let filled = template::expand(&mut container, task, node);
    container.api_read_only = api_socket::is_read_only(task, &container);
    if let Some(spec) = &mut task.spec {
        spec.container = Some(container);
    }
    filled
}

impl TaskLoop {
    /// Runs until the task is removed.
    ///
    /// * `set_desired` - lets the host's shutdown stop the task without the managers.
    async fn run(mut self, set_desired: watch::Sender<DesiredTask>) {
        let (id, conditions) = (self.task.id.clone(), self.context.conditions.clone());
        let shutdown = self.context.shutdown.clone().follow(id, set_desired, conditions);
        tokio::select! {
            // The box keeps a task in the history from holding the memory of a running one.
            () = Box::pin(self.run_to_end()) => {}
            never = shutdown => match never {},
        }
        self.stay_in_history().await;
        self.remove().await;
    }

    /// Runs until the task has ended and is cleaned up.
    async fn run_to_end(&mut self) {
        if self.status.state() >= TaskState::Starting {
            self.volume_guard = Some(self.context.volumes.keep(&self.task, &self.desired));
        } else if self.status.state() < TaskState::Accepted {
            self.settle();
        }
        if !self.status.state().is_terminal() {
            let end =
                if self.task.is_forwarder() { self.forward().await } else { self.execute().await };
            self.context.measured.end(&self.task.id);
            self.context.conditions.set(&self.task.id, Some(Condition::Ended));
            // The managers let the volume be moved once they know of the end. A failure is
            // retried below.
            let _ = self.try_rescue().await;
            self.end(end);
        }
        self.context.conditions.set(&self.task.id, Some(Condition::Ended));
        self.rescue().await;
        self.volume_guard = None;
        self.clean().await;
    }

    /// Adopts or starts the task's command, and returns when it has ended.
    async fn execute(&mut self) -> End {
        self.advance(TaskState::Accepted, "accepted", 0);
        let run_state = self.run_state().await;
        if matches!(run_state, RunState::Running { .. } | RunState::Created { .. }) {
            self.context.reporter.set_in_doubt(&self.task.id, false);
        }
        let is_prepared = match run_state {
            RunState::Ended(exit) => return End::exited(exit),
            RunState::Running { pid } if self.status.state() >= TaskState::Running => {
                self.advance(TaskState::Running, "started", pid);
                self.context.measured.begin(&self.task, pid, true);
                let health = self.health(true);
                return self.running(true, health, Findings::recall(&self.status)).await;
            }
            // The last daemon did not know yet whether it can serve.
            RunState::Running { pid } => return self.started(pid, true).await,
            RunState::Absent if self.status.state() >= TaskState::Starting => {
                return End::failed("the task was lost: the host or its shim stopped".into());
            }
            RunState::Absent => false,
            RunState::Created { .. } => true,
        };
        match self.prepare(is_prepared).await {
            Ok(Ok(())) => {}
            Ok(Err(rejected)) => return rejected,
            Err(Stopped) => {
                self.terminate().await;
                return End::shutdown(None);
            }
        }
        self.advance(TaskState::Starting, "starting", 0);
        match self.controller.start().await {
            Ok(pid) => self.started(pid, false).await,
            Err(error) => End::failed(error.to_string()),
        }
    }

    /// Makes the task ready, and waits until it may start. The inner error is its rejection.
    ///
    /// * `is_prepared` - whether its executor has it already.
    async fn prepare(&mut self, is_prepared: bool) -> Result<Result<(), End>, Stopped> {
        if self.desired.borrow().state >= DesiredState::Stop {
            return Err(Stopped);
        }
        self.advance(TaskState::Preparing, "preparing", 0);
        if let Some(error) = &self.template_error {
            return Ok(Err(End::rejected(error.to_string())));
        }
        if !is_prepared {
            self.await_copies(Before::Preparing).await?;
            if let Err(error) = until_stopped(self.desired.clone(), self.fetch()).await? {
                return Ok(Err(self.rejected(&error).await));
            }
        }
        // A daemon that has just started waits for a manager to send them again.
        let files = self.context.secrets.files(&self.task);
        let files = match until_stopped(self.desired.clone(), files).await? {
            Ok(files) => files,
            Err(error) => return Ok(Err(End::rejected(error.to_string()))),
        };
        self.predecessor_settled().await;
        if let Err(error) = self.controller.prepare(&files).await {
            return Ok(Err(self.rejected(&error).await));
        }
        drop(files);
        if let Err(error) = self.attach_new().await {
            return Ok(Err(End::rejected(format!("attaching the network failed: {error}"))));
        }
        self.await_copies(Before::Ready).await?;
        self.advance(TaskState::Ready, "prepared", 0);
        reached(&mut self.desired, DesiredState::Run).await;
        let volumes = self.context.volumes.take(&self.task, &self.desired);
        self.volume_guard = Some(until_stopped(self.desired.clone(), volumes).await?);
        self.await_copies(Before::Starting).await.map(Ok)
    }

    /// Rejects the task, and tells the managers if the cause lies with this node.
    async fn rejected(&mut self, error: &ExecutorError) -> End {
        let container = self.task.spec.as_ref().and_then(|spec| spec.container.as_ref());
        let image = container.map_or("", |container| &container.image);
        let obstacle = self.context.obstacles.to_image(image).await;
        End { obstacle, ..End::rejected(error.to_string()) }
    }

    /// Pulls the task's image. A daemon that has just started first waits for a manager to send the
    /// registry's login again.
    async fn fetch(&mut self) -> Result<(), ExecutorError> {
        let login = self.context.secrets.login(&self.task).await;
        let container = self.task.spec.as_mut().and_then(|spec| spec.container.as_mut());
        if let Some(container) = container.filter(|it| it.pull_options != login) {
            container.pull_options = login;
            self.controller = self.context.executor.controller(&self.task);
        }
        self.controller.fetch().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_in_the_history_does_not_keep_the_memory_of_a_running_one() {
        fn size_of_future<A, F>(_: impl FnOnce(A) -> F) -> usize {
            size_of::<F>()
        }
        let kept = size_of_future(|(task_loop, set_desired)| TaskLoop::run(task_loop, set_desired));
        let running = size_of_future(TaskLoop::run_to_end);
        assert!(kept < running, "{kept} bytes are kept, and a running task needs {running}");
    }
}
