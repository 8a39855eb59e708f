//! Debian's kernels, unpacked where tests in QEMU find them.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, bail};
use shoal_tests::qemu;

use super::apt::Apt;
use super::{OLDEST_DEBIAN, step};
use crate::arch::Arch;
use crate::shell::run;

/// Debian's kernel with the drivers that virtual machines need: a third of the usual one's
/// size, from the same source.
const KERNEL: &str = "linux-image-cloud";
/// What guests need of the kernel beyond its image: a disk, tasks, hosts in namespaces, and IPsec.
const MODULES: [&str; 23] = [
    "authenc",
    "bridge",
    "cls_bpf",
    "crypto_null",
    "esp4",
    "inet_diag",
    "ip6_udp_tunnel",
    "llc",
    "overlay",
    "sch_ingress",
    "stp",
    "tcp_diag",
    "udp_tunnel",
    "veth",
    "virtio",
    "virtio_blk",
    "virtio_pci",
    "virtio_pci_legacy_dev",
    "virtio_pci_modern_dev",
    "virtio_ring",
    "vxlan",
    "xfrm_algo",
    "xfrm_user",
];

/// Fetches a kernel, unless it is there.
pub fn fetch(version: &str) -> Result<()> {
    let (image, modules) = (qemu::kernel(version), qemu::modules(version));
    if image.exists() && modules.exists() {
        return Ok(());
    }
    let (suite, arch) = match version {
        qemu::OLDEST => (OLDEST_DEBIAN, Arch::Amd64),
        qemu::arm64::KERNEL => (OLDEST_DEBIAN, Arch::Arm64),
        _ => ("stable-backports", Arch::Amd64),
    };
    step(&format!("fetching the {version} kernel of Debian's {suite}"), || {
        let directory = image.with_file_name(format!("begun-{version}"));
        // One that was interrupted left its directory.
        let _ = std::fs::remove_dir_all(&directory);
        let apt = Apt::for_arch(directory.clone(), suite, arch)?;
        let root = unpack(&apt, &format!("{KERNEL}-{}", arch.debian()))?;
        let begun = directory.join("modules");
        std::fs::create_dir(&begun)?;
        for module in MODULES {
            // Whatever is not there is part of the image.
            if let Some(file) = find(&root, &|name| name.starts_with(&format!("{module}.ko")))? {
                plain(&file, &begun.join(format!("{module}.ko")))?;
            }
        }
        let _ = std::fs::remove_dir_all(&modules);
        std::fs::rename(begun, &modules)?;
        std::fs::rename(image_in(&root)?, &image)?;
        Ok(std::fs::remove_dir_all(directory)?)
    })
}

/// Fetches and unpacks the kernel that a metapackage names; gives the directory with all its files.
pub(super) fn unpack(apt: &Apt, metapackage: &str) -> Result<PathBuf> {
    let mut packages = apt.depends(metapackage, &["linux-image-"])?;
    let Some(image) = packages.first().cloned() else { bail!("{metapackage} names no kernel") };
    // Newer ones come in parts.
    packages.extend(apt.depends(&image, &["linux-base-", "linux-binary-", "linux-modules-"])?);
    apt.unpack(&packages)
}

/// The kernel's image in that directory.
pub(super) fn image_in(root: &Path) -> Result<PathBuf> {
    find(root, &|name| name.starts_with("vmlinuz"))?.context("no kernel in its packages")
}

/// The first file below a directory whose name is wanted.
fn find(directory: &Path, wanted: &dyn Fn(&str) -> bool) -> Result<Option<PathBuf>> {
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            if let Some(found) = find(&entry.path(), wanted)? {
                return Ok(Some(found));
            }
        } else if entry.file_name().to_str().is_some_and(wanted) {
            return Ok(Some(entry.path()));
        }
    }
    Ok(None)
}

/// Copies a module, and unpacks one that is packed.
fn plain(module: &Path, to: &Path) -> Result<()> {
    if module.extension().is_some_and(|extension| extension == "xz") {
        let file = std::fs::File::create(to)?;
        return run(Command::new("xz").args(["--decompress", "--stdout"]).arg(module).stdout(file));
    }
    std::fs::copy(module, to)?;
    Ok(())
}
