//! The mounts of a container: `ContainerSpec.Mounts`.

use shoal_api as cluster;
use shoal_api::{BindPropagation, MountType};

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
    }
}

impl From<cluster::Mount> for Mount {
    fn from(mount: cluster::Mount) -> Self {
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
        } = mount;
        let propagation = propagation.map(BindPropagation::to_json).unwrap_or_default();
        let driver = non_default(Driver { name, options, rest: Rest::new() });
        let mode = tmpfs_mode.unwrap_or_default();
        Self {
            kind: MountType::to_json(r#type),
            source,
            target,
            read_only,
            bind: non_default(BindOptions { propagation, non_recursive, rest: Rest::new() }),
            volume: non_default(VolumeOptions {
                no_copy,
                labels,
                driver,
                subpath,
                rest: Rest::new(),
            }),
            tmpfs: non_default(TmpfsOptions { size, mode, rest: Rest::new() }),
            rest: Rest::new(),
        }
    }
}

impl TryFrom<Mount> for cluster::Mount {
    type Error = Error;

    fn try_from(mount: Mount) -> Result<Self, Error> {
        let Mount { kind, source, target, read_only, bind, volume, tmpfs, rest: _ } = mount;
        if matches!(kind.as_str(), "npipe" | "cluster" | "image") {
            let why = format!("mounts of type {kind} are not supported by Shoal");
            return Err(Error::Unsupported(why));
        }
        let (bind, volume) = (bind.unwrap_or_default(), volume.unwrap_or_default());
        let (tmpfs, driver) = (tmpfs.unwrap_or_default(), volume.driver.unwrap_or_default());
        // Swarm drops the other options of a bind mount, such as `CreateMountpoint`, too.
        refuse(&tmpfs.rest, "TmpfsOptions", &["Options"])?;
        Ok(Self {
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
        })
    }
}
