//! Local volumes: which mounts keep data on a task's node, and what a node reports of them.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::limits::MOST_REPORTED_VOLUMES;
use crate::template::{self, NodeFacts};
use crate::{
    Mount, MountType, Service, Task, TaskSpec, Volume, VolumeBinding, VolumeLocation, VolumeReport,
    VolumeState,
};

/// How long a move holds a volume's tasks back after its client has last renewed it.
pub const MOVE_LEASE: Duration = Duration::from_secs(20);

/// Bytes of the names and stamps in one report, which must fit in a heartbeat.
const REPORT_BYTES: usize = 56 << 10;
/// The most that a stamp adds to a report, beside its volume's name.
const STAMP_BYTES: usize = 64;

/// Types of file systems whose data does not stay on one node.
const NOT_LOCAL: [&str; 9] =
    ["nfs", "nfs4", "cifs", "smb3", "ceph", "glusterfs", "lustre", "9p", "tmpfs"];

/// A local volume that a task mounts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MountedVolume {
    /// With its placeholders filled in.
    pub name: String,
    /// Where the task mounts it, as the spec says.
    pub target: String,
    /// No other replica mounts this name, so the service has one copy of it.
    pub is_exclusive: bool,
}

/// Whether only a volume's own node has its data. With options, the local driver also mounts file
/// systems such as NFS, which other nodes mount too.
fn is_local(driver: &str, options: &BTreeMap<String, String>) -> bool {
    let kind = options.get("type").map_or("", String::as_str);
    matches!(driver, "" | "local") && !NOT_LOCAL.contains(&kind)
}

impl TaskSpec {
    /// Whether a task keeps data that only its own node has: a named volume of the local driver.
    #[must_use]
    pub fn has_local_volume(&self) -> bool {
        self.local_mounts().next().is_some()
    }

    pub(super) fn local_mounts(&self) -> impl Iterator<Item = &Mount> {
        self.container.iter().flat_map(|container| &container.mounts).filter(|mount| {
            mount.r#type() == MountType::Volume
                && !mount.source.is_empty()
                && is_local(&mount.driver, &mount.driver_options)
        })
    }
}

impl Task {
    /// The local volumes that a replacement would mount too, on whichever node: not those that are
    /// named after the task or its node.
    #[must_use]
    pub fn local_volumes(&self, service: &Service) -> Vec<MountedVolume> {
        let mounted = |mount: &Mount| {
            let names = |field| mount.source.contains("{{") && mount.source.contains(field);
            if names(".Task.ID") || names(".Task.Name") || names(".Node.") {
                return None;
            }
            let name = template::mount_source(mount, self, &NodeFacts::default())?;
            let is_exclusive =
                !service.mode().is_global() && (service.replicas() <= 1 || names(".Task.Slot"));
            let target = mount.target.clone();
            is_valid_name(&name).then_some(MountedVolume { name, target, is_exclusive })
        };
        let mounts = self.spec.iter().flat_map(|spec| spec.local_mounts());
        let mut volumes: Vec<_> = mounts.filter_map(mounted).collect();
        volumes.sort_by(|a, b| a.name.cmp(&b.name));
        volumes.dedup_by(|a, b| a.name == b.name);
        volumes
    }
}

/// Whether a local volume can have this name.
#[must_use]
pub fn is_valid_name(name: &str) -> bool {
    name.len() <= 255
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c))
}

impl Volume {
    /// Whether only its own node has its data.
    #[must_use]
    pub fn is_local(&self) -> bool {
        is_local(&self.driver, &self.options)
    }
}

impl VolumeReport {
    /// The report of a node that has these volumes. If not all fit, the stamped ones do, and then
    /// the shortest names: long ones are generated.
    #[must_use]
    pub fn of(volumes: &[Volume]) -> Self {
        Self::starting_at(volumes, 0)
    }

    /// The same, beginning with the n-th stamped volume. If not even those fit, a node reports them
    /// in turns, because no task starts on a copy whose stamp the managers have not seen.
    #[must_use]
    pub fn starting_at(volumes: &[Volume], nth: usize) -> Self {
        let mut named: Vec<_> = volumes.iter().filter(|volume| !volume.anonymous).collect();
        named.sort_by_key(|volume| (volume.stamp.is_none(), volume.name.len(), &volume.name));
        let stamped = named.partition_point(|volume| volume.stamp.is_some());
        named[..stamped].rotate_left(nth % stamped.max(1));
        let (mut report, mut bytes) = (Self::default(), 0);
        for (count, volume) in named.into_iter().enumerate() {
            let stamp = volume.stamp.as_ref();
            bytes += volume.name.len() + stamp.map_or(0, |_| volume.name.len() + STAMP_BYTES);
            if count == MOST_REPORTED_VOLUMES || bytes > REPORT_BYTES {
                report.truncated = true;
                break;
            }
            match volume.is_local() {
                true => report.local.push(volume.name.clone()),
                false => report.remote.push(volume.name.clone()),
            }
            // Both runtimes may have a volume of this name.
            if let Some(stamp) = stamp.filter(|it| it.replaces(report.stamps.get(&volume.name))) {
                report.stamps.insert(volume.name.clone(), stamp.clone());
            }
        }
        report
    }
}

impl VolumeLocation {
    /// The binding of the service with this name.
    #[must_use]
    pub fn binding(&self, service: &str) -> Option<&VolumeBinding> {
        self.bindings.iter().find(|binding| binding.service == service)
    }

    /// Whether tasks that mount the volume go to this copy.
    #[must_use]
    pub fn is_active(&self) -> bool {
        self.state() == VolumeState::Current || !self.bindings.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_has_the_named_volumes_and_says_when_some_are_left_out() {
        let volume = |name: &str| Volume { name: name.into(), ..Volume::default() };
        let options = [("type".to_owned(), "nfs".to_owned())].into();
        let mut volumes = vec![
            volume("data"),
            Volume { options, ..volume("media") },
            Volume { anonymous: true, ..volume("0f") },
        ];
        let (local, remote) = (vec!["data".to_owned()], vec!["media".to_owned()]);
        assert_eq!(VolumeReport::of(&volumes), VolumeReport { local, remote, ..<_>::default() });
        volumes.extend((0..5_000).map(|number| volume(&format!("{number:028}"))));
        let report = VolumeReport::of(&volumes);
        assert!(report.truncated && report.local[0] == "data");
        assert!(prost::Message::encoded_len(&report) <= 64 << 10);

        volumes.iter_mut().for_each(|it| it.stamp = Some(<_>::default()));
        let mut reported = std::collections::BTreeSet::new();
        for _ in 0..12 {
            reported.extend(VolumeReport::starting_at(&volumes, reported.len()).stamps.into_keys());
        }
        assert_eq!(reported.len(), 5_002);
    }
}
