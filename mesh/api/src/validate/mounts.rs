//! Checks the mounts of a container.
//!
//! Whether the source of a bind mount exists is known only on the node that runs the task.
//!
//! Source: `SwarmKit`, manager/controlapi/service.go; moby,
//! daemon/cluster/executor/container/validate.go and daemon/volume/mounts, for the texts.

use std::collections::BTreeSet;

use crate::{BindPropagation, Mount, MountType};

/// Permission bits that a directory can have.
const MODE_MAX: u32 = 0o7777;

/// Why mounts are refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say what the fields are")]
pub enum InvalidMount {
    /// This release has no such type.
    #[error("invalid MountType: \"{number}\"")]
    Type { number: i32 },
    /// This release has no such propagation.
    #[error("invalid MountPropagation: \"{number}\"")]
    Propagation { number: i32 },
    /// Not an absolute path.
    #[error("invalid mount target, must be an absolute path: {target}")]
    Target { target: String },
    /// The mount would hide the task's own root.
    #[error(
        "invalid mount config for type \"{mount}\": invalid specification: destination can't be '/'"
    )]
    Root {
        /// `bind`, `volume`, `tmpfs`.
        mount: &'static str,
    },
    /// Two mounts with the same target.
    #[error("duplicate mount point: {target}")]
    Duplicate { target: String },
    /// Not an absolute path.
    #[error("invalid bind mount source, must be an absolute path: {source_path}")]
    BindSource { source_path: String },
    /// A volume has a name, not a path.
    #[error("invalid volume mount source, must not be an absolute path: {source_path}")]
    VolumeSource { source_path: String },
    /// The volume's name must be usable as a directory's name.
    #[error(
        "{name:?} includes invalid characters for a local volume name, only \
         \"[a-zA-Z0-9][a-zA-Z0-9_.-]\" are allowed. If you intended to pass a host directory, use \
         absolute path"
    )]
    VolumeName { name: String },
    /// A tmpfs has no source.
    #[error("invalid tmpfs source, source must be empty")]
    TmpfsSource,
    /// The option belongs to another type of mount.
    #[error("invalid mount config for type \"{mount}\": field {field} must not be specified")]
    Option {
        /// `bind`, `volume`, `tmpfs`.
        mount: &'static str,
        /// Docker's name of the field.
        field: &'static str,
    },
    /// The subpath would lead out of the volume.
    #[error(
        "invalid mount config for type \"volume\": subpath must be a relative path within the volume"
    )]
    Subpath,
    /// A new tmpfs is empty, so it has no subpath.
    #[error(
        "invalid mount config for type \"volume\": must not set Subpath when using anonymous volumes"
    )]
    AnonymousSubpath,
    /// Not permission bits.
    #[error("invalid mount config for type \"tmpfs\": mode {mode:o} is not permission bits")]
    TmpfsMode { mode: u32 },
    /// Paths end at the first zero byte.
    #[error("a mount must not contain a NUL byte")]
    Zero,
}

/// Checks each mount, and that they do not hide each other.
pub(super) fn check(mounts: &[Mount]) -> Result<(), InvalidMount> {
    let mut targets = BTreeSet::new();
    for mount in mounts {
        one(mount)?;
        if !targets.insert(plain(&mount.target)) {
            return Err(InvalidMount::Duplicate { target: mount.target.clone() });
        }
    }
    Ok(())
}

