//! Rolling updates replace no more slots at a time than `parallelism` says, and pass through their
//! states in order. A paused update waits for the user, and a rollback ends with the previous spec.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_api::time::Timestamp;
use shoal_api::{
    FailureAction, NodeAvailability, NodeState, Service, ServiceSpec, TaskState,
    UpdateServiceRequest, UpdateState,
};

use super::commit::{Commit, Told};
use crate::oracle::{self, SlotTuple, is_wanted, update_state};

/// Slots that each update has reached.
#[derive(Debug, Default)]
pub struct Memory {
    begun: BTreeMap<(String, u64), BTreeSet<SlotTuple>>,
}

pub fn check(
    commit: &Commit<'_>,
    told: &Told,
    edits: &[UpdateServiceRequest],
    memory: &mut Memory,
) {
    for (before, service) in &commit.services {
        if let Some(before) = before {
            let is_edited = edits.iter().any(|it| it.service_id == service.id && !it.rollback);
            follows(commit, before, service, is_edited);
        }
        bears(service);
    }
    let made = commit.created().filter(|task| task.by_update);
    let services: BTreeSet<_> = made.map(|task| &task.service_id).collect();
    for id in services {
        let Some(service) = commit.after.service(id) else { continue };
        is_bounded(commit, service, told, memory);
    }
}

/// Counts the slots in an update when it takes another one. Slots that had to leave their node
/// meanwhile are updated on the way, in any number, and the update waits for them as for its own.
fn is_bounded(commit: &Commit<'_>, service: &Service, told: &Told, memory: &mut Memory) {
    let state = update_state(service);
    let now = commit.now;
    let key = (service.id.clone(), service.spec_version);
    let begun = memory.begun.entry(key).or_default();
    let made = commit.created().filter(|task| task.by_update && task.service_id == service.id);
    let made: BTreeSet<_> = made.map(|task| SlotTuple::of(commit.after, task)).collect();
    let (moved, came): (BTreeSet<_>, BTreeSet<_>) =
        made.difference(begun).cloned().partition(|slot| is_moved(commit, slot));
    begun.extend(made);
    if came.is_empty() {
        return;
    }
    let going = [UpdateState::Updating, UpdateState::RollbackStarted];
    assert!(going.contains(&state), "{} goes on though {state:?}", service.name());
    let config = oracle::config(service);
    let most = match config.parallelism {
        None => 1,
        Some(0) => return,
        Some(most) => most,
    };
    let delay = Duration::from_nanos(config.delay_ns);
    let is_busy = |slot: &&SlotTuple| {
        let tasks = slot.tasks(commit.after);
        let of_it = |task: &&std::sync::Arc<shoal_api::Task>| {
            task.by_update && task.spec_version == service.spec_version
        };
        // A later one may have been withdrawn, because the one before it could stay after all.
        let wanted = tasks.iter().rev().filter(of_it).find(|task| is_wanted(task));
        let Some(task) = wanted.or_else(|| tasks.iter().rev().find(of_it)) else { return false };
        // The slot may have been emptied, or its node lost. A paused or drained node gets no new
        // task of a global service, so there the slot ends with its task.
        let node = commit.after.node(&slot.node);
        let is_closed = node.is_some_and(|node| node.availability() != NodeAvailability::Active);
        let left = tasks.iter().all(|task| !is_wanted(task))
            && (is_closed || !oracle::ended_by_itself(task));
        if left || task.desired_state() == TaskState::Remove {
            return false;
        }
        let over = (task.running_at_ns != 0).then_some(Timestamp(task.running_at_ns));
        let over = over.or_else(|| told.get(&task.id).copied());
        let ended = task.state().is_terminal() && is_wanted(task);
        over.map_or(!ended, |at| at + delay > now)
    };
    let busy: Vec<_> = begun.difference(&moved).filter(is_busy).collect();
    let names: Vec<Vec<_>> = busy
        .iter()
        .map(|it| it.tasks(commit.after).iter().map(|it| super::slots::brief(it, told)).collect())
        .collect();
    assert!(
        busy.len() as u64 <= most,
        "{} at {now:?} is at {names:?}, {most} at a time, {}",
        service.name(),
        service.spec_version
    );
}

