//! The files by which a task is held: its directory, its locks and its cgroup.

use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};

use nix::fcntl::{FcntlArg, fcntl};
use nix::unistd::Pid;

use crate::error::ShimError;
use crate::protocol::LOCK;

pub(crate) fn directory(mut args: impl Iterator<Item = OsString>) -> Result<PathBuf, ShimError> {
    match (args.next(), args.next()) {
        (Some(dir), None) => Ok(dir.into()),
        _ => Err(ShimError::Usage),
    }
}

/// Takes the record lock that says that this task has a shim. It goes with the process, and only
/// with it: a forked child has no part in it.
pub(crate) fn lock() -> io::Result<File> {
    let file = OpenOptions::new().create(true).truncate(false).write(true).open(LOCK)?;
    fcntl(&file, FcntlArg::F_SETLK(&write_lock()))?;
    Ok(file)
}

/// A lock for writing on a whole file, as `fcntl` wants it.
pub fn write_lock() -> libc::flock {
    let kind = libc::c_short::try_from(libc::F_WRLCK).expect("the kernel's own constant fits");
    let whence = libc::c_short::try_from(libc::SEEK_SET).expect("the kernel's own constant fits");
    libc::flock { l_type: kind, l_whence: whence, l_start: 0, l_len: 0, l_pid: 0 }
}

pub(crate) fn join(cgroup: &Path, pid: Pid) -> io::Result<()> {
    fs::write(cgroup.join("cgroup.procs"), pid.to_string())
}

pub(crate) fn remove_stale(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}
