//! One pass over one service: decides what each of its slots needs.
//!
//! A slot can have several tasks, for example during an update. Its *head* is the newest wanted
//! task that is up to date, one that serves before others, or else the newest wanted one. An older
//! wanted task serves until the head is known to work ([`ServicePass::on_trial_until`]). If that is
//! known already, it is told to stop in the same batch that stores the head's `RUNNING`, so the
//! routes change only once.
//!
//! * If no node has room for the head, it takes over the room of the older task
//!   ([`ServicePass::make_room`]).
//! * If the head has ended, it is replaced as the restart policy says ([`super::restart`]). If it
//!   may not be replaced, the slot is finished, and still counts as filled.
//! * If the head was evicted or its node is gone, it is replaced at once. An evicted task is told
//!   to stop only when its replacement has a node: its own may return first.
//! * If the head's node is drained or does not fit any more, the head is replaced, too. With
//!   `start-first` it serves until its replacement runs. But a drain must end: if the replacement
//!   finds no node, fails, or does not run within a minute, the old task stops anyway. With
//!   `stop-first` the replacement starts when the old task has stopped. During an update such tasks
//!   move at the update's pace ([`ServicePass::postponed_until`]).
//! * A task that may not be restarted is not replaced because of its node either, as in `SwarmKit`.
//! * A replacement with the desired state `READY` starts when its delay is over and the older tasks
//!   have stopped. It waits for them a minute at most, and never for tasks on nodes that are down.

use std::sync::Arc;
use std::time::Duration;

use shoal_api::id::IdSource;
use shoal_api::time::Timestamp;
use shoal_api::{Service, ServiceSpec, Task, TaskSpec, TaskState, UpdateOrder, dirty};

use super::restart::{self, OLD_TASK_TIMEOUT};
use super::service_slots::{Holder, Progress, ServiceSlots};
use super::slot_key::{SlotKey, SlotState};
use super::task::{Fate, age_key, is_stopped, is_wanted, new_task, target_state};
use crate::draft::Draft;
use crate::id::Id;
use crate::scheduler::{CapacityCache, Succession, waits_for_its_service};

/// When a task looks for a node again if others still stop.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Tasks that wait for room look for it at the same instants, since each time whole nodes are read.
const RETRY_ALIGNMENT_NS: u64 = 20_000_000_000;

/// One pass over one service.
pub(crate) struct ServicePass<'t, 'd, K> {
    pub(crate) draft: &'t mut Draft<'d>,
    pub(crate) ids: &'t mut IdSource,
    pub(crate) service: Arc<Service>,
    pub(crate) slots: &'t mut ServiceSlots<K>,
    /// Nodes on which new tasks may take over the room of older ones.
    pub(crate) capacities: CapacityCache,
    /// The batch was full before the pass was done.
    pub(crate) cut: bool,
}

/// When a new task starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Entry {
    /// As soon as it can.
    AtOnce,
    /// When the delay is over and the slot's older tasks have stopped. Until then it is only
    /// prepared.
    After(Duration),
}

impl<K: SlotKey> ServicePass<'_, '_, K> {
    /// Does what is due, as far as the batch has room.
    ///
    /// * `fill` - creates and ends slots until the service has those that it should have.
    pub(crate) fn run(&mut self, fill: impl FnOnce(&mut Self)) {
        if self.service.pending_delete {
            return self.remove_all();
        }
        self.slots.judge_anew(&self.service);
        if self.slots.policy != Some(self.service.restart_policy()) {
            // Under another policy, finished slots may be restarted.
            self.slots.policy = Some(self.service.restart_policy());
            self.slots.revisit_finished();
        }
        self.check_misfits();
        if self.service.mode().is_job() {
            self.end_former_runs();
        }
        while let Some(slot) = self.slots.urgent.pop_first() {
            self.look(slot);
        }
        while let Some(slot) = self.slots.dirty.first().copied() {
            if self.is_full() {
                return;
            }
            self.slots.dirty.remove(&slot);
            self.look(slot);
        }
        fill(self);
        // A job starts a new run instead of being updated.
        if !self.service.mode().is_job() {
            self.update();
        }
    }

    /// Marks slots that still have running tasks though their run is over.
    fn end_former_runs(&mut self) {
        let (now, is_idle) = (self.service.job_iteration(), self.service.is_idle());
        for version in self.slots.versions().into_iter().filter(|it| *it != now || is_idle) {
            for state in [SlotState::Unassigned, SlotState::Assigned, SlotState::Running] {
                let slots = self.slots.of_version(version, state).cloned();
                self.slots.dirty.extend(slots.unwrap_or_default());
            }
        }
    }

