//! The reaper: removes old tasks beyond the history, tasks to be removed, and removed services.
//!
//! * A task that is to be removed goes when its node reports that it ended. If it has no node, or
//!   the node is down or gone, it goes at once: a node that comes back is sent a complete set
//!   without the task, and stops it.
//! * A removed task's address may be given to another task. So the task must first have left the
//!   kernels of all ready nodes, or packets for it would reach its successor. A network policy may
//!   keep it in [quarantine](crate::ipam::quarantine) for longer.
//! * Ended tasks are kept as history: some for each slot, or for each node if the service is
//!   global. For jobs, the present run and all earlier runs have a history each.
//!
//! Source: `SwarmKit`, manager/orchestrator/taskreaper.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_api::time::Timestamp;
use shoal_api::{Kind, NodeState, Task, TaskState};

use crate::draft::{Draft, Touched};
use crate::id::Id;
use crate::ipam::quarantine::Quarantine;
use crate::orchestrator::restart::history;
use crate::orchestrator::{age_key, ended_by_itself, is_stopped, is_wanted};
use crate::role::{Role, StepContext};
use crate::store::Store;

/// How often the reaper checks whether the nodes have forgotten a task, since not every index that
/// a node reports comes with an input for it.
const RECHECK_INTERVAL: Duration = Duration::from_millis(100);
/// How long a task waits for ready nodes to forget it. A node that takes longer is broken, and
/// ended tasks must not pile up because of it.
const FORGET_TIMEOUT: Duration = Duration::from_secs(60);

/// Removes what is over.
#[derive(Debug, Default)]
pub(crate) struct Reaper {
    dirty: BTreeSet<SlotTuple>,
    /// Slots with tasks that some node has not forgotten yet.
    waiting: BTreeSet<SlotTuple>,
    /// Services that may have lost their last task.
    closing: BTreeSet<Id>,
    look_at: Option<Timestamp>,
    held_by_all: u64,
    /// Ended tasks to keep per slot, so that users see what happened. `None` keeps all.
    history: Option<usize>,
}

/// What a task and its replacement share: the service with a slot or, if it is global, with a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct SlotTuple {
    service: Id,
    slot: u64,
    /// Empty if the service is not global.
    node: Id,
    /// It stands for all of the service's forwarders, which have no history.
    is_external: bool,
}

impl SlotTuple {
    fn of(store: &Store, task: &Task) -> Self {
        let (service, slot) = (Id::of(&task.service_id), task.slot);
        let global = match store.service(&task.service_id) {
            Some(service) => service.mode().is_global(),
            None => slot == 0,
        };
        let is_external = task.is_forwarder();
        let node = if global && !is_external { Id::of(&task.node_id) } else { Id::default() };
        Self { service, slot, node, is_external }
    }

    fn tasks<'s>(&self, store: &'s Store) -> Vec<&'s Task> {
        if self.is_external {
            store.forwarders(&self.service).map(|task| &**task).collect()
        } else if self.node.is_empty() {
            store.tasks_of_slot(&self.service, self.slot).map(|task| &**task).collect()
        } else {
            store.tasks_of_service_on(&self.node, &self.service).map(|task| &**task).collect()
        }
    }
}

impl Role for Reaper {
    fn reset(&mut self, store: &Store) {
        self.history = history(store);
        self.closing = store.services().map(|service| Id::of(&service.id)).collect();
        let candidates = store.tasks().filter(|task| {
            !is_wanted(task) || is_done(task) || store.service(&task.service_id).is_none()
        });
        self.dirty = candidates.map(|task| SlotTuple::of(store, task)).collect();
        self.waiting.clear();
    }

    fn step(
        &mut self,
        draft: &mut Draft<'_>,
        news: &BTreeSet<Touched>,
        context: &mut StepContext<'_>,
    ) {
        if context.held_by_all > self.held_by_all
            || self.look_at.is_some_and(|at| at <= draft.now())
        {
            self.dirty.append(&mut self.waiting);
        }
        self.held_by_all = context.held_by_all;
        self.look_at(draft, news);
        let quarantine = OnceCell::new();
        while let Some(slot) = self.dirty.pop_first() {
            if !self.clear(draft, slot, &quarantine) {
                self.dirty.insert(slot);
                break;
            }
        }
        while let Some(id) = self.closing.pop_first() {
            let removed = draft.service(&id).is_some_and(|service| service.pending_delete);
            if removed && draft.tasks_and_forwarders(&id).next().is_none() {
                if !draft.has_room() {
                    self.closing.insert(id);
                    break;
                }
                draft.remove(Kind::Service, &id);
            }
        }
        self.look_at = (!self.waiting.is_empty()).then(|| draft.now() + RECHECK_INTERVAL);
    }

    fn has_more(&self) -> bool {
        !self.dirty.is_empty() || !self.closing.is_empty()
    }

    fn deadline(&self) -> Option<Timestamp> {
        self.look_at
    }
}

