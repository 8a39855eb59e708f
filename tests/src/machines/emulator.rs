//! The QEMU that emulates the machines: this host's, or a newer one beside it.

use std::path::PathBuf;
use std::process::{Command, Stdio};

/// The host's, on its path.
const OWN: &str = "qemu-system-x86_64";
/// Where Debian's packages have what it loads, besides its own directory.
const FIRMWARE: [&str; 2] = ["/usr/share/seabios", "/usr/lib/ipxe/qemu"];

/// Where `cargo xtask` unpacks a newer one, if the host's own lacks a NIC.
#[must_use]
pub fn newer_qemu() -> PathBuf {
    crate::root().join("target/qemu")
}

/// Whether a QEMU has `igb`, which came last, with version 8.
#[must_use]
pub fn has_all_cards(qemu: &mut Command) -> bool {
    qemu.args(["-device", "igb,help"]).stdin(Stdio::null());
    // It ends in order either way, and describes what it has.
    qemu.output().is_ok_and(|output| !output.stdout.is_empty())
}

/// Why machines cannot be emulated here; `None` when they can.
#[must_use]
pub fn why_not() -> Option<String> {
    let program = qemu().swap_remove(0);
    let failure = Command::new(&program).arg("--version").output().err()?;
    Some(format!("cannot run {}: {failure}", program.display()))
}

/// The program and its first arguments.
#[must_use]
pub fn qemu() -> Vec<PathBuf> {
    let newer = newer_qemu();
    if !newer.exists() {
        return vec![OWN.into()];
    }
    let mut words = vec![newer.join("usr/bin").join(OWN)];
    let firmware = FIRMWARE.map(PathBuf::from);
    for directory in std::iter::once(newer.join("usr/share/qemu")).chain(firmware) {
        words.extend(["-L".into(), directory]);
    }
    words
}
