//! The behaviour of tasks on a node: they start, fail, get stuck, complete and stop at random
//! times.

use std::time::Duration;

use shoal_api::{Task, TaskState};

use crate::rng::Rng;

/// How fast tasks are, and in how many of their steps they end by themselves.
#[derive(Clone, Copy, Debug)]
pub struct Behavior {
    /// The longest time between two steps of a task.
    pub step: Duration,
    pub reject_one_in: u64,
    pub fail_one_in: u64,
    pub exit_one_in: u64,
}

impl Default for Behavior {
    fn default() -> Self {
        let step = Duration::from_millis(600);
        Self { step, reject_one_in: 80, fail_one_in: 150, exit_one_in: 300 }
    }
}

impl Behavior {
    /// Returns the state that follows. Marked tasks misbehave until all is healed.
    pub fn next(self, task: &Task, state: TaskState, rng: &Rng) -> TaskState {
        let desired = task.desired_state();
        let healed = rng.is_healed();
        let bad = |mark| !healed && has_mark(task, mark);
        let job = task.job_iteration != 0;
        match state {
            _ if desired > TaskState::Complete => TaskState::Shutdown,
            TaskState::Assigned => TaskState::Accepted,
            TaskState::Accepted => TaskState::Preparing,
            TaskState::Preparing if bad("STUCK") => TaskState::Preparing,
            TaskState::Preparing if rng.one_in(self.reject_one_in) => TaskState::Rejected,
            TaskState::Preparing => TaskState::Ready,
            TaskState::Ready if desired < TaskState::Running => TaskState::Ready,
            TaskState::Ready => TaskState::Starting,
            TaskState::Starting if bad("CRASH") => TaskState::Failed,
            TaskState::Starting => TaskState::Running,
            TaskState::Running if bad("LATE") && rng.one_in(5) => TaskState::Failed,
            TaskState::Running if bad("EXITS") && rng.one_in(5) => TaskState::Complete,
            TaskState::Running if rng.one_in(self.fail_one_in) => TaskState::Failed,
            // Once all is healed jobs complete soon, so that the cluster comes to rest.
            TaskState::Running if job && (healed || rng.below(3) == 0) => TaskState::Complete,
            TaskState::Running if rng.one_in(self.exit_one_in) => TaskState::Complete,
            state => state,
        }
    }

    /// Returns the state in which a task stays, as if its steps took no time.
    pub fn settle(self, task: &Task, mut state: TaskState, rng: &Rng) -> TaskState {
        while !state.is_terminal() {
            let next = self.next(task, state, rng);
            if std::mem::replace(&mut state, next) == next {
                break;
            }
        }
        state
    }
}

fn has_mark(task: &Task, mark: &str) -> bool {
    let container = task.spec.as_ref().and_then(|spec| spec.container.as_ref());
    let mut env = container.into_iter().flat_map(|container| &container.env);
    env.any(|line| line.strip_prefix("MARK=") == Some(mark))
}
