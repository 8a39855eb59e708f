//! Slot view: given all tasks of a slot, the one that it goes by, and the progress of its update.

use std::sync::Arc;

use shoal_api::{Task, TaskState, dirty};

use super::restart;
use super::service_pass::ServicePass;
use super::service_slots::{Holder, MISFIT, Progress, version_of};
use super::slot_key::{SlotKey, SlotState};
use super::task::{Fate, Fit, is_stopped, is_wanted, target_state};
use crate::draft::Draft;
use crate::id::Id;

impl<K: SlotKey> ServicePass<'_, '_, K> {
    /// Stores what the slot is like now, so that the next search finds it.
    pub(crate) fn settle(&mut self, slot: K) {
        let tasks = self.tasks_of(slot);
        let holder = match self.service.is_slot_stopped(slot.number()) {
            true => Some(Holder::stopped(&self.service)),
            false => self.holder_of(&tasks),
        };
        if !K::MOVES && holder.is_none() && self.slots.holder(slot).is_some() {
            self.slots.unchecked.insert(slot);
        }
        self.slots.set_holder(slot, holder);
        let running = tasks.iter().filter(|it| is_wanted(it) && it.state() == TaskState::Running);
        if running.map(|task| task.traffic().is_some()).min() == Some(true) {
            self.slots.sidelined.insert(slot);
        } else {
            self.slots.sidelined.remove(&slot);
        }
        let doubled = tasks.iter().filter(|task| is_wanted(task)).count() > 1;
        let stops = |task: &Arc<Task>| !is_wanted(task) && !is_stopped(self.draft, task);
        self.slots.set_older(slot, doubled, tasks.iter().any(stops));
        self.resume_postponed();
    }

    /// Whether the slot's node may get a task now. If the scheduler chooses the node, this is
    /// always true.
    pub(super) fn takes(&self, slot: K) -> bool {
        let node = || self.draft.node(slot.node_id());
        K::MOVES || node().is_some_and(|node| Fit::of(&self.service, node) == Fit::Takes)
    }

    fn holder_of(&mut self, tasks: &[Arc<Task>]) -> Option<Holder> {
        let now = self.draft.now();
        let service = self.service.clone();
        let wanted: Vec<_> = tasks.iter().filter(|task| is_wanted(task)).collect();
        let (head, state) = if let Some(head) = self.head(&wanted) {
            let best = wanted.iter().map(|task| SlotState::of(task)).max();
            let done = head.state() == TaskState::Complete
                && target_state(&service) == TaskState::Complete;
            (head, best.filter(|_| !done).unwrap_or(SlotState::Finished))
        } else {
            let is_finished = |task: &&Arc<Task>| {
                task.desired_state() == TaskState::Shutdown
                    && !restart::may_restart(&service, task, tasks, now)
            };
            let last =
                tasks.last().filter(is_finished).or_else(|| self.ran_on(tasks).filter(is_finished));
            (last?, SlotState::Finished)
        };
        let of_update =
            |task: &&Arc<Task>| task.by_update && task.spec_version == service.spec_version;
        // If no node had room for the update's first task, there is a second one of the same age.
        let marked = wanted.iter().copied().rev().find(of_update);
        let marked = marked.or_else(|| tasks.iter().rev().find(of_update));
        let progress = marked.map_or(Progress::None, |task| progress_of(self.draft, task));
        let current = self.is_current(head);
        // If the update's task failed here for good, the update does not try again, even if an
        // older task still serves.
        let spent = |task: &Arc<Task>| {
            !is_wanted(task) && !restart::may_restart(&service, task, tasks, now)
        };
        // On a paused node a new task could not start, so updates pass it over. The same holds for
        // a node that the service does not want, where the last task has ended for good.
        // And a task with a volume or `reschedule_after` waits for its silent node as it would
        // without an update.
        let waits = || {
            head.spec.as_ref().is_some_and(|spec| spec.has_local_volume())
                || service.spec.as_ref().is_some_and(|spec| spec.reschedule_after_ns().is_some())
        };
        let is_held = self.draft.node(&head.node_id).is_some_and(|node| match K::MOVES {
            true => {
                node.silent_since().is_some()
                    && is_wanted(head)
                    && Fate::of(self.draft, head) == Fate::Stays
                    && waits()
            }
            false => Fit::of(&service, node) != Fit::Takes,
        });
        let passed_over =
            !service.mode().is_job() && !current && (marked.is_some_and(spent) || is_held);
        let version = if service.mode().is_job() {
            version_of(head)
        } else if passed_over {
            service.spec_version
        } else if state != SlotState::Finished && !self.fits(head) {
            MISFIT
        } else {
            head.spec_version
        };
        Some(Holder {
            task: Id::of(&head.id),
            version,
            state,
            node: if state == SlotState::Finished { Id::default() } else { Id::of(&head.node_id) },
            progress,
            updating_to: service.spec_version,
            passed_over: passed_over || is_held,
            alone: tasks.len() == 1,
            by_update: marked.is_some_and(|task| task.id == head.id && !task.is_not_ready()),
        })
    }

    /// The task that ran on and has ended by itself, after a rollback withdrew its replacement.
    fn ran_on<'t>(&mut self, tasks: &'t [Arc<Task>]) -> Option<&'t Arc<Task>> {
        tasks
            .last()
            .filter(|it| it.desired_state() == TaskState::Shutdown && !self.is_current(it))?;
        let current = tasks.iter().rev().find(|task| self.is_current(task));
        current.filter(|task| restart::ended_by_itself(task))
    }

    /// The task that the slot goes by, of those that are wanted.
    pub(super) fn head<'t>(&mut self, wanted: &[&'t Arc<Task>]) -> Option<&'t Arc<Task>> {
        let current: Vec<_> = wanted.iter().filter(|task| self.is_current(task)).collect();
        // One that serves needs no successor of the same kind, as after a change that was undone.
        let serving = current.iter().rev().find(|task| self.serves(task));
        let head = serving.or_else(|| current.last()).copied();
        head.or_else(|| wanted.last()).copied()
    }

    /// Whether a task can stay as it is, and where it is.
    fn is_current(&mut self, task: &Task) -> bool {
        let known = self.slots.verdicts.get(&task.spec_version).copied();
        known.unwrap_or_else(|| {
            let verdict = dirty::is_current(&self.service, task);
            self.slots.verdicts.insert(task.spec_version, verdict);
            verdict
        }) && self.fits(task)
    }
}

/// How far an update is with a slot, given the newest task that the update made there.
fn progress_of(draft: &Draft<'_>, task: &Task) -> Progress {
    let now = draft.now();
    // One that is told in this very step was written last at another time.
    let before = draft.committed().task(&task.id).filter(|before| !is_wanted(before));
    let told = task.meta.as_ref().filter(|_| before.is_some());
    if task.is_not_ready() && is_wanted(task) {
        match task.readiness_overdue {
            true => Progress::Ran(task.readiness_changed_at_ns),
            false => Progress::Starting,
        }
    } else if task.running_at_ns != 0 {
        Progress::Ran(task.running_at_ns)
    } else if let Some(meta) = told {
        Progress::Ran(meta.updated_at_ns)
    } else if task.state() >= TaskState::Running || !is_wanted(task) {
        Progress::Ran(now.nanos())
    } else {
        Progress::Starting
    }
}
