//! Volume locks of this node: a task and its successor never write at the same time.
//!
//! The managers start a successor when its predecessor has stopped, but they do not wait for ever,
//! of a node that was cut off they do not know, and a leader of an older release starts it first. A
//! database that two processes write to is lost, so the node itself holds a task back.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use shoal_api::Task;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::task_state::desired_state::{DesiredState, DesiredTask};

/// Between two looks at who has a volume.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The tasks that run, or are about to, and write to what outlives them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Volumes(Arc<Mutex<BTreeMap<String, Writer>>>);

#[derive(Clone, Debug)]
struct Writer {
    /// `db.1`: also the same service, removed and created again, has the same volumes.
    name: String,
    /// Names of volumes and directories of the host.
    sources: BTreeSet<String>,
    /// Those of them that must have one writer.
    exclusive: BTreeSet<String>,
    desired: watch::Receiver<DesiredTask>,
}

/// A task's volumes, as long as this is there.
#[derive(Debug)]
pub(crate) struct VolumeGuard {
    volumes: Volumes,
    task_id: String,
}

impl Writer {
    fn of(task: &Task, desired: &watch::Receiver<DesiredTask>) -> Self {
        Self {
            name: task.name(),
            sources: task.written_sources(),
            exclusive: task.single_writer_volumes(),
            desired: desired.clone(),
        }
    }

    fn stops(&self) -> bool {
        self.desired.borrow().state >= DesiredState::Stop
    }

    /// Whether this task must not start while the other one has its volumes. Tasks of different
    /// names that both are to run share a volume because their services say so.
    fn waits_for(&self, other: &Self) -> bool {
        let contested = match (self.name == other.name, other.stops()) {
            (true, true) => &self.sources,
            (true, false) | (false, true) => &self.exclusive,
            (false, false) => return false,
        };
        !contested.is_disjoint(&other.sources)
    }
}

impl Volumes {
    /// Takes the volumes of a task that runs already.
    pub(crate) fn keep(&self, task: &Task, desired: &watch::Receiver<DesiredTask>) -> VolumeGuard {
        self.0.lock().insert(task.id.clone(), Writer::of(task, desired));
        VolumeGuard { volumes: self.clone(), task_id: task.id.clone() }
    }

    /// Takes a task's volumes as soon as no task that it replaces has them.
    pub(crate) async fn take(
        &self,
        task: &Task,
        desired: &watch::Receiver<DesiredTask>,
    ) -> VolumeGuard {
        let writer = Writer::of(task, desired);
        let mut is_told = false;
        while let Err(other) = self.try_take(&task.id, &writer) {
            if !std::mem::replace(&mut is_told, true) {
                tracing::info!(task.id = %task.id, %other, "waiting for the task's volume to be released");
            }
            sleep(POLL_INTERVAL).await;
        }
        VolumeGuard { volumes: self.clone(), task_id: task.id.clone() }
    }

    /// The task that this one replaces, while that has one of its volumes.
    pub(crate) fn former(&self, task: &Task) -> Option<String> {
        let (name, sources) = (task.name(), task.written_sources());
        let is_former =
            |it: &Writer| it.name == name && it.stops() && !it.sources.is_disjoint(&sources);
        self.0.lock().iter().find(|(_, writer)| is_former(writer)).map(|(id, _)| id.clone())
    }

    /// Fails with the id of a task that is in the way.
    fn try_take(&self, task_id: &str, writer: &Writer) -> Result<(), String> {
        let mut writers = self.0.lock();
        let mut others = writers.iter().filter(|(id, _)| *id != task_id);
        if let Some((id, _)) = others.find(|(_, other)| writer.waits_for(other)) {
            return Err(id.clone());
        }
        writers.insert(task_id.to_owned(), writer.clone());
        Ok(())
    }
}

impl Drop for VolumeGuard {
    fn drop(&mut self) {
        self.volumes.0.lock().remove(&self.task_id);
    }
}

#[cfg(test)]
mod tests {
    use shoal_api::{ContainerSpec, Mount, MountType, TaskSpec};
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
        let runs = DesiredTask { state: DesiredState::Run, ..DesiredTask::of(&Task::default()) };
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

    #[tokio::test]
    async fn a_bound_volume_gets_no_second_writer_whatever_the_managers_say() {
        let volumes = Volumes::default();
        let runs = DesiredTask { state: DesiredState::Run, ..DesiredTask::of(&Task::default()) };
        let (desired, of_old) = watch::channel(runs.clone());
        let (_desired, of_new) = watch::channel(runs);
        let bound =
            |id, service| Task { bound_volumes: vec!["data".into()], ..task(id, service, "data") };
        let old = volumes.keep(&bound("old", "db"), &of_old);
        let begins = async |task: Task| {
            timeout(POLL_INTERVAL * 3, volumes.take(&task, &of_new)).await.is_ok()
        };
        assert!(!begins(bound("new", "db")).await);
        let mut allowed = bound("new", "db");
        allowed.spec.as_mut().unwrap().volume_overlap = true;
        assert!(begins(allowed).await);
        assert!(begins(bound("new", "backup")).await, "services may share a volume");
        desired.send_modify(|newest| newest.state = DesiredState::Stop);
        assert!(!begins(Task { slot: 2, ..bound("new", "db") }).await);
        assert!(!begins(bound("new", "renamed")).await);
        drop(old);
        assert!(begins(bound("new", "db")).await);
    }
}
