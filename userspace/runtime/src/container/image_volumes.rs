//! Where the data of an image's `VOLUME` goes.
//!
//! Below a named volume or a bind mount, it goes into that mount: whoever mounts `/var/lib/db`
//! means to keep `/var/lib/db/data`, too. Docker would cover it with an anonymous volume.

use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};

use shoal_api::{Mount, MountType};

/// The place of one `VOLUME` among a service's mounts.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Place {
    /// The service mounts something at this very path.
    Mounted,
    /// In a mount that is writable and outlives the task.
    Inside {
        /// The mount's index.
        mount: usize,
        /// Relative to the mount's source.
        path: PathBuf,
    },
    /// In an anonymous volume.
    Anonymous,
}

pub(crate) fn place(mounts: &[Mount], volume: &Path) -> Place {
    let volume = clean(volume);
    let around = mounts.iter().enumerate().filter_map(|(index, mount)| {
        Some((index, mount, volume.strip_prefix(clean(mount.target.as_ref())).ok()?))
    });
    match around.min_by_key(|(.., below)| below.components().count()) {
        Some((.., below)) if below.as_os_str().is_empty() => Place::Mounted,
        Some((index, mount, below)) if keeps_data(mount) => {
            Place::Inside { mount: index, path: Path::new(&mount.subpath).join(below) }
        }
        _ => Place::Anonymous,
    }
}

/// The `VOLUME`s that lie [inside](Place::Inside) a mount, outer ones first.
pub(crate) fn inside(
    mounts: &[Mount],
    volumes: impl Iterator<Item = impl AsRef<Path>>,
) -> Vec<PathBuf> {
    let volumes: BTreeSet<_> = volumes.map(|volume| clean(volume.as_ref())).collect();
    volumes.into_iter().filter(|it| matches!(place(mounts, it), Place::Inside { .. })).collect()
}

/// An absolute path without `.`, `..` and spare slashes, as a Docker Engine compares them.
pub(crate) fn clean(path: &Path) -> PathBuf {
    let mut clean = PathBuf::from("/");
    for component in path.components() {
        match component {
            Component::Normal(name) => clean.push(name),
            Component::ParentDir => _ = clean.pop(),
            _ => {}
        }
    }
    clean
}

fn keeps_data(mount: &Mount) -> bool {
    let mut options = mount.driver_options.get("o").into_iter().flat_map(|it| it.split(','));
    let is_read_only = mount.read_only || options.any(|option| option == "ro");
    mount.r#type() != MountType::Tmpfs && !mount.source.is_empty() && !is_read_only
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_images_volume_belongs_to_the_innermost_mount_if_that_keeps_data() {
        let mount = |kind: MountType, source: &str, target: &str| Mount {
            r#type: kind.into(),
            source: source.into(),
            target: target.into(),
            ..Mount::default()
        };
        let named = |target| mount(MountType::Volume, "data", target);
        let mounts = [
            named("/db/"),
            mount(MountType::Bind, "/srv", "/host"),
            Mount { subpath: "one".into(), ..named("/part") },
            Mount { read_only: true, ..named("/db/read-only") },
            Mount { driver_options: [("o".into(), "bind,ro".into())].into(), ..named("/share") },
            mount(MountType::Tmpfs, "", "/db/memory"),
            mount(MountType::Volume, "", "/db/scratch"),
        ];
        let inside = |mount, path: &str| Place::Inside { mount, path: path.into() };
        for (volume, expected) in [
            ("/db/data", inside(0, "data")),
            ("//db/./x/../data/base/", inside(0, "data/base")),
            ("db/data", inside(0, "data")),
            ("/host/data", inside(1, "data")),
            ("/part/data", inside(2, "one/data")),
            ("/db", Place::Mounted),
            ("/db/scratch/", Place::Mounted),
            ("/db2", Place::Anonymous),
            ("/db/../other", Place::Anonymous),
            ("/db/read-only/data", Place::Anonymous),
            ("/share/data", Place::Anonymous),
            ("/db/memory/data", Place::Anonymous),
            ("/db/scratch/data", Place::Anonymous),
        ] {
            assert_eq!(place(&mounts, volume.as_ref()), expected, "{volume}");
        }
    }
}
