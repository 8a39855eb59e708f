//! Checks secrets and configs, and the references to them in a service.
//!
//! Source: `SwarmKit`, manager/controlapi/{common,secret,config,service}.go, for texts and limits.

use prost::Message;

use super::common::size;
use super::error::Invalid;
use super::error::InvalidFile;
use super::mounts::{InvalidMount, plain};
use super::{container::InvalidContainer, task::InvalidTask};
use crate::{BindPropagation, ContainerSpec, FileKind, FileSpec, Mount};

/// Longest name, in bytes.
const NAME_MAX: usize = 64;
/// The only template driver.
const TEMPLATE_DRIVER: &str = "golang";
/// All permission bits, with set-user-ID and the like, which mean nothing for such a file.
const MODE_MAX: u32 = 0o7777;

/// Checks the spec of a secret or config.
///
/// # Errors
/// The first rule that the spec breaks.
pub fn file_spec(kind: FileKind, spec: &FileSpec) -> Result<(), Invalid> {
    let inner = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    let edge = |c: Option<char>| c.is_some_and(|c| c.is_ascii_alphanumeric());
    let (name, what) = (&spec.name, kind.word());
    if name.is_empty() {
        return Err(InvalidFile::NoName.into());
    }
    let ends = edge(name.chars().next()) && edge(name.chars().last());
    if name.len() > NAME_MAX || !ends || !name.chars().all(inner) {
        return Err(InvalidFile::Name.into());
    }
    let bytes = kind.too_large();
    if spec.data.is_empty() || spec.data.len() >= bytes {
        return Err(InvalidFile::Data { what, bytes }.into());
    }
    size(what, spec.encoded_len() - spec.data.len())?;
    if spec.labels.keys().any(String::is_empty) {
        return Err(Invalid::Label);
    }
    let driver = &spec.template_driver;
    if !driver.is_empty() && driver != TEMPLATE_DRIVER {
        return Err(InvalidFile::TemplateDriver { driver: driver.clone() }.into());
    }
    Ok(())
}

