//! A container that an engine has created, and that waits for its start.

use std::ffi::OsString;
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use nix::sched::{CloneFlags, setns};
use nix::unistd::chdir;
use serde::de::DeserializeOwned;

use super::error::{ShimError, step};
use super::protocol::{STARTER_SOCKET, STARTER_SOCKET_INSIDE};

/// The container's mount namespace.
pub(super) struct Waiting(File);

impl Waiting {
    /// Reads the arguments `PID TASK_DIR JSON`, and changes to the task's directory.
    pub(super) fn find<T: DeserializeOwned>(
        args: impl Iterator<Item = OsString>,
    ) -> Result<(Self, T), ShimError> {
        let [pid, dir, json] =
            args.collect::<Vec<_>>().try_into().map_err(|_: Vec<_>| ShimError::Usage)?;
        let told = json.to_str().and_then(|json| serde_json::from_str(json).ok());
        let told = told.ok_or(ShimError::Usage)?;
        let namespace = File::open(PathBuf::from("/proc").join(pid).join("ns/mnt"));
        let namespace = namespace.map_err(|source| step("find the container", source))?;
        chdir(&PathBuf::from(dir))
            .map_err(|errno| step("enter the task's directory", errno.into()))?;
        Ok((Self(namespace), told))
    }

    /// Gives this process the container's mounts, root and paths.
    pub(super) fn enter(self) -> Result<(), ShimError> {
        let place = |path: &str| {
            let found = fs::metadata(path).map_err(|source| step("find the container", source))?;
            Ok((found.dev(), found.ino()))
        };
        let expected = place(STARTER_SOCKET)?;
        setns(self.0, CloneFlags::CLONE_NEWNS)
            .map_err(|errno| step("enter the container's mount namespace", errno.into()))?;
        // It may have ended, and its number be another process's.
        if place(STARTER_SOCKET_INSIDE)? != expected {
            return Err(ShimError::Task("the container no longer exists".into()));
        }
        Ok(())
    }
}
