//! Volume locks of this node: a task and its successor never write at the same time.
//!
//! The managers start a successor when its predecessor has stopped, but they do not wait for ever,
//! and of a node that was cut off they do not know. A database that two processes write to is lost,
//! so the node itself lets a task begin only when no former task of its name has the volume.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use shoal_api::{MountType, Task};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::task_state::desired_state::{DesiredState, DesiredTask};

/// Between two looks at who has a volume.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The tasks that run, or are about to, and write to what outlives them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Volumes(Arc<Mutex<BTreeMap<String, Writer>>>);

#[derive(Debug)]
struct Writer {
    /// `db.1`: also the same service, removed and created again, has the same volumes.
    name: String,
    /// Names of volumes and directories of the host.
    sources: BTreeSet<String>,
    desired: watch::Receiver<DesiredTask>,
}

/// A task's volumes, as long as this is there.
#[derive(Debug)]
pub(crate) struct VolumeGuard {
    volumes: Volumes,
    task_id: String,
}

impl Volumes {
    /// Takes the volumes of a task that runs already.
    pub(crate) fn keep(&self, task: &Task, desired: &watch::Receiver<DesiredTask>) -> VolumeGuard {
        let writer = Writer { name: task.name(), sources: sources(task), desired: desired.clone() };
        self.0.lock().insert(task.id.clone(), writer);
        VolumeGuard { volumes: self.clone(), task_id: task.id.clone() }
    }

    /// Takes a task's volumes as soon as no task that it replaces has them.
    pub(crate) async fn take(
        &self,
        task: &Task,
        desired: &watch::Receiver<DesiredTask>,
    ) -> VolumeGuard {
        let (name, own) = (task.name(), sources(task));
        let mut is_told = false;
        while let Some(other) = self.former_writer(&name, &own) {
            if !std::mem::replace(&mut is_told, true) {
                tracing::info!(task.id = %task.id, %other, "waiting for the task's volume to be released");
            }
            sleep(POLL_INTERVAL).await;
        }
        self.keep(task, desired)
    }

    /// The task that this one replaces, while that has one of its volumes.
    pub(crate) fn former(&self, task: &Task) -> Option<String> {
        self.former_writer(&task.name(), &sources(task))
    }

    /// A task of this name that is to stop, and has not yet.
    fn former_writer(&self, name: &str, sources: &BTreeSet<String>) -> Option<String> {
        let writers = self.0.lock();
        let is_former = |writer: &Writer| {
            writer.name == name
                && writer.desired.borrow().state >= DesiredState::Stop
                && !writer.sources.is_disjoint(sources)
        };
        writers.iter().find(|(_, writer)| is_former(writer)).map(|(id, _)| id.clone())
    }
}

impl Drop for VolumeGuard {
    fn drop(&mut self) {
        self.volumes.0.lock().remove(&self.task_id);
    }
}

/// What a task writes to that is there after it.
pub(crate) fn sources(task: &Task) -> BTreeSet<String> {
    let container = task.spec.as_ref().and_then(|spec| spec.container.as_ref());
    let mounts = container.map_or(&[][..], |container| &container.mounts).iter();
    let lasting = mounts.filter(|mount| !mount.read_only && mount.r#type() != MountType::Tmpfs);
    lasting.map(|mount| mount.source.clone()).filter(|source| !source.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use shoal_api::{ContainerSpec, Mount, TaskSpec};
    use tokio::time::timeout;

    use super::*;

    fn task(id: &str, service: &str, volume: &str) -> Task {
        let r#type = MountType::Volume.into();
        let mount = Mount { r#type, source: volume.into(), ..Mount::default() };
        let container = ContainerSpec { mounts: vec![mount], ..ContainerSpec::default() };
        let spec = TaskSpec { container: Some(container), ..TaskSpec::default() };
        let (id, service_name) = (id.into(), service.into());
        Task { id, service_name, slot: 1, spec: Some(spec.into()), ..Task::default() }
    }

    #[tokio::test]
    async fn a_task_begins_when_the_one_that_it_replaces_has_left_its_volume() {
        let volumes = Volumes::default();
        let runs =
            DesiredTask { state: DesiredState::Run, grace: Duration::ZERO, attachments: None };
        let (desired, of_old) = watch::channel(runs.clone());
        let (_desired, of_new) = watch::channel(runs);
        let old = volumes.keep(&task("old", "db", "data"), &of_old);
        let begins = async |task: Task| {
            timeout(POLL_INTERVAL * 3, volumes.take(&task, &of_new)).await.is_ok()
        };
        assert!(begins(task("new", "db", "data")).await, "with start-first both run");
        desired.send_modify(|newest| newest.state = DesiredState::Stop);
        assert!(!begins(task("new", "db", "data")).await);
        assert!(begins(task("new", "db", "other")).await);
        assert!(begins(task("new", "backup", "data")).await, "a volume may be shared");
        drop(old);
        assert!(begins(task("new", "db", "data")).await);
    }
}
