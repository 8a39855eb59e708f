//! Members of a clustered service: tasks that are not interchangeable, and slots that a user has
//! stopped.

use crate::{Service, Task, TaskSpec, UpdateStatus};

impl TaskSpec {
    /// Whether each slot has a host name or a mount of its own.
    fn gives_identity(&self) -> bool {
        self.container.as_ref().is_some_and(|container| {
            let sources = container.mounts.iter().map(|mount| &mount.source);
            let mut texts = sources.chain([&container.hostname]);
            texts.any(|text| text.contains("{{") && text.contains(".Task.Slot"))
        })
    }
}

impl Task {
    /// Whether it is a member of a clustered service, for which no task of another slot can stand
    /// in.
    #[must_use]
    pub fn has_identity(&self) -> bool {
        !self.per_node
            && self.job_iteration == 0
            && self.spec.as_ref().is_some_and(|spec| spec.gives_identity())
    }
}

impl Service {
    /// Whether the tasks of its present spec [have an identity](Task::has_identity).
    #[must_use]
    pub fn has_members(&self) -> bool {
        let task = self.spec.as_ref().and_then(|spec| spec.task.as_ref());
        !self.mode().is_global()
            && !self.mode().is_job()
            && task.is_some_and(|task| task.gives_identity())
    }

    /// Whether a user has stopped the slot.
    #[must_use]
    pub fn is_slot_stopped(&self, slot: u64) -> bool {
        self.stopped_slots.binary_search(&slot).is_ok()
    }

    /// The names of the stopped slots, such as `etcd.3`.
    pub fn stopped_names(&self) -> impl Iterator<Item = String> {
        self.stopped_slots.iter().map(|slot| format!("{}.{slot}", self.name()))
    }

    /// What its update waits for and how the wait ends, if members are unavailable.
    #[must_use]
    pub fn member_wait(&self) -> Option<String> {
        let status = self.update_status.as_ref()?;
        let verb = if status.rebalances { "rebalance" } else { "update" };
        let (wait, name) = (status.member_wait()?, self.name());
        Some(format!("{wait}; `shoal service {verb} --force {name}` continues without them"))
    }
}

impl UpdateStatus {
    /// What the update waits for, if members are unavailable.
    #[must_use]
    pub fn member_wait(&self) -> Option<String> {
        (!self.awaited_members.is_empty())
            .then(|| format!("waiting for unavailable members: {}", self.awaited_members))
    }
}