    /// Does what one slot needs. If the batch has no room for it, the slot stays marked.
    pub(crate) fn look(&mut self, slot: K) {
        self.slots.set_timer(slot, None);
        let tasks = self.tasks_of(slot);
        if slot.job_iteration() != self.service.job_iteration() {
            // Ended tasks stay as history.
            for task in tasks.iter().filter(|task| !task.state().is_terminal()) {
                self.want(slot, task, TaskState::Remove);
            }
        } else if self.service.is_idle() {
            // The next run replaces this one. Its tasks stay as history, with their logs.
            for task in tasks.iter().filter(|task| task.state() != TaskState::Complete) {
                self.want(slot, task, TaskState::Shutdown);
            }
        } else if self.service.is_slot_stopped(slot.number()) {
            for task in &tasks {
                self.want(slot, task, TaskState::Shutdown);
            }
        } else if self.service.stable_version().is_some() {
            self.keep_apart(slot, tasks);
        } else {
            self.keep(slot, &tasks);
        }
        self.settle(slot);
    }

    pub(super) fn keep(&mut self, slot: K, tasks: &[Arc<Task>]) {
        let wanted: Vec<_> = tasks.iter().filter(|task| is_wanted(task)).collect();
        let Some(head) = self.head(&wanted) else { return };
        if self.note_overdue(slot, head) {
            // The update may have been rolled back, so the slot is examined again.
            return;
        }
        let mut fresh = Vec::new();
        if wanted.len() > 1 {
            for other in wanted.iter().filter(|other| other.id != head.id) {
                self.retire(slot, other, head);
            }
            fresh = self.tasks_of(slot);
            fresh.retain(|task| self.service.is_canary(task) == self.service.is_canary(head));
            if !fresh.iter().any(|task| task.id == head.id && is_wanted(task)) {
                // Another task takes its place, in the room of an older one.
                return;
            }
        }
        let tasks = if fresh.is_empty() { tasks } else { &fresh };
        let fate = Fate::of(self.draft, head);
        if head.state().is_terminal() {
            self.follow(slot, head, fate, tasks);
        } else if fate != Fate::Stays {
            self.move_away(slot, head, fate, tasks);
        } else if K::MOVES && wanted.len() == 1 && has_no_node(head) && !head.node_id.is_empty() {
            // It was to take over the room of an older task, but another one was faster.
            if self.has_room_at(slot) {
                self.want(slot, head, TaskState::Remove);
                self.create(
                    slot,
                    Entry::After(Duration::ZERO),
                    head.by_update,
                    self.track_of(head),
                );
            }
        } else if head.desired_state() == TaskState::Ready
            && !tasks.iter().any(|other| self.makes_way(other, head))
        {
            self.let_start(slot, head, tasks);
        }
    }

    /// Ends another task of the slot, unless it must serve until the head is known to work.
    fn retire(&mut self, slot: K, old: &Task, head: &Task) {
        if head.state() == TaskState::Running {
            // A canary that was rolled back may be older than the stable task.
            let is_replaced = age_key(old) < age_key(head) && old.spec_version <= head.spec_version;
            if is_replaced && self.serves(old) && head.is_not_ready() {
                return;
            }
            if is_replaced
                && self.serves(old)
                && let Some(until) = self.on_trial_until(head)
            {
                return self.look_again(slot, until);
            }
            // This must be in the same batch as the head's `RUNNING`, even if the batch is full.
            // There are at most as many such tasks as reports in the batch.
            self.end(&old.id, TaskState::Shutdown);
            return;
        }
        let serves = old.state() == TaskState::Running && !head.state().is_terminal();
        if self.makes_way(old, head) && head.state() >= TaskState::Assigned {
            let at = Timestamp(head.start_after_ns);
            return match at > self.draft.now() && self.serves(old) {
                true => self.look_again(slot, at),
                false => self.want(slot, old, TaskState::Shutdown),
            };
        }
        // An older leader may have told the head to start beside the volume's writer.
        let is_held = head.desired_state() == TaskState::Running
            && !head.state().is_terminal()
            && head.excludes(old);
        match Fate::of(self.draft, old) {
            // The head would wait for ever for the one that waits for it.
            Fate::Stays if is_held || waits_for_its_service(head) => {
                self.want(slot, old, TaskState::Shutdown);
            }
            Fate::Stays if old.state() == TaskState::Running => self.make_room(slot, old, head),
            Fate::Gone if self.makes_way(old, head) => {}
            Fate::Leaves if serves && !self.is_stuck(head) => {
                self.look_again(slot, created(head, self.draft.now()) + OLD_TASK_TIMEOUT);
            }
            _ => self.want(slot, old, TaskState::Shutdown),
        }
    }

