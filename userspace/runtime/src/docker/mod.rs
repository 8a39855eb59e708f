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
mod node;
mod probe;
mod responses;
mod selinux;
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
use self::engine::Engine;
use self::node::{CONTAINER, Node};
pub use self::node::{Docker, Options};
pub use self::probe::refusal;
use super::{Controller, Executor, Logs};

/// How long an engine may take to say that it is there.
const PING_TIMEOUT: Duration = Duration::from_secs(2);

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
