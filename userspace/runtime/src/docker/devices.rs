//! Devices and security options of a task, in the engine's terms.

use bollard::models::{DeviceMapping, DeviceRequest};
use shoal_api::{Device, Privileges, SeccompMode};

use crate::ExecutorError;
use crate::container::{cdi, devices};

/// First version of the API whose engines resolve CDI names.
const CDI_SINCE: (u32, u32) = (1, 44);

/// Whether the engine can give this device to a container.
pub(super) fn check(device: &Device, api: (u32, u32)) -> Result<(), ExecutorError> {
    if !device.is_cdi() {
        return devices::nodes(device.source.as_ref(), device.path().as_ref()).map(drop);
    }
    if api < CDI_SINCE {
        let name = &device.source;
        return Err(ExecutorError(format!("device {name}: CDI needs Docker Engine 25 or later")));
    }
    cdi::find(&device.source, &cdi::DIRECTORIES).map(drop)
}

/// Those that this host has: by path, and by CDI name.
pub(super) fn convert(
    task_id: &str,
    wanted: &[Device],
    api: (u32, u32),
) -> Result<(Vec<DeviceMapping>, Vec<DeviceRequest>), ExecutorError> {
    let found = devices::available(task_id, wanted, |it| check(it, api).map(|()| it.clone()))?;
    let (named, paths): (Vec<_>, Vec<_>) = found.into_iter().partition(Device::is_cdi);
    let mapping = |device: Device| DeviceMapping {
        path_in_container: Some(device.path().to_owned()),
        cgroup_permissions: Some(device.access().to_owned()),
        path_on_host: Some(device.source),
    };
    let request = (!named.is_empty()).then(|| DeviceRequest {
        driver: Some("cdi".into()),
        device_ids: Some(named.into_iter().map(|device| device.source).collect()),
        ..DeviceRequest::default()
    });
    Ok((paths.into_iter().map(mapping).collect(), request.into_iter().collect()))
}

/// As `docker run --security-opt` has them.
pub(super) fn security_options(privileges: &Privileges) -> Vec<String> {
    let profile = || format!("seccomp={}", String::from_utf8_lossy(&privileges.seccomp_profile));
    let profile = (privileges.seccomp() == SeccompMode::Custom).then(profile);
    privileges.options().into_iter().chain(profile).collect()
}
