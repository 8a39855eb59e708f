//! The `shoal` binary: the daemon and its wiring, and the command line that reaches it. No policy.
//!
//! A task's shim is this binary again, started before any thread exists; all else goes through
//! `shoal-cli`.

mod allocator;
mod daemon;

use std::process::ExitCode;

fn main() -> ExitCode {
    let mut arguments = std::env::args_os();
    if arguments.nth(1).is_some_and(|verb| verb == "shim") {
        shoal_shim::main(arguments)
    }
    shoal_cli::main(shoal_cli::HostVerbs {
        daemon: daemon::main,
        attach_xdp: daemon::attach_xdp,
        stop_tasks: daemon::stop_tasks,
    })
}
