//! The tasks' files: each task as it was assigned, and its observed status.
//!
//! A task's directory holds `task.pb` (the protobuf message, so that no field is lost, but without
//! the login for its image's registry), `status.json`, `opened-ports.json` and what its executor
//! puts there. Files are replaced by a rename. They are not flushed: after a power cut no task
//! runs, and the managers still know what they assigned.

#![expect(clippy::missing_errors_doc, reason = "every error is that of a file")]

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use prost::Message;
use serde::{Deserialize, Serialize};
use shoal_api::{Task, TaskState, TaskStatus};
use shoal_images::remove_tree;

/// The directory in the state directory that holds one directory per task.
pub const TASKS: &str = "tasks";
const TASK: &str = "task.pb";
const STATUS: &str = "status.json";
const OPENED_PORTS: &str = "opened-ports.json";
/// Exists if the task has no data in an anonymous volume that belongs in another mount.
const SETTLED: &str = "settled";

/// The directory with one directory per task.
#[derive(Clone, Debug)]
pub struct TaskFiles {
    dir: PathBuf,
}

/// A status in words.
#[derive(Serialize, Deserialize)]
struct StatusFile {
    state: String,
    timestamp_ns: u64,
    message: String,
    err: String,
    exit_code: Option<i32>,
    pid: u32,
    /// An earlier release did not write it.
    #[serde(default)]
    container_id: String,
    /// As in the message. An earlier release did not write it.
    #[serde(default)]
    obstacle: i32,
    /// The same.
    #[serde(default)]
    condition: i32,
    #[serde(default)]
    reason: i32,
    #[serde(default)]
    closed_port: u32,
    #[serde(default)]
    nat64: bool,
    #[serde(default)]
    nat46: bool,
}

impl TaskFiles {
    /// Makes the directory, readable by root only: a task's environment may hold secrets.
    pub fn open(dir: PathBuf) -> io::Result<Self> {
        make_private(&dir)?;
        Ok(Self { dir })
    }

    /// The directory as it is.
    pub const fn at(dir: PathBuf) -> Self {
        Self { dir }
    }

    /// All tasks that an earlier daemon left, with what it had observed. One whose files are
    /// damaged, or half removed, has failed: what is left of it goes when the managers no longer
    /// name it.
    pub fn load(&self) -> io::Result<Vec<(Task, TaskStatus)>> {
        let mut tasks = Vec::new();
        for entry in fs::read_dir(&self.dir)? {
            let entry = entry?;
            let error = match read_task(&entry.path()) {
                Ok(found) => {
                    tasks.push(found);
                    continue;
                }
                Err(error) => error,
            };
            tracing::debug!(dir = %entry.path().display(), %error, "a task's files cannot be read");
            let Some(id) = entry.file_name().into_string().ok().filter(|id| usable_id(id)) else {
                continue;
            };
            // The last daemon was killed before it had stored the task, so nothing was started.
            let _ = fs::remove_file(entry.path().join(TASK).with_added_extension("new"));
            if fs::remove_dir(entry.path()).is_ok() {
                continue;
            }
            let err = format!("the task's files on its node are corrupt: {error}");
            let status =
                TaskStatus { state: TaskState::Failed.into(), err, ..TaskStatus::default() };
            tasks.push((Task { id, ..Task::default() }, status));
        }
        tasks.sort_by(|(a, _), (b, _)| a.id.cmp(&b.id));
        Ok(tasks)
    }

    /// What was observed of a task.
    pub fn status(&self, task_id: &str) -> io::Result<TaskStatus> {
        read_task(&self.dir.join(task_id)).map(|(_, status)| status)
    }

    /// Keeps a task as assigned.
    pub fn put_task(&self, task: &Task) -> io::Result<()> {
        let dir = self.dir.join(&task.id);
        make_private(&dir)?;
        replace(&dir.join(TASK), &task.clone().redacted().encode_to_vec())
    }

