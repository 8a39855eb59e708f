//! The guest of `bench ingress`: its tools, and a kernel with the drivers of physical NICs.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, Result};
use shoal_tests::qemu;

use super::apt::Apt;
use super::{QEMU, emulator, kernels, packages, step};
use crate::arch::Arch;
use crate::shell::run;

/// What `bench ingress` needs. Gives a directory with `vmlinuz`, and with the kernel's modules in
/// `lib/modules`.
pub fn for_ingress() -> Result<PathBuf> {
    packages(&[QEMU.as_slice(), &[("ipvsadm", "ipvsadm"), ("depmod", "kmod")]].concat())?;
    emulator::fetch()?;
    let kernel = qemu::kernel("generic");
    if kernel.exists() {
        return Ok(kernel);
    }
    step("fetching the generic kernel of Debian's stable-backports", || {
        let begun = kernel.with_extension("begun");
        // One that was interrupted left its directory.
        let _ = fs::remove_dir_all(&begun);
        let apt = Apt::for_arch(begun.clone(), "stable-backports", Arch::Amd64)?;
        let root = kernels::unpack(&apt, "linux-image-amd64")?;
        fs::rename(kernels::image_in(&root)?, root.join("usr/vmlinuz"))?;
        let mut releases = fs::read_dir(root.join("usr/lib/modules"))?;
        let release = releases.next().context("the kernel has no modules")??.file_name();
        run(Command::new("depmod").arg("--basedir").arg(root.join("usr")).arg(release))?;
        fs::rename(root.join("usr"), &kernel)?;
        Ok(fs::remove_dir_all(begun)?)
    })?;
    Ok(kernel)
}
