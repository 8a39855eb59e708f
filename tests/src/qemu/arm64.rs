//! An emulated arm64 machine. No program of the host runs there, so it has a root of its own.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::lab::checked;

/// Its kernel.
pub const KERNEL: &str = "6.1-arm64";

const INIT: &str = r#"#!/bin/busybox sh
export PATH=/usr/sbin:/usr/bin:/sbin:/bin:/applets
busybox mkdir -p /applets /dev /moved /proc /run /sys /tmp
/bin/busybox --install -s /applets
# Modules that depend on others load in a later round.
for round in 1 2 3 4; do for module in /modules/*; do insmod $module 2>/dev/null; done; done
# The kernel refuses the tasks' pivot_root on the initial root.
mount --bind / /moved && cd /moved
mount -t devtmpfs dev dev && mount -t proc proc proc && mount -t sysfs sys sys
mount -t tmpfs state var/lib
mount --move . /
# The shell would prefer its own applet to iproute2.
chroot . sh -c 'ip() { /bin/ip "$@"; }; . /script'
echo "exit status of the script: $?"
poweroff -f
"#;

/// Where `cargo xtask test` puts a root with `busybox`, `ip` and `curl`.
pub fn root() -> PathBuf {
    crate::root().join("target/debian/arm64")
}

/// Runs a shell script in a copy of [`root`], and returns the console's output.
///
/// # Errors
/// The script fails, or does not end in time.
pub fn run(root: &Path, script: &str, timeout: Duration) -> Result<String> {
    fs::write(root.join("init"), INIT)?;
    fs::write(root.join("script"), script)?;
    let archive = tempfile::NamedTempFile::new()?;
    let mut pack = Command::new("sh");
    pack.args(["-ec", r#"chmod +x init; cp -r "$0" modules; find . | busybox cpio -oH newc"#]);
    pack.arg(super::modules(KERNEL)).current_dir(root).stdout(archive.reopen()?);
    checked("cpio", &pack.output()?)?;

    let mut qemu = Command::new("setpriv");
    qemu.args(["--pdeathsig", "TERM", "timeout", "--foreground", &timeout.as_secs().to_string()]);
    // Graviton2 and Ampere Altra have this core.
    qemu.args(["qemu-system-aarch64", "-machine", "virt", "-cpu", "neoverse-n1", "-smp", "2"]);
    qemu.args(["-m", "4G", "-nodefaults", "-display", "none", "-serial", "stdio", "-no-reboot"]);
    qemu.arg("-kernel").arg(super::kernel(KERNEL)).arg("-initrd").arg(archive.path());
    let output = qemu.args(["-append", "quiet panic=-1"]).stdin(Stdio::null()).output()?;
    let log = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).replace('\r', "");
    ensure!(log.contains("exit status of the script: 0"), "QEMU: {}\n{log}", output.status);
    Ok(log)
}
