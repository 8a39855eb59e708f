//! What a task finds mounted: `ContainerSpec.Mounts`.

use shoal_api as cluster;
use shoal_api::{BindPropagation, MountType};

use super::{Texts, Words, non_default, refuse};
use crate::error::Error;
use crate::object::object;

const KIND: Words<MountType> = Words {
    what: "mount type",
    words: &[(MountType::Bind, "bind"), (MountType::Volume, "volume"), (MountType::Tmpfs, "tmpfs")],
};

const PROPAGATION: Words<BindPropagation> = Words {
    what: "bind propagation",
    words: &[
        (BindPropagation::Rprivate, "rprivate"),
        (BindPropagation::Private, "private"),
        (BindPropagation::Rshared, "rshared"),
        (BindPropagation::Shared, "shared"),
        (BindPropagation::Rslave, "rslave"),
        (BindPropagation::Slave, "slave"),
    ],
};

object! {
    /// A folder, a volume or a file system in memory.
    Mount {
        kind: String = "Type",
        source: String = "Source",
        target: String = "Target",
        read_only: bool = "ReadOnly",
        bind: Option<BindOptions> = "BindOptions",
        volume: Option<VolumeOptions> = "VolumeOptions",
        tmpfs: Option<TmpfsOptions> = "TmpfsOptions",
    }

    /// Of a folder of the host.
    BindOptions {
        propagation: String = "Propagation",
        non_recursive: bool = "NonRecursive",
    }

    /// Of a volume.
    VolumeOptions {
        no_copy: bool = "NoCopy",
        labels: Texts = "Labels",
        driver: Option<Driver> = "DriverConfig",
        subpath: String = "Subpath",
    }

    /// A driver with its options.
    Driver {
        name: String = "Name",
        options: Texts = "Options",
    }

    /// Of a file system in memory.
    TmpfsOptions {
        size: u64 = "SizeBytes",
        mode: u32 = "Mode",
    }
}

impl Mount {
    /// As Docker shows it.
    pub fn of(mount: &cluster::Mount) -> Self {
        let propagation = match mount.propagation() {
            BindPropagation::Rprivate => String::new(),
            other => PROPAGATION.of(other),
        };
        let bind = BindOptions {
            propagation,
            non_recursive: mount.non_recursive,
            ..BindOptions::default()
        };
        let driver = Driver {
            name: mount.driver.clone(),
            options: mount.driver_options.clone(),
            ..Driver::default()
        };
        let volume = VolumeOptions {
            no_copy: mount.no_copy,
            labels: mount.labels.clone(),
            driver: non_default(driver),
            subpath: mount.subpath.clone(),
            ..VolumeOptions::default()
        };
        let tmpfs = TmpfsOptions {
            size: mount.tmpfs_size_bytes,
            mode: mount.tmpfs_mode.unwrap_or_default(),
            ..TmpfsOptions::default()
        };
        Self {
            kind: KIND.of(mount.r#type()),
            source: mount.source.clone(),
            target: mount.target.clone(),
            read_only: mount.read_only,
            bind: non_default(bind),
            volume: non_default(volume),
            tmpfs: non_default(tmpfs),
            ..Self::default()
        }
    }

    /// As the cluster keeps it.
    ///
    /// # Errors
    /// It asks for what Shoal has not.
    pub fn into_cluster(self) -> Result<cluster::Mount, Error> {
        if matches!(self.kind.as_str(), "npipe" | "cluster" | "image") {
            let kind = self.kind;
            return Err(Error::missing(format!(
                "mounts of type {kind} are not supported by Shoal"
            )));
        }
        let (bind, volume) = (self.bind.unwrap_or_default(), self.volume.unwrap_or_default());
        let (tmpfs, driver) = (self.tmpfs.unwrap_or_default(), volume.driver.unwrap_or_default());
        refuse(
            &bind.rest,
            "BindOptions",
            &["CreateMountpoint", "ReadOnlyNonRecursive", "ReadOnlyForceRecursive"],
        )?;
        refuse(&tmpfs.rest, "TmpfsOptions", &["Options"])?;
        Ok(cluster::Mount {
            r#type: KIND.known(&self.kind)?.into(),
            source: self.source,
            target: self.target,
            read_only: self.read_only,
            propagation: PROPAGATION.read(&bind.propagation)?.into(),
            non_recursive: bind.non_recursive,
            no_copy: volume.no_copy,
            driver: driver.name,
            driver_options: driver.options,
            labels: volume.labels,
            subpath: volume.subpath,
            tmpfs_size_bytes: tmpfs.size,
            tmpfs_mode: (tmpfs.mode != 0).then_some(tmpfs.mode),
        })
    }
}
