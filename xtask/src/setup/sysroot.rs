//! Builds against Debian 12's C library, whatever the build host has.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use super::apt::Apt;
use super::{OLDEST_DEBIAN, apt, step};
use crate::arch::Arch;
use crate::shell::{cargo, free, root, run, target, which};

const PACKAGES: [&str; 5] = ["libc6", "libc6-dev", "libgcc-12-dev", "libgcc-s1", "linux-libc-dev"];
/// A file of the sysroot.
const GLIBC_VERSION: &str = "glibc-version";

/// A cargo that compiles and links for `arch`, into `target/dist-build`.
pub fn cargo_for(arch: Arch) -> Result<Command> {
    let (triple, directory) = (arch.rust_target(), target().join("dist-build"));
    if which(&arch.tool("gcc")).is_none() {
        apt(&[&format!("gcc-{}", arch.gnu_triplet().replace('_', "-"))])?;
    }
    if arch != Arch::HOST && which("rustup").is_some() {
        run(free("rustup").current_dir(root()).args(["--quiet", "target", "add", &triple]))?;
    }
    let sysroot = sysroot(arch);
    if !sysroot.join(GLIBC_VERSION).exists() {
        step(&format!("fetching the C library for {}", arch.debian()), || fetch(arch, &sysroot))?;
    }
    let (mut cargo, name) = (cargo(), triple.replace('-', "_"));
    // The host's linker also links build scripts and macros: in a shared directory, each
    // architecture would invalidate the other's whole build.
    cargo.env("CARGO_TARGET_DIR", directory.join(arch.debian())).env("CARGO_BUILD_TARGET", triple);
    cargo.env(format!("CC_{name}"), sysroot.join("cc"));
    cargo.env(format!("CARGO_TARGET_{}_LINKER", name.to_uppercase()), sysroot.join("cc"));
    Ok(cargo)
}

/// The version of Debian's glibc package that [`cargo_for`] links.
pub fn glibc_version(arch: Arch) -> Result<String> {
    Ok(fs::read_to_string(sysroot(arch).join(GLIBC_VERSION))?)
}

fn sysroot(arch: Arch) -> PathBuf {
    target().join(format!("dist-build/sysroot-{}", arch.debian()))
}

fn fetch(arch: Arch, sysroot: &Path) -> Result<()> {
    let begun = sysroot.with_extension("begun");
    let _ = (fs::remove_dir_all(&begun), fs::remove_dir_all(sysroot));
    let apt = Apt::for_arch(begun.clone(), OLDEST_DEBIAN, arch)?;
    let root = apt.unpack(&PACKAGES)?;
    fs::write(root.join(GLIBC_VERSION), apt.version("libc6-dev")?)?;
    let (gcc, triplet) = (arch.tool("gcc"), arch.gnu_triplet());
    // Absolute links would lead to the host's libraries.
    for (directory, up) in [(&*format!("usr/lib/{triplet}"), "../../.."), ("lib64", "..")] {
        for link in fs::read_dir(root.join(directory)).into_iter().flatten() {
            let link = link?.path();
            if let Ok(to) = fs::read_link(&link)
                && let Ok(below_root) = to.strip_prefix("/")
            {
                fs::remove_file(&link)?;
                symlink(Path::new(up).join(below_root), link)?;
            }
        }
    }
    // Debian's gcc searches its own directories before those of `--sysroot`.
    let wrapper = format!(
        r#"#!/bin/sh
root=${{0%/*}}
exec {gcc} --sysroot="$root" -B"$root/usr/lib/{triplet}" \
    -L"$root/usr/lib/gcc/{triplet}/12" -L"$root/usr/lib/{triplet}" -L"$root/lib/{triplet}" \
    -nostdinc -iwithprefix include \
    -idirafter "$root/usr/include/{triplet}" -idirafter "$root/usr/include" "$@"
"#
    );
    fs::write(root.join("cc"), wrapper)?;
    fs::set_permissions(root.join("cc"), fs::Permissions::from_mode(0o755))?;
    fs::rename(root, sysroot)?;
    Ok(fs::remove_dir_all(begun)?)
}
