//! Keeps a task's own devices usable where a bind mount covers `/dev`, as in `/dev:/dev`.
//!
//! No device of a bind mount can be opened, and no program runs without `/dev/null`.

use std::fs;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use super::attach::{self, DEVICES};
use super::mounting::MountError;
use super::protocol::{Config, Mount, Propagation, Source};

/// Copies of the devices that the spec's mounts are about to cover, each with its place.
pub(super) fn covered(config: &Config) -> Result<Vec<(PathBuf, OwnedFd)>, MountError> {
    let dev = Path::new("/dev");
    // What is mounted in a shared mount would appear on the host.
    let covers = |mount: &Mount| {
        mount.target == dev
            && !matches!(mount.source, Source::Bind { propagation: Propagation::Shared, .. })
    };
    if !config.mounts.iter().any(covers) {
        return Ok(Vec::new());
    }
    let names = DEVICES.iter().map(|(name, ..)| *name).chain(["pts", "ptmx"]);
    let given = config.devices.iter().map(|device| device.target.clone());
    let paths = names.map(|name| dev.join(name)).chain(given);
    let unclaimed = paths.filter(|path| config.mounts.iter().all(|mount| mount.target != *path));
    unclaimed.map(|path| attach::bound(&path, false).map(|tree| (path, tree))).collect()
}

/// Mounts them on their namesakes. Nothing is created: the directory may be the host's.
pub(super) fn restore(covered: &[(PathBuf, OwnedFd)]) -> Result<(), MountError> {
    let is_there = |path: &Path| fs::symlink_metadata(path).is_ok_and(|it| !it.is_symlink());
    let mut there = covered.iter().filter(|(path, _)| is_there(path));
    there.try_for_each(|(path, tree)| attach::attach(tree, path))
}
