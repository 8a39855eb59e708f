//! Keeps a task's own devices usable where a bind mount covers them, as in `/dev:/dev`.
//!
//! No device of a bind mount can be opened, and no program runs without `/dev/null`.

use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use super::attach::{self, DEVICES, Taken};
use super::mounting::MountError;
use super::protocol::Config;

/// Copies of the devices that the spec's mounts are about to cover, each with its place.
pub(super) fn covered(config: &Config) -> Result<Vec<(PathBuf, OwnedFd)>, MountError> {
    let targets = || config.mounts.iter().map(|mount| &mount.target);
    let names = DEVICES.iter().map(|(name, ..)| *name).chain(["pts", "ptmx"]);
    // A mount may replace one of these, as in `/dev/urandom:/dev/random`.
    let standard = names.map(|name| Path::new("/dev").join(name));
    let standard = standard.filter(|path| targets().all(|target| target != path));
    let paths = standard.chain(config.devices.iter().map(|device| device.target.clone()));
    let covered = paths.filter(|path| targets().any(|target| path.starts_with(target)));
    covered.map(|path| attach::bound(&path, false).map(|tree| (path, tree))).collect()
}

/// Mounts them on their namesakes. Nothing is created: the directory may be the host's.
pub(super) fn restore(covered: &[(PathBuf, OwnedFd)], taken: &Taken<'_>) -> Result<(), MountError> {
    for (path, tree) in covered {
        // Such as `/dev/serial/by-id/NAME`, which is a symlink.
        let Ok(place) = attach::stays_inside(path).and_then(|()| path.canonicalize()) else {
            continue;
        };
        if taken.shared_around(&place).is_none() {
            attach::attach(tree, &place)?;
        }
    }
    Ok(())
}
