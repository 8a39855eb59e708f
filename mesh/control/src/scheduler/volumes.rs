//! Places tasks that have local volumes, before the group's plan sees them.
//!
//! A task with a [`Home`] goes there or waits. Any other prefers the node on which its slot's last
//! task ran.

use std::collections::BTreeSet;
use std::time::Duration;

use shoal_api::time::Timestamp;
use shoal_api::{Node, NodeAvailability, NodeState, SchedulerFilter as Filter};

use super::group::{GroupKey, tell};
use super::unschedulable::Reason;
use super::{Scheduler, assign};
use crate::draft::{Draft, Touched};
use crate::id::Id;
use crate::orchestrator::age_key;
use crate::store::Store;
use crate::volumes::{Home, reschedule_after};

const ASSIGNED: &str = "scheduler assigned task to the node that has its volume";
/// Between two checks of a task whose wait is over, while the managers may be partitioned.
const RECHECK_INTERVAL: Duration = Duration::from_secs(2);

impl Scheduler {
    /// Has waiting tasks checked again if their homes may have changed.
    pub(super) fn wake_for_volumes(&mut self, news: &BTreeSet<Touched>, now: Timestamp) {
        let matters = |it: &Touched| {
            matches!(
                it,
                Touched::Volume(_) | Touched::Node(_) | Touched::Service(_) | Touched::Cluster
            )
        };
        if self.reschedule_at.take_if(|at| *at <= now).is_none() && !news.iter().any(matters) {
            return;
        }
        for group in self.groups.values_mut().filter(|group| group.needs.has_local_volume) {
            group.idle = false;
            if group.bound > 0 {
                self.bound_due.extend(self.bound.keys());
            }
        }
    }

    /// Assigns a group's tasks to their homes. Returns those that must not go elsewhere, and
    /// whether the batch was full before all were checked.
    pub(super) fn follow_volumes(
        &mut self,
        draft: &mut Draft<'_>,
        key: GroupKey,
    ) -> (Vec<(u64, Id)>, bool) {
        let (mut held, mut is_full) = (Vec::new(), false);
        let group = self.groups.get(&key).filter(|group| group.needs.has_local_volume);
        for (slot, id) in group.map(|group| group.waiting.clone()).unwrap_or_default() {
            if !draft.has_room_for(&id) {
                is_full = true;
                held.push((slot, id));
                continue;
            }
            let home = self.home_of(draft, id);
            let ran = draft.tasks_of_slot(&key.0.0, slot).filter(|it| it.running_at_ns != 0);
            // Not back to a copy that was abandoned.
            let last = ran.max_by_key(|task| task.running_at_ns).filter(|task| {
                task.bound_volumes
                    .iter()
                    .all(|name| draft.copy_on(name, &task.node_id).is_some_and(|it| it.is_active()))
                    && !task.displaced
            });
            let last = last.map(|task| Id::of(&task.node_id));
            let mut nodes = Vec::from_iter(last.filter(|node| home.allows(node)));
            let others = match &home {
                Home::On { nodes, .. } => Vec::from_iter(nodes.iter().copied()),
                Home::Except(_) => {
                    let mut all = Vec::from_iter(draft.nodes().map(|node| Id::of(&node.id)));
                    all.retain(|node| home.allows(node));
                    all.sort_by_cached_key(|it| draft.tasks_of_service_on(it, &key.0.0).count());
                    all
                }
                Home::Anywhere | Home::Nowhere(_) => Vec::new(),
            };
            nodes.extend(others.into_iter().filter(|node| Some(*node) != last));
            let mut excluded = None;
            let is_assigned = nodes.into_iter().any(|node| {
                let assigned = self.assign_to(draft, node, id, key, ASSIGNED);
                assigned
                    .map_err(|filter| {
                        excluded.get_or_insert_with(|| (node, filter.unwrap_or_default()))
                    })
                    .is_ok()
            });
            if is_assigned || self.resume(draft, &home, (slot, id), key) {
                self.dequeue(id);
            } else if let Some(reason) = reason(draft, &home, excluded) {
                tell(draft, &id, &reason);
                held.push((slot, id));
            }
        }
        (held, is_full)
    }

