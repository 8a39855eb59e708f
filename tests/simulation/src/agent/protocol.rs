//! An agent's side of the dispatcher protocol: the order of assignments, and status reports.

use anyhow::{Result, ensure};
use shoal_api::pieces::Pieces;
use shoal_api::{Assignments, AssignmentsType, TaskState, TaskStatus, TaskStatusUpdate};

/// The assignments that an agent receives, in the order in which they must come.
#[derive(Debug, Default)]
pub struct Stream {
    /// The index of the last set of assignments that was applied.
    pub held: u64,
    pieces: Pieces,
}

impl Stream {
    /// Forgets an incomplete set, because its session has ended.
    pub fn interrupt(&mut self) {
        self.pieces = Pieces::default();
    }

    /// Adds a message, and returns its set once that is complete.
    ///
    /// # Errors
    /// The set does not follow the one that the agent holds.
    pub fn add(&mut self, piece: Assignments) -> Result<Option<Assignments>> {
        let Some(set) = self.pieces.add(piece) else { return Ok(None) };
        let (held, from, to) = (self.held, set.applies_to, set.results_in);
        let is_complete = set.r#type() == AssignmentsType::Complete;
        ensure!(is_complete || from == held, "it holds {held} and got changes to {from}");
        ensure!(to >= held, "it holds {held} and was set back to {to}");
        self.held = to;
        Ok(Some(set))
    }
}

pub fn status_update(task_id: String, state: TaskState) -> TaskStatusUpdate {
    let status = TaskStatus { state: state.into(), ..TaskStatus::default() };
    TaskStatusUpdate { task_id, status: Some(status) }
}
