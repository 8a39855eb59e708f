//! The `shoal` binary: the daemon and its wiring, and the command line that reaches it. No policy.
//!
//! A task's shim and the name server are this binary again, started before any thread exists; all
//! else goes through `shoal-cli`.

mod allocator;
mod daemon;

use std::process::ExitCode;

use shoal_dns::name_server;

fn main() -> ExitCode {
    let mut arguments = std::env::args_os();
    let verb = arguments.nth(1).unwrap_or_default();
    if verb == "shim" {
        shoal_shim::main(arguments)
    }
    if verb == name_server::VERB {
        return serve_names(&arguments.next().unwrap_or_default().to_string_lossy());
    }
    shoal_cli::main(shoal_cli::HostVerbs {
        daemon: daemon::main,
        attach_xdp: daemon::attach_xdp,
        stop_tasks: daemon::stop_tasks,
    })
}

/// * `filter` - for the log, which the daemon reads for as long as it runs.
fn serve_names(filter: &str) -> ExitCode {
    let log = tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr);
    log.log_internal_errors(false).with_ansi(false).without_time().init();
    if let Err(error) = name_server::main() {
        tracing::error!(%error, "fatal error");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}
