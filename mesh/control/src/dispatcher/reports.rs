//! Task status reports from nodes, staged as far as the batch has room.
//!
//! A report that does not fit waits, and is answered when its last status is staged. Reports may
//! fill half of a batch before the roles have their turns, and the rest of it afterwards, so many
//! reports hold nobody up. The manager's quotas limit how many reports of one node
//! wait. When a session ends, its waiting report is refused, and the node reports again in
//! its next session.

use std::collections::VecDeque;

use shoal_api::{Obstacle, Task, TaskState, TaskStatus, TaskStatusUpdate};

use crate::answer::WriteAnswer;
use crate::draft::{BATCH_OBJECTS, Draft};
use crate::nodes::sessions::Sessions;
use crate::nodes::{node_input, node_registration};
use crate::orchestrator::is_wanted;
use crate::refusal::Refusal;
use crate::volumes;

/// Statuses that may be staged before the roles have their turns.
const SHARE: usize = BATCH_OBJECTS / 2;

/// One node's report.
#[derive(Debug)]
pub(super) struct Report {
    pub(super) ticket: u64,
    pub(super) session_id: String,
    pub(super) node_id: String,
    pub(super) updates: Vec<TaskStatusUpdate>,
    /// How many of the updates are staged.
    pub(super) done: usize,
}

/// The reports that wait for room.
#[derive(Debug, Default)]
pub(super) struct Reports {
    waiting: VecDeque<Report>,
    /// Statuses staged in this step.
    staged: usize,
}

/// The answer to a report, with its ticket.
pub(crate) type TicketAnswer = (u64, Result<WriteAnswer, Refusal>);

impl Reports {
    /// A batch was lost: the waiting reports begin again.
    pub(super) fn reset(&mut self) {
        for report in &mut self.waiting {
            report.done = 0;
        }
    }

    pub(super) fn has_more(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// A new batch begins, and waiting reports come first.
    pub(super) fn begin(
        &mut self,
        draft: &mut Draft<'_>,
        sessions: &Sessions,
    ) -> Vec<TicketAnswer> {
        self.staged = 0;
        self.go_on(draft, sessions, SHARE)
    }

    /// Takes a report; `None` if it must wait.
    pub(super) fn take(
        &mut self,
        draft: &mut Draft<'_>,
        mut report: Report,
    ) -> Option<TicketAnswer> {
        if self.waiting.is_empty() && self.stage(draft, &mut report, SHARE) {
            return Some((report.ticket, Ok(WriteAnswer::Stored)));
        }
        self.waiting.push_back(report);
        None
    }

    /// Stages waiting reports in the room that the roles have left.
    pub(super) fn fill(&mut self, draft: &mut Draft<'_>, sessions: &Sessions) -> Vec<TicketAnswer> {
        self.go_on(draft, sessions, usize::MAX)
    }

    fn go_on(
        &mut self,
        draft: &mut Draft<'_>,
        sessions: &Sessions,
        most: usize,
    ) -> Vec<TicketAnswer> {
        let mut answered = Vec::new();
        while let Some(mut report) = self.waiting.pop_front() {
            if sessions.node(&report.session_id).is_none() {
                let Report { ticket, session_id, .. } = report;
                answered.push((ticket, Err(Refusal::NoSession { session_id })));
            } else if self.stage(draft, &mut report, most) {
                answered.push((report.ticket, Ok(WriteAnswer::Stored)));
            } else {
                self.waiting.push_front(report);
                break;
            }
        }
        answered
    }

    /// Stages what fits. Returns whether that was all.
    fn stage(&mut self, draft: &mut Draft<'_>, report: &mut Report, most: usize) -> bool {
        while let Some(update) = report.updates.get(report.done) {
            if self.staged >= most || !draft.has_room() {
                return false;
            }
            if report_one(draft, &report.node_id, update) {
                self.staged += 1;
            }
            report.done += 1;
        }
        true
    }
}

/// Stages one status, if it is from the task's own node and says something new. Returns whether it
/// was staged.
fn report_one(draft: &mut Draft<'_>, node_id: &str, update: &TaskStatusUpdate) -> bool {
    let (Some(status), Some(task)) = (&update.status, draft.task(&update.task_id)) else {
        return false;
    };
    // A task of a global service has its node before the scheduler has found that it fits there.
    if task.node_id != node_id || task.state() < TaskState::Assigned {
        return false;
    }
    let mut status = node_input::task_status(status);
    // States before `ACCEPTED` are written by the managers, and `REMOVE` is only a desired state.
    let theirs = status.state() >= TaskState::Accepted && status.state() != TaskState::Remove;
    // A running task may get, or lose, something that is wrong with it. Why it must leave its node
    // is the managers' to say, and stays.
    let known = task.status.as_ref().map_or("", |known| &known.err);
    let runs = matches!(status.state(), TaskState::Starting | TaskState::Running);
    // So may one that waits for its copy of a volume.
    let waits = status.state() < TaskState::Starting && !task.expected_copies.is_empty();
    if status.state() == task.state() && !task.misplaced.is_empty() {
        known.clone_into(&mut status.err);
    }
    let translates = |it: &TaskStatus| (it.nat64, it.nat46);
    let is_remark = (runs || waits)
        && (status.err != known
            || status.condition() != task.condition()
            || translates(&status) != task.status.as_ref().map(translates).unwrap_or_default());
    let is_news = status.state() > task.state() || (status.state() == task.state() && is_remark);
    if !theirs || !is_news || status.state() == TaskState::Shutdown && awaits_reboot(draft, task) {
        return false;
    }
    let (now, before) = (draft.now(), task.state());
    if status.obstacle() != Obstacle::None {
        // In the same batch, so that the task's replacement does not go there again.
        node_registration::meets(draft, node_id, status.obstacle());
    }
    draft.edit_task(&update.task_id, |task| {
        // By the leader's clock: the clocks of agents are never compared with it.
        if status.state() == TaskState::Running && task.running_at_ns == 0 {
            task.running_at_ns = now.nanos();
        }
        let was_not_ready = task.is_not_ready();
        task.status = Some(status);
        if task.is_not_ready() != was_not_ready {
            task.readiness_changed_at_ns = now.nanos();
        }
    });
    volumes::task_advanced(draft, &update.task_id, before);
    true
}

/// Whether a task keeps its slot although its host's shutdown has stopped it. If its end were
/// stored, it would be replaced on another node at once, without the wait that the evictor gives
/// it. The node reports the end again after its boot.
fn awaits_reboot(draft: &Draft<'_>, task: &Task) -> bool {
    let spec = draft.service(&task.service_id).and_then(|service| service.spec.as_ref());
    let waits = match spec.and_then(shoal_api::ServiceSpec::reschedule_after_ns) {
        Some(after_ns) => after_ns > 0,
        None => task.spec.as_ref().is_some_and(|spec| spec.has_local_volume()),
    };
    let node = draft.node(&task.node_id);
    waits && is_wanted(task) && node.is_some_and(|it| it.obstacle() == Obstacle::ShuttingDown)
}
