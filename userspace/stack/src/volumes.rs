//! Mounts of a service: `data:/var/lib/data:ro`, `./conf:/etc/conf`, and the long form.
//!
//! Source: `docker/cli`, internal/volumespec and cli/compose/convert/volume.go.

use std::path::{Component, Path, PathBuf};

use shoal_api::{BindPropagation, Mount, MountType, Words as _};

use crate::at::{Error, Note};
use crate::fields::Fields;
use crate::node::{Map, Node};
use crate::objects;
use crate::units;

/// A key that is often indented one level too far, where Docker ignores it.
const MISPLACED: &[(&str, &str)] = &[("read_only", "move it up one level, beside `target`")];

/// Options that a tmpfs can do without: it is no less restricted then.
const TMPFS_IGNORED: [&str; 7] =
    ["atime", "dev", "noatime", "nodiratime", "relatime", "strictatime", "suid"];

/// The short form as the long one.
///
/// # Errors
/// One sentence about what is wrong.
pub(crate) fn long(node: &Node, text: &str) -> Result<Node, String> {
    let parts: Vec<&str> = text.split(':').collect();
    let (source, target, options) = match parts[..] {
        [target] => ("", target, ""),
        [source, target] => (source, target, ""),
        [source, target, options] => (source, target, options),
        _ => return Err(format!("'{text}' has too many colons: use SOURCE:TARGET:OPTIONS")),
    };
    if target.is_empty() || (source.is_empty() && parts.len() > 1) {
        return Err(format!("'{text}' has an empty colon-separated field"));
    }
    let is_bind = source.starts_with(['/', '.', '~']);
    let (mut read_only, mut no_copy, mut propagation) = ("", "", "");
    for option in options.split(',').filter(|option| !option.is_empty()) {
        match option {
            "ro" => read_only = "true",
            "rw" => read_only = "",
            "nocopy" => no_copy = "true",
            // They mean something with SELinux, or on other systems' disks.
            "z" | "Z" | "cached" | "delegated" | "consistent" => {}
            option if BindPropagation::WORDS.iter().any(|(word, _)| *word == option) => {
                propagation = option;
            }
            // Docker ignores it, and a misspelled `ro` would leave the mount writable.
            _ => return Err(format!("{option:?} is not a mount option: use ro, rw or nocopy")),
        }
    }
    let mut long = Node::map(
        &node.at,
        [
            ("type", if is_bind { "bind" } else { "volume" }.to_owned()),
            ("source", source.to_owned()),
            ("target", target.to_owned()),
            ("read_only", read_only.to_owned()),
        ],
    );
    if let crate::node::Value::Map(map) = &mut long.value {
        let mut put = |key: &str, option: &str, value: &str| {
            if !value.is_empty() {
                let options = Node::map(&node.at, [(option, value.to_owned())]);
                map.insert(key.to_owned(), options);
            }
        };
        put("volume", "nocopy", no_copy);
        put("bind", "propagation", propagation);
    }
    Ok(long)
}

/// Where a bind's source is on the nodes: relative ones begin in the directory of the file.
pub(crate) fn source(source: &str, directory: &Path, home: Option<String>) -> String {
    let path = match (source.strip_prefix('~'), home) {
        (Some(rest), Some(home)) if rest.is_empty() || rest.starts_with('/') => {
            PathBuf::from(format!("{home}{rest}"))
        }
        _ => directory.join(source),
    };
    clean(&path).display().to_string()
}

/// Without the parts that lead nowhere else.
pub(crate) fn clean(path: &Path) -> PathBuf {
    let mut clean = PathBuf::new();
    for part in path.components() {
        match part {
            Component::CurDir => {}
            Component::ParentDir if clean.file_name().is_some() => {
                clean.pop();
            }
            part => clean.push(part),
        }
    }
    clean
}

