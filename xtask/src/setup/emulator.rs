//! A QEMU that has all NICs, unpacked where machines find it.

use std::process::Command;

use anyhow::Result;
use shoal_tests::machines::{has_all_cards, newer_qemu};

use super::apt::Apt;
use super::{apt_source, step};

/// The emulator and its own files; what else it loads, the older one brings.
const PACKAGES: [&str; 3] = ["qemu-system-x86", "qemu-system-common", "qemu-system-data"];

/// Fetches it where this machine's own is too old.
pub fn fetch() -> Result<()> {
    let newer = newer_qemu();
    if newer.exists() || has_all_cards(&mut Command::new("qemu-system-x86_64")) {
        return Ok(());
    }
    // One that fits this machine's libraries.
    let suite = format!("{}-backports", apt_source()?.1);
    step(&format!("fetching the QEMU of Debian's {suite}"), || {
        let directory = newer.with_extension("begun");
        // One that was interrupted left its directory.
        let _ = std::fs::remove_dir_all(&directory);
        let root = Apt::new(directory.clone(), &suite)?.unpack(&PACKAGES)?;
        std::fs::rename(root, &newer)?;
        Ok(std::fs::remove_dir_all(directory)?)
    })
}
