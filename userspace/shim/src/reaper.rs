//! Starts PID 1 of a task with `--init`, which is `bin/shoal-init.rs`.
//!
//! A command that is PID 1 itself gets no default action for signals, and every orphan of its
//! namespace. A task with `SYS_PTRACE` can read its init's memory and open its executable, so the
//! init runs from a read-only copy that the tasks of a node share, and before the command does.

use std::ffi::CString;
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::OnceLock;

use nix::sys::signal::{SigSet, Signal, kill};
use nix::unistd::{dup2_stdin, fexecve};
use rustix::fs::{Mode, OFlags, openat};
use rustix::mount::{FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsmount, fsopen};

use super::sys;

static PROGRAM: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/init"));

/// The init's executable.
pub(super) struct Init(pub(super) OwnedFd);

impl Init {
    /// The copy that this process has inherited, or else a new one. Call it before the task's
    /// resource limits apply.
    pub(super) fn shared() -> io::Result<&'static Self> {
        static SHARED: OnceLock<Init> = OnceLock::new();
        match SHARED.get() {
            Some(init) => Ok(init),
            None => Self::copy().map(|init| SHARED.get_or_init(|| init)),
        }
    }

    fn copy() -> io::Result<Self> {
        // A detached tmpfs, because `vm.memfd_noexec` may forbid running a memfd.
        let tmpfs = fsopen("tmpfs", FsOpenFlags::FSOPEN_CLOEXEC)?;
        fsconfig_create(&tmpfs)?;
        let mount = fsmount(tmpfs, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())?;
        let open = |flags| openat(&mount, "init", flags | OFlags::CLOEXEC, Mode::empty());
        let mut file = File::from(open(OFlags::CREATE | OFlags::WRONLY)?);
        file.write_all(PROGRAM)?;
        rustix::fs::fchmod(file, Mode::from_raw_mode(0o555))?;
        sys::set_mount(mount.as_fd(), c"", false, libc::MOUNT_ATTR_RDONLY, 0)?;
        Ok(Self(open(OFlags::PATH)?))
    }

    /// Replaces this process with the init, and returns in a child, which is to run the command.
    pub(super) fn start(&self) -> io::Result<()> {
        SigSet::all().thread_block()?;
        let (mut ready, closed_by_init) = io::pipe()?;
        let Some(child) = sys::fork()? else {
            drop(closed_by_init);
            ready.read_to_end(&mut Vec::new())?;
            return Ok(sys::reset_signals()?);
        };
        let argv = [c"init", &CString::new(child.to_string())?];
        let Err(errno) =
            dup2_stdin(&closed_by_init).and_then(|()| fexecve(&self.0, &argv, &[c""; 0]));
        kill(child, Signal::SIGKILL)?;
        Err(errno.into())
    }
}