/// Reads the long form.
///
/// * `volumes` - of the stack, by the names that they have in the files.
pub(crate) fn mount(
    node: &Node,
    what: &str,
    stack: &str,
    volumes: &Map,
    notes: &mut Vec<Note>,
) -> Result<Mount, Error> {
    let what = format!("{what}: volumes");
    let mut fields = Fields::of(node, &what)?;
    node.require_variables(&what, &["source", "target", "volume.subpath"])?;
    let kind = fields.word("type", MountType::WORDS)?.unwrap_or(MountType::Volume);
    let source = fields.text("source")?.unwrap_or_default();
    let target = fields.text("target")?.unwrap_or_default();
    if target.is_empty() {
        return Err(node.at.error(format!("{what}: 'target' is missing")));
    }
    let mut mount = Mount {
        r#type: kind.into(),
        target: target.to_owned(),
        read_only: fields.truth("read_only")?.unwrap_or_default(),
        ..Mount::default()
    };
    // Of other systems' disks.
    fields.text("consistency")?;
    if let Some(mut bind) = fields.part("bind")? {
        mount.propagation = bind.word("propagation", BindPropagation::WORDS)?.map(Into::into);
        let recursive = [("enabled", false), ("disabled", true)];
        mount.non_recursive = bind.word("recursive", &recursive)?.unwrap_or_default();
        bind.ignore(&[("create_host_path", "the directory must exist on the task's node")], notes);
        bind.text("selinux")?;
        bind.refuse(MISPLACED)?;
        bind.end_with_notes(notes)?;
    }
    if let Some(mut volume) = fields.part("volume")? {
        mount.no_copy = volume.truth("nocopy")?.unwrap_or_default();
        mount.subpath = volume.text("subpath")?.unwrap_or_default().to_owned();
        volume.refuse(MISPLACED)?;
        volume.end_with_notes(notes)?;
    }
    if let Some(mut tmpfs) = fields.part("tmpfs")? {
        mount.tmpfs_size_bytes = tmpfs.bytes("size")?.unwrap_or_default();
        mount.tmpfs_mode = tmpfs.read("mode", units::mode)?;
        for option in tmpfs.items("options") {
            let set = mount.set_tmpfs_option(option.as_text().unwrap_or_default());
            set.map_err(|why| tmpfs.fault("options", option, why))?;
        }
        tmpfs.end_with_notes(notes)?;
    }
    fields.end()?;
    source.clone_into(&mut mount.source);
    if kind == MountType::Volume && !source.is_empty() {
        let Some(volume) = volumes.get(source) else {
            return Err(node.at.error(format!(
                "{what}: undefined volume '{source}': add it to the top-level `volumes`, or begin \
                 the path of a directory with ./ or /"
            )));
        };
        objects::volume(stack, source, volume, &mut mount, notes)?;
    }
    Ok(mount)
}

/// `/run`, or `/run:size=64m,mode=1770`, and the options that the mount does without.
///
/// # Errors
/// One sentence about what is wrong.
pub(crate) fn tmpfs(text: &str) -> Result<(Mount, Vec<&str>), String> {
    let (target, options) = text.split_once(':').unwrap_or((text, ""));
    if !target.starts_with('/') {
        return Err("the path must be absolute".to_owned());
    }
    let mut mount =
        Mount { r#type: MountType::Tmpfs.into(), target: target.to_owned(), ..Mount::default() };
    let mut ignored = Vec::new();
    for option in options.split(',').filter(|option| !option.is_empty()) {
        match option.split_once('=') {
            Some(("size", size)) => mount.tmpfs_size_bytes = units::bytes(size)?,
            Some(("mode", mode)) => mount.tmpfs_mode = Some(units::mode(&format!("0{mode}"))?),
            None if option == "ro" => mount.read_only = true,
            // What every tmpfs of a task has.
            None if matches!(option, "defaults" | "rw" | "nosuid" | "nodev") => {}
            None if TMPFS_IGNORED.contains(&option) => ignored.push(option),
            _ => mount.set_tmpfs_option(option)?,
        }
    }
    Ok((mount, ignored))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::at::At;

    fn short(text: &str) -> Result<String, String> {
        let node = Node::text(&At::new(&Arc::from("f"), 1), text);
        long(&node, text).map(|node| crate::print::yaml(&node).replace('\n', "|"))
    }

    #[test]
    fn the_short_form_names_a_volume_or_a_directory() {
        for (text, expected) in [
            ("data:/var", "source: data|target: /var|type: volume|"),
            ("data:/var:ro", "read_only: \"true\"|source: data|target: /var|type: volume|"),
            ("/var", "target: /var|type: volume|"),
            ("./a:/b:rw,z", "source: \"./a\"|target: /b|type: bind|"),
            ("/a:/b:rslave", "bind:|  propagation: rslave|source: /a|target: /b|type: bind|"),
            ("a:/b:nocopy", "source: a|target: /b|type: volume|volume:|  nocopy: \"true\"|"),
        ] {
            assert_eq!(short(text), Ok(expected.to_owned()), "{text}");
        }
        for text in ["", ":/a", "a:", "C:\\a:/b:ro:z"] {
            assert!(short(text).is_err(), "{text}");
        }
    }

    #[test]
    fn relative_directories_begin_beside_the_file() {
        let from = |text: &str| source(text, Path::new("/srv/shop"), Some("/root".into()));
        assert_eq!(from("./conf/../a"), "/srv/shop/a");
        assert_eq!(from(".."), "/srv");
        assert_eq!(
            (from("~/x"), from("~"), from("/x/.")),
            ("/root/x".into(), "/root".into(), "/x".into())
        );
    }

    #[test]
    fn a_tmpfs_has_a_size_and_bits() {
        let (mount, _) = tmpfs("/run:size=64m,mode=1770,noexec").unwrap();
        assert_eq!((mount.tmpfs_size_bytes, mount.tmpfs_mode), (64 << 20, Some(0o1770)));
        let (owned, ignored) = tmpfs("/run:gid=8,exec,uid=9,noatime").unwrap();
        assert_eq!(owned.tmpfs_options(), ["exec", "uid=9", "gid=8"]);
        assert_eq!(ignored, ["noatime"]);
        assert!(tmpfs("/run:colour=red").is_err() && tmpfs("/run:size=x").is_err());
    }
}