/// Whether the slot's task, up to this commit, was on a node that does not keep it.
fn is_moved(commit: &Commit<'_>, slot: &SlotTuple) -> bool {
    let stopped = commit.tasks.iter().filter_map(|(before, _)| before.as_ref());
    let had: BTreeSet<_> =
        stopped.filter(|before| is_wanted(before)).map(|before| &before.id).collect();
    let made: BTreeSet<_> = commit.created().map(|task| &task.id).collect();
    let tasks = slot.tasks(commit.after);
    let mut old = tasks
        .iter()
        .filter(|task| had.contains(&task.id) || (is_wanted(task) && !made.contains(&task.id)));
    old.any(|old| {
        let node = commit.after.node(&old.node_id);
        let lets_go = node.is_none_or(|node| {
            node.state() == NodeState::Down || node.availability() == NodeAvailability::Drain
        });
        !old.node_id.is_empty()
            && (lets_go || old.displaced || !old.misplaced.is_empty() || !old.evicted.is_empty())
    })
}

/// Checks that one state of an update may follow another.
fn follows(commit: &Commit<'_>, before: &Service, after: &Service, is_edited: bool) {
    // An edit in the batch of an automatic rollback is part of the spec that is restored.
    let program = |spec: &Option<ServiceSpec>| {
        spec.as_ref()?.task.as_ref().map(|task| (task.container.clone(), task.force_update))
    };
    let is_restored = after.spec == before.previous_spec
        || is_edited && program(&after.spec) == program(&before.previous_spec);
    let start =
        |service: &Service| service.update_status.as_ref().map_or(0, |status| status.started_at_ns);
    let (was, is) = (update_state(before), update_state(after));
    if is == UpdateState::RollbackStarted && (was != is || start(before) != start(after)) {
        // Or an update began and failed in one batch, or an edit has resumed a paused rollback.
        let is_resumed = is_edited
            && was == UpdateState::RollbackPaused
            && program(&after.spec) == program(&before.spec);
        let back = is_restored || is_resumed || after.spec == before.spec;
        assert!(back, "{} rolls back to {:?}", after.name(), after.spec);
        assert!(after.spec_version >= before.spec_version);
    }
    if is == UpdateState::None || start(before) != start(after) {
        // The user changed the service, or tasks were found that are out of date.
        return;
    }
    use UpdateState as S;
    let may = match was {
        // The update failed before it had replaced anything.
        S::Updating if is == S::RollbackCompleted => is_restored,
        S::Updating => matches!(is, S::Updating | S::Paused | S::Completed | S::RollbackStarted),
        S::RollbackStarted => {
            matches!(is, S::RollbackStarted | S::RollbackPaused | S::RollbackCompleted)
        }
        // A new update in the instant in which the last one began.
        S::Completed | S::RollbackCompleted if before.spec != after.spec => true,
        same => same == is,
    };
    assert!(may, "{}: {was:?} to {is:?}", after.name());
    if was != is && matches!(is, S::Completed | S::RollbackCompleted) {
        is_done(commit, after);
    }
}

/// Checks that a completed update has left no older tasks, except where it failed for good.
fn is_done(commit: &Commit<'_>, service: &Service) {
    let spec = service.spec.as_ref().and_then(|spec| spec.task.as_ref()).expect("it has tasks");
    for (slot, tasks) in oracle::slots(commit.after, service) {
        let failed = tasks.iter().any(|task| {
            task.by_update && task.spec_version == service.spec_version && !is_wanted(task)
        });
        let node = commit.after.node(&slot.node);
        let paused = node.is_some_and(|node| !oracle::is_available(node));
        if failed || paused {
            continue;
        }
        for task in tasks.iter().filter(|task| is_wanted(task) && !task.state().is_terminal()) {
            let own = task.spec.as_ref().expect("tasks have specs");
            let same = own.container == spec.container && own.force_update == spec.force_update;
            let newer = tasks.last().is_some_and(|newest| newest.id != task.id);
            // It is updated when the node with its volume returns.
            let node = commit.after.node(&task.node_id).filter(|it| it.silent_since().is_some());
            let waits = node.is_some() && !oracle::volumes(task).is_empty();
            assert!(same || newer || waits, "{} is left of another spec", task.name());
        }
    }
}

/// Checks that an update does not go on after too many failures.
fn bears(service: &Service) {
    let Some(status) = &service.update_status else { return };
    let config = oracle::config(service);
    let going = [UpdateState::Updating, UpdateState::RollbackStarted];
    if !going.contains(&status.state()) || config.failure_action() == FailureAction::Continue {
        return;
    }
    let share = share_of(status.failed, status.slots.max(1));
    assert!(share <= config.max_failure_ratio, "{} goes on: {status:?}", service.name());
}

fn share_of(part: u64, whole: u64) -> f64 {
    let float = |count| f64::from(u32::try_from(count).expect("there are few"));
    float(part) / float(whole)
}
