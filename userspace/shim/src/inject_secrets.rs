//! Injection of secrets and configs into a container that an engine has created and that waits for
//! its start.
//!
//! Started as `shoal shim --lend PID TASK_DIR FILES`, the files' places as [`File`]s in JSON and
//! their data on standard input. An engine knows files of this host only, and shows them to whoever
//! asks it: so the files are made in memory, by a process that is alone in seeing them, and mounted
//! in the container from there.

use std::ffi::OsString;
use std::io;
use std::os::fd::AsFd as _;

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};

use super::error::{ShimError, step};
use super::protocol::File;
use super::waiting::Waiting;
use super::{attach, files};

/// Gives the container its files. The engine made what they are mounted on.
pub(super) fn run(args: impl Iterator<Item = OsString>) -> Result<(), ShimError> {
    let (container, places): (_, Vec<File>) = Waiting::find(args)?;
    unshare(CloneFlags::CLONE_NEWNS).map_err(|errno| step("unshare", errno.into()))?;
    let (none, private) = (None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE);
    mount(none, "/", none, private, none)
        .map_err(|errno| step("make the mounts private", errno.into()))?;
    let data = io::stdin().as_fd().try_clone_to_owned();
    let data = data.map_err(|source| step("receive the files' data", source))?;
    let said = |error: super::mounting::MountError| ShimError::Task(error.to_string());
    let taken = files::take(&places, data).map_err(said)?;
    container.enter()?;
    taken.iter().try_for_each(|(target, tree)| attach::attach(tree, target)).map_err(said)
}
