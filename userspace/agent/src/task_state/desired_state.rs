//! Desired state of a task on this node, as the managers last sent it.

use std::time::Duration;

use shoal_api::{Attachment, ExpectedCopy, Task, TaskState};
use tokio::sync::watch;

/// How far the managers want a task to go. It only grows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum DesiredState {
    /// Everything up to the start.
    Ready,
    /// Run.
    Run,
    /// Stop, and keep what tells about it.
    Stop,
    /// Stop, and leave nothing.
    Remove,
}

impl DesiredState {
    /// The desired state of a task that is assigned.
    pub(crate) fn of(task: &Task) -> Self {
        match task.desired_state() {
            state if state < TaskState::Running => Self::Ready,
            TaskState::Running | TaskState::Complete => Self::Run,
            _ => Self::Stop,
        }
    }
}

/// What the managers have said of a task last.
#[derive(Clone, Debug)]
pub(crate) struct DesiredTask {
    pub(crate) state: DesiredState,
    /// How long it may take to stop: its owner may have changed that since it began.
    pub(crate) grace: Duration,
    /// The networks of an attached container. Those of other tasks never change.
    pub(crate) attachments: Option<Vec<Attachment>>,
    /// The copies of its bound volumes.
    pub(crate) expected_copies: Vec<ExpectedCopy>,
}

impl DesiredTask {
    /// That of a task as it is assigned.
    pub(crate) fn of(task: &Task) -> Self {
        let grace = task.spec.as_ref().map(|spec| spec.stop_grace_period());
        let attachments = task.attached_container().map(|_| task.attachments.clone());
        let (grace, expected_copies) = (grace.unwrap_or_default(), task.expected_copies.clone());
        Self { state: DesiredState::of(task), grace, attachments, expected_copies }
    }

    /// Takes in a newer one. Returns whether it goes further or faster, or names other networks
    /// or copies.
    pub(crate) fn follow(&mut self, newer: Self) -> bool {
        let is_news = newer.state > self.state
            || newer.state == self.state && newer.attachments != self.attachments
            || (newer.state, self.state) == (DesiredState::Stop, DesiredState::Stop)
                && newer.grace < self.grace;
        let has_other_copies = newer.expected_copies != self.expected_copies;
        if is_news {
            *self = newer;
        } else {
            self.expected_copies = newer.expected_copies;
        }
        is_news || has_other_copies
    }
}

/// Waits until the managers want a task on other networks than it has.
pub(crate) async fn reconnected(
    mut wanted: watch::Receiver<DesiredTask>,
    task: &Task,
) -> Vec<Attachment> {
    let differs = |newest: &DesiredTask| {
        newest.attachments.as_ref().is_some_and(|it| *it != task.attachments)
    };
    let attachments = wanted.wait_for(differs).await.ok().and_then(|it| it.attachments.clone());
    match attachments {
        Some(attachments) => attachments,
        None => std::future::pending().await,
    }
}

/// Waits until the managers want at least `state`.
pub(crate) async fn reached(wanted: &mut watch::Receiver<DesiredTask>, state: DesiredState) {
    if wanted.wait_for(|wanted| wanted.state >= state).await.is_err() {
        // The agent goes, and its tasks' loops with it; the tasks stay.
        std::future::pending::<()>().await;
    }
}
