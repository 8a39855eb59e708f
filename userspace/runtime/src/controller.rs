//! A way to run tasks, and one task's handle.
//!
//! The shape is `SwarmKit`'s (agent/exec/controller.go): a task is prepared, started, waited for,
//! shut down or terminated, and removed. The task's loop in the agent decides when;
//! a [`Controller`] does it and remembers nothing that a restarted daemon could not find again.

use std::collections::BTreeMap;
use std::fmt;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::pin::Pin;
use std::time::Duration;

use async_trait::async_trait;
use futures::Stream;
use prost::bytes::Bytes;
use shoal_api::{HealthConfig, LogOptions, Task};
use shoal_shim::logs::record::Record;

/// How long a task may take to be gone once it is killed: a node must be able to leave although one
/// cannot be.
pub const KILL_TIMEOUT: Duration = Duration::from_secs(20);

/// Why a controller could not do what was asked: a sentence for the task's error column.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ExecutorError(pub String);

/// How a task ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exit {
    /// Exit code; 128 and the signal's number after a signal. `None` when nobody saw it.
    pub code: Option<i32>,
    /// What is to be said beside the code.
    pub error: Option<String>,
    /// The kernel killed it for lack of memory.
    pub is_oom: bool,
}

/// What became of a further command in a task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ran {
    /// Exit code; 128 and the signal's number after a signal.
    pub code: i32,
    /// The beginning of what it wrote, to both streams.
    pub output: String,
}

/// Where a task stands, as its executor finds it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RunState {
    /// Nothing is there.
    Absent,
    /// Prepared, and not started.
    Created {
        /// Its first process.
        pid: u32,
    },
    /// It runs.
    Running {
        /// Its first process.
        pid: u32,
    },
    /// It ran, or could not.
    Ended(Exit),
}

/// A task's output, in pieces; whoever takes them sets the pace.
pub type Logs = Pin<Box<dyn Stream<Item = Result<Vec<Record>, ExecutorError>> + Send>>;

/// A secret or a config as its task reads it. The data reaches neither a disk nor a log.
#[derive(Clone, PartialEq, Eq)]
pub struct MemoryFile {
    /// Absolute path in the task.
    pub path: String,
    /// Owner.
    pub uid: u32,
    /// Group.
    pub gid: u32,
    /// Permission bits.
    pub mode: u32,
    /// All of it.
    pub data: Bytes,
}

impl fmt::Debug for MemoryFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemoryFile").field("path", &self.path).finish_non_exhaustive()
    }
}

/// An ended task's anonymous volume whose files belong in another of its mounts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stranded {
    /// The directory of its files.
    pub files: PathBuf,
    /// The source of the mount that it covered, as the service names it.
    pub source: String,
    /// That mount's directory on this host; `None` if only a Docker Engine can mount it.
    pub root: Option<PathBuf>,
    /// The options of the driver `local` by which `root` has yet to be mounted.
    pub options: BTreeMap<String, String>,
    /// The place of the files below `root`.
    pub path: PathBuf,
    /// Others than the service's tasks on this node may have written to the mount, so that files
    /// which are at `path` stay there.
    pub is_shared: bool,
}

/// Makes controllers.
pub trait Executor: Send + Sync + 'static {
    /// The handle of one task, also of one that an earlier daemon started.
    fn controller(&self, task: &Task) -> Box<dyn Controller>;

    /// What the task wrote, and with `follow` what it writes until it has ended. No output is an
    /// empty stream.
    fn logs(&self, task_id: &str, options: &LogOptions) -> Logs;
}

/// A running task, beside its controller.
#[async_trait]
pub trait Runner: Send + Sync {
    /// Directories of this host with all that the task writes and that goes with it.
    async fn writes_to(&self) -> Result<Vec<PathBuf>, ExecutorError>;

    /// The directories of its anonymous volumes, which stay after its end.
    async fn anonymous_volumes(&self) -> Result<Vec<PathBuf>, ExecutorError> {
        Ok(Vec::new())
    }

    /// Runs a command to its end, as the task's user and in its directory. Dropped, it is killed.
    async fn run(&self, command: &[String]) -> Result<Ran, ExecutorError>;
}

/// One task's handle.
#[async_trait]
pub trait Controller: Send {
    /// The executor's own name for what runs, once it is prepared; empty where it has none.
    fn container_id(&self) -> String {
        String::new()
    }

    /// How the task is checked once it runs, if it is: by its spec, or else by its image.
    fn healthcheck(&self) -> Option<HealthConfig> {
        None
    }

    /// Who looks into the running task and runs further commands there; `None` where nobody can.
    fn runner(&self) -> Option<Box<dyn Runner>> {
        None
    }

    /// Looks where the task stands.
    async fn inspect(&mut self) -> Result<RunState, ExecutorError>;

    /// Gets what the task runs from, which may take minutes. May be dropped and called again.
    async fn fetch(&mut self) -> Result<(), ExecutorError> {
        Ok(())
    }

    /// Makes everything that the task needs but its network. A repeated call finds its work done.
    ///
    /// * `files` - what the task reads beside its image; nobody else may.
    async fn prepare(&mut self, files: &[MemoryFile]) -> Result<(), ExecutorError>;

    /// The task's network namespace, which exists from [`prepare`](Self::prepare) to the end.
    async fn netns(&mut self) -> Result<OwnedFd, ExecutorError>;

    /// Hears that the task has an interface for each of its attachments.
    fn attached(&mut self, _task: &Task) {}

    /// Runs the command; returns its process id once it runs.
    async fn start(&mut self) -> Result<u32, ExecutorError>;

    /// Waits until the task has ended. May be dropped and called again.
    async fn wait(&mut self) -> Result<Exit, ExecutorError>;

    /// Asks the task to stop.
    async fn shutdown(&mut self) -> Result<(), ExecutorError>;

    /// Makes the task stop.
    async fn terminate(&mut self) -> Result<(), ExecutorError>;

    /// The ended task's anonymous volumes whose files belong in another of its mounts, outer ones
    /// first. Asked before [`remove`](Self::remove).
    async fn stranded(&mut self) -> Result<Vec<Stranded>, ExecutorError> {
        Ok(Vec::new())
    }

    /// Removes what the task left behind; called after its end, and more than once.
    async fn remove(&mut self) -> Result<(), ExecutorError>;

    /// Removes what is kept of an ended task: its anonymous volumes, and its output where that is
    /// not in the task's directory. Called more than once.
    async fn forget(&mut self) -> Result<(), ExecutorError> {
        Ok(())
    }
}