    /// Keeps what was observed of a task.
    pub fn put_status(&self, task_id: &str, status: &TaskStatus) -> io::Result<()> {
        let file = StatusFile {
            state: status.state().as_str_name().to_owned(),
            timestamp_ns: status.timestamp_ns,
            message: status.message.clone(),
            err: status.err.clone(),
            exit_code: status.exit_code,
            pid: status.pid,
            container_id: status.container_id.clone(),
            obstacle: status.obstacle,
            condition: status.condition,
            reason: status.reason,
            closed_port: status.closed_port,
            nat64: status.nat64,
            nat46: status.nat46,
        };
        let json = serde_json::to_vec_pretty(&file).expect("plain fields have a JSON form");
        replace(&self.dir.join(task_id).join(STATUS), &json)
    }

    /// The published ports on which a task was seen listening. An earlier release recorded none.
    pub fn opened_ports(&self, task_id: &str) -> BTreeSet<u16> {
        let json = fs::read(self.dir.join(task_id).join(OPENED_PORTS)).unwrap_or_default();
        serde_json::from_slice(&json).unwrap_or_default()
    }

    /// Records them, if they have changed.
    pub fn put_opened_ports(&self, task_id: &str, ports: &BTreeSet<u16>) -> io::Result<()> {
        if *ports == self.opened_ports(task_id) {
            return Ok(());
        }
        let json = serde_json::to_vec(ports).expect("numbers have a JSON form");
        replace(&self.dir.join(task_id).join(OPENED_PORTS), &json)
    }

    /// Whether a task is known to strand no data. An earlier release's is not, at first.
    pub fn is_settled(&self, task_id: &str) -> bool {
        self.dir.join(task_id).join(SETTLED).exists()
    }

    /// Records that it strands none.
    pub fn settle(&self, task_id: &str) -> io::Result<()> {
        fs::write(self.dir.join(task_id).join(SETTLED), "")
    }

    /// Removes all of a task.
    pub fn remove(&self, task_id: &str) -> io::Result<()> {
        remove_tree(&self.dir.join(task_id))
    }
}

/// When the managers created a task, which orders the tasks of a slot.
pub fn created_at_ns(task: &Task) -> u64 {
    task.meta.as_ref().map_or(0, |meta| meta.created_at_ns)
}

fn read_task(dir: &Path) -> io::Result<(Task, TaskStatus)> {
    let task = Task::decode(fs::read(dir.join(TASK))?.as_slice()).map_err(io::Error::other)?;
    if dir.file_name().is_none_or(|name| name != task.id.as_str()) {
        return Err(io::Error::other(format!("the directory holds task {:?}", task.id)));
    }
    let status = match fs::read(dir.join(STATUS)) {
        Ok(json) => {
            let file: StatusFile = serde_json::from_slice(&json).map_err(io::Error::other)?;
            let state = TaskState::from_str_name(&file.state)
                .ok_or_else(|| io::Error::other(format!("unknown state {:?}", file.state)))?;
            TaskStatus {
                state: state.into(),
                timestamp_ns: file.timestamp_ns,
                message: file.message,
                err: file.err,
                exit_code: file.exit_code,
                pid: file.pid,
                container_id: file.container_id,
                obstacle: file.obstacle,
                condition: file.condition,
                reason: file.reason,
                closed_port: file.closed_port,
                nat64: file.nat64,
                nat46: file.nat46,
            }
        }
        // Assigned, and the daemon went before its first step.
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            task.status.clone().unwrap_or_default()
        }
        Err(error) => return Err(error),
    };
    Ok((task, status))
}

/// Makes a directory that only root can enter.
pub fn make_private(dir: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)
}

/// Replaces a file as a whole.
pub fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(".new");
    fs::write(&temporary, content)?;
    fs::rename(&temporary, path)
}

/// Replaces a file as a whole, so that it and its directory survive a power failure.
pub(crate) fn replace_durably(path: &Path, content: &[u8]) -> io::Result<()> {
    let temporary = path.with_added_extension("new");
    let mut file = fs::File::create(&temporary)?;
    io::Write::write_all(&mut file, content)?;
    file.sync_all()?;
    fs::rename(temporary, path)?;
    path.ancestors().skip(1).take(2).try_for_each(|dir| fs::File::open(dir)?.sync_all())
}

/// Longest id that becomes a directory's and a cgroup's name.
const ID_LENGTH: usize = 64;