    /// Whether a task serves until its replacement has a node, and stops before that one starts.
    fn makes_way(&self, old: &Task, new: &Task) -> bool {
        let runs = old.state() == TaskState::Running && Fate::of(self.draft, old) != Fate::Gone;
        new.desired_state() == TaskState::Ready
            && age_key(old) < age_key(new)
            && is_wanted(old)
            && (self.may_return(old)
                || runs && self.order(&self.config()) == UpdateOrder::StopFirst)
    }

    /// Whether a task was evicted from a silent node, where it may still be running.
    fn may_return(&self, task: &Task) -> bool {
        !task.evicted.is_empty()
            && task.state() == TaskState::Running
            && self.draft.node(&task.node_id).is_some_and(|node| node.silent_since().is_some())
    }

    /// Gives a new task that fits on no node the room of the one that it replaces.
    fn make_room(&mut self, slot: K, old: &Task, head: &Task) {
        // A later update replaces both at its own pace.
        let is_superseded =
            head.by_update && self.is_updating() && !dirty::is_current(&self.service, head);
        if !has_no_node(head) || is_superseded || !self.has_room_at(slot) {
            return;
        }
        let now = self.draft.now();
        let start_after = Timestamp(head.start_after_ns);
        if start_after > now {
            // It replaces a task that failed, so nothing has to stop for it yet.
            return self.look_again(slot, start_after);
        }
        let node_id = old.node_id.clone();
        match self.capacities.succession(self.draft, &self.service, head, old) {
            Some(Succession::Beside) => {
                self.draft.edit_task(&head.id, |task| task.node_id = node_id);
            }
            // The room that the new task needs may be free in a moment, and nothing has to stop.
            Some(Succession::After)
                if self.slots.others_stop(slot) && created(head, now) + OLD_TASK_TIMEOUT > now =>
            {
                self.look_again(slot, now + RETRY_INTERVAL);
            }
            Some(Succession::After) => {
                self.want(slot, old, TaskState::Shutdown);
                // It was to start at once, but now it must wait until the old one has stopped.
                self.want(slot, head, TaskState::Remove);
                let new = self.create(
                    slot,
                    Entry::After(Duration::ZERO),
                    head.by_update,
                    self.track_of(head),
                );
                self.draft.edit_task(&new, |task| task.node_id = node_id);
            }
            // Other services may make room without a word to this one.
            None => {
                let at = (now + OLD_TASK_TIMEOUT).nanos().next_multiple_of(RETRY_ALIGNMENT_NS);
                self.look_again(slot, Timestamp(at));
            }
        }
    }

    /// Whether a task runs on a node that keeps it.
    pub(super) fn serves(&self, task: &Task) -> bool {
        task.state() == TaskState::Running && Fate::of(self.draft, task) == Fate::Stays
    }

    /// Whether a new task is not going to run soon: it finds no node, or is older than a minute.
    pub(crate) fn is_stuck(&self, head: &Task) -> bool {
        let now = self.draft.now();
        has_no_node(head) || created(head, now) + OLD_TASK_TIMEOUT <= now
    }

    /// Replaces a head that has ended, if the restart policy allows it.
    fn follow(&mut self, slot: K, head: &Task, fate: Fate, tasks: &[Arc<Task>]) {
        let now = self.draft.now();
        if target_state(&self.service) == head.state() {
            // A completed task of a job has done its work.
            return;
        }
        let start_after = Timestamp(head.start_after_ns);
        let waits = head.desired_state() == TaskState::Ready && start_after > now;
        if waits && fate == Fate::Stays {
            // The task failed before its start was due. Its replacement would probably fail as
            // fast, so the delay must pass first.
            return self.look_again(slot, start_after);
        }
        if !self.has_room_at(slot) {
            return;
        }
        let spec_version = self.service.spec_version;
        let goes_on =
            K::MOVES && restart::may_run_elsewhere(self.draft, &self.service, head, tasks);
        if !goes_on {
            self.note_failure(head);
        }
        if self.service.spec_version != spec_version {
            // The update was rolled back. The task that the head should have replaced may still
            // serve, and is up to date then.
            self.slots.dirty.insert(slot);
            return;
        }
        let stays = K::MOVES || (fate == Fate::Stays && self.takes(slot));
        if stays && (goes_on || restart::may_restart(&self.service, head, tasks, now)) {
            let delay = restart::delay(self.draft, &self.service, head);
            let delay = if goes_on { Duration::ZERO } else { delay };
            self.want(slot, head, TaskState::Shutdown);
            // A task that its node refused never began: another takes its part in the update, but
            // not in a later one, which has its own pace.
            let is_of_update = head.by_update && head.spec_version == spec_version;
            let by_update = is_of_update && (goes_on || restart::is_refused(head));
            self.create(slot, Entry::After(delay), by_update, self.track_of(head));
        } else {
            self.want(slot, head, TaskState::Shutdown);
        }
    }

