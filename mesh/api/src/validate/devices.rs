//! Checks the devices and the privileges of a container.
//!
//! Whether a device exists, and whether a runtime can honour an option, only the task's node knows.

use std::collections::BTreeSet;

use super::mounts::plain;
use crate::{AppArmorMode, Device, Privileges, SeccompMode, escape};

/// Why a device is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say what the fields are")]
pub enum InvalidDevice {
    /// The short form has too many colons.
    #[error("invalid device {text:?}: use SOURCE[:TARGET][:PERMISSIONS]")]
    Form { text: String },
    /// Neither a path nor a CDI name.
    #[error(
        "invalid device {name:?}: use an absolute path, or a CDI name such as nvidia.com/gpu=all"
    )]
    Source { name: String },
    /// Not an absolute path below the root.
    #[error("invalid device target {target:?}: use an absolute path")]
    Target { target: String },
    /// Not a set of `r`, `w` and `m`.
    #[error("invalid device permissions {permissions:?}: use any of r, w and m")]
    Permissions { permissions: String },
    /// The device's CDI file has both.
    #[error("the CDI device {name} takes no target and no permissions")]
    CdiOptions { name: String },
    /// Two devices at one path.
    #[error("duplicate device: {path}")]
    Duplicate { path: String },
}

/// Why privileges are refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say what the fields are")]
pub enum InvalidPrivileges {
    /// This release has no such mode.
    #[error("invalid {what} mode: \"{number}\"")]
    Mode { what: &'static str, number: i32 },
    /// The mode `custom` without a profile that can be read.
    #[error("a custom seccomp profile must be a JSON object")]
    Profile,
    /// A label is one word.
    #[error("invalid SELinux {part} {value:?}")]
    Label { part: &'static str, value: String },
}

/// Checks each device, and that no two have one path.
pub(super) fn check(devices: &[Device]) -> Result<(), InvalidDevice> {
    let mut paths = BTreeSet::new();
    for one in devices {
        device(one)?;
        if !paths.insert(plain(one.path())) {
            return Err(InvalidDevice::Duplicate { path: one.path().to_owned() });
        }
    }
    Ok(())
}

/// Checks one device.
///
/// # Errors
/// The first rule that it breaks.
pub fn device(device: &Device) -> Result<(), InvalidDevice> {
    let Device { source, target, permissions, optional: _ } = device;
    let is_path = |path: &str| {
        path.starts_with('/') && !plain(path).is_empty() && !path.contains(escape::is_control)
    };
    if !is_path(source) && !is_cdi_name(source) {
        return Err(InvalidDevice::Source { name: source.clone() });
    }
    if device.is_cdi() && !(target.is_empty() && permissions.is_empty()) {
        return Err(InvalidDevice::CdiOptions { name: source.clone() });
    }
    if !target.is_empty() && !is_path(target) {
        return Err(InvalidDevice::Target { target: target.clone() });
    }
    if "rwm".chars().filter(|c| permissions.contains(*c)).count() != permissions.len() {
        return Err(InvalidDevice::Permissions { permissions: permissions.clone() });
    }
    Ok(())
}

/// `VENDOR/CLASS=NAME`.
fn is_cdi_name(text: &str) -> bool {
    let is_word = |word: &str, more: &str| {
        let plain = |c: char| c.is_ascii_alphanumeric();
        word.starts_with(plain) && word.chars().all(|c| plain(c) || more.contains(c))
    };
    let Some((kind, name)) = text.split_once('=') else { return false };
    let Some((vendor, class)) = kind.split_once('/') else { return false };
    is_word(vendor, "_-.") && is_word(class, "_-.") && is_word(name, "_-.:")
}

/// Checks a container's security options.
pub(super) fn privileges(privileges: &Privileges) -> Result<(), InvalidPrivileges> {
    let Privileges { seccomp, seccomp_profile, apparmor, selinux, no_new_privileges: _ } =
        privileges;
    if let Some(number) = seccomp.filter(|number| SeccompMode::try_from(*number).is_err()) {
        return Err(InvalidPrivileges::Mode { what: "seccomp", number });
    }
    if let Some(number) = apparmor.filter(|number| AppArmorMode::try_from(*number).is_err()) {
        return Err(InvalidPrivileges::Mode { what: "AppArmor", number });
    }
    let is_object = || {
        serde_json::from_slice(seccomp_profile).is_ok_and(|it: serde_json::Value| it.is_object())
    };
    if privileges.seccomp() == SeccompMode::Custom && !is_object() {
        return Err(InvalidPrivileges::Profile);
    }
    let mut parts = selinux.iter().flat_map(crate::SeLinuxContext::parts);
    match parts.find(|(_, value)| !value.chars().all(|c| c.is_ascii_graphic())) {
        Some((part, value)) => Err(InvalidPrivileges::Label { part, value: value.to_owned() }),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_device_has_a_path_of_its_own() {
        let devices = |texts: [&str; 2]| texts.map(|text| text.parse::<Device>().unwrap());
        assert_eq!(check(&devices(["/dev/a", "/dev/a:/dev/b"])), Ok(()));
        let error = check(&devices(["/dev/a", "/dev/b:/dev//a"])).unwrap_err();
        assert_eq!(error.to_string(), "duplicate device: /dev//a");
        let gpu = Device { target: "/dev/a".into(), .."nvidia.com/gpu=all".parse().unwrap() };
        assert!(matches!(check(&[gpu]), Err(InvalidDevice::CdiOptions { .. })));
    }

    #[test]
    fn a_custom_profile_is_json_and_modes_are_known() {
        let custom = |profile: &str| {
            let mut given = Privileges::default();
            given.use_seccomp(SeccompMode::Custom, profile.into());
            privileges(&given)
        };
        assert_eq!(custom(r#"{"defaultAction": "SCMP_ACT_ALLOW"}"#), Ok(()));
        for wrong in ["", "[]", "unconfined"] {
            assert_eq!(custom(wrong), Err(InvalidPrivileges::Profile), "{wrong}");
        }
        let newer = Privileges { apparmor: Some(7), ..Privileges::default() };
        assert_eq!(privileges(&newer).unwrap_err().to_string(), "invalid AppArmor mode: \"7\"");
    }
}