impl Reaper {
    fn look_at(&mut self, draft: &Draft<'_>, news: &BTreeSet<Touched>) {
        for touched in news {
            match touched {
                Touched::Task { id, service_id } => match draft.task(id) {
                    // A new task pushes no older one out of the history. If none is kept, an ended
                    // task stays only as long as the slot has no other, so the new one matters.
                    Some(task)
                        if is_wanted(task)
                            && !is_done(task)
                            && self.history != Some(0)
                            && draft.service(service_id).is_some() => {}
                    Some(task) => {
                        self.dirty.insert(SlotTuple::of(draft, task));
                    }
                    None => {
                        self.closing.insert(*service_id);
                    }
                },
                Touched::Service(id) => {
                    self.closing.insert(*id);
                }
                // All tasks of a node that is down count as stopped.
                Touched::Node(id) => {
                    if draft.node(id).is_none_or(|node| node.state() == NodeState::Down) {
                        let left = draft.tasks_of_node(id).filter(|task| !is_wanted(task));
                        self.dirty.extend(left.map(|task| SlotTuple::of(draft, task)));
                    }
                }
                Touched::Network(_) | Touched::Ingress | Touched::Volume(_) => {}
                Touched::Cluster => {
                    if self.history != history(draft) {
                        self.reset(draft);
                    }
                }
            }
        }
    }

    /// Removes what is over in a slot. Returns `false` if the batch was full before that was done.
    fn clear(
        &mut self,
        draft: &mut Draft<'_>,
        slot: SlotTuple,
        quarantine: &OnceCell<Quarantine>,
    ) -> bool {
        for task_id in over(draft, slot, self.history) {
            let store = draft.committed();
            let is_held = store.task(&task_id).is_some_and(|task| {
                !task.attachments.is_empty()
                    && quarantine.get_or_init(|| Quarantine::of(store)).holds(task)
            });
            if is_held || !is_forgotten(draft, &task_id, self.held_by_all) {
                self.waiting.insert(slot);
            } else if draft.has_room() {
                draft.remove(Kind::Task, &task_id);
                self.closing.insert(slot.service);
            } else {
                return false;
            }
        }
        true
    }
}

/// Whether no ready node sends packets to the task any more, as far as can be known.
fn is_forgotten(draft: &Draft<'_>, id: &str, held_by_all: u64) -> bool {
    let store = draft.committed();
    // Nodes know what is committed, and send no packets to a task that was never assigned.
    let Some(task) = store.task(id).filter(|task| task.state() >= TaskState::Assigned) else {
        return true;
    };
    if task.attachments.is_empty() {
        return true;
    }
    let updated = task.meta.as_ref().map_or(0, |meta| meta.updated_at_ns);
    stopped_at(store, task).is_some_and(|index| index <= held_by_all)
        || Timestamp(updated) + FORGET_TIMEOUT <= draft.now()
}

/// Raft index from which on the routes lack the task; `None` if they may still have it.
fn stopped_at(store: &Store, task: &Task) -> Option<u64> {
    if task.state().is_terminal() {
        return Some(task.version());
    }
    let node = store.node(&task.node_id).filter(|node| node.state() == NodeState::Down)?;
    Some(task.version().max(node.version()))
}

/// The tasks of a slot that can be removed.
///
/// * `keep` - ended tasks to keep as history. The tasks that the restart policy counts are kept
///   beyond that, so that tasks which were only moved away do not push them out. A slot that
///   nothing fills any more keeps its last task, which shows that the slot is finished.
fn over(store: &Store, slot: SlotTuple, keep: Option<usize>) -> Vec<Id> {
    let service = store.service(&slot.service);
    let run = service.map_or(0, |service| service.job_iteration());
    let former = |task: &Task| task.job_iteration != run;
    let mut over = Vec::new();
    let mut history: BTreeMap<bool, Vec<(_, bool)>> = BTreeMap::new();
    let mut filled = false;
    for task in slot.tasks(store) {
        // A container never has a service.
        let awaits_address = task.attached_container().is_some() && task.state() == TaskState::New;
        let removed = service.is_none() && !awaits_address
            || task.desired_state() >= TaskState::Remove
            || slot.is_external && !is_wanted(task);
        let never_ran = !is_wanted(task) && task.state() < TaskState::Assigned;
        if never_ran || (removed && is_stopped(store, task)) {
            over.push(Id::of(&task.id));
        } else if task.state().is_terminal() && (former(task) || !is_wanted(task)) {
            let ended = (age_key(task), ended_by_itself(task));
            history.entry(former(task)).or_default().push(ended);
        } else if is_wanted(task) {
            filled = true;
        }
    }
    let Some(keep) = keep else { return over };
    let attempts = service.and_then(|service| service.restart_policy().attempts());
    let counted = attempts.map_or(0, |most| usize::try_from(most).unwrap_or(usize::MAX));
    let counted = if counted == 0 { 0 } else { counted.saturating_add(1) };
    let keep = keep.max(usize::from(!filled));
    for mut ended in history.into_values() {
        ended.sort();
        let oldest = ended.len().saturating_sub(keep);
        let mut uncounted = ended.iter().filter(|(_, by_itself)| *by_itself).count();
        uncounted = uncounted.saturating_sub(counted);
        for ((_, id), by_itself) in ended.into_iter().take(oldest) {
            if !by_itself || uncounted > 0 {
                uncounted -= usize::from(by_itself);
                over.push(Id::of(&id));
            }
        }
    }
    over
}

/// Whether it is an ended task of a job. Those that completed still have the desired state
/// `COMPLETE`, so they count as wanted.
fn is_done(task: &Task) -> bool {
    task.job_iteration != 0 && task.state().is_terminal()
}
