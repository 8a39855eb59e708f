//! Devices of a task: from its spec to nodes, mounts, variables and groups for the shim.

use std::path::Path;

use shoal_api::Device;
use shoal_shim::protocol::{self, Propagation, Source};

use crate::ExecutorError;
use crate::container::{cdi, devices};

/// What a device adds to the shim's configuration.
#[derive(Debug, Default)]
pub(super) struct Additions {
    nodes: Vec<protocol::Device>,
    mounts: Vec<protocol::Mount>,
    env: Vec<String>,
    groups: Vec<String>,
}

/// Finds a device on this host.
pub(super) fn resolve(device: &Device) -> Result<Additions, ExecutorError> {
    resolve_in(device, &cdi::DIRECTORIES)
}

fn resolve_in(device: &Device, specs: &[impl AsRef<Path>]) -> Result<Additions, ExecutorError> {
    let needs_engine = |what: &str| {
        ExecutorError(format!("device {}: {what} a node with a Docker Engine", device.source))
    };
    // Without a device cgroup, whoever has a node can both read and write it.
    let nodes = |source: &Path, target: &Path, permissions: &str| {
        let is_full = permissions.contains('r') && permissions.contains('w');
        if !permissions.is_empty() && !is_full {
            return Err(needs_engine("permissions other than rw need"));
        }
        devices::nodes(source, target)
    };
    let mut added = Additions::default();
    if !device.is_cdi() {
        let target = device.path().as_ref();
        added.nodes = nodes(device.source.as_ref(), target, &device.permissions)?;
        return Ok(added);
    }
    for edits in cdi::find(&device.source, specs)? {
        if !edits.hooks.is_empty() || !edits.net_devices.is_empty() {
            return Err(needs_engine("a CDI spec with hooks or network devices needs"));
        }
        for node in &edits.device_nodes {
            let source = node.host_path.as_ref().unwrap_or(&node.path);
            added.nodes.extend(nodes(source, &node.path, &node.permissions)?);
        }
        added.mounts.extend(edits.mounts.into_iter().map(|mount| {
            let has = |option: &str| mount.options.iter().any(|given| given == option);
            let (read_only, recursive) = (has("ro"), has("rbind"));
            let (path, propagation) = (mount.host_path, Propagation::Private);
            let source = Source::Bind { path, recursive, propagation };
            protocol::Mount { target: mount.container_path, read_only, source }
        }));
        added.env.extend(edits.env);
        added.groups.extend(edits.additional_gids);
    }
    Ok(added)
}

impl Additions {
    /// Adds what the configuration does not have yet: the devices of one kind share much.
    pub(super) fn add_to(self, config: &mut protocol::Config) {
        fn merge<T>(all: &mut Vec<T>, new: Vec<T>, same: impl Fn(&T, &T) -> bool) {
            for item in new {
                if !all.iter().any(|old| same(old, &item)) {
                    all.push(item);
                }
            }
        }
        merge(&mut config.devices, self.nodes, |a, b| a.target == b.target);
        merge(&mut config.mounts, self.mounts, |a, b| a.target == b.target);
        merge(&mut config.groups, self.groups, |a, b| a == b);
        for entry in self.env {
            config.env.retain(|old| old.split('=').next() != entry.split('=').next());
            config.env.push(entry);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cdi_edits_are_applied_once_and_what_cannot_be_enforced_is_refused() {
        let dir = [tempfile::tempdir().unwrap()];
        let spec = r#"{"kind": "a.b/c",
            "containerEdits": {"env": ["A=new"],
                "mounts": [{"hostPath": "/usr", "containerPath": "/opt", "options": ["ro"]}]},
            "devices": [
                {"name": "x", "containerEdits":
                    {"deviceNodes": [{"path": "/dev/x", "hostPath": "/dev/null"}]}},
                {"name": "y", "containerEdits": {"deviceNodes": [{"path": "/dev/zero"}]}},
                {"name": "hooked", "containerEdits": {"hooks": [{"path": "/bin/true"}]}}]}"#;
        std::fs::write(dir[0].path().join("c.json"), spec).unwrap();
        let find = |source: &str, permissions: &str| {
            let (source, permissions) = (source.into(), permissions.into());
            resolve_in(&Device { source, permissions, ..Device::default() }, &dir)
        };
        let mut config = protocol::Config { env: vec!["A=old".into()], ..Default::default() };
        for name in ["a.b/c=x", "a.b/c=y"] {
            find(name, "").unwrap().add_to(&mut config);
        }
        let targets: Vec<_> = config.devices.iter().map(|it| it.target.as_os_str()).collect();
        assert_eq!(targets, ["/dev/x", "/dev/zero"]);
        assert_eq!((config.env, config.mounts.len()), (vec!["A=new".into()], 1));
        assert!(config.mounts[0].read_only);
        assert!(find("a.b/c=hooked", "").unwrap_err().0.contains("with hooks"));
        assert!(find("/dev/null", "r").unwrap_err().0.contains("other than rw"));
        assert!(find("/dev/null", "rw").is_ok());
    }
}
