//! The mounts of a container: `ContainerSpec.Mounts`.

use shoal_api as cluster;
use shoal_api::{BindPropagation, MountNotation, MountType};

use crate::convert::{Adapter as _, non_default};
use crate::error::{Error, refuse};
use crate::{Rest, Texts, object};

object! {
    /// A bind mount, a volume or a tmpfs.
    Mount {
        kind: String = "Type",
        source: String = "Source",
        target: String = "Target",
        read_only: bool = "ReadOnly",
        consistency: String = "Consistency",
        bind: Option<BindOptions> = "BindOptions",
        volume: Option<VolumeOptions> = "VolumeOptions",
        tmpfs: Option<TmpfsOptions> = "TmpfsOptions",
    }

    /// Options of a bind mount.
    BindOptions {
        propagation: String = "Propagation",
        non_recursive: bool = "NonRecursive",
    }

    /// Options of a volume.
    VolumeOptions {
        no_copy: bool = "NoCopy",
        labels: Texts = "Labels",
        driver: Option<Driver> = "DriverConfig",
        subpath: String = "Subpath",
    }

    /// A volume driver with its options.
    Driver {
        name: String = "Name",
        options: Texts = "Options",
    }

    /// Options of a tmpfs.
    TmpfsOptions {
        size: u64 = "SizeBytes",
        mode: u32 = "Mode",
        options: Vec<Vec<String>> = "Options",
    }
}

fn shown<T: Default + PartialEq>(even_if_empty: bool, options: T) -> Option<T> {
    if even_if_empty { Some(options) } else { non_default(options) }
}

impl From<cluster::Mount> for Mount {
    fn from(mount: cluster::Mount) -> Self {
        let words = |option: String| option.split('=').map(str::to_owned).collect();
        let tmpfs_options = mount.tmpfs_options().into_iter().map(words).collect();
        let cluster::Mount {
            r#type,
            source,
            target,
            read_only,
            propagation,
            non_recursive,
            no_copy,
            driver: name,
            driver_options: options,
            labels,
            subpath,
            tmpfs_size_bytes: size,
            tmpfs_mode,
            tmpfs_exec: _,
            tmpfs_uid: _,
            tmpfs_gid: _,
            notation,
        } = mount;
        let MountNotation { consistency, empty_options, empty_driver } =
            notation.unwrap_or_default();
        let is_empty = |kind: MountType| empty_options && r#type == i32::from(kind);
        let propagation = propagation.map(BindPropagation::to_json).unwrap_or_default();
        let driver = shown(empty_driver, Driver { name, options, rest: Rest::new() });
        let mode = tmpfs_mode.unwrap_or_default();
        Self {
            kind: MountType::to_json(r#type),
            source,
            target,
            read_only,
            consistency,
            bind: shown(
                is_empty(MountType::Bind),
                BindOptions { propagation, non_recursive, rest: Rest::new() },
            ),
            volume: shown(
                is_empty(MountType::Volume),
                VolumeOptions { no_copy, labels, driver, subpath, rest: Rest::new() },
            ),
            tmpfs: shown(
                is_empty(MountType::Tmpfs),
                TmpfsOptions { size, mode, options: tmpfs_options, rest: Rest::new() },
            ),
            rest: Rest::new(),
        }
    }
}

impl TryFrom<Mount> for cluster::Mount {
    type Error = Error;

    fn try_from(mount: Mount) -> Result<Self, Error> {
        let Mount { kind, source, target, read_only, consistency, bind, volume, tmpfs, rest: _ } =
            mount;
        if matches!(kind.as_str(), "npipe" | "cluster" | "image") {
            let why = format!("mounts of type {kind} are not supported by Shoal");
            return Err(Error::Unsupported(why));
        }
        let notation = non_default(MountNotation {
            consistency,
            empty_options: bind == Some(<_>::default())
                || volume == Some(<_>::default())
                || tmpfs == Some(<_>::default()),
            empty_driver: volume.as_ref().is_some_and(|it| it.driver == Some(<_>::default())),
        });
        let (bind, volume) = (bind.unwrap_or_default(), volume.unwrap_or_default());
        let (tmpfs, driver) = (tmpfs.unwrap_or_default(), volume.driver.unwrap_or_default());
        // Swarm drops the other options of a bind mount, such as `CreateMountpoint`, too. Without
        // this one, submounts could be writable.
        refuse(&bind.rest, "BindOptions", &["ReadOnlyForceRecursive"])?;
        let mut stored = Self {
            r#type: MountType::to_stored(kind)?,
            source,
            target,
            read_only,
            propagation: non_default(bind.propagation)
                .map(BindPropagation::to_stored)
                .transpose()?,
            non_recursive: bind.non_recursive,
            no_copy: volume.no_copy,
            driver: driver.name,
            driver_options: driver.options,
            labels: volume.labels,
            subpath: volume.subpath,
            tmpfs_size_bytes: tmpfs.size,
            tmpfs_mode: non_default(tmpfs.mode),
            notation,
            ..Self::default()
        };
        for option in tmpfs.options {
            stored.set_tmpfs_option(&option.join("=")).map_err(Error::Unsupported)?;
        }
        Ok(stored)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn read_only_submounts_are_not_promised() {
        let stored = |forced: bool| {
            let options = json!({ "ReadOnlyForceRecursive": forced });
            let mount = json!({ "Type": "bind", "ReadOnly": true, "BindOptions": options });
            cluster::Mount::try_from(serde_json::from_str::<Mount>(&mount.to_string()).unwrap())
        };
        assert!(matches!(stored(true), Err(Error::Unsupported(_))));
        assert!(stored(false).unwrap().read_only);
    }

    #[test]
    fn the_options_of_a_tmpfs_read_back_the_same() {
        let options = json!({ "Options": [["exec"], ["uid", "9"], ["gid", "8"]] });
        let json = json!({ "Type": "tmpfs", "TmpfsOptions": options }).to_string();
        let stored =
            cluster::Mount::try_from(serde_json::from_str::<Mount>(&json).unwrap()).unwrap();
        assert_eq!((stored.tmpfs_exec, stored.tmpfs_uid, stored.tmpfs_gid), (true, 9, 8));
        assert_eq!(serde_json::to_value(Mount::from(stored)).unwrap()["TmpfsOptions"], options);
        let unknown = serde_json::from_str::<Mount>(&json.replace("exec", "suid")).unwrap();
        assert!(cluster::Mount::try_from(unknown).is_err());
    }
}
