//! Lookup of this node's tasks by a user's word, for commands that go to the task itself.

use std::path::{Path, PathBuf};

use shoal_api::{Task, TaskState, TaskStatus};
use shoal_runtime::docker::Docker;
use shoal_runtime::task_files::TaskFiles;

use crate::host::layout::TASKS;

/// Why there is no such task to go to.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LookupError {
    /// This node has none of that name or id.
    #[error("no task {word:?} on this node: `shoal task ls` on a manager shows where it runs")]
    Unknown {
        /// As given.
        word: String,
    },
    /// There is one, and it does not run.
    #[error("task {name} is not running")]
    Stopped {
        /// Its name.
        name: String,
    },
    /// It has no process.
    #[error("{name} is an external backend: it has no container")]
    External {
        /// Its name.
        name: String,
    },
    /// Several that run begin with that id.
    #[error("task {word:?} is ambiguous: use a longer ID prefix")]
    Several {
        /// As given.
        word: String,
    },
}

/// Where a running task is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunningTask {
    /// Its directory.
    pub dir: PathBuf,
    /// Its container's id, where a Docker Engine runs it.
    pub container_id: Option<String>,
}

/// The tasks that this node has files of, as it observed them last.
///
/// * `state_dir` - as in [`Config`](crate::Config).
#[must_use]
pub fn own_tasks(state_dir: &Path) -> Vec<Task> {
    // A node without the directory has no tasks.
    let tasks = TaskFiles::at(state_dir.join(TASKS)).load().unwrap_or_default();
    let tasks = tasks.into_iter().filter(|(task, _)| !task.is_forwarder());
    tasks.map(|(task, status)| Task { status: Some(status), ..task }).collect()
}

/// The running task with this name (`web.1`, `web.1.ID`) or beginning of an id.
///
/// * `state_dir` - as in [`Config`](crate::Config).
///
/// # Errors
/// None or several are meant.
pub fn running_task(state_dir: &Path, word: &str) -> Result<RunningTask, LookupError> {
    let dir = state_dir.join(TASKS);
    // A node without the directory has no tasks.
    let tasks = TaskFiles::at(dir.clone()).load().unwrap_or_default();
    let (task, status) = choose(&tasks, word)?;
    let dir = dir.join(&task.id);
    let container_id = Docker::has_begun(&dir).then(|| status.container_id.clone());
    Ok(RunningTask { dir, container_id })
}

fn choose<'t>(
    tasks: &'t [(Task, TaskStatus)],
    word: &str,
) -> Result<&'t (Task, TaskStatus), LookupError> {
    let is_named = |task: &Task| {
        let name = task.name();
        name == word
            || word.strip_prefix(&name).is_some_and(|id| id.strip_prefix('.') == Some(&task.id))
    };
    let mut meant: Vec<_> = tasks.iter().filter(|(task, _)| is_named(task)).collect();
    if meant.is_empty() && !word.is_empty() {
        meant = tasks.iter().filter(|(task, _)| task.id.starts_with(word)).collect();
    }
    let runs =
        |status: &TaskStatus| matches!(status.state(), TaskState::Starting | TaskState::Running);
    let running: Vec<_> = meant.iter().filter(|(_, status)| runs(status)).collect();
    match (&running[..], meant.first()) {
        ([(task, _)], _) if task.is_forwarder() => Err(LookupError::External { name: task.name() }),
        ([found], _) => Ok(found),
        ([], None) => Err(LookupError::Unknown { word: word.to_owned() }),
        ([], Some((task, _))) => Err(LookupError::Stopped { name: task.name() }),
        _ => Err(LookupError::Several { word: word.to_owned() }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_running_task_is_found_by_its_name_or_the_beginning_of_its_id() {
        let task = |slot, id: &str, state: TaskState| {
            let task = Task { id: id.into(), service_name: "web".into(), slot, ..Task::default() };
            (task, TaskStatus { state: state.into(), ..TaskStatus::default() })
        };
        let tasks = [
            task(1, "aold", TaskState::Failed),
            task(1, "anew", TaskState::Running),
            task(2, "bone", TaskState::Starting),
            task(3, "cend", TaskState::Complete),
            task(4, "adds", TaskState::Running),
        ];
        let check = |word: &str, expected: Result<&str, &str>| {
            let found = choose(&tasks, word).map(|(task, _)| &*task.id);
            let found = found.map_err(|error| error.to_string());
            assert_eq!(found, expected.map_err(str::to_owned), "{word}");
        };
        check("web.1", Ok("anew"));
        check("web.1.anew", Ok("anew"));
        check("b", Ok("bone"));
        check("an", Ok("anew"));
        check("a", Err("task \"a\" is ambiguous: use a longer ID prefix"));
        check("web.3", Err("task web.3 is not running"));
        check("web.1.aold", Err("task web.1 is not running"));
        let unknown = "on this node: `shoal task ls` on a manager shows where it runs";
        check("db.1", Err(&format!("no task \"db.1\" {unknown}")));
        check("", Err(&format!("no task \"\" {unknown}")));
    }
}
