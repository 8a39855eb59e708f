//! Dry run of the native runtime: what it would reject of a spec, by the functions that would.

use std::path::Path;

use shoal_api::{MountType, Subject, TaskSpec};

use super::volumes::Store;
use super::{devices, log_config, mounts, spec};
use crate::api_socket::Socket;
use crate::findings::{Findings, literal_mounts};

pub(crate) fn check(task: &TaskSpec, state_dir: &Path, findings: &mut Findings) {
    let container = task.container.clone().unwrap_or_default();
    findings.add(Subject::Container, "", spec::check(&container, state_dir));
    if let Some(privileges) = &container.privileges {
        findings.add(Subject::Privileges, "", spec::check_privileges(privileges));
    }
    if let Some(driver) = &task.log_driver {
        findings.add(Subject::Logging, "", log_config::check(driver));
    }
    for mount in literal_mounts(&container) {
        let checked = match mount.r#type() {
            MountType::Bind => mounts::bind(mount, Socket::named(&container), state_dir).map(drop),
            MountType::Volume => Store::new(state_dir).check(mount).map_err(Into::into),
            MountType::Tmpfs => Ok(()),
        };
        findings.add(Subject::Mount, &mount.target, checked);
    }
    for device in &container.devices {
        findings.add_device(device, devices::resolve(device));
    }
}
