//! A process that starts the shims of all tasks, by forking itself.
//!
//! To load and link a large program takes longer than all else that a shim does before its task can
//! start. This process does it once, and its memory is shared by those that it makes.
//!
//! Started as `shoal shim --launcher`, with a socket as standard input. Each message is the
//! directory of a task, and brings two descriptors: where the data of the task's files comes from,
//! and where to say how it went, which is [`READY`] or a sentence. It ends with the daemon that
//! started it.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use nix::unistd::{dup2_stderr, dup2_stdin};

use super::error::{ShimError, step};
use super::launch::launch;
use super::reaper::Init;
use super::sys;

/// Said when the task waits for its start.
pub const READY: &str = "ready";
/// A path has no more bytes.
const PATH_MAX: usize = 4_096;

/// Serves until the daemon is gone.
pub(super) fn run() -> Result<(), ShimError> {
    // Nobody waits for what is forked here: it says itself how it went.
    sys::forget_children(true).map_err(|errno| step("ignore SIGCHLD", errno.into()))?;
    // If this fails, a task with `--init` tries again, and reports the error.
    let _ = Init::shared();
    let mut dir = [0; PATH_MAX];
    loop {
        let (length, descriptors) = sys::read_with_descriptors(io::stdin().as_fd(), &mut dir)
            .map_err(|errno| step("read from the daemon", errno.into()))?;
        if length == 0 {
            return Ok(());
        }
        let Ok([data, answer]) = <[OwnedFd; 2]>::try_from(descriptors) else { continue };
        let dir = Path::new(OsStr::from_bytes(&dir[..length]));
        match sys::fork() {
            Ok(Some(_)) => {}
            Ok(None) => go_on(dir, data, answer),
            Err(errno) => {
                let _ = writeln!(File::from(answer), "{}", step("fork", errno.into()));
            }
        }
    }
}

/// Goes on as `shoal shim --dir DIR` does.
fn go_on(dir: &Path, data: OwnedFd, answer: OwnedFd) -> ! {
    let begun = || -> nix::Result<()> {
        sys::forget_children(false)?;
        dup2_stdin(data)?;
        dup2_stderr(answer)
    };
    let launched = begun().map_err(|errno| step("receive the task's streams", errno.into()));
    // For people who look for a task among the processes.
    let _ = sys::set_command_line(&[b"shoal", b"shim", b"--dir", dir.as_os_str().as_bytes()]);
    let (said, code) = match launched.and_then(|()| launch(dir)) {
        Ok(()) => (READY.to_owned(), 0),
        Err(error) => (error.to_string(), 1),
    };
    let _ = io::stderr().write_all(said.as_bytes());
    std::process::exit(code)
}