    /// Replaces a head whose node does not keep it.
    fn move_away(&mut self, slot: K, head: &Task, fate: Fate, tasks: &[Arc<Task>]) {
        if !self.has_room_at(slot) {
            return;
        }
        if !K::MOVES || !restart::may_restart(&self.service, head, tasks, self.draft.now()) {
            return self.want(slot, head, TaskState::Shutdown);
        }
        // A replacement is marked as the update's if the update would have replaced the task
        // anyway: the task is of an older spec, or was made by the update and never ran. The update
        // then counts the slot as its own. Otherwise a drain would stop more tasks on top of those
        // that the update stops.
        let by_update = self.is_updating()
            && (head.spec_version != self.service.spec_version
                || (head.by_update
                    && head.running_at_ns == 0
                    && head.state() < TaskState::Running));
        let config = self.service.spec.as_ref().map(ServiceSpec::update_config);
        let start_first =
            config.is_some_and(|config| self.order(&config) == UpdateOrder::StartFirst);
        let runs = fate == Fate::Leaves && head.state() == TaskState::Running;
        let is_covered =
            tasks.iter().any(|other| other.id != head.id && is_wanted(other) && self.serves(other));
        if !is_covered && self.may_return(head) {
            self.create(slot, Entry::After(Duration::ZERO), by_update, self.track_of(head));
            return;
        }
        let serves = runs && !is_covered && !head.displaced;
        if serves && start_first {
            // Older tasks of the slot may still be stopping.
            let left = tasks.iter().filter(|task| !is_wanted(task));
            let stops = left.into_iter().any(|task| !is_stopped(self.draft, task));
            let entry = if stops { Entry::After(Duration::ZERO) } else { Entry::AtOnce };
            self.create(slot, entry, by_update, self.track_of(head));
            return;
        }
        if serves && let Some(until) = self.postponed_until() {
            self.slots.postponed.insert(slot);
            return self.look_again(slot, until);
        }
        // This slot is out of service as well, so it counts for the update even if the task was up
        // to date.
        let by_update = by_update || runs && self.is_updating();
        self.want(slot, head, TaskState::Shutdown);
        self.create(slot, Entry::After(Duration::ZERO), by_update, self.track_of(head));
    }

    /// Starts a prepared task when its delay is over and the older tasks have stopped.
    fn let_start(&mut self, slot: K, head: &Task, tasks: &[Arc<Task>]) {
        let now = self.draft.now();
        let mut at = Timestamp(head.start_after_ns);
        for other in tasks.iter().filter(|other| !is_wanted(other)) {
            if !is_stopped(self.draft, other) {
                // The older task was told to stop when it was last written, or in this very step.
                let before = self.draft.committed().task(&other.id);
                let told = before.filter(|before| !is_wanted(before)).and(other.meta);
                let told = told.map_or(now, |meta| Timestamp(meta.updated_at_ns));
                at = at.max(told + restart::time_to_stop(other));
            }
        }
        if at > now {
            self.look_again(slot, at);
        } else if self.has_room_at(slot) {
            let target_state = target_state(&self.service);
            self.want(slot, head, target_state);
        }
    }

    /// Puts a task into an empty slot. It waits for older tasks that are still stopping.
    pub(crate) fn fill(&mut self, slot: K) {
        let tasks = self.tasks_of(slot);
        if !tasks.is_empty()
            || self.service.stable_version().is_some()
            || self.before_pause().is_some()
        {
            let stopping = tasks.iter().any(|task| !is_stopped(self.draft, task));
            let entry = if stopping { Entry::After(Duration::ZERO) } else { Entry::AtOnce };
            self.create(slot, entry, false, self.track_of_empty_slot());
            return self.settle(slot);
        }
        // The same as [`settle`](Self::settle) would store, without reading the tasks.
        let task = self.create(slot, Entry::AtOnce, false, Track::Present);
        let job = self.service.job_iteration();
        let holder = Holder {
            task,
            version: if job == 0 { self.service.spec_version } else { job },
            state: SlotState::Unassigned,
            node: Id::of(slot.node_id()),
            progress: Progress::None,
            updating_to: self.service.spec_version,
            passed_over: false,
            alone: true,
            by_update: false,
        };
        self.slots.set_holder(slot, Some(holder));
    }