/// Checks a container's references to secrets and configs. No two files may have the same target.
pub(super) fn references(container: &ContainerSpec) -> Result<(), Invalid> {
    let holds = |one: &str, other: &str| {
        other.strip_prefix(one).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    let mut places: Vec<(FileKind, &str, String)> = Vec::new();
    for (kind, reference) in container.files() {
        let what = kind.word();
        if reference.id.is_empty() || reference.name.is_empty() {
            return Err(InvalidFile::Reference { what }.into());
        }
        let path = reference.path(kind);
        let target = &reference.target;
        if target.is_empty() || path == "/" || target.contains('\0') {
            return Err(InvalidFile::Target { what }.into());
        }
        if let Some(mode) = reference.mode.filter(|mode| *mode > MODE_MAX) {
            return Err(InvalidFile::Mode { what, mode }.into());
        }
        let clash = places.iter().find(|(_, _, at)| holds(at, &path) || holds(&path, at));
        if let Some((other, name, _)) = clash {
            return Err(InvalidFile::Conflict {
                what: if *other == kind { what } else { "secret and config" },
                one: (*name).to_owned(),
                other: reference.name.clone(),
                target: target.clone(),
            }
            .into());
        }
        places.push((kind, &reference.name, path));
    }
    let is_shared = |mount: &&Mount| {
        matches!(mount.propagation(), BindPropagation::Shared | BindPropagation::Rshared)
    };
    for mount in container.mounts.iter().filter(is_shared) {
        let at = format!("/{}", plain(&mount.target));
        if let Some((kind, name, _)) = places.iter().find(|(_, _, path)| holds(&at, path)) {
            let (name, target) = ((*name).to_owned(), mount.target.clone());
            return Err(InvalidFile::Shared { what: kind.word(), name, target }.into());
        }
    }
    let covered = |target: &str| places.iter().any(|(_, _, path)| path[1..] == plain(target));
    match container.mounts.iter().find(|mount| covered(&mount.target)) {
        Some(mount) => {
            let duplicate = InvalidMount::Duplicate { target: mount.target.clone() };
            Err(InvalidTask::from(InvalidContainer::from(duplicate)).into())
        }
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::FileReference;

    fn check(edit: impl FnOnce(&mut FileSpec), expected: &str) {
        let mut spec = FileSpec { name: "key".into(), data: "x".into(), ..FileSpec::default() };
        edit(&mut spec);
        let got = file_spec(FileKind::Secret, &spec).err().map(|invalid| invalid.to_string());
        assert_eq!(got.unwrap_or_default(), expected, "{spec:?}");
    }

    #[test]
    fn names_sizes_and_labels_are_dockers() {
        check(|_| {}, "");
        check(|spec| spec.name = "a.B_c-9".into(), "");
        check(|spec| spec.name = "a".repeat(64), "");
        check(|spec| spec.name.clear(), "name must be provided");
        let name = "invalid name, only 64 [a-zA-Z0-9-_.] characters allowed, and the start and end \
                    character must be [a-zA-Z0-9]";
        for bad in ["-a", "a.", "a b", "é", &"a".repeat(65)] {
            check(|spec| spec.name = bad.into(), name);
        }
        let data = "secret data must be larger than 0 and less than 512000 bytes";
        check(|spec| spec.data.clear(), data);
        check(|spec| spec.data = vec![b'x'; 511_999].into(), "");
        check(|spec| spec.data = vec![b'x'; 512_000].into(), data);
        check(|spec| drop(spec.labels.insert("".into(), "".into())), "labels must have a name");
        check(|spec| spec.template_driver = "golang".into(), "");
        check(
            |spec| spec.template_driver = "jinja".into(),
            "unrecognized template type \"jinja\": use golang",
        );
        let config =
            FileSpec { name: "c".into(), data: vec![0; 1_024_000].into(), ..<_>::default() };
        let error = file_spec(FileKind::Config, &config).unwrap_err().to_string();
        assert_eq!(error, "config data must be larger than 0 and less than 1024000 bytes");
    }

    fn refer(name: &str, target: &str) -> FileReference {
        let (id, name, target) = ("id".into(), name.into(), target.into());
        FileReference { id, name, target, ..FileReference::default() }
    }

    fn check_references(secrets: &[FileReference], configs: &[FileReference], expected: &str) {
        let mounts = vec![Mount { target: "/data/".into(), ..Mount::default() }];
        let (secrets, configs) = (secrets.to_vec(), configs.to_vec());
        let container = ContainerSpec { secrets, configs, mounts, ..ContainerSpec::default() };
        let got = references(&container).err().map(|invalid| invalid.to_string());
        assert_eq!(got.unwrap_or_default(), expected, "{container:?}");
    }

    #[test]
    fn every_file_has_a_place_of_its_own() {
        check_references(&[refer("a", "f"), refer("a", "g")], &[refer("c", "f")], "");
        check_references(
            &[refer("a", "f"), refer("b", "./f")],
            &[],
            "secret references 'a' and 'b' have a conflicting target: './f'",
        );
        check_references(
            &[],
            &[refer("a", "f"), refer("b", "f/g")],
            "config references 'a' and 'b' have a conflicting target: 'f/g'",
        );
        check_references(
            &[refer("a", "f")],
            &[refer("b", "/run/secrets/f")],
            "secret and config references 'a' and 'b' have a conflicting target: '/run/secrets/f'",
        );
        let duplicate = "ContainerSpec: duplicate mount point: /data/";
        check_references(&[], &[refer("a", "data")], duplicate);
    }

    #[test]
    fn a_file_lies_in_no_mount_that_the_host_shares() {
        let check = |propagation: BindPropagation, target: &str, expected: &str| {
            let mut mount = Mount { target: "/srv/".into(), ..Mount::default() };
            mount.set_propagation(propagation);
            let secrets = vec![refer("a", target)];
            let container = ContainerSpec { secrets, mounts: vec![mount], ..<_>::default() };
            let got = references(&container).err().map(|invalid| invalid.to_string());
            assert_eq!(got.unwrap_or_default(), expected, "{container:?}");
        };
        let shared = "secret 'a' cannot be in /srv/: that mount is shared with the host";
        check(BindPropagation::Rshared, "/srv/key", shared);
        check(BindPropagation::Shared, "/srv/b/key", shared);
        check(BindPropagation::Rshared, "/srvs/key", "");
        check(BindPropagation::Rslave, "/srv/key", "");
    }

    #[test]
    fn a_reference_names_its_file_and_a_place_for_it() {
        let nameless = FileReference { id: String::new(), ..refer("a", "f") };
        check_references(&[nameless], &[], "malformed secret reference");
        let target = "malformed file config reference, invalid target file name provided";
        for bad in ["", "/", "a/..", "a\0"] {
            check_references(&[], &[refer("a", bad)], target);
        }
        let mode = FileReference { mode: Some(0o10_000), ..refer("a", "f") };
        let text = "malformed file secret reference, mode 10000 is not permission bits";
        check_references(&[mode], &[], text);
    }
}