    /// Undoes the stop of a cancelled move, although the volume's node is paused, drained or has
    /// lost a label: the task would have run on there. Returns whether it was assigned.
    fn resume(
        &mut self,
        draft: &mut Draft<'_>,
        home: &Home,
        (slot, id): (u64, Id),
        key: GroupKey,
    ) -> bool {
        let Home::On { nodes, .. } = home else { return false };
        let run = draft.task(&id).map(|task| task.job_iteration);
        let older = draft
            .tasks_of_slot(&key.0.0, slot)
            .filter(|task| !task.node_id.is_empty() && Some(task.job_iteration) == run);
        let stopped = older.max_by_key(|task| age_key(task)).filter(|task| task.displaced);
        let node = stopped.map(|task| Id::of(&task.node_id)).filter(|node| nodes.contains(node));
        let row = node.and_then(|node| self.nodes.row_of(&node));
        let Some((row, group)) = row.zip(self.groups.get(&key)) else { return false };
        let of_service = self.nodes.tasks_of(&key.0.0).and_then(|tasks| tasks.get(&row)).copied();
        group
            .needs
            .unconstrained()
            .fails_if_active(self.nodes.info(row), of_service.unwrap_or(0))
            .is_none()
            && assign(&mut self.nodes, draft, &group.needs, id, row, None, ASSIGNED)
    }

    /// Whether a task that has its node already must not start there. It is told why.
    pub(super) fn waits_for_volume(&mut self, draft: &mut Draft<'_>, node: Id, id: Id) -> bool {
        let home = Some(self.home_of(draft, id)).filter(|home| !home.allows(&node));
        let Some(reason) = home.and_then(|home| reason(draft, &home, None)) else { return false };
        tell(draft, &id, &reason);
        true
    }

    fn check_again(&mut self, at: Timestamp) {
        self.reschedule_at = self.reschedule_at.into_iter().chain([at]).min();
    }

    /// A task's home, without the dead nodes that it has waited for as long as its service says.
    fn home_of(&mut self, draft: &Draft<'_>, id: Id) -> Home {
        let Some(task) = draft.task(&id) else { return Home::Anywhere };
        #[cfg(feature = "planted-faults")]
        if self.ignores_volumes {
            return Home::Anywhere;
        }
        let now = draft.now();
        let wait = draft.service(&task.service_id).and_then(|service| reschedule_after(service));
        Home::of(draft, task, |node| {
            let Some(wait) = wait.filter(|_| node.state() == NodeState::Down) else { return false };
            let at = match node.silent_since().unwrap_or_default() + wait {
                at if at > now => at,
                _ if self.is_in_doubt && !wait.is_zero() => now + RECHECK_INTERVAL,
                _ => return true,
            };
            self.check_again(at);
            false
        })
    }
}

/// What a task waits for, with the ways out; `None` if it has no home.
///
/// * `excluded` - a node of its home, and the filter that it fails.
fn reason(store: &Store, home: &Home, excluded: Option<(Id, Filter)>) -> Option<Reason> {
    let name = |id: &Id| store.node(id).map_or("", |node| node.hostname());
    let details = match home {
        Home::Anywhere => return None,
        Home::Nowhere(why) => why.clone(),
        Home::Except(outdated) => Home::advice(store, outdated),
        Home::On { volume, nodes } => {
            let id = excluded.map(|(node, _)| node).or_else(|| nodes.first().copied());
            let id = id.unwrap_or_default();
            let is_excluded = excluded.is_some_and(|(_, filter)| filter == Filter::Constraint);
            let advice = store.node(&id).map(|node| advice(node, volume, is_excluded));
            let advice = advice.unwrap_or_default();
            format!("waits for volume {volume} on node {}{advice}", name(&id))
        }
    };
    let excluded = excluded.filter(|_| matches!(home, Home::On { .. }));
    Some(Reason::of_volume(excluded.map_or(Filter::Volume, |(_, filter)| filter), details))
}

/// * `is_excluded` - by the service's constraints.
fn advice(node: &Node, volume: &str, is_excluded: bool) -> String {
    let moving = format!("run `shoal volume move {volume} NODE`");
    match node.availability() {
        _ if node.state() != NodeState::Ready => format!(
            ", which is not Ready: recover it, switch to another node's copy with `shoal volume \
             move --use-existing {volume} NODE`, or start without the data with `shoal volume \
             abandon {volume}`"
        ),
        NodeAvailability::Drain => format!(", which is drained: activate it, or {moving}"),
        NodeAvailability::Pause => format!(", which is paused: activate it, or {moving}"),
        NodeAvailability::Active if is_excluded => format!(
            ", which the service's constraints exclude: change them or the node's labels, or {moving}"
        ),
        NodeAvailability::Active => format!(": fix that node, or {moving}"),
    }
}
