//! Groups the pending tasks that need the same, and records why they wait.

use std::collections::BTreeSet;
use std::hash::{Hash as _, Hasher as _};
use std::time::Duration;

use shoal_api::time::Timestamp;
use shoal_api::{Exclusion, Task, TaskState, TaskStatus};

use super::failures::SpecKey;
use super::filters::Needs;
use super::hash::Mix;
use super::node_set::NodeSet;
use super::pace::Pace;
use super::plan::Plan;
use super::unschedulable::Reason;
use crate::draft::Draft;
use crate::id::Id;

/// Waiting tasks that may be told of a new reason per second. If a large group fits nowhere while
/// nodes come and go, its reason changes all the time, and telling every task would fill all
/// batches.
pub(super) const TOLD_PER_SECOND: u64 = 1_000;
/// A reason's details, such as free memory, change with other services' tasks. A group's are
/// refreshed at most once in this interval, and within the cluster's [`Pace`].
pub(super) const DETAILS_INTERVAL: Duration = Duration::from_secs(5);

/// A group: its spec version, and a digest of the host ports, since these may change while tasks
/// with the old ones wait.
pub(super) type GroupKey = (SpecKey, u64);

/// Waiting tasks with the same needs.
#[derive(Debug)]
pub(super) struct Group {
    pub(super) needs: Needs,
    /// Number of waiting tasks that have a node already.
    pub(super) bound: usize,
    /// The other waiting tasks, by slot.
    pub(super) waiting: BTreeSet<(u64, Id)>,
    /// Those of them that are in this step's batch already, so that changing them needs no room.
    pub(super) fresh: BTreeSet<(u64, Id)>,
    /// `None` while no task waits for a node.
    pub(super) plan: Option<Plan>,
    /// Why the tasks wait, as they were told.
    pub(super) reason: Reason,
    /// Position in the node set's log that the reason describes; `None` if it is for other needs.
    pub(super) described: Option<u64>,
    /// Tasks that may not know the reason yet.
    pub(super) untold: BTreeSet<(u64, Id)>,
    /// Until then the tasks are not told of another reason.
    pub(super) quiet_until: Timestamp,
    /// Until then they are not told of other details of the same reason.
    pub(super) details_until: Timestamp,
    /// Its turn to refresh the details, once it has asked for one.
    pub(super) details_turn: Option<Timestamp>,
    /// Nothing can be done before something changes.
    pub(super) idle: bool,
}

impl Group {
    pub(super) fn new(needs: Needs) -> Self {
        Self {
            needs,
            bound: 0,
            waiting: BTreeSet::new(),
            fresh: BTreeSet::new(),
            plan: None,
            reason: Reason::default(),
            described: None,
            untold: BTreeSet::new(),
            quiet_until: Timestamp(0),
            details_until: Timestamp(0),
            details_turn: None,
            idle: false,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.bound == 0 && self.waiting.is_empty()
    }

    /// Whether the group has something to do, or has not read the node set's log up to `position`,
    /// its end.
    pub(super) fn is_due(&self, position: u64) -> bool {
        !self.idle || self.plan.as_ref().is_none_or(|plan| plan.read() != position)
    }

    pub(super) fn add(&mut self, task: (u64, Id)) {
        self.waiting.insert(task);
        self.fresh.insert(task);
        self.untold.insert(task);
        self.idle = false;
    }

    pub(super) fn take(&mut self, task: (u64, Id)) {
        self.fresh.remove(&task);
        self.untold.remove(&task);
        self.waiting.remove(&task);
    }

    /// The next task to place: the first one or, if the batch is full, one that is in the batch
    /// already.
    pub(super) fn next(&mut self, draft: &Draft<'_>) -> Option<(u64, Id)> {
        if let Some(first) = self.waiting.first().filter(|(_, id)| draft.has_room_for(id)) {
            return Some(*first);
        }
        while let Some(task) = self.fresh.pop_first() {
            if self.waiting.contains(&task) && draft.has_room_for(&task.1) {
                return Some(task);
            }
        }
        None
    }

    /// Brings the reason up to date, or returns when that may be done. Until then, tasks that know
    /// no reason yet are told the old one.
    pub(super) fn update_reason(
        &mut self,
        nodes: &NodeSet,
        exclusions: Vec<Exclusion>,
        pace: &mut Pace,
        now: Timestamp,
    ) -> Option<Timestamp> {
        let is_same = self.described.is_some() && exclusions == self.reason.typed.exclusions;
        if is_same && self.described == Some(nodes.position()) {
            return None;
        }
        let due = if is_same { self.details_until } else { self.quiet_until };
        if now < due {
            return Some(due);
        }
        let read: u32 = exclusions.iter().map(|it| it.nodes).sum();
        let tasks = u32::try_from(self.waiting.len()).unwrap_or(u32::MAX);
        if is_same {
            let turn = *self.details_turn.get_or_insert_with(|| pace.book(tasks, read, now));
            if now < turn {
                return Some(turn);
            }
        }
        // Tasks without any reason do not wait for one.
        if !pace.may_read(read) && self.described.is_some() {
            return Some(now);
        }
        let reason = Reason::in_cluster(exclusions, &self.needs, nodes);
        self.described = Some(nodes.position());
        (self.details_until, self.details_turn) = (now + DETAILS_INTERVAL, None);
        if reason != self.reason {
            self.reason = reason;
            self.untold.clone_from(&self.waiting);
            // Reading a node costs at most what telling a task does.
            let seconds = u64::from(read.max(tasks)) / TOLD_PER_SECOND;
            self.quiet_until = now + Duration::from_secs(seconds);
        }
        None
    }

    /// Tells the tasks why they wait. Returns whether the batch was full before all knew.
    pub(super) fn tell(&mut self, draft: &mut Draft<'_>) -> bool {
        while let Some(task) = self.untold.first().copied() {
            if !draft.has_room_for(&task.1) {
                break;
            }
            self.untold.remove(&task);
            tell(draft, &task.1, &self.reason);
        }
        for task in std::mem::take(&mut self.fresh) {
            if self.untold.contains(&task) && draft.has_room_for(&task.1) {
                self.untold.remove(&task);
                tell(draft, &task.1, &self.reason);
            }
        }
        !self.untold.is_empty()
    }
}

pub(super) fn group_of(task: &Task) -> GroupKey {
    let mut ports = Mix::default();
    let host = task.ports.iter().filter(|port| port.is_host());
    host.for_each(|port| port.hash(&mut ports));
    ((Id::of(&task.service_id), task.spec_version), ports.finish())
}

/// Tells a task why it waits, unless it knows.
pub(super) fn tell(draft: &mut Draft<'_>, id: &Id, reason: &Reason) {
    let Some(task) = draft.task(id) else { return };
    let known = task.status.as_ref().filter(|_| task.unschedulable() == Some(&reason.typed));
    if known.is_some_and(|known| known.err == reason.err) {
        return;
    }
    // New details do not restart the time for which the task has been pending.
    let since = known.map_or_else(|| draft.now(), |known| Timestamp(known.timestamp_ns));
    let status = status(since, TaskState::Pending, "pending task scheduling", reason.err.clone());
    draft.edit_task(id, |task| {
        task.status = Some(status);
        task.unschedulable = Some(reason.typed.clone());
    });
}

pub(super) fn status(now: Timestamp, state: TaskState, message: &str, err: String) -> TaskStatus {
    TaskStatus {
        state: state.into(),
        timestamp_ns: now.nanos(),
        message: message.into(),
        err,
        ..TaskStatus::default()
    }
}