fn one(mount: &Mount) -> Result<(), InvalidMount> {
    let kind = MountType::try_from(mount.r#type)
        .map_err(|_| InvalidMount::Type { number: mount.r#type })?;
    let number = mount.propagation.unwrap_or_default();
    BindPropagation::try_from(number).map_err(|_| InvalidMount::Propagation { number })?;
    if [&mount.source, &mount.target, &mount.subpath].iter().any(|text| text.contains('\0')) {
        return Err(InvalidMount::Zero);
    }
    if !is_absolute(&mount.target) {
        return Err(InvalidMount::Target { target: mount.target.clone() });
    }
    if plain(&mount.target).is_empty() {
        return Err(InvalidMount::Root { mount: kind.word() });
    }
    options(mount, kind)?;
    match kind {
        MountType::Bind if !is_absolute(&mount.source) => {
            Err(InvalidMount::BindSource { source_path: mount.source.clone() })
        }
        MountType::Bind => Ok(()),
        MountType::Volume => volume(mount),
        MountType::Tmpfs if !mount.source.is_empty() => Err(InvalidMount::TmpfsSource),
        MountType::Tmpfs => match mount.tmpfs_mode {
            Some(mode) if mode > MODE_MAX => Err(InvalidMount::TmpfsMode { mode }),
            _ => Ok(()),
        },
    }
}

/// Checks the options, which depend on the type.
fn options(mount: &Mount, kind: MountType) -> Result<(), InvalidMount> {
    let bind = mount.propagation() != BindPropagation::Rprivate || mount.non_recursive;
    let volume = mount.no_copy
        || !mount.driver.is_empty()
        || !mount.driver_options.is_empty()
        || !mount.labels.is_empty()
        || !mount.subpath.is_empty();
    let tmpfs = mount.tmpfs_size_bytes != 0
        || mount.tmpfs_mode.is_some()
        || !mount.tmpfs_options().is_empty();
    let given = [
        (MountType::Bind, bind, "BindOptions"),
        (MountType::Volume, volume, "VolumeOptions"),
        (MountType::Tmpfs, tmpfs, "TmpfsOptions"),
    ];
    match given.into_iter().find(|(of, given, _)| *given && *of != kind) {
        Some((_, _, field)) => Err(InvalidMount::Option { mount: kind.word(), field }),
        None => Ok(()),
    }
}

fn volume(mount: &Mount) -> Result<(), InvalidMount> {
    let name = &mount.source;
    if name.starts_with('/') {
        return Err(InvalidMount::VolumeSource { source_path: name.clone() });
    }
    let inner = |c: char| c.is_ascii_alphanumeric() || ['_', '.', '-'].contains(&c);
    let first = name.chars().next().is_none_or(|c| c.is_ascii_alphanumeric());
    let plain = first && name.chars().all(inner);
    // Plugins have names such as `bucket/directory`.
    let is_plugins = !matches!(mount.driver.as_str(), "" | "local")
        && name.chars().all(|c| c.is_ascii_graphic())
        && name.split('/').all(|part| !matches!(part, "." | ".."));
    if !plain && !is_plugins && !name.contains("{{") {
        return Err(InvalidMount::VolumeName { name: name.clone() });
    }
    if mount.subpath.is_empty() {
        return Ok(());
    }
    if name.is_empty() {
        return Err(InvalidMount::AnonymousSubpath);
    }
    let leads_out = mount.subpath.split('/').any(|part| part == "..");
    if leads_out || mount.subpath.starts_with('/') { Err(InvalidMount::Subpath) } else { Ok(()) }
}

/// Whether the path is absolute, or may be once its placeholders are filled in.
fn is_absolute(path: &str) -> bool {
    path.starts_with('/') || path.starts_with("{{")
}

/// The path without parts that do not change where it leads; empty for the root. `..` removes the
/// part before it, which is right if that part is no symbolic link.
pub(crate) fn plain(path: &str) -> String {
    let mut parts: Vec<&str> = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    parts.join("/")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mount(kind: MountType, source: &str, target: &str) -> Mount {
        let (source, target) = (source.into(), target.into());
        Mount { r#type: kind.into(), source, target, ..Mount::default() }
    }

    fn check_mounts(mounts: &[Mount], expected: &str) {
        let got = check(mounts).err().map(|invalid| invalid.to_string());
        assert_eq!(got.unwrap_or_default(), expected, "{mounts:?}");
    }

    #[test]
    fn mounts_of_each_type_are_accepted() {
        let mut volume = mount(MountType::Volume, "data", "/data");
        volume.subpath = "a/b".into();
        let mut tmpfs = mount(MountType::Tmpfs, "", "/tmp");
        tmpfs.tmpfs_mode = Some(0o1777);
        let bind = mount(MountType::Bind, "/srv/{{.Task.Slot}}", "/srv");
        let mut templated = mount(MountType::Volume, "{{.Service.Name}}-data", "{{.Task.Name}}");
        templated.no_copy = true;
        let own = mount(MountType::Volume, "", "/own");
        check_mounts(&[volume, tmpfs, bind, templated, own], "");
    }

    #[test]
    fn a_target_is_an_absolute_path_of_its_own() {
        let tmpfs = |target| mount(MountType::Tmpfs, "", target);
        for target in ["", "tmp", "./tmp"] {
            let text = format!("invalid mount target, must be an absolute path: {target}");
            check_mounts(&[tmpfs(target)], &text);
        }
        for target in ["/", "//", "/a/.."] {
            let text = "invalid mount config for type \"tmpfs\": invalid specification: destination \
                        can't be '/'";
            check_mounts(&[tmpfs(target)], text);
        }
        check_mounts(&[tmpfs("/x"), tmpfs("/x")], "duplicate mount point: /x");
        check_mounts(&[tmpfs("/x"), tmpfs("//x/./")], "duplicate mount point: //x/./");
    }

    #[test]
    fn a_source_is_of_its_type() {
        let text = "invalid bind mount source, must be an absolute path: data";
        check_mounts(&[mount(MountType::Bind, "data", "/x")], text);
        let text = "invalid volume mount source, must not be an absolute path: /data";
        check_mounts(&[mount(MountType::Volume, "/data", "/x")], text);
        let text = "invalid tmpfs source, source must be empty";
        check_mounts(&[mount(MountType::Tmpfs, "data", "/x")], text);
        for name in ["../data", ".data", "a/b"] {
            let text = format!(
                "{name:?} includes invalid characters for a local volume name, only \
                 \"[a-zA-Z0-9][a-zA-Z0-9_.-]\" are allowed. If you intended to pass a host \
                 directory, use absolute path"
            );
            check_mounts(&[mount(MountType::Volume, name, "/x")], &text);
        }
    }

    #[test]
    fn a_plugins_volume_may_have_a_path_as_its_name() {
        let of_plugin =
            |name| Mount { driver: "s3fs".into(), ..mount(MountType::Volume, name, "/x") };
        check_mounts(&[of_plugin("bucket/logs")], "");
        assert!(matches!(check(&[of_plugin("a/../../b")]), Err(InvalidMount::VolumeName { .. })));
    }

    #[test]
    fn options_are_of_their_type() {
        let mut bind = mount(MountType::Bind, "/data", "/x");
        bind.tmpfs_size_bytes = 1;
        let text =
            "invalid mount config for type \"bind\": field TmpfsOptions must not be specified";
        check_mounts(&[bind], text);
        let mut tmpfs = mount(MountType::Tmpfs, "", "/x");
        tmpfs.no_copy = true;
        let text =
            "invalid mount config for type \"tmpfs\": field VolumeOptions must not be specified";
        check_mounts(&[tmpfs.clone()], text);
        tmpfs.no_copy = false;
        tmpfs.tmpfs_mode = Some(0o10000);
        let text = "invalid mount config for type \"tmpfs\": mode 10000 is not permission bits";
        check_mounts(&[tmpfs], text);
        let mut volume = mount(MountType::Volume, "data", "/x");
        volume.set_propagation(BindPropagation::Shared);
        let text =
            "invalid mount config for type \"volume\": field BindOptions must not be specified";
        check_mounts(&[volume], text);
    }

    #[test]
    fn a_subpath_stays_in_its_volume() {
        let with = |name, subpath: &str| Mount {
            subpath: subpath.into(),
            ..mount(MountType::Volume, name, "/x")
        };
        let text = "invalid mount config for type \"volume\": subpath must be a relative path within the \
             volume";
        check_mounts(&[with("data", "../a")], text);
        check_mounts(&[with("data", "/a")], text);
        let text = "invalid mount config for type \"volume\": must not set Subpath when using anonymous \
             volumes";
        check_mounts(&[with("", "a")], text);
    }

    #[test]
    fn numbers_of_a_newer_release_are_refused() {
        let mut newer = mount(MountType::Bind, "/a", "/b");
        newer.propagation = Some(9);
        check_mounts(&[newer.clone()], "invalid MountPropagation: \"9\"");
        newer.r#type = 9;
        check_mounts(&[newer], "invalid MountType: \"9\"");
    }
}
