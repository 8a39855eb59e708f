//! The evictor: decides how long each task waits for its silent node, and marks it when that time
//! is over. The orchestrators then replace it.
//!
//! | Task | Node is `DOWN` | Node is `UNKNOWN` |
//! | --- | --- | --- |
//! | stateless | at once | 5 minutes; 30 s if it does not run yet |
//! | bound to a volume | never | never |
//! | with another local volume | 5 minutes | never |
//! | of a global service | 5 minutes | never |
//! | that its restart policy does not replace | at once | never |
//!
//! `reschedule_after` replaces the first column, and lengthens the second. A node that has left, or
//! is drained and down, is waited for only by bound tasks. The mark goes again if the node returns
//! while the task is still wanted.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_api::duration::{NEVER_NS, RESCHEDULE_AFTER};
use shoal_api::time::Timestamp;
use shoal_api::{
    Node, NodeAvailability, NodeState, RestartCondition, Service, ServiceSpec, Task, TaskState,
};

use crate::draft::{Draft, Touched};
use crate::id::Id;
use crate::orchestrator::is_wanted;
use crate::role::{Role, StepContext};
use crate::store::Store;
use crate::volumes;

/// How long a task that does not run yet waits for a silent daemon: nothing serves in its place.
const UNSTARTED_TIMEOUT: Duration = Duration::from_secs(30);
/// Between two looks at tasks that are due while the managers doubt their own view.
const RECHECK_INTERVAL: Duration = Duration::from_secs(2);

const DOWN: &str = "its node is down";
const SILENT: &str = "its node's heartbeat timed out";

/// Marks the tasks of silent nodes.
#[derive(Debug, Default)]
pub(crate) struct Evictor {
    /// The nodes that are down or silent, each with the time of its next task's eviction.
    absent: BTreeMap<Id, Option<Timestamp>>,
    /// Nodes to look at now.
    due: BTreeSet<Id>,
    /// The earliest time in `absent`.
    next: Option<Timestamp>,
}

impl Role for Evictor {
    fn reset(&mut self, store: &Store) {
        *self = Self::default();
        let absent = store.nodes().filter(|node| is_absent(node)).map(|node| &node.id);
        let marked = store.tasks().filter(|task| !task.evicted.is_empty() && is_wanted(task));
        self.due = absent.chain(marked.map(|task| &task.node_id)).map(|id| Id::of(id)).collect();
    }

    fn step(
        &mut self,
        draft: &mut Draft<'_>,
        news: &BTreeSet<Touched>,
        context: &mut StepContext<'_>,
    ) {
        for touched in news {
            match touched {
                Touched::Node(id) => {
                    if self.absent.contains_key(id)
                        || draft.node(id).is_some_and(|it| is_absent(it))
                    {
                        self.due.insert(*id);
                    }
                }
                _ if self.absent.is_empty() => {}
                Touched::Service(id) => {
                    let has_tasks =
                        |node: &&Id| draft.tasks_of_service_on(node, id).next().is_some();
                    self.due.extend(self.absent.keys().filter(has_tasks));
                }
                Touched::Task { id, .. } => {
                    let task = draft.task(id).filter(|it| is_wanted(it) && it.evicted.is_empty());
                    let node = task.map(|task| Id::of(&task.node_id));
                    self.due.extend(node.filter(|node| self.absent.contains_key(node)));
                }
                Touched::Network(_) | Touched::Cluster | Touched::Ingress | Touched::Volume(_) => {}
            }
        }
        let now = draft.now();
        if self.next.is_some_and(|next| next <= now) {
            let over = self.absent.iter().filter(|(_, at)| at.is_some_and(|at| at <= now));
            self.due.extend(over.map(|(id, _)| *id));
        }
        if self.due.is_empty() {
            return;
        }
        for id in std::mem::take(&mut self.due) {
            self.look_at(draft, id, context.is_in_doubt);
        }
        self.next = self.absent.values().flatten().min().copied();
    }

    fn has_more(&self) -> bool {
        !self.due.is_empty()
    }

    fn deadline(&self) -> Option<Timestamp> {
        self.next
    }
}

impl Evictor {
    /// Makes the marks of a node's tasks right, as far as the batch has room.
    fn look_at(&mut self, draft: &mut Draft<'_>, id: Id, is_in_doubt: bool) {
        self.absent.remove(&id);
        let Some(node) = draft.node(&id).cloned() else { return };
        let (now, since) = (draft.now(), node.silent_since().unwrap_or_default());
        let reason = if node.state() == NodeState::Down { DOWN } else { SILENT };
        let (mut changes, mut next) = (Vec::new(), None);
        let live = draft.tasks_of_node(&id).filter(|it| is_wanted(it) && !it.state().is_terminal());
        for task in live {
            let is_marked = !task.evicted.is_empty();
            let service = draft.service(&task.service_id);
            let wait = service.and_then(|service| eviction_timeout(&node, service, task));
            let at = wait.map(|wait| match since + wait {
                at if at <= now && is_in_doubt && !is_marked && !wait.is_zero() => {
                    now + RECHECK_INTERVAL
                }
                at => at,
            });
            let is_due = at.is_some_and(|at| at <= now);
            next = next.into_iter().chain(at.filter(|_| !is_due)).min();
            if is_due != is_marked {
                changes.push((Id::of(&task.id), if is_due { reason } else { "" }));
            }
        }
        if is_absent(&node) {
            self.absent.insert(id, next);
        }
        for (task, mark) in changes {
            if !draft.has_room_for(&task) {
                self.due.insert(id);
                return;
            }
            draft.edit_task(&task, |task| mark.clone_into(&mut task.evicted));
        }
    }
}

fn is_absent(node: &Node) -> bool {
    node.state() == NodeState::Down || node.silent_since().is_some()
}

/// How long a task waits for its node in the node's present state; `None` means for ever.
fn eviction_timeout(node: &Node, service: &Service, task: &Task) -> Option<Duration> {
    let is_down = node.state() == NodeState::Down;
    if !is_absent(node) {
        return None;
    }
    if !task.bound_volumes.is_empty() {
        return volumes::reschedule_after(service).filter(|_| is_down);
    }
    let is_given_up =
        node.silent_since().is_none() || node.availability() == NodeAvailability::Drain;
    if is_down && is_given_up || task.state() < TaskState::Assigned && (is_down || !task.per_node) {
        return Some(Duration::ZERO);
    }
    let set = match service.spec.as_ref().and_then(ServiceSpec::reschedule_after_ns) {
        Some(NEVER_NS) => return None,
        set => set.map(Duration::from_nanos),
    };
    let has_data = task.spec.as_ref().is_some_and(|spec| spec.has_local_volume());
    if is_down {
        let is_bound = task.per_node && !service.mode().is_job();
        return set.or(Some(if has_data || is_bound { RESCHEDULE_AFTER } else { Duration::ZERO }));
    }
    let is_final = service.restart_policy().condition() == RestartCondition::None;
    let usual =
        if task.state() < TaskState::Running { UNSTARTED_TIMEOUT } else { RESCHEDULE_AFTER };
    (!has_data && !task.per_node && !is_final).then(|| usual.max(set.unwrap_or_default()))
}
