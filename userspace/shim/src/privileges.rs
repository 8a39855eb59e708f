//! Privileges of a task: its user and groups, its capabilities and system calls, and no way to more
//! of them.
//!
//! A user other than root has none in effect, as in Docker; a program with file capabilities or the
//! set-user-id bit may regain those of the bounding set. `CAP_MKNOD` is of no use to open a device:
//! every mount that a task can write to refuses device nodes.

use std::io;

use nix::sys::prctl;
use nix::unistd::{Gid, Uid, setgroups, setresgid, setresuid};

use super::protocol::{APPARMOR_PROFILE, Config};
use super::user::Identity;
use super::{seccomp, sys};

/// Gives up everything that a task must not have. The last step before the exec.
pub(super) fn drop_privileges(config: &Config, identity: &Identity) -> io::Result<()> {
    let permitted = sys::permitted_capabilities()?;
    if config.capabilities_needed & !permitted != 0 {
        return Err(io::Error::other("the daemon itself lacks a requested capability"));
    }
    // A daemon that lacks some of the default ones passes on what it has.
    let wanted = config.capabilities & permitted;
    if config.apparmor {
        // The profile forbids nothing, so its removal must not fail a running task's health checks.
        let _ = std::fs::write("/proc/self/attr/apparmor/exec", format!("exec {APPARMOR_PROFILE}"));
    }
    // As long as this process may: without the right to it the kernel takes no filter.
    if !config.seccomp_unconfined {
        seccomp::refuse_calls(wanted)?;
    }
    if config.no_new_privileges {
        prctl::set_no_new_privs()?;
    }
    sys::bound_capabilities(wanted)?;
    let groups: Vec<Gid> = identity.groups.iter().copied().map(Gid::from_raw).collect();
    let (uid, gid) = (Uid::from_raw(identity.uid), Gid::from_raw(identity.gid));
    setgroups(&groups)?;
    setresgid(gid, gid, gid)?;
    // With `no_new_privs`, file capabilities grant only what was permitted before the exec. The
    // exec itself drops all others from a user other than root.
    prctl::set_keepcaps(true)?;
    setresuid(uid, uid, uid)?;
    sys::keep_capabilities(wanted, if uid.is_root() { wanted } else { 0 })
}
