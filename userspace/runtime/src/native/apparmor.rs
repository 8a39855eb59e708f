//! Loads the AppArmor profile of native tasks, which allows everything.
//!
//! A host's profiles attach to unconfined processes by the path of their program, also in a task.
//! The host's profile for `/usr/sbin/mysqld` would thus confine the server of an image.

use std::io;
use std::process::Stdio;

use shoal_shim::protocol::APPARMOR_PROFILE;
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;

/// The kernel lists the loaded profiles here, if AppArmor is in force.
const PROFILES: &str = "/sys/kernel/security/apparmor/profiles";
/// With `file`, every program that a task runs inherits the profile.
const RULES: &str = "file, network, unix, capability, mount, remount, umount, pivot_root, signal, ptrace, dbus, \
     change_profile,";

/// Loads the profile unless the kernel has it, and returns whether tasks can enter it.
///
/// It is called for each task, because reloading AppArmor may remove profiles that have no file.
pub(super) async fn provide() -> bool {
    let Ok(loaded) = std::fs::read_to_string(PROFILES) else { return false };
    if loaded.lines().any(|line| line.split(' ').next() == Some(APPARMOR_PROFILE)) {
        return true;
    }
    // A host that has no profile may have no parser either.
    if loaded.is_empty() {
        return false;
    }
    let result = load().await;
    if let Err(error) = &result {
        tracing::warn!(%error, "apparmor_parser failed, so the host's profiles also confine tasks");
    }
    result.is_ok()
}

async fn load() -> io::Result<()> {
    let flags = "attach_disconnected,mediate_deleted";
    let profile = format!("profile {APPARMOR_PROFILE} flags=({flags}) {{ {RULES} }}\n");
    let mut parser = Command::new("apparmor_parser");
    parser.args(["--replace", "--skip-cache"]).stdin(Stdio::piped()).stderr(Stdio::piped());
    let mut parser = parser.kill_on_drop(true).spawn()?;
    parser.stdin.take().expect("it is piped").write_all(profile.as_bytes()).await?;
    let output = parser.wait_with_output().await?;
    let error = || io::Error::other(String::from_utf8_lossy(&output.stderr).trim());
    output.status.success().then_some(()).ok_or_else(error)
}
