//! Counts what happened in the simulated clusters, so that a simulation in which too little happens
//! is noticed.

use std::collections::BTreeSet;

use shoal_api::{Batch, Cluster, NodeState, Service, Task, TaskState, UpdateState};
use shoal_control::Store;

use crate::oracle;

/// How often each event happened.
#[derive(Debug, Default)]
pub struct Counters {
    /// Batches that were proposed and not committed.
    pub lost: u32,
    /// Changes of the leader.
    pub leaders: u32,
    /// Nodes that were written as down.
    pub down: u32,
    /// Tasks that were written as failed.
    pub failed: u32,
    /// Requests that were refused.
    pub refused: u32,
    /// Sessions that a newer one replaced.
    pub replaced: u32,
    /// Nodes that joined.
    pub joined: u32,
    /// Nodes that were removed.
    pub removed: u32,
    /// Managers that became workers.
    pub demoted: u32,
    /// Rotations of the root that were completed.
    pub rolled_over: u32,
    /// Rotations that another one replaced.
    pub superseded: u32,
    /// Rotations that were called off.
    pub called_off: u32,
    /// Managers that were started with `--force-new-cluster`.
    pub forced: u32,
    /// Daemons that were told that they run on a copy.
    pub copied: u32,
    /// Certificates that were issued but did not arrive.
    pub unanswered: u32,
    /// Updates that were completed.
    pub completed: u32,
    /// Updates and rollbacks that failed and were paused.
    pub paused: u32,
    /// Edits outside the task spec while an update was paused.
    pub edited_paused: u32,
    /// Updates that failed and were rolled back.
    pub rolled_back: u32,
    /// Rollbacks that a user asked for.
    pub asked_back: u32,
    /// Tasks that the enforcer marked as misplaced.
    pub misplaced: u32,
    /// Tasks that started while an older one of their slot still served.
    pub doubled: u32,
    /// Tasks that fitted on no node.
    pub waited: u32,
    /// Tasks of jobs that completed.
    pub finished_jobs: u32,
    /// Updates in clusters where all works.
    pub calm: u32,
    /// Tasks that found the last value in a volume of theirs.
    pub rebound: u32,
    /// Volumes that were moved.
    pub moved: u32,
    /// Volumes that were abandoned.
    pub abandoned: u32,
    /// Backups that were restored.
    pub restored: u32,
    /// Hosts that booted without their disk, or with it again.
    pub lost_disks: u32,
    /// Nodes that changed their runtime.
    pub changed_runtimes: u32,
    /// Ticks in which a task waited on its node for the right copy of a volume.
    pub held_back: u32,
    /// The kinds of calls that were granted.
    pub calls: BTreeSet<&'static str>,
}

impl Counters {
    /// Counts the events in a batch.
    pub(super) fn count(&mut self, store: &Store, batch: &Batch) {
        let mut downs = BTreeSet::new();
        for object in batch.changes.iter().filter_map(|change| match &change.change {
            Some(shoal_api::change::Change::Put(object)) => object.object.as_ref(),
            _ => None,
        }) {
            match object {
                shoal_api::object::Object::Node(node) => {
                    if node.state() == NodeState::Down {
                        downs.insert(node.id.clone());
                    }
                    let before = store.node(&node.id);
                    let was = before.is_some_and(|before| before.is_manager());
                    self.demoted += u32::from(was && !node.is_manager());
                }
                shoal_api::object::Object::Cluster(cluster) => {
                    let root = |cluster: &Cluster| cluster.root_ca.clone().unwrap_or_default();
                    let before = store.cluster().map(|before| root(before));
                    let (before, now) = (before.unwrap_or_default(), root(cluster));
                    let rolls = before.rotation.is_some();
                    let ended = rolls && now.rotation.is_none();
                    let off = ended && before.digest == now.digest;
                    self.called_off += u32::from(off);
                    self.rolled_over += u32::from(ended && !off);
                    let other = now.rotation.is_some() && now.rotation != before.rotation;
                    self.superseded += u32::from(rolls && other);
                }
                shoal_api::object::Object::Task(task) => {
                    self.failed += u32::from(task.state() == TaskState::Failed);
                    self.count_task(store, task);
                }
                shoal_api::object::Object::Service(service) => self.count_update(store, service),
                _ => {}
            }
        }
        self.down += u32::try_from(downs.len()).expect("there are few nodes");
    }

    fn count_task(&mut self, store: &Store, task: &Task) {
        let before = store.task(&task.id);
        let new = |is: bool, was: fn(&Task) -> bool| {
            u32::from(is && !before.is_some_and(|before| was(before)))
        };
        self.misplaced += new(!task.misplaced.is_empty(), |task| !task.misplaced.is_empty());
        let says = |task: &Task| task.status.as_ref().is_some_and(|it| it.err.starts_with("no s"));
        self.waited += new(says(task), says);
        let done = |task: &Task| task.job_iteration != 0 && task.state() == TaskState::Complete;
        self.finished_jobs += new(done(task), done);
        let beside = |other: &std::sync::Arc<Task>| {
            other.slot == task.slot
                && task.slot != 0
                && oracle::is_wanted(other)
                && other.state() == TaskState::Running
        };
        if before.is_none() {
            let doubled = store.tasks_of_service(&task.service_id).any(beside);
            self.doubled += u32::from(doubled && task.desired_state() == TaskState::Running);
        }
    }

    fn count_update(&mut self, store: &Store, service: &Service) {
        let Some(before) = store.service(&service.id) else { return };
        let (was, is) = (oracle::update_state(before), oracle::update_state(service));
        if was == is {
            return;
        }
        match is {
            // All tasks that it had replaced were still there.
            UpdateState::RollbackCompleted if was == UpdateState::Updating => {
                self.rolled_back += 1;
            }
            UpdateState::Completed | UpdateState::RollbackCompleted => self.completed += 1,
            UpdateState::Paused | UpdateState::RollbackPaused => self.paused += 1,
            UpdateState::RollbackStarted if service.previous_spec.is_none() => {
                self.rolled_back += 1;
            }
            UpdateState::RollbackStarted => self.asked_back += 1,
            _ => {}
        }
    }
}
