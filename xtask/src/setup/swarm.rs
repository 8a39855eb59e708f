//! The root of the guest of `bench swarm`: the Debian root, with Docker and a lab's tools.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::Result;
use shoal_tests::debian;

use super::apt::Apt;
use super::{QEMU, apt_source, debian_root, packages, step};
use crate::shell::run;

const PACKAGES: [&str; 4] = ["docker.io", "ethtool", "nftables", "busybox-static"];
/// Starts no service, and leaves an initramfs with only the disk's drivers, which boots faster.
const INSTALL: &str = r"
    printf '#!/bin/sh\nexit 101\n' >/usr/sbin/policy-rc.d
    chmod +x /usr/sbin/policy-rc.d
    echo MODULES=list >/etc/initramfs-tools/conf.d/modules
    printf '%s\n' virtio_pci virtio_blk crc32c_generic ext4 >/etc/initramfs-tools/modules
    dpkg --force-unsafe-io --install /apt/cache/archives/*.deb
    update-initramfs -u
    rm -rf /apt /var/cache/apt";

/// What `bench swarm` needs. Gives the guest's root.
pub fn for_swarm() -> Result<PathBuf> {
    packages(&QEMU)?;
    let root = debian::base().with_file_name("swarm");
    if root.exists() {
        return Ok(root);
    }
    debian_root()?;
    step("installing Docker in a copy of the Debian root (a minute)", || {
        let begun = root.with_extension("begun");
        // One that was interrupted left its directory.
        let _ = fs::remove_dir_all(&begun);
        let mut copy = Command::new("cp");
        run(copy.args(["--archive", "--reflink=auto"]).arg(debian::base()).arg(&begun))?;
        Apt::new(begun.join("apt"), &apt_source()?.1)?.fetch_for(&begun, &PACKAGES)?;
        let mut install = Command::new("chroot");
        install.arg(&begun).args(["sh", "-ec", INSTALL]).stdout(Stdio::null());
        run(install.env("DEBIAN_FRONTEND", "noninteractive").env("SYSTEMD_OFFLINE", "1"))?;
        Ok(fs::rename(begun, &root)?)
    })?;
    Ok(root)
}
