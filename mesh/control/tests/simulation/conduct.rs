//! The behaviour of tasks on a node: they start, fail, get stuck, complete and stop at random
//! times.

use shoal_api::{Task, TaskState};

use crate::dice::Dice;

/// The state that follows. Marked tasks misbehave until all is healed.
pub fn next(task: &Task, state: TaskState, dice: &mut Dice) -> TaskState {
    let desired = task.desired_state();
    let healed = dice.healed;
    let bad = |mark| !healed && has_mark(task, mark);
    let job = task.job_iteration != 0;
    match state {
        _ if desired > TaskState::Complete => TaskState::Shutdown,
        TaskState::Assigned => TaskState::Accepted,
        TaskState::Accepted => TaskState::Preparing,
        TaskState::Preparing if bad("STUCK") => TaskState::Preparing,
        TaskState::Preparing if dice.one_in(80) => TaskState::Rejected,
        TaskState::Preparing => TaskState::Ready,
        TaskState::Ready if desired < TaskState::Running => TaskState::Ready,
        TaskState::Ready => TaskState::Starting,
        TaskState::Starting if bad("CRASH") => TaskState::Failed,
        TaskState::Starting => TaskState::Running,
        TaskState::Running if bad("LATE") && dice.one_in(5) => TaskState::Failed,
        TaskState::Running if bad("EXITS") && dice.one_in(5) => TaskState::Complete,
        TaskState::Running if dice.one_in(150) => TaskState::Failed,
        // Once all is healed jobs complete soon, so that the cluster comes to rest.
        TaskState::Running if job && (healed || dice.below(3) == 0) => TaskState::Complete,
        TaskState::Running if dice.one_in(300) => TaskState::Complete,
        state => state,
    }
}

fn has_mark(task: &Task, mark: &str) -> bool {
    let container = task.spec.as_ref().and_then(|spec| spec.container.as_ref());
    let mut env = container.into_iter().flat_map(|container| &container.env);
    env.any(|line| line.strip_prefix("MARK=") == Some(mark))
}
