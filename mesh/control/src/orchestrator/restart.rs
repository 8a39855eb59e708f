//! The restart policy: which ended tasks are replaced, and after which delay.
//!
//! Everything is read from the store, so a new leader decides like the old one. The attempts made
//! so far are the slot's ended tasks of the same spec version; the reaper keeps one more than are
//! allowed. The policy is read from the service's present spec, not from the task's copy.
//!
//! Source: `SwarmKit`, manager/orchestrator/restart. The differences: a task that was lost with its
//! node, or that its node could not run because of its disk or engine, did not fail. It does not
//! count as an attempt, and is replaced at once. And a node may lack what others have, such as an
//! image: a task that one rejects is tried on two others before that counts as its failure.

use std::sync::Arc;
use std::time::Duration;

use shoal_api::time::Timestamp;
use shoal_api::{ClusterSpec, Obstacle, RestartCondition, Service, TASK_HISTORY, Task, TaskState};

use super::task::{Fate, Fit, age_key, is_wanted};
use crate::store::Store;

/// How long a new task waits for the old one to stop, at least.
pub(crate) const OLD_TASK_TIMEOUT: Duration = Duration::from_secs(60);
/// Time in which a node ends a task whose grace period is over, and reports it.
const KILL: Duration = Duration::from_secs(10);

/// Nodes that may reject a slot's task until that is the task's own failure.
const REJECTIONS: usize = 3;

/// How long a new task waits for this one to stop: both must not run at a time.
pub(crate) fn time_to_stop(old: &Task) -> Duration {
    let grace = old.spec.as_ref().map_or(Duration::ZERO, |spec| spec.stop_grace_period());
    OLD_TASK_TIMEOUT.max(grace + KILL)
}

/// Whether a task that ended, or was lost with its node, may be replaced. The answer stays the same
/// after the task was told to shut down.
///
/// * `slot` - all stored tasks of the same slot, or node for global services.
pub(crate) fn may_restart(
    service: &Service,
    task: &Task,
    slot: &[Arc<Task>],
    now: Timestamp,
) -> bool {
    if is_refused(task) || task.displaced {
        return true;
    }
    if ended_by_itself(task) && service.job_status.is_some_and(|job| job.queued) {
        // The next run of a scheduled job is due, and takes the place of further attempts.
        return false;
    }
    let policy = service.restart_policy();
    let job = service.mode().is_job();
    match policy.condition() {
        RestartCondition::Any if !job => {}
        RestartCondition::Any | RestartCondition::OnFailure => {
            if task.state() == TaskState::Complete {
                return false;
            }
        }
        RestartCondition::None => return false,
    }
    let Some(attempts) = policy.attempts().filter(|_| ended_by_itself(task)) else { return true };
    let ended = ended_at(task, now);
    let since = policy.window().map_or(Timestamp(0), |window| ended - window);
    let before = slot.iter().filter(|other| {
        other.id != task.id
            && other.spec_version == task.spec_version
            && other.job_iteration == task.job_iteration
            && ended_by_itself(other)
            && !is_wanted(other)
            && age_key(other) < age_key(task)
            && (policy.window().is_none() || ended_at(other, now) > since)
    });
    let before = u64::try_from(before.count()).unwrap_or(u64::MAX);
    before < attempts
}

/// The length of the history in the cluster's spec.
pub(crate) fn history(store: &Store) -> Option<usize> {
    let spec = store.cluster().and_then(|cluster| cluster.spec.as_ref());
    spec.map_or(Some(TASK_HISTORY), ClusterSpec::task_history)
}

/// Whether a task was rejected by its node, and another node may take it.
///
/// * `slot` - all stored tasks of the same slot.
pub(crate) fn may_run_elsewhere(
    store: &Store,
    service: &Service,
    task: &Task,
    slot: &[Arc<Task>],
) -> bool {
    let rejected = |it: &Task| it.state() == TaskState::Rejected && !is_refused(it);
    if !rejected(task) || !task.bound_volumes.is_empty() {
        return false;
    }
    let alike = |it: &&Arc<Task>| rejected(it) && it.spec_version == task.spec_version;
    let tried: Vec<_> = slot.iter().filter(alike).map(|it| &it.node_id).collect();
    // What was tried is known from the history: without one, nobody could tell when to stop.
    let known = history(store).map_or(usize::MAX, |kept| kept + 1);
    tried.len() < REJECTIONS.min(known)
        && store
            .nodes()
            .any(|node| !tried.contains(&&node.id) && Fit::of(service, node) == Fit::Takes)
}

/// Delay between the end of a task and the start of its replacement. There is none if the node is
/// the reason, since the replacement then starts on another node and cannot fail in a loop.
pub(crate) fn delay(store: &Store, service: &Service, task: &Task) -> Duration {
    match Fate::of(store, task) {
        Fate::Stays if !is_refused(task) => service.restart_policy().delay(),
        _ => Duration::ZERO,
    }
}

/// Whether the task's node could not run it, for a reason that has nothing to do with the task.
pub(crate) fn is_refused(task: &Task) -> bool {
    task.status.as_ref().is_some_and(|status| status.obstacle() != Obstacle::None)
}

/// Whether the task ended without being told to, and not for a reason of its node's.
pub(crate) fn ended_by_itself(task: &Task) -> bool {
    [TaskState::Complete, TaskState::Failed, TaskState::Rejected].contains(&task.state())
        && !is_refused(task)
}

/// When the leader replaced the ended task, by its clock: it told the task to shut down then.
fn ended_at(task: &Task, now: Timestamp) -> Timestamp {
    let told = task.meta.as_ref().filter(|_| !is_wanted(task));
    told.map_or(now, |meta| Timestamp(meta.updated_at_ns))
}
