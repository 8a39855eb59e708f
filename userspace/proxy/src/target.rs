//! Target resolution: the task or node that a user means, where a worker could claim the word for
//! itself.
//!
//! The managers choose ids and tasks' names. A worker states its host name, its tasks' states and
//! container ids, and the ids of commands, so none of these alone decides where a command goes.

use shoal_api::{Task, TaskState};

/// The running task with this id or name.
///
/// A task that the managers have replaced has lost its short name, whatever state its node reports.
#[must_use]
pub fn task_named<'t>(tasks: &'t [Task], word: &str) -> Option<&'t Task> {
    tasks.iter().filter(|task| task.is_up()).find(|task| {
        let name = task.name();
        task.id == word
            || format!("{name}.{}", task.id) == word
            || (name == word && task.desired_state() < TaskState::Shutdown)
    })
}

/// The running task with this container id, if no other task, running or not, reports the same.
#[must_use]
pub fn task_in_container<'t>(tasks: &'t [Task], word: &str) -> Option<&'t Task> {
    let has_it = |task: &&Task| task.status.as_ref().is_some_and(|it| it.container_id == word);
    let mut found = tasks.iter().filter(has_it);
    let task = found.next().filter(|_| is_engine_id(word) && found.next().is_none())?;
    task.is_up().then_some(task)
}

/// Whether a word has the form of a container's or a command's id: 64 hexadecimal digits.
#[must_use]
pub fn is_engine_id(word: &str) -> bool {
    word.len() == 64 && word.bytes().all(|byte| byte.is_ascii_hexdigit())
}
