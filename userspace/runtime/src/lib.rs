//! Runs a node's tasks, with the daemon's own means or as containers of a Docker Engine.
//!
//! An [`Executor`] makes a [`Controller`] for each task. The agent decides when a task is prepared,
//! started or stopped. [`host::Runtimes`] serves what needs no task, such as volumes. Whoever
//! embeds this crate must route the subcommand `shim` to [`shoal_shim::main`], before any thread
//! starts.

pub mod api_socket;
mod container;
mod controller;
pub mod disk_usage;
pub mod docker;
pub mod file_limit;
mod findings;
pub mod health;
pub mod host;
pub mod host_servers;
mod http;
mod kernel_settings;
mod mixed;
pub mod native;
pub mod observations;
pub mod past;
pub mod simulated;
mod stamp_file;
pub mod stranded;
pub mod task_files;

pub use controller::{
    Controller, Executor, ExecutorError, Exit, KILL_TIMEOUT, Logs, MemoryFile, Ran, RunState,
    Runner, Stranded,
};
pub use mixed::{Mixed, Runtime};
