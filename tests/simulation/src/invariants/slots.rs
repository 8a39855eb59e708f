//! A slot has one wanted task.
//!
//! With `start-first` it may have two until the newer one has run for as long as the update watches
//! it. With `stop-first` no task starts while an older one may still run on a node that can be
//! reached; it may wait for a node beside one that serves.

use std::collections::BTreeSet;
use std::time::Duration;

use shoal_api::time::Timestamp;
use shoal_api::{Task, TaskState};

use super::commit::{Commit, Told};
use crate::oracle::{self, SlotTuple, is_stopped, is_wanted};

/// How long a new task waits for an old one that does not stop.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The longest time for which an update watches a task.
const MONITOR: Duration = Duration::from_secs(5);

pub fn check(commit: &Commit<'_>, told: &Told) {
    let changed: BTreeSet<_> =
        commit.tasks.iter().map(|(_, task)| SlotTuple::of(commit.after, task)).collect();
    for slot in &changed {
        let Some(service) = commit.after.service(&slot.service) else { continue };
        let tasks = slot.tasks(commit.after);
        let wanted: Vec<_> = tasks.iter().filter(|task| is_wanted(task)).collect();
        let names: Vec<_> = tasks.iter().map(|it| brief(it, told)).collect();
        assert!(wanted.len() <= 2, "{slot:?} has {names:?}");
        let running = wanted.iter().filter(|task| task.state() == TaskState::Running);
        if let Some(newer) = running.skip(1).last() {
            let watched_until = Timestamp(newer.running_at_ns) + MONITOR;
            assert!(commit.now < watched_until, "{slot:?} has {names:?}");
        }
        // One that is only prepared waits for the older one to stop.
        let starting = |task: &&std::sync::Arc<Task>| {
            is_wanted(task) && task.desired_state() > TaskState::Ready
        };
        let before = slot.tasks(commit.before);
        let was_double = before.iter().filter(starting).count() > 1;
        let double = tasks.iter().filter(starting).count() > 1 && !was_double;
        assert!(!double || oracle::may_double(service), "{slot:?} has {names:?}");
        for (before, task) in commit
            .tasks
            .iter()
            .filter(|(_, it)| is_wanted(it) && SlotTuple::of(commit.after, it) == *slot)
        {
            let starts = |desired| desired > TaskState::Ready;
            let did = before.is_some_and(|before| starts(before.desired_state()));
            if did || !starts(task.desired_state()) {
                continue;
            }
            assert!(task.start_after_ns <= commit.now.nanos(), "{slot:?} {names:?}");
            for other in tasks.iter().filter(|other| other.id != task.id && !is_wanted(other)) {
                let patient = told.get(&other.id).is_some_and(|told| *told + TIMEOUT <= commit.now);
                // It was meant to serve until the new task runs, but that one finds no node.
                let served = oracle::may_double(service)
                    && commit.before.task(&other.id).is_some_and(|it| is_wanted(it));
                let may = is_stopped(commit.after, other) || patient || served;
                assert!(may, "{} starts beside {}: {names:?}", task.id, other.id);
            }
        }
    }
}

/// A short description, for messages of failed checks.
pub fn brief(task: &Task, told: &Told) -> String {
    format!(
        "{} v{} {:?}/{:?} on {:?} made {} told {:?}",
        task.id,
        task.spec_version,
        task.state(),
        task.desired_state(),
        task.node_id,
        oracle::created(task),
        told.get(&task.id),
    )
}
