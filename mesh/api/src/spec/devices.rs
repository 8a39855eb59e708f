//! Devices of a task: their short form, as in `--device` and Compose files, and their defaults.
//!
//! Source: `docker/cli`, cli/command/container/opts.go, `parseLinuxDevice`;
//! cncf-tags/container-device-interface, pkg/parser.

use std::fmt;
use std::str::FromStr;

use crate::Device;
use crate::validate::{self, InvalidDevice};

/// Read, write and mknod(2).
const ALL_PERMISSIONS: &str = "rwm";

impl Device {
    /// Whether the source is a name of the Container Device Interface, and not a path.
    #[must_use]
    pub fn is_cdi(&self) -> bool {
        !self.source.starts_with('/') && self.source.contains('=')
    }

    /// Where the task finds it. For a CDI name, that name.
    #[must_use]
    pub fn path(&self) -> &str {
        if self.target.is_empty() { &self.source } else { &self.target }
    }

    /// Whether a task can have only one of the two.
    #[must_use]
    pub fn is_at_same_path(&self, other: &Self) -> bool {
        validate::plain_path(self.path()) == validate::plain_path(other.path())
    }

    /// What the task may do with it: any of `r`, `w` and `m`.
    #[must_use]
    pub fn access(&self) -> &str {
        if self.permissions.is_empty() { ALL_PERMISSIONS } else { &self.permissions }
    }
}

/// Reads `SOURCE[:TARGET][:PERMISSIONS]`, or a CDI name.
impl FromStr for Device {
    type Err = InvalidDevice;

    fn from_str(text: &str) -> Result<Self, InvalidDevice> {
        let mut device = Self { source: text.to_owned(), ..Self::default() };
        // A CDI name may have colons of its own.
        if !device.is_cdi() {
            let parts: Vec<&str> = text.split(':').collect();
            let (source, target, permissions) = match parts[..] {
                [source] => (source, "", ""),
                [source, target] if target.starts_with('/') => (source, target, ""),
                [source, permissions] => (source, "", permissions),
                [source, target, permissions] => (source, target, permissions),
                _ => return Err(InvalidDevice::Form { text: text.to_owned() }),
            };
            (device.source, device.target) = (source.to_owned(), target.to_owned());
            permissions.clone_into(&mut device.permissions);
        }
        validate::device(&device).map(|()| device)
    }
}

/// The short form.
impl fmt::Display for Device {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.source)?;
        let parts = [&self.target, &self.permissions];
        parts.iter().filter(|part| !part.is_empty()).try_for_each(|part| write!(f, ":{part}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_short_form_is_a_path_with_a_target_and_permissions_or_a_cdi_name() {
        for (text, path, access, is_cdi) in [
            ("/dev/fuse", "/dev/fuse", "rwm", false),
            ("/dev/sdb:r", "/dev/sdb", "r", false),
            ("/dev/ttyUSB0:/dev/zigbee", "/dev/zigbee", "rwm", false),
            ("/dev/sdb:/dev/xvdb:rw", "/dev/xvdb", "rw", false),
            ("nvidia.com/gpu=0:1", "nvidia.com/gpu=0:1", "rwm", true),
        ] {
            let device: Device = text.parse().unwrap();
            assert_eq!((device.path(), device.access(), device.is_cdi()), (path, access, is_cdi));
            assert_eq!(device.to_string(), text);
        }
    }

    #[test]
    fn what_is_no_device_is_refused_with_the_wrong_part() {
        for (text, expected) in [
            ("fuse", "invalid device \"fuse\": use an absolute path"),
            ("gpu=all", "invalid device \"gpu=all\": use an absolute path"),
            ("nvidia.com/gpu=", "invalid device \"nvidia.com/gpu=\": use an absolute path"),
            ("/dev/a:b:r", "invalid device target \"b\""),
            ("/dev/a:/", "invalid device target \"/\""),
            ("/dev/a:rx", "invalid device permissions \"rx\""),
            ("/dev/a:rr", "invalid device permissions \"rr\""),
            ("/a:/b:r:w", "invalid device \"/a:/b:r:w\": use SOURCE"),
        ] {
            let error = text.parse::<Device>().unwrap_err().to_string();
            assert!(error.starts_with(expected), "{text}: {error}");
        }
    }
}