    /// Removes all tasks of a slot. The one that fills the slot goes last: if the batch is full
    /// before, the slot still counts as filled and is emptied later. Returns whether all was done.
    pub(crate) fn empty(&mut self, slot: K) -> bool {
        let tasks = self.tasks_of(slot);
        let (live, old): (Vec<_>, Vec<_>) = tasks.iter().partition(|task| is_wanted(task));
        for task in old.into_iter().chain(live) {
            if self.is_full() {
                return false;
            }
            self.want(slot, task, TaskState::Remove);
        }
        self.slots.set_timer(slot, None);
        self.settle(slot);
        true
    }

    /// Creates a task in a slot. Returns its id.
    pub(crate) fn create(&mut self, slot: K, entry: Entry, by_update: bool, track: Track) -> Id {
        let now = self.draft.now();
        let id = self.draft.fresh_id(self.ids);
        let stable = self.service_of(track);
        let service = stable.as_ref().unwrap_or(&self.service);
        let mut task = new_task(service, id, slot.number(), slot.node_id(), now);
        task.by_update = by_update && stable.is_none();
        if let Entry::After(delay) = entry {
            let at = now + delay;
            task.set_desired_state(TaskState::Ready);
            task.start_after_ns = at.nanos();
            self.look_again(slot, at);
        }
        let id = Id::of(&task.id);
        self.slots.insert(id, slot);
        self.draft.put(task);
        id
    }

    /// Raises a task's desired state. If the batch has no room for that, the slot stays marked.
    pub(crate) fn want(&mut self, slot: K, task: &Task, desired: TaskState) {
        if task.desired_state() < desired && self.has_room_at(slot) {
            self.end(&task.id, desired);
        }
    }

    /// Ends a task, in the grace period that its owner has set by now.
    pub(crate) fn end(&mut self, task_id: &str, desired: TaskState) {
        let spec = self.service.spec.as_ref().and_then(|spec| spec.task.as_ref());
        let grace = |spec: &TaskSpec| Some(spec.container.as_ref()?.stop_grace_period_ns);
        let wanted = spec.and_then(|spec| grace(spec));
        self.draft.edit_task(task_id, |task| {
            task.set_desired_state(desired);
            // All tasks share their spec: only one that differs gets its own.
            if let (Some(wanted), Some(spec)) = (wanted, &mut task.spec)
                && grace(spec).is_some_and(|grace| grace != wanted)
                && let Some(container) = &mut spec.container
            {
                container.stop_grace_period_ns = wanted;
            }
        });
    }

    /// Removes the tasks of a service that is being removed.
    fn remove_all(&mut self) {
        self.slots.dirty.clear();
        self.slots.urgent.clear();
        self.slots.update_at = None;
        while let Some((slot, id)) = self.slots.task_after(self.slots.removed) {
            if self.is_full() {
                return;
            }
            self.slots.removed = Some((slot, id));
            if let Some(task) = self.draft.task(&id).cloned() {
                self.want(slot, &task, TaskState::Remove);
            }
        }
    }

    /// All stored tasks of a slot, oldest first.
    pub(crate) fn tasks_of(&self, slot: K) -> Vec<Arc<Task>> {
        let tasks = self.slots.tasks(slot).filter_map(|id| self.draft.task(&id).cloned());
        let mut tasks: Vec<_> = tasks.collect();
        if tasks.len() > 1 {
            tasks.sort_by_cached_key(|task| age_key(task));
        }
        tasks
    }

    pub(crate) fn is_full(&mut self) -> bool {
        self.cut |= !self.draft.has_room();
        self.cut
    }

    /// Whether the batch has room for what a slot needs. If not, the slot stays marked.
    pub(crate) fn has_room_at(&mut self, slot: K) -> bool {
        let room = self.draft.has_room();
        if !room {
            self.cut = true;
            self.slots.dirty.insert(slot);
        }
        room
    }

    fn look_again(&mut self, slot: K, at: Timestamp) {
        self.slots.look_again(slot, at);
    }
}

/// Whether the scheduler has found no node for a task.
fn has_no_node(task: &Task) -> bool {
    let err = task.status.as_ref().map_or("", |status| &status.err);
    task.state() < TaskState::Assigned && !err.is_empty()
}

/// When a task was made; now, if in this very step.
pub(crate) fn created(task: &Task, now: Timestamp) -> Timestamp {
    task.meta.as_ref().map_or(now, |meta| Timestamp(meta.created_at_ns))
}

/// The spec that a new task gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Track {
    /// The service's.
    Present,
    /// The stable one while the service has canaries or a paused update, else the service's.
    Stable,
    /// The one from before the running update.
    Previous,
}
