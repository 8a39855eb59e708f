//! Kills the name servers that earlier daemons of this node have left, when one does not respond.
//!
//! They are found by their command line. `SO_PEERCRED` would name the daemon that created the
//! listening socket, and that pid may have been reused.

use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::{fs, io};

use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

/// The hidden subcommand that must lead to [`main`]. Its first argument is a filter for the log,
/// which goes to standard error with the level first. The second only identifies the node.
pub const VERB: &str = "name-server";

pub(super) fn kill(tasks_dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir("/proc")? {
        let Ok(pid) = entry?.file_name().to_string_lossy().parse::<i32>() else { continue };
        // Opened before the check, so that the signal cannot reach a process that reuses the pid.
        let process = Pid::from_raw(pid).and_then(|pid| pidfd_open(pid, PidfdFlags::empty()).ok());
        if let Some(process) = process
            && is_former(pid, tasks_dir)
            && pidfd_send_signal(&process, Signal::KILL).is_ok()
        {
            tracing::warn!(pid, "killed the previous DNS server, because a handover timed out");
        }
    }
    Ok(())
}

fn is_former(pid: i32, tasks_dir: &Path) -> bool {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let is_own = status.contains(&format!("\nPPid:\t{}\n", std::process::id()));
    // The name comes first: reading the command line of an arbitrary process can block.
    if is_own || !status.starts_with("Name:\tshoal-dns\n") {
        return false;
    }
    let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let words: Vec<&[u8]> = line.split(|byte| *byte == 0).collect();
    matches!(words[..], [_, verb, _, dir, ..]
        if verb == VERB.as_bytes() && dir == tasks_dir.as_os_str().as_bytes())
}