/// Ids are names of directories: letters and digits only.
pub fn usable_id(id: &str) -> bool {
    (1..=ID_LENGTH).contains(&id.len()) && id.bytes().all(|byte| byte.is_ascii_alphanumeric())
}

#[cfg(test)]
mod tests {
    use shoal_api::{ContainerSpec, PullOptions, TaskSpec};

    use super::*;

    #[test]
    fn an_id_that_could_leave_its_directory_is_refused() {
        assert!(usable_id("0w2fs8k4hrvx3n9p1q5t7y6zb"));
        for id in ["", ".", "..", "a/b", "a b", &"a".repeat(65)] {
            assert!(!usable_id(id), "{id:?}");
        }
    }

    #[test]
    fn a_task_and_its_status_come_back_as_they_were() {
        let dir = tempfile::tempdir().unwrap();
        let files = TaskFiles::open(dir.path().join("tasks")).unwrap();
        let task = Task { id: "t1".into(), slot: 3, ..Task::default() };
        files.put_task(&task).unwrap();
        assert_eq!(files.load().unwrap(), [(task.clone(), TaskStatus::default())]);
        let status = TaskStatus {
            state: TaskState::Failed.into(),
            timestamp_ns: 7,
            message: "started".into(),
            err: "task: non-zero exit (3)".into(),
            exit_code: Some(3),
            pid: 99,
            container_id: "c1".into(),
            obstacle: shoal_api::Obstacle::DiskFull.into(),
            condition: shoal_api::TaskCondition::Ejected.into(),
            reason: shoal_api::ErrorReason::OutOfMemory.into(),
            closed_port: 80,
            nat64: true,
            nat46: true,
        };
        files.put_status("t1", &status).unwrap();
        assert_eq!(files.load().unwrap(), [(task, status)]);
        files.remove("t1").unwrap();
        files.remove("t1").unwrap();
        assert_eq!(files.load().unwrap(), []);
    }

    #[test]
    fn a_login_is_not_written_down_and_one_of_an_earlier_release_is_read() {
        let dir = tempfile::tempdir().unwrap();
        let files = TaskFiles::open(dir.path().to_owned()).unwrap();
        let task = |registry_auth: &str| {
            let pull_options = Some(PullOptions { registry_auth: registry_auth.into() });
            let container = ContainerSpec { pull_options, ..ContainerSpec::default() };
            let spec = TaskSpec { container: Some(container), ..TaskSpec::default() };
            Task { id: "t1".into(), spec: Some(spec.into()), ..Task::default() }
        };
        files.put_task(&task("password")).unwrap();
        assert_eq!(files.load().unwrap()[0].0, task(""));
        fs::write(dir.path().join("t1/task.pb"), task("password").encode_to_vec()).unwrap();
        assert_eq!(files.load().unwrap()[0].0, task("password"));
    }

    #[test]
    fn a_task_with_damaged_files_has_failed_and_does_not_hide_the_others() {
        let dir = tempfile::tempdir().unwrap();
        let files = TaskFiles::open(dir.path().to_owned()).unwrap();
        files.put_task(&Task { id: "good".into(), ..Task::default() }).unwrap();
        files.put_task(&Task { id: "bad".into(), ..Task::default() }).unwrap();
        fs::write(dir.path().join("bad/status.json"), "{").unwrap();
        // As a removal leaves it that was cut short.
        fs::create_dir_all(dir.path().join("half/logs")).unwrap();
        fs::create_dir(dir.path().join("no-task")).unwrap();
        let tasks = files.load().unwrap();
        let states = tasks.iter().map(|(task, status)| (task.id.as_str(), status.state()));
        let (new, failed) = (TaskState::New, TaskState::Failed);
        assert_eq!(states.collect::<Vec<_>>(), [("bad", failed), ("good", new), ("half", failed)]);
    }

    #[test]
    fn a_task_whose_first_write_was_interrupted_has_not_failed() {
        let dir = tempfile::tempdir().unwrap();
        let files = TaskFiles::open(dir.path().to_owned()).unwrap();
        ["empty", "unfinished"].iter().for_each(|it| make_private(&dir.path().join(it)).unwrap());
        fs::write(dir.path().join("unfinished/task.pb.new"), "").unwrap();
        assert_eq!(files.load().unwrap(), []);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}
