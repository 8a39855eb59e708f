//! Container Device Interface: what a name such as `nvidia.com/gpu=0` adds to a container.
//!
//! Vendors' tools write the specs, in JSON or YAML. This file finds a device in them; applying its
//! edits is the runtime's job.
//!
//! Source: cncf-tags/container-device-interface, SPEC.md.

use std::fs;
use std::path::{Path, PathBuf};

use serde::Deserialize;
use serde_json::Value;

use crate::ExecutorError;

/// Where specs are; a later directory has priority.
pub(crate) const DIRECTORIES: [&str; 2] = ["/etc/cdi", "/var/run/cdi"];

/// Changes to a container.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Edits {
    pub(crate) env: Vec<String>,
    pub(crate) device_nodes: Vec<DeviceNode>,
    pub(crate) mounts: Vec<Mount>,
    pub(crate) additional_gids: Vec<String>,
    pub(crate) hooks: Vec<Value>,
    pub(crate) net_devices: Vec<Value>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct DeviceNode {
    pub(crate) path: PathBuf,
    pub(crate) host_path: Option<PathBuf>,
    #[serde(default)]
    pub(crate) permissions: String,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Mount {
    pub(crate) host_path: PathBuf,
    pub(crate) container_path: PathBuf,
    #[serde(default)]
    pub(crate) options: Vec<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Spec {
    kind: String,
    devices: Vec<Device>,
    #[serde(default)]
    container_edits: Edits,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Device {
    name: String,
    #[serde(default)]
    container_edits: Edits,
}

/// The edits of a device: those of its kind, then its own.
pub(crate) fn find(
    name: &str,
    directories: &[impl AsRef<Path>],
) -> Result<[Edits; 2], ExecutorError> {
    let (kind, wanted) = name.split_once('=').unwrap_or((name, ""));
    let files = directories.iter().rev().flat_map(|it| fs::read_dir(it).into_iter().flatten());
    let is_spec = |path: &PathBuf| path.extension().is_some_and(|it| it == "json" || it == "yaml");
    let mut unreadable = String::new();
    for path in files.flatten().map(|file| file.path()).filter(is_spec) {
        match read(&path) {
            Ok(spec) if spec.kind == kind => {
                if let Some(device) = spec.devices.into_iter().find(|it| it.name == wanted) {
                    return Ok([spec.container_edits, device.container_edits]);
                }
            }
            Ok(_) => {}
            Err(error) => unreadable = format!(" ({} cannot be read: {error})", path.display()),
        }
    }
    let places = DIRECTORIES.join(" or ");
    Err(ExecutorError(format!("device {name}: no CDI spec in {places} defines it{unreadable}")))
}

fn read(path: &Path) -> Result<Spec, Box<dyn std::error::Error>> {
    // Numbers stay text, since a device may be named 0.
    let spec = shoal_stack::yaml_to_json(&path.to_string_lossy(), &fs::read(path)?)?;
    Ok(serde_json::from_value(spec)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_device_is_found_in_yaml_and_json_and_the_later_directory_wins() {
        let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let yaml = "---\ncdiVersion: 0.5.0\nkind: example.com/gpu\ncontainerEdits:\n  env: [ALL=1]\n\
                    devices:\n- name: 0\n  containerEdits:\n    additionalGids: [44]\n    \
                    deviceNodes:\n    - {path: /dev/gpu0, major: 195}\n- name: b\n";
        let json = r#"{"kind": "example.com/gpu", "containerEdits": null,
            "devices": [{"name": "b", "containerEdits": {"env": ["B=1"]}}]}"#;
        fs::write(dirs[0].path().join("a.yaml"), yaml).unwrap();
        fs::write(dirs[0].path().join("broken.json"), "{").unwrap();
        fs::write(dirs[1].path().join("b.json"), json).unwrap();
        let [all, own] = find("example.com/gpu=0", &dirs).unwrap();
        assert_eq!((all.env, own.additional_gids), (vec!["ALL=1".into()], vec!["44".into()]));
        assert_eq!(own.device_nodes[0].path, Path::new("/dev/gpu0"));
        assert_eq!(find("example.com/gpu=b", &dirs).unwrap()[1].env, ["B=1"]);
        let missing = find("example.com/gpu=c", &dirs).unwrap_err().0;
        assert!(missing.contains("defines it") && missing.contains("broken.json"), "{missing}");
    }
}
