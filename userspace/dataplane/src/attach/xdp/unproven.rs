//! The NICs that got XDP and have not passed their trial, in a directory beside the list for the
//! next boot.
//!
//! A NIC is recorded before it gets XDP, so the record also outlasts a crash or a node that never
//! became reachable. No boot attaches XDP to such a NIC again while the kernel is the same.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use crate::bpf::kernel_release;
use crate::host::ethtool;
use crate::host::net::Interface;

/// The directory. Each NIC has a file, which holds the kernel's release.
#[derive(Clone, Debug)]
pub(crate) struct Unproven(PathBuf);

impl Unproven {
    pub(crate) fn beside(boot_list: &Path) -> Self {
        Self(boot_list.with_file_name("xdp-unproven"))
    }

    /// Returns once the record is on the disk.
    pub(super) fn add(&self, nic: &Interface) -> io::Result<()> {
        fs::create_dir_all(&self.0)?;
        let mut file = File::create(self.file(nic))?;
        file.write_all(kernel_release::release().as_bytes())?;
        file.sync_all()?;
        self.0.ancestors().take(2).try_for_each(|directory| File::open(directory)?.sync_all())
    }

    pub(super) fn has(&self, nic: &Interface) -> bool {
        fs::read_to_string(self.file(nic)).is_ok_and(|it| it == kernel_release::release())
    }

    /// A record that cannot be removed only keeps a NIC on TC.
    pub(crate) fn remove(&self, nic: &Interface) {
        let _ = fs::remove_file(self.file(nic));
    }

    pub(crate) fn clear(&self) {
        let _ = fs::remove_dir_all(&self.0);
    }

    fn file(&self, nic: &Interface) -> PathBuf {
        self.0.join(line(nic).unwrap_or_else(|| nic.name.clone()))
    }
}

/// A NIC's line in the list: permanent MAC and driver. Names and indexes change between boots.
pub(super) fn line(nic: &Interface) -> Option<String> {
    let mac = nic.permanent_mac.or(nic.mac)?.map(|byte| format!("{byte:02x}")).join(":");
    Some(format!("{mac} {}", ethtool::driver(&nic.name).ok()?))
}
