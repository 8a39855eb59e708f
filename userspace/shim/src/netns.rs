//! Opens sockets in a task's network namespace.

use std::io;
use std::os::fd::{AsFd as _, OwnedFd};

use nix::sched::{CloneFlags, setns};

/// Runs `open` on a thread of its own, which ends in the other namespace.
///
/// # Errors
/// The thread cannot be started or cannot enter the namespace, or `open` fails.
pub fn inside<T: Send>(
    netns: &OwnedFd,
    open: impl FnOnce() -> io::Result<T> + Send,
) -> io::Result<T> {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().spawn_scoped(scope, || {
            setns(netns.as_fd(), CloneFlags::CLONE_NEWNET)?;
            open()
        })?;
        thread.join().map_err(|_| io::Error::other("a thread has panicked"))?
    })
}
