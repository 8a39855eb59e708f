//! Ended tasks are replaced as the restart policy says: not too often within its window, and not
//! before its delay is over. This holds whatever the reaper removes, and under any leader.

use std::collections::BTreeMap;

use shoal_api::time::Timestamp;
use shoal_api::{NodeAvailability, NodeState, RestartCondition, Task, TaskState};

use super::commit::{Commit, Told};
use crate::oracle::{self, SlotTuple, ended_by_itself, is_wanted};

/// Nodes that may reject a slot's task until the restart policy counts it.
const REJECTIONS: usize = 3;

/// When tasks ended by themselves, by slot and spec version.
#[derive(Debug, Default)]
pub struct Memory {
    ended: BTreeMap<(SlotTuple, u64), Vec<Timestamp>>,
}

pub fn check(commit: &Commit<'_>, told: &Told, memory: &mut Memory) {
    let store = commit.after;
    // Ended tasks of a slot that is scaled away are gone in the same commit.
    for (before, service) in &commit.services {
        if before.as_ref().is_some_and(|before| before.replicas() > service.replicas()) {
            let is_gone =
                |slot: &SlotTuple| slot.service == service.id && slot.tasks(store).is_empty();
            memory.ended.retain(|(slot, _), _| !is_gone(slot));
        }
    }
    for (before, task) in &commit.tasks {
        let Some(before) = before else { continue };
        if !is_wanted(before) || is_wanted(task) {
            if task.desired_state() == TaskState::Remove {
                // The slot was emptied. Whatever fills it next begins anew.
                memory.ended.retain(|(slot, _), _| *slot != SlotTuple::of(store, task));
            }
            continue;
        }
        let slot = SlotTuple::of(store, task);
        if task.desired_state() == TaskState::Remove {
            memory.ended.retain(|(of, _), _| *of != slot);
            continue;
        }
        if !ended_by_itself(task) || task.displaced {
            continue;
        }
        let rejected =
            |it: &Task| it.state() == TaskState::Rejected && it.spec_version == task.spec_version;
        let rejections = slot.tasks(store).iter().filter(|it| rejected(it)).count();
        if rejected(task) && !task.per_node && rejections < REJECTIONS {
            // It may be tried on another node at once, whatever the policy says.
            continue;
        }
        let Some(service) = store.service(&task.service_id) else { continue };
        // One that is withdrawn in the same commit never starts.
        let successor = commit.created().find(|new| {
            !new.by_update
                && is_wanted(new)
                && SlotTuple::of(store, new) == slot
                && new.spec_version >= task.spec_version
        });
        // Of two that end together, the newer one is replaced.
        let ends_too = |it: &std::sync::Arc<Task>| {
            is_wanted(it)
                && it.spec_version > task.spec_version
                && store.task(&it.id).is_some_and(|it| it.state().is_terminal())
        };
        let successor = successor.filter(|_| !slot.tasks(commit.before).iter().any(ends_too));
        let ended = memory.ended.entry((slot.clone(), task.spec_version)).or_default();
        // Another slot's failure may have rolled the service back later in the same commit. The
        // policy that held for this slot is then in no service any more, only in the new task.
        let was = commit.before.service(&service.id).map_or(0, |it| it.spec_version);
        let former = successor
            .filter(|new| was < service.spec_version && new.spec_version < service.spec_version);
        let former = former.and_then(|new| new.spec.as_ref());
        let policy = former.map_or_else(|| service.restart_policy(), |spec| spec.restart_policy());
        if let Some(new) = successor {
            let job = oracle::is_job(service);
            let complete = task.state() == TaskState::Complete;
            let may = match policy.condition() {
                RestartCondition::Any => !(job && complete),
                RestartCondition::OnFailure => !complete,
                RestartCondition::None => false,
            };
            assert!(may, "{slot:?}: {} is replaced by {}", task.id, new.id);
            let window = policy.window();
            let since = window.map_or(Timestamp(0), |window| commit.now - window);
            let recent = ended.iter().filter(|at| window.is_none() || **at > since).count() as u64;
            let most = policy.max_attempts;
            assert!(
                most == 0 || recent < most,
                "{slot:?} restarted {recent} times of {most}: {ended:?} {policy:?} {:?} now {:?}",
                slot.tasks(store)
                    .iter()
                    .map(|it| super::slots::brief(it, told))
                    .collect::<Vec<_>>(),
                commit.now
            );
            let node = store.node(&task.node_id).filter(|node| {
                node.state() != NodeState::Down && node.availability() != NodeAvailability::Drain
            });
            if node.is_some() && task.misplaced.is_empty() && task.evicted.is_empty() {
                let at = commit.now + policy.delay();
                let waits = at == commit.now || new.desired_state() <= TaskState::Ready;
                let is = (new.desired_state(), new.start_after_ns);
                let soon = !waits || at > commit.now && new.start_after_ns < at.nanos();
                assert!(
                    !soon,
                    "{is:?} of {} after {} {:?} not at {at:?} {policy:?}",
                    new.id,
                    task.id,
                    task.state()
                );
            }
        }
        ended.push(commit.now);
    }
}
