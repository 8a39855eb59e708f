//! One writer: which volumes a task and its replacement must not write to at the same time.
//!
//! The managers choose the order of an update by the service's spec. A node knows only its tasks,
//! so it goes by the volumes that they are bound to.

use std::collections::BTreeSet;

use crate::template::{self, NodeFacts};
use crate::{Mount, MountType, ServiceSpec, Task, TaskSpec};

/// Reads the value of `--volume-overlap`.
///
/// # Errors
/// Another word.
pub fn overlap(word: &str) -> Result<bool, String> {
    match word {
        "allow" => Ok(true),
        "deny" => Ok(false),
        _ => Err("use allow or deny".to_owned()),
    }
}

impl Mount {
    fn is_named_after(&self, field: &str) -> bool {
        self.source.contains("{{") && self.source.contains(field)
    }

    /// Whether the task writes to it, and it outlives the task.
    fn keeps_writes(&self) -> bool {
        self.r#type() != MountType::Tmpfs && !self.read_only && !self.source.is_empty()
    }

    /// Whether the task writes to it, and its replacement on the same node would too.
    fn is_passed_on(&self) -> bool {
        self.keeps_writes()
            && !self.is_named_after(".Task.ID")
            && !self.is_named_after(".Task.Name")
    }
}

impl TaskSpec {
    /// The local volumes that are written to, unless a user allows several writers.
    fn guarded_mounts(&self) -> impl Iterator<Item = &Mount> {
        self.local_mounts().filter(|mount| mount.is_passed_on() && !self.volume_overlap)
    }
}

impl ServiceSpec {
    /// A volume whose copies have one writer each, so that tasks stop before they are replaced.
    /// Replicas that share a volume's name have none: they may share a node, too.
    #[must_use]
    pub fn single_writer_volume(&self) -> Option<&str> {
        let is_alone = self.mode().is_global() || self.replicas <= 1;
        let mut mounts = self.task.as_ref()?.guarded_mounts();
        mounts.find(|mount| is_alone || mount.is_named_after(".Task.Slot")).map(|it| &*it.source)
    }

    /// The volumes and host paths that a task and its replacement both write to, as the spec names
    /// them.
    pub fn passed_on_mounts(&self) -> impl Iterator<Item = &str> {
        let containers = self.task.iter().flat_map(|task| &task.container);
        let mounts = containers.flat_map(|it| &it.mounts).filter(|mount| mount.is_passed_on());
        // A socket, as proxies have the Docker Engine's, holds no data.
        mounts.map(|mount| &*mount.source).filter(|source| !source.ends_with(".sock"))
    }
}

impl Task {
    /// The volumes and host paths that it writes to, and that outlive it. The names are good for
    /// comparing tasks of one node.
    #[must_use]
    pub fn written_sources(&self) -> BTreeSet<String> {
        let containers = self.spec.iter().flat_map(|spec| &spec.container);
        let mounts = containers.flat_map(|it| &it.mounts).filter(|mount| mount.keeps_writes());
        mounts.map(|mount| self.source_of(mount)).collect()
    }

    /// Those of them that it must have to itself.
    #[must_use]
    pub fn single_writer_volumes(&self) -> BTreeSet<String> {
        let mounts = self.spec.iter().flat_map(|spec| spec.guarded_mounts());
        let names = mounts.map(|mount| self.source_of(mount));
        let is_expected = |name: &String| self.expected_copies.iter().any(|it| it.name == *name);
        names
            .filter(|it| self.per_node || self.bound_volumes.contains(it) || is_expected(it))
            .collect()
    }

    /// Whether its node holds it back for as long as this other task of its slot runs.
    #[must_use]
    pub fn excludes(&self, other: &Self) -> bool {
        self.node_id == other.node_id
            && !self.single_writer_volumes().is_disjoint(&other.written_sources())
    }

    fn source_of(&self, mount: &Mount) -> String {
        let name = template::mount_source(mount, self, &NodeFacts::default());
        name.unwrap_or_else(|| mount.source.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ContainerSpec, ServiceMode};

    fn volume(source: &str) -> Mount {
        Mount { r#type: MountType::Volume.into(), source: source.into(), ..Mount::default() }
    }

    fn spec(mount: Mount, replicas: u64) -> ServiceSpec {
        let container = ContainerSpec { mounts: vec![mount], ..ContainerSpec::default() };
        let task = TaskSpec { container: Some(container), ..TaskSpec::default() };
        ServiceSpec { task: Some(task.into()), replicas, ..ServiceSpec::default() }
    }

    #[test]
    fn a_local_volume_has_one_writer_if_no_other_replica_mounts_it() {
        let global = ServiceSpec { mode: ServiceMode::Global.into(), ..spec(volume("data"), 0) };
        for guarded in [spec(volume("data"), 1), spec(volume("data-{{.Task.Slot}}"), 3), global] {
            assert!(guarded.single_writer_volume().is_some(), "{guarded:?}");
        }
        let mut allowed = spec(volume("data"), 1);
        allowed.task.as_mut().unwrap().volume_overlap = true;
        let driver_options = [("type".to_owned(), "nfs".to_owned())].into();
        for free in [
            allowed,
            spec(volume("data"), 2),
            spec(volume(""), 1),
            spec(volume("data-{{.Task.ID}}"), 1),
            spec(Mount { read_only: true, ..volume("data") }, 1),
            spec(Mount { driver_options, ..volume("data") }, 1),
            spec(Mount { r#type: MountType::Bind.into(), ..volume("/srv/data") }, 1),
        ] {
            assert_eq!(free.single_writer_volume(), None, "{free:?}");
        }
    }
}
