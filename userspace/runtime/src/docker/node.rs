//! The Docker executor's settings, and the state that all of its tasks share.

use std::path::PathBuf;
use std::sync::Arc;

use bollard::models::HostConfigLogConfig;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::attached::{Beginning, Connections};
use super::engine::{Engine, EngineError, Owner, patiently};

/// File in a task's directory with what the engine was told. Only tasks of this executor have one.
pub(super) const CONTAINER: &str = "container.json";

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
    pub(super) node: Arc<Node>,
    /// Ends with the executor.
    pub(super) chores: JoinSet<()>,
}

/// What all tasks share.
#[derive(Debug)]
pub(super) struct Node {
    pub(super) options: Options,
    pub(super) engine: Engine,
    /// What the engine says of its containers' output.
    pub(super) learned: Mutex<Option<Learned>>,
    /// Held while an image's volumes may be filled: two tasks would do it at once.
    pub(super) populating: tokio::sync::Mutex<()>,
    /// Containers of users that wait for their networks.
    pub(super) beginning: Beginning,
    /// Those that have them.
    pub(super) connections: Connections,
}

impl Options {
    pub(super) fn owner(&self) -> Owner {
        Owner { cluster_id: self.cluster_id.clone(), node_id: self.node_id.clone() }
    }
}

impl Node {
    pub(super) async fn sweep(&self) -> Result<(), EngineError> {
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

/// What an engine is to be told where a service says something, or nothing.
#[derive(Clone, Debug)]
pub(super) struct Learned {
    pub(super) at: Instant,
    pub(super) said: Option<HostConfigLogConfig>,
    pub(super) told: Option<HostConfigLogConfig>,
}
