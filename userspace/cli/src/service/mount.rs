//! `--mount type=bind,source=/srv,target=/data,readonly`: what a task sees of the host (S16).
//!
//! Source: docker/cli, opts/mount.go, for the keys and the words of what is refused.

use std::collections::BTreeMap;

use shoal_api::{BindPropagation, Mount, MountType, Words as _};

use crate::parse;

/// Reads one `--mount`.
///
/// # Errors
/// One sentence that says which part is wrong.
pub fn mount(text: &str) -> Result<Mount, String> {
    let text = text.trim();
    if text.is_empty() {
        return Err("value is empty".to_owned());
    }
    let mut mount = Mount { r#type: MountType::Volume.into(), ..Mount::default() };
    // Options of which type were given.
    let mut given: Vec<&'static str> = Vec::new();
    for field in fields(text)? {
        set(&mut mount, &field, &mut given)?;
    }
    let word = mount.r#type().word();
    match given.iter().find(|&&options| options != word) {
        Some(options) => Err(format!("cannot mix '{options}-*' options with mount type '{word}'")),
        None if mount.target.is_empty() => Err("target is required".to_owned()),
        None => Ok(mount),
    }
}

fn set(mount: &mut Mount, field: &str, given: &mut Vec<&'static str>) -> Result<(), String> {
    let (key, value) = match field.split_once('=') {
        Some((key, value)) => (key, Some(value)),
        None => (field, None),
    };
    if key.trim() != key {
        let key = key.trim();
        return Err(format!(
            "invalid option '{key}' in '{field}': option should not have whitespace"
        ));
    }
    if let Some(value) = value {
        if value.trim().is_empty() {
            return Err(format!("invalid value for '{key}': value is empty"));
        }
        if value.trim() != value {
            return Err(format!(
                "invalid value for '{key}' in '{field}': value should not have whitespace"
            ));
        }
    }
    let key = key.to_ascii_lowercase();
    let is_truth = matches!(
        key.as_str(),
        "readonly" | "ro" | "volume-nocopy" | "bind-nonrecursive" | "tmpfs-exec"
    );
    let Some(value) = value.or_else(|| is_truth.then_some("true")) else {
        return Err(format!("invalid field '{field}' must be a key=value pair"));
    };
    let truth = || match value {
        "1" | "true" => Ok(true),
        "0" | "false" => Ok(false),
        _ => Err(format!(
            "invalid value for '{key}': invalid boolean value ({value:?}): must be one of \
             \"true\", \"1\", \"false\", or \"0\" (default \"true\")"
        )),
    };
    let bad = || format!("invalid value for {key}: {value}");
    match key.as_str() {
        "type" => mount.r#type = kind(value)?.into(),
        "source" | "src" => mount.source = absolute(value),
        "target" | "dst" | "destination" => mount.target = value.to_owned(),
        "readonly" | "ro" => mount.read_only = truth()?,
        "consistency" => match value.to_ascii_lowercase().as_str() {
            // They mean something on hosts whose disk is another machine's.
            "default" | "consistent" | "cached" | "delegated" => {}
            _ => return Err(bad()),
        },
        "bind-propagation" => {
            mount.set_propagation(BindPropagation::from_word(value).ok_or_else(bad)?);
        }
        "bind-nonrecursive" => mount.non_recursive = truth()?,
        "bind-recursive" => match value {
            "enabled" => {}
            "disabled" => mount.non_recursive = true,
            "writable" => eprintln!("WARNING: {key}={value} has no effect on a service."),
            "readonly" => {
                return Err(format!(
                    "{key}={value} is not supported, and a Docker Engine may leave submounts \
                     writable: use {key}=disabled, and mount each submount read-only"
                ));
            }
            _ => {
                return Err(format!("{} (must be \"enabled\" or \"disabled\")", bad()));
            }
        },
        "volume-nocopy" => mount.no_copy = truth()?,
        "volume-subpath" => mount.subpath = value.to_owned(),
        "volume-driver" => mount.driver = value.to_owned(),
        "volume-label" => put(&mut mount.labels, value),
        "volume-opt" => put(&mut mount.driver_options, value),
        "tmpfs-size" => mount.tmpfs_size_bytes = parse::bytes(value).map_err(|_| bad())?,
        "tmpfs-exec" => mount.tmpfs_exec = truth()?,
        "tmpfs-uid" => mount.tmpfs_uid = value.parse().map_err(|_| bad())?,
        "tmpfs-gid" => mount.tmpfs_gid = value.parse().map_err(|_| bad())?,
        "tmpfs-mode" => {
            let mode = u32::from_str_radix(value, 8).ok().filter(|mode| *mode <= 0o7777);
            mount.tmpfs_mode = Some(mode.ok_or_else(bad)?);
        }
        _ => return Err(format!("unknown option '{key}' in '{field}'")),
    }
    given.extend(
        ["bind", "volume", "tmpfs"]
            .into_iter()
            .filter(|of| key.strip_prefix(of).is_some_and(|rest| rest.starts_with('-'))),
    );
    Ok(())
}

fn kind(word: &str) -> Result<MountType, String> {
    MountType::from_word(word).ok_or_else(|| match word.to_ascii_lowercase().as_str() {
        other @ ("npipe" | "cluster" | "image") => {
            format!("mount type {other} is not supported: use bind, volume or tmpfs")
        }
        other => format!("invalid mount type '{other}': use bind, volume or tmpfs"),
    })
}

/// `./data` is a directory of where the command is typed.
fn absolute(source: &str) -> String {
    if !source.starts_with('.') {
        return source.to_owned();
    }
    let absolute = std::path::absolute(source).ok();
    absolute.map_or_else(|| source.to_owned(), |path| path.display().to_string())
}

fn put(map: &mut BTreeMap<String, String>, pair: &str) {
    let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
    if !key.is_empty() {
        map.insert(key.to_owned(), value.to_owned());
    }
}

/// The fields of one line of CSV: `"a,b",c` is `a,b` and `c`, and `""` within quotes is a quote.
fn fields(text: &str) -> Result<Vec<String>, String> {
    let mut fields = vec![String::new()];
    let mut chars = text.chars().peekable();
    let mut quoted = false;
    while let Some(c) = chars.next() {
        let field = fields.last_mut().expect("there is a first one");
        match c {
            '"' if quoted && chars.peek() == Some(&'"') => field.extend(chars.next()),
            '"' if quoted => {
                quoted = false;
                if !matches!(chars.peek(), None | Some(',')) {
                    return Err(format!("extraneous or missing \" in quoted field of {text:?}"));
                }
            }
            '"' if field.is_empty() => quoted = true,
            '"' => return Err(format!("bare \" in non-quoted field of {text:?}")),
            ',' if !quoted => fields.push(String::new()),
            c => field.push(c),
        }
    }
    if quoted {
        return Err(format!("extraneous or missing \" in quoted field of {text:?}"));
    }
    Ok(fields)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(text: &str, expected: &str) {
        assert_eq!(mount(text), Err(expected.to_owned()), "{text}");
    }

    #[test]
    fn a_bind_mount_has_its_options() {
        let bind = mount(
            "type=bind,src=/srv,dst=/data,ro,bind-propagation=rslave,bind-recursive=disabled",
        );
        let expected = Mount {
            r#type: MountType::Bind.into(),
            source: "/srv".into(),
            target: "/data".into(),
            read_only: true,
            propagation: Some(BindPropagation::Rslave.into()),
            non_recursive: true,
            ..Mount::default()
        };
        assert_eq!(bind, Ok(expected));
        let here = mount("type=bind,source=./x,target=/x").unwrap().source;
        assert!(here.starts_with('/') && here.ends_with("/x"), "{here}");
    }

    #[test]
    fn read_only_submounts_are_not_promised() {
        let error = mount("type=bind,src=/srv,dst=/data,ro,bind-recursive=readonly").unwrap_err();
        assert!(error.contains("may leave submounts writable"), "{error}");
    }

    #[test]
    fn a_volume_is_what_has_no_type() {
        let volume = mount(
            "source=data,target=/data,volume-driver=local,\"volume-opt=o=addr=10.0.0.1,rw\",\
             volume-opt=type=nfs,volume-label=a=b,volume-nocopy,volume-subpath=sub,readonly=false",
        );
        let volume = volume.unwrap();
        assert_eq!((volume.r#type(), volume.source.as_str()), (MountType::Volume, "data"));
        assert_eq!(volume.driver_options["o"], "addr=10.0.0.1,rw");
        assert_eq!(volume.driver_options["type"], "nfs");
        assert_eq!((volume.labels["a"].as_str(), volume.subpath.as_str()), ("b", "sub"));
        assert!(volume.no_copy && !volume.read_only);
    }

    #[test]
    fn a_tmpfs_has_a_size_and_bits() {
        let tmpfs = mount("type=tmpfs,target=/tmp,tmpfs-size=64m,tmpfs-mode=1770").unwrap();
        assert_eq!((tmpfs.tmpfs_size_bytes, tmpfs.tmpfs_mode), (64 << 20, Some(0o1770)));
        let owned = mount("type=tmpfs,target=/tmp,tmpfs-exec,tmpfs-uid=9,tmpfs-gid=8").unwrap();
        assert_eq!(owned.tmpfs_options(), ["exec", "uid=9", "gid=8"]);
    }

    #[test]
    fn a_malformed_mount_gives_one_sentence() {
        refused("", "value is empty");
        refused("bind", "invalid field 'bind' must be a key=value pair");
        refused("type=disk", "invalid mount type 'disk': use bind, volume or tmpfs");
        refused("type=npipe", "mount type npipe is not supported: use bind, volume or tmpfs");
        refused("type=bind,source=/srv", "target is required");
        refused("source=", "invalid value for 'source': value is empty");
        refused("colour=red", "unknown option 'colour' in 'colour=red'");
        refused(
            "type=bind, source=/x",
            "invalid option 'source' in ' source=/x': option should not have whitespace",
        );
        refused(
            "type=tmpfs,target=/x,bind-propagation=shared",
            "cannot mix 'bind-*' options with mount type 'tmpfs'",
        );
        refused("type=tmpfs,target=/x,tmpfs-size=big", "invalid value for tmpfs-size: big");
        refused("type=tmpfs,target=/x,tmpfs-mode=9", "invalid value for tmpfs-mode: 9");
        refused(
            "ro=maybe",
            "invalid value for 'ro': invalid boolean value (\"maybe\"): must be one of \"true\", \
             \"1\", \"false\", or \"0\" (default \"true\")",
        );
        refused("\"a", "extraneous or missing \" in quoted field of \"\\\"a\"");
    }
}
