//! The native executor's settings.

use std::io;
use std::path::PathBuf;

use shoal_images::Images;

use super::super::ExecutorError;

/// What the native executor needs to know about its node.
#[derive(Clone, Debug)]
pub struct Options {
    /// Directory that holds one directory per task.
    pub tasks_dir: PathBuf,
    /// The daemon's directory, which tasks must not see.
    pub state_dir: PathBuf,
    /// Binary whose `shim` subcommand is [`shoal_shim::main`].
    pub shim_exe: PathBuf,
    /// Directory in a cgroup version 2 tree that holds one cgroup per task.
    pub cgroup_root: Option<PathBuf>,
    /// What tasks run from.
    pub images: Images,
    /// This node's id, for the tasks' environment.
    pub node_id: String,
    /// This node's name, for the tasks' environment.
    pub node_name: String,
}

pub(super) fn failed(what: &str, error: &io::Error) -> ExecutorError {
    ExecutorError(format!("{what}: {error}"))
}
