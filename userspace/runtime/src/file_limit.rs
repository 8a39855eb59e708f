//! File descriptor limits: the kernel's maximum for the daemon, the original limit for tasks.

use std::sync::OnceLock;

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tracing::debug;

/// More than any daemon needs, and what Linux allows a process at most by default.
const MOST: u64 = 1 << 20;

/// Soft and hard limit that this process was started with.
static STARTED_WITH: OnceLock<(u64, u64)> = OnceLock::new();

/// Lets this process have as many files open as it can: the data plane keeps some for each
/// published port, and a service manager's usual limit is good for a hundred ports. Tasks begin
/// with the limits that were.
pub fn allow_many() {
    let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE) else { return };
    if STARTED_WITH.set((soft, hard)).is_err() {
        return;
    }
    let raised = setrlimit(Resource::RLIMIT_NOFILE, MOST.max(soft), MOST.max(hard))
        .or_else(|_| setrlimit(Resource::RLIMIT_NOFILE, hard, hard));
    if let Err(error) = raised {
        debug!(%error, soft, "cannot raise the open file limit");
    }
}

/// Soft and hard limit of a task that has no wish; `None` for those of this process.
pub(crate) fn of_tasks() -> Option<(u64, u64)> {
    STARTED_WITH.get().copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_daemon_takes_all_and_remembers_what_tasks_get() {
        let before = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
        allow_many();
        let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
        assert!(soft == hard && hard >= before.1, "{soft} {hard}");
        allow_many();
        assert_eq!(of_tasks(), Some(before));
    }
}
