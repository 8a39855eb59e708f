//! The shim's errors.

use std::io;

/// Why the shim does not run.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ShimError {
    /// The daemon calls it otherwise.
    #[error(
        "usage: shoal shim --dir TASK_DIR, --exec TASK_DIR, --launcher, --lend PID TASK_DIR FILES, \
         or --uncover PID TASK_DIR PLAN"
    )]
    Usage,
    /// A step failed.
    #[error("{what}: {source}")]
    Step { what: &'static str, source: io::Error },
    /// The task's first process could not make its root; its own words.
    #[error("{0}")]
    Task(String),
}

pub(crate) fn step(what: &'static str, source: io::Error) -> ShimError {
    ShimError::Step { what, source }
}
