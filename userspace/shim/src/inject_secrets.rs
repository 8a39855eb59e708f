//! Injection of secrets and configs into a container that an engine has created and that waits for
//! its start.
//!
//! Started as `shoal shim --lend PID TASK_DIR FILES`, the files' places as [`File`]s in JSON and
//! their data on standard input. An engine knows files of this host only, and shows them to whoever
//! asks it: so the files are made in memory, by a process that is alone in seeing them, and mounted
//! in the container from there.

use std::ffi::OsString;
use std::fs;
use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, setns, unshare};
use nix::unistd::chdir;

use super::protocol::{File, STARTER_SOCKET, STARTER_SOCKET_INSIDE};
use super::{ShimError, attach, files, step};

/// Gives the container its files. The engine made what they are mounted on.
pub(super) fn run(args: impl Iterator<Item = OsString>) -> Result<(), ShimError> {
    let [pid, dir, places] =
        args.collect::<Vec<_>>().try_into().map_err(|_: Vec<_>| ShimError::Usage)?;
    let places: Vec<File> =
        places.to_str().and_then(|json| serde_json::from_str(json).ok()).ok_or(ShimError::Usage)?;
    let namespace = PathBuf::from("/proc").join(pid).join("ns/mnt");
    let container =
        fs::File::open(namespace).map_err(|source| step("find the container", source))?;
    chdir(&PathBuf::from(dir)).map_err(|errno| step("enter the task's directory", errno.into()))?;
    unshare(CloneFlags::CLONE_NEWNS).map_err(|errno| step("unshare", errno.into()))?;
    let (none, private) = (None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE);
    mount(none, "/", none, private, none)
        .map_err(|errno| step("make the mounts private", errno.into()))?;
    let data = io::stdin().as_fd().try_clone_to_owned();
    let data = data.map_err(|source| step("receive the files' data", source))?;
    let said = |error: super::mounting::MountError| ShimError::Task(error.to_string());
    let taken = files::take(&places, data).map_err(said)?;
    let place = |path: &str| {
        let found = fs::metadata(path).map_err(|source| step("find the container", source))?;
        Ok((found.dev(), found.ino()))
    };
    let expected = place(STARTER_SOCKET)?;
    // With it come the container's root and paths.
    setns(container, CloneFlags::CLONE_NEWNS)
        .map_err(|errno| step("enter the container's mount namespace", errno.into()))?;
    // It may have ended, and its number be another process's.
    if place(STARTER_SOCKET_INSIDE)? != expected {
        return Err(ShimError::Task("the container no longer exists".into()));
    }
    taken.iter().try_for_each(|(target, tree)| attach::attach(tree, target)).map_err(said)
}
