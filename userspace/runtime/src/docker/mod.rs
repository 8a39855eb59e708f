//! Runs tasks as containers of this host's Docker Engine.
//!
//! A container begins with a program of ours that waits for the network (`starter.rs`), and becomes
//! the task. It carries the ids of cluster, node and task as labels, by which a restarted daemon
//! finds it again; nothing else on the engine is touched. The container of an ended task stays
//! until the task is forgotten, since its output is the engine's to keep.
//!
//! What happens to tasks when the engine goes is the engine's to say. With `live-restore` they run
//! on, and so do their packets. Without, an engine that stops in order stops its containers, and
//! one that is killed does so at its next start: the tasks are reported as they ended. Nothing is
//! said of a task while nobody knows.

pub mod attached;
mod controller;
mod devices;
mod engine;
pub(super) mod host;
mod image;
mod image_volumes;
mod log_config;
mod logs;
mod spec;
mod starter;
mod userns;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use shoal_api::{LogOptions, Task};
use tokio::task::JoinSet;
use tokio::time::timeout;

use self::attached::{AttachedController, Beginning, Connections};
use self::controller::DockerController;
use self::engine::{Engine, EngineError, Owner, patiently};
use self::log_config::Learned;
use super::{Controller, Executor, Logs};

/// File in a task's directory with what the engine was told. Only tasks of this executor have one.
const CONTAINER: &str = "container.json";
/// How long an engine may take to say that it is there.
const PING_TIMEOUT: Duration = Duration::from_secs(2);

/// What the executor needs to know about its node.
#[derive(Clone, Debug)]
pub struct Options {
    /// The engine's socket.
    pub socket: PathBuf,
    /// Directory that holds one directory per task.
    pub tasks_dir: PathBuf,
    /// The daemon's directory, which tasks must not see.
    pub state_dir: PathBuf,
    /// Binary that is started with `shim` to give a container its secrets.
    pub shim_exe: PathBuf,
    /// This node's cluster, for the containers' labels.
    pub cluster_id: String,
    /// This node's id, for labels and for the tasks' environment.
    pub node_id: String,
    /// This node's name, for the tasks' environment.
    pub node_name: String,
    /// An image that is there is not asked for at its registry.
    pub prefer_local: bool,
}

/// The executor.
#[derive(Debug)]
pub struct Docker {
    node: Arc<Node>,
    /// Ends with the executor.
    chores: JoinSet<()>,
}

/// What all tasks share.
#[derive(Debug)]
struct Node {
    options: Options,
    engine: Engine,
    /// What the engine says of its containers' output.
    learned: Mutex<Option<Learned>>,
    /// Held while an image's volumes may be filled: two tasks would do it at once.
    populating: tokio::sync::Mutex<()>,
    /// Containers of users that wait for their networks.
    beginning: Beginning,
    /// Those that have them.
    connections: Connections,
}

impl Docker {
    /// An executor, whether or not the engine is there.
    #[must_use]
    pub fn new(options: Options) -> Self {
        let engine = Engine::new(options.socket.clone());
        let node = Arc::new(Node {
            options,
            engine,
            learned: Mutex::default(),
            populating: tokio::sync::Mutex::default(),
            beginning: Beginning::default(),
            connections: Connections::default(),
        });
        Self { node, chores: JoinSet::new() }
    }

    /// Removes, as soon as the engine is there, containers of tasks that this node has no more.
    pub(crate) fn sweep(&mut self) {
        let node = Arc::clone(&self.node);
        self.chores.spawn(async move {
            if let Err(error) = node.sweep().await {
                tracing::warn!(%error, "failed to remove orphaned task containers");
            }
        });
    }

    /// Whether a task began with this executor.
    ///
    /// * `dir` - the task's directory.
    #[must_use]
    pub fn has_begun(dir: &Path) -> bool {
        dir.join(CONTAINER).exists()
    }

    /// Whether this executor has ever made a container on the node.
    pub(super) fn was_used(state_dir: &Path) -> bool {
        starter::is_installed(state_dir)
    }
}

impl Executor for Docker {
    fn controller(&self, task: &Task) -> Box<dyn Controller> {
        let node = Arc::clone(&self.node);
        match task.attached_container() {
            Some(container) => Box::new(AttachedController::new(task, container, node)),
            None => Box::new(DockerController::new(task.clone(), node)),
        }
    }

    fn logs(&self, task_id: &str, options: &LogOptions) -> Logs {
        let dir = self.node.options.tasks_dir.join(task_id);
        logs::stream(self.node.engine.clone(), task_id, dir, options)
    }
}

impl Options {
    fn owner(&self) -> Owner {
        Owner { cluster_id: self.cluster_id.clone(), node_id: self.node_id.clone() }
    }
}

impl Node {
    async fn sweep(&self) -> Result<(), EngineError> {
        let owner = self.options.owner();
        let containers = patiently(None, || self.engine.all_of(&owner)).await?;
        for (container_id, task_id) in containers {
            // A task's directory is there before its containers, and goes after them.
            if !self.options.tasks_dir.join(&task_id).exists() {
                tracing::info!(task.id = %task_id, %container_id, "removing an orphaned task container");
                patiently(None, || self.engine.remove(&container_id)).await?;
            }
        }
        Ok(())
    }
}

/// What is behind an engine's socket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Presence {
    /// An engine.
    Responds {
        /// As `29.3.1`.
        release: String,
    },
    /// Something accepts connections and has not responded yet, as with socket activation.
    Starting,
    /// Nothing, or no engine.
    Absent,
}

impl Presence {
    /// The release of an engine that responds.
    #[must_use]
    pub fn release(self) -> Option<String> {
        match self {
            Self::Responds { release } => Some(release),
            Self::Starting | Self::Absent => None,
        }
    }
}

/// Asks the engine behind a socket for its release.
pub fn presence(socket: &Path) -> BoxFuture<'_, Presence> {
    Box::pin(async move {
        match timeout(PING_TIMEOUT, Engine::new(socket.to_owned()).version()).await {
            Ok(Ok((release, _))) => Presence::Responds { release },
            Ok(Err(_)) => Presence::Absent,
            Err(_) => Presence::Starting,
        }
    })
}

/// The release of the engine behind a socket; `None` when none answers.
pub async fn release(socket: &Path) -> Option<String> {
    presence(socket).await.release()
}

/// Where the engine behind a socket has its images and containers; `None` when none answers.
pub async fn data_root(socket: &Path) -> Option<PathBuf> {
    let engine = Engine::new(socket.to_owned());
    timeout(PING_TIMEOUT, engine.data_root()).await.ok()?.ok()
}

/// Whether the containers of the engine behind a socket outlive it; `None` when none answers.
pub async fn live_restore(socket: &Path) -> Option<bool> {
    let engine = Engine::new(socket.to_owned());
    timeout(PING_TIMEOUT, engine.live_restore()).await.ok()?.ok()?
}
