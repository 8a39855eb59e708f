//! A task's statuses. Each is stored before it is reported.

use shoal_api::{ErrorReason, Failure, Obstacle, TaskCondition, TaskState, TaskStatus};
use shoal_routing::Condition;
use shoal_runtime::Exit;
use shoal_runtime::observations::now_ns;

use super::context::TaskLoop;
use crate::traffic::{Findings, Translated};

/// How a task ends.
#[derive(Clone, Default)]
pub(super) struct End {
    pub(super) state: TaskState,
    pub(super) message: Option<&'static str>,
    pub(super) err: String,
    pub(super) exit_code: Option<i32>,
    /// What kept the node from running it.
    pub(super) obstacle: Obstacle,
    pub(super) reason: ErrorReason,
}

impl End {
    /// The command ended by itself.
    pub(super) fn exited(exit: Exit) -> Self {
        let Exit { code: exit_code, error, is_oom } = exit;
        if (exit_code, &error) == (Some(0), &None) {
            let message = Some("finished");
            return Self { state: TaskState::Complete, message, exit_code, ..Self::default() };
        }
        let (reason, cause) =
            if is_oom { (ErrorReason::OutOfMemory, ": out of memory") } else { Default::default() };
        let code = exit_code.unwrap_or_default();
        let err = error.unwrap_or_else(|| format!("task: non-zero exit ({code}){cause}"));
        Self { exit_code, reason, ..Self::failed(err) }
    }

    /// The task was stopped as wanted.
    pub(super) fn shutdown(exit_code: Option<i32>) -> Self {
        Self { state: TaskState::Shutdown, message: Some("shutdown"), exit_code, ..Self::default() }
    }

    /// The task did not start, or it failed.
    pub(super) fn failed(err: String) -> Self {
        Self { state: TaskState::Failed, err, ..Self::default() }
    }

    /// The task could not be prepared on this node.
    pub(super) fn rejected(err: String) -> Self {
        Self { state: TaskState::Rejected, ..Self::failed(err) }
    }
}

impl TaskLoop {
    /// Tells the rings and the managers. The task counts as running once it has been ready.
    pub(super) fn report_findings(&mut self, findings: &Findings) {
        self.context.conditions.observe(&self.task.id, findings.condition());
        if let Err(error) = self.context.files.put_opened_ports(&self.task.id, &findings.opened) {
            tracing::warn!(task.id = %self.task.id, %error, "cannot record the task's open ports");
        }
        let (condition, err) = findings.status();
        if !findings.is_unchecked && condition != TaskCondition::NotReady {
            self.advance_with(
                TaskState::Running,
                "started",
                self.status.pid,
                findings.reason().error(&err),
            );
        }
        let known = (self.status.condition(), self.status.reason(), &self.status.err);
        if (condition, findings.reason(), &err) == known {
            return;
        }
        let name = self.task.name();
        match condition {
            _ if !err.is_empty() => tracing::warn!("task {name}: {err}"),
            TaskCondition::Recovering => tracing::info!("task {name} is readmitted gradually"),
            _ => tracing::info!("task {name} is back at full weight"),
        }
        let closed_port = findings.closed.or(findings.stalled).unwrap_or(0).into();
        self.set_status(TaskStatus {
            condition: condition.into(),
            err,
            closed_port,
            reason: findings.reason().into(),
            ..self.status.clone()
        });
    }

    /// Reports whether a server of the task does not see the real addresses of some clients.
    pub(super) fn report_translated(&mut self, translated: &Translated) {
        let Translated { nat64, nat46, is_steered } = *translated;
        // The programs of an earlier daemon stay, and so may their connections.
        if is_steered || self.status.nat64 || self.status.nat46 {
            self.context.measured.note_steered(&self.task.id);
        }
        if (nat64, nat46) != (self.status.nat64, self.status.nat46) {
            self.set_status(TaskStatus { nat64, nat46, ..self.status.clone() });
        }
    }

    /// Reports what the task waits for. An empty `err` ends the wait.
    pub(super) fn report_wait(&mut self, err: String) {
        if err == self.status.err {
            return;
        }
        if !err.is_empty() {
            tracing::warn!("task {} {err}", self.task.name());
        }
        self.set_status(TaskStatus { err, ..self.status.clone() });
    }

    /// Moves to `state`, unless the task has reached it already.
    pub(super) fn advance(&mut self, state: TaskState, message: &str, pid: u32) {
        self.advance_with(state, message, pid, ErrorReason::default().error(""));
    }

    /// * `failure` - what is wrong with the task although it has reached the state.
    fn advance_with(&mut self, state: TaskState, message: &str, pid: u32, failure: Failure) {
        if state <= self.status.state() {
            return;
        }
        let is_prepared = state >= TaskState::Ready;
        self.set_status(TaskStatus {
            state: state.into(),
            timestamp_ns: now_ns(),
            message: message.into(),
            pid,
            container_id: if is_prepared { self.controller.container_id() } else { String::new() },
            err: failure.message,
            reason: failure.reason.into(),
            nat64: self.status.nat64,
            nat46: self.status.nat46,
            ..TaskStatus::default()
        });
    }

    pub(super) fn end(&mut self, end: End) {
        if self.status.state().is_terminal() {
            return;
        }
        self.context.conditions.set(&self.task.id, Some(Condition::Ended));
        tracing::info!(
            task.id = %self.task.id, task.name = %self.task.name(), state = end.state.word(),
            err = %end.err, exit_code = end.exit_code, "task ended"
        );
        self.set_status(TaskStatus {
            state: end.state.into(),
            timestamp_ns: now_ns(),
            // A failed task keeps the message of its last step, as in Docker.
            message: end.message.map_or_else(|| self.status.message.clone(), str::to_owned),
            err: end.err,
            exit_code: end.exit_code,
            pid: self.status.pid,
            container_id: self.status.container_id.clone(),
            obstacle: end.obstacle.into(),
            reason: end.reason.into(),
            ..TaskStatus::default()
        });
    }

    fn set_status(&mut self, status: TaskStatus) {
        tracing::debug!(task.id = %self.task.id, state = status.state().word(), "task");
        if let Err(error) = self.context.files.put_status(&self.task.id, &status) {
            tracing::warn!(task.id = %self.task.id, %error, "cannot write the task's status");
        }
        self.context.reporter.report(&self.task.id, status.clone());
        self.status = status;
    }
}
