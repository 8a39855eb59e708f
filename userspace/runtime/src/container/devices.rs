//! Devices of this host that a spec names, by path or by CDI name.

use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::Path;

use shoal_api::Device;
use shoal_shim::protocol;

use crate::ExecutorError;

/// Each task has its own of these, so a directory of devices does not bring the host's.
const OWN: [&str; 5] = ["/dev/console", "/dev/mqueue", "/dev/ptmx", "/dev/pts", "/dev/shm"];

/// Resolves each device. An optional one that cannot be had is left out, with a warning.
pub(crate) fn available<T>(
    task_id: &str,
    devices: &[Device],
    resolve: impl Fn(&Device) -> Result<T, ExecutorError>,
) -> Result<Vec<T>, ExecutorError> {
    let mut found = Vec::new();
    for device in devices {
        match resolve(device) {
            Ok(resolved) => found.push(resolved),
            Err(error) if device.optional => {
                tracing::warn!(task.id = %task_id, %error, "the task runs without a device");
            }
            Err(error) => return Err(error),
        }
    }
    Ok(found)
}

/// The device node at `source`, or all below it if it is a directory.
pub(crate) fn nodes(source: &Path, target: &Path) -> Result<Vec<protocol::Device>, ExecutorError> {
    let failed = |why: &str| ExecutorError(format!("device {}: {why}", source.display()));
    let mut found = Vec::new();
    match fs::metadata(source).and_then(|it| collect(source, target, &it, &mut found)) {
        Ok(()) if found.is_empty() => Err(failed("not a device node")),
        Ok(()) => Ok(found),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Err(failed("no such device")),
        Err(error) => Err(failed(&error.to_string())),
    }
}

fn collect(
    source: &Path,
    target: &Path,
    metadata: &Metadata,
    found: &mut Vec<protocol::Device>,
) -> io::Result<()> {
    let kind = metadata.file_type();
    if kind.is_char_device() || kind.is_block_device() {
        found.push(protocol::Device {
            target: target.to_owned(),
            mode: metadata.mode(),
            number: metadata.rdev(),
            uid: metadata.uid(),
            gid: metadata.gid(),
        });
    } else if kind.is_dir() {
        for entry in fs::read_dir(source)? {
            let entry = entry?;
            let path = entry.path();
            if !OWN.iter().any(|own| path == Path::new(own)) {
                collect(&path, &target.join(entry.file_name()), &entry.metadata()?, found)?;
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_device_rejects_the_task_unless_it_is_optional() {
        let device = |source: &str, optional| Device {
            source: source.into(),
            target: "/dev/given".into(),
            optional,
            ..Device::default()
        };
        let find = |devices: &[Device]| {
            available("t", devices, |it| nodes(it.source.as_ref(), it.path().as_ref()))
        };
        let found =
            find(&[device("/dev/none", true), device("/dev/null", false)]).unwrap().concat();
        let [null] = &found[..] else { panic!("{found:?}") };
        assert_eq!((null.target.to_str(), null.number), (Some("/dev/given"), 0x103));
        let refused = |source| find(&[device(source, false)]).unwrap_err().0;
        assert_eq!(refused("/dev/none"), "device /dev/none: no such device");
        assert_eq!(refused("/proc/version"), "device /proc/version: not a device node");
    }

    #[test]
    fn all_of_dev_leaves_out_the_terminals_of_the_host() {
        let found = nodes("/dev".as_ref(), "/dev".as_ref()).unwrap();
        let has = |path: &str| found.iter().any(|device| device.target.starts_with(path));
        assert!(has("/dev/null") && !has("/dev/pts") && !has("/dev/ptmx"), "{found:?}");
    }
}
