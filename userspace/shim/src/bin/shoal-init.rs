//! PID 1 of a task with `--init`: reaps orphans, and forwards signals to the command.
//!
//! `reaper.rs` starts it with all signals blocked and the command's PID as its argument. `build.rs`
//! compiles it without any crate.
#![expect(unsafe_code, reason = "std cannot wait for signals or orphans")]

use std::os::unix::process::ExitStatusExt as _;
use std::process::{ExitStatus, exit};

const SIGCHLD: i32 = 17;
const WNOHANG: i32 = 1;
const PR_SET_DUMPABLE: i32 = 4;

// SAFETY: these are libc's signatures. `sigset_t` has 1,024 bits, and references are valid.
unsafe extern "C" {
    safe fn sigfillset(set: &mut [u64; 16]) -> i32;
    safe fn sigwait(set: &[u64; 16], signal: &mut i32) -> i32;
    safe fn waitpid(pid: i32, status: &mut i32, options: i32) -> i32;
    safe fn kill(pid: i32, signal: i32) -> i32;
    fn prctl(option: i32, ...) -> i32;
    fn close(fd: i32) -> i32;
}

fn main() {
    let Some(command) = std::env::args().nth(1).and_then(|it| it.parse().ok()) else { exit(1) };
    let (mut all, mut signal, mut status) = ([0; 16], 0, 0);
    // SAFETY: the arguments are integers, and nothing reads standard input.
    unsafe {
        prctl(PR_SET_DUMPABLE, 0_u64);
        // The command waits for this.
        close(0);
    }
    sigfillset(&mut all);
    while sigwait(&all, &mut signal) == 0 {
        if signal != SIGCHLD {
            kill(command, signal);
        }
        while let pid @ 1.. = waitpid(-1, &mut status, WNOHANG) {
            if pid == command {
                let status = ExitStatus::from_raw(status);
                exit(status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or_default()));
            }
        }
    }
    exit(1)
}
