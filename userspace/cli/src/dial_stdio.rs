//! `shoal dial-stdio`: the remote end of `-H ssh://HOST`, which relays to the daemon's socket.

use std::io::ErrorKind;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result};
use shoal_client::ssh::BANNER;
use shoal_proxy::copy;
use tokio::io::{AsyncWriteExt as _, stdin, stdout};
use tokio::net::UnixStream;

/// Relays standard input and output, and exits when either side closes.
///
/// # Errors
/// The daemon is unreachable.
pub async fn relay(socket: &Path) -> Result<()> {
    let mut daemon = match UnixStream::connect(socket).await {
        Err(error)
            if error.kind() == ErrorKind::PermissionDenied && !nix::unistd::geteuid().is_root() =>
        {
            let mut sudo = Command::new("sudo");
            sudo.arg("-n").arg(std::env::current_exe()?).args(["dial-stdio", "--socket"]);
            return Err(sudo.arg(socket).exec()).context("cannot run sudo");
        }
        connected => {
            connected.with_context(|| format!("cannot connect to {}", socket.display()))?
        }
    };
    let ((mut responses, mut requests), mut input, mut output) =
        (daemon.split(), stdin(), stdout());
    output.write_all(BANNER).await?;
    output.flush().await?;
    let copied = tokio::select! {
        copied = copy(&mut input, &mut requests) => copied,
        copied = copy(&mut responses, &mut output) => copied,
    };
    // The thread that reads standard input would block the runtime's shutdown.
    std::process::exit(copied.is_err().into())
}
