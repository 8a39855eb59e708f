//! The daemon gets the CPU before the tasks of its host.
//!
//! On a host whose tasks take all of it, a daemon of the same priority waits: its heartbeats come
//! late, the managers take the node for lost and replace tasks that were well.
//!
//! It does not reach across cgroups: where the `cpu` controller has daemon and tasks in different
//! ones, as under systemd, their weights decide (`CPUWeight=` of the daemon's unit).

use std::{fs, io};

use nix::unistd::{Pid, getsid};
use rustix::io::Errno;
use rustix::process::{getpriority_process, setpriority_process};
use tracing::debug;

/// As `nice` counts: nine times the share of a process at 0 (`sched_prio_to_weight` in Linux). Not
/// the highest, which is left to those who must come before a cluster, as a watchdog.
const OF_DAEMON: i32 = -10;

/// Gives up what was inherited from the daemon, for a process that becomes a task or keeps one.
pub fn give_up() {
    if getpriority_process(None).is_ok_and(|nice| nice < 0) {
        // Lowering it needs no privilege: it cannot fail.
        let _ = setpriority_process(None, 0);
    }
}

/// Raises the priority of this process: of its threads, and of those that they will start. What an
/// operator chose by `nice` or `Nice=` stays.
pub fn raise() {
    if !matches!(getpriority_process(None), Ok(0)) {
        return;
    }
    if let Err(error) = raise_threads() {
        debug!(%error, "cannot raise the daemon's scheduling priority");
        return;
    }
    // Linux may share the CPU among sessions first (sched(7), "The autogroup feature"): then
    // a thread's priority counts within its session only. A session of somebody else stays as it
    // is.
    if getsid(None) == Ok(Pid::this())
        && let Err(error) = fs::write("/proc/self/autogroup", OF_DAEMON.to_string())
    {
        debug!(%error, "cannot raise the scheduling priority of the daemon's session");
    }
}

/// For Linux the priority is a thread's own, and that of the threads that it starts: one that has
/// not been raised yet may have started another meanwhile. So they are gone through until all have
/// it.
fn raise_threads() -> io::Result<()> {
    loop {
        let mut is_done = true;
        for thread in fs::read_dir("/proc/self/task")? {
            let name = thread?.file_name();
            let id = name
                .to_str()
                .and_then(|name| name.parse().ok())
                .and_then(rustix::process::Pid::from_raw);
            if getpriority_process(id) == Ok(OF_DAEMON) {
                continue;
            }
            match setpriority_process(id, OF_DAEMON) {
                // It ended meanwhile.
                Err(Errno::SRCH) => {}
                done => done?,
            }
            is_done = false;
        }
        if is_done {
            return Ok(());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_an_operator_chose_stays_and_tasks_do_not_inherit() {
        shoal_tests::needs_root!();
        let nice = || getpriority_process(None).unwrap();
        raise();
        assert_eq!(nice(), OF_DAEMON);
        give_up();
        assert_eq!(nice(), 0);
        setpriority_process(None, 5).unwrap();
        raise();
        give_up();
        assert_eq!(nice(), 5);
    }
}
