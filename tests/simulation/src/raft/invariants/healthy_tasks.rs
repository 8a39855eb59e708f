//! No task on a reachable, healthy host is stopped unless a user asked for it.
//!
//! A host is reachable and healthy while it has power and a link to the leader's host in both
//! directions, whether its daemon runs or not. Users ask by removing the service or the node, by
//! changing the tasks' spec, or by wanting fewer of them. A node that was rightly declared down may
//! lose its tasks until the leader takes that back.
//!
//! Source: docs/design/control-plane.md, section 5.

use std::collections::{BTreeMap, BTreeSet};

use openraft::EntryPayload;
use shoal_api::{NodeState, Task};
use shoal_control::Store;

use super::{Event, Invariant};
use crate::oracle::{is_placed, is_wanted};
use crate::raft::probes::host_of;
use crate::raft::types::term_of;

/// What the leaders could know, and the store before the entry at hand.
#[derive(Default)]
pub(super) struct HealthyTasks {
    /// The hosts that were in trouble when a batch was proposed, by its term and its time.
    troubled: BTreeMap<(u64, u64), BTreeSet<u32>>,
    /// Nodes that are down, and were in trouble when they were declared so.
    down: BTreeSet<String>,
    before: Store,
}

impl Invariant for HealthyTasks {
    fn observe(&mut self, event: &Event<'_>) -> Result<(), String> {
        match event {
            Event::Proposed { term, batch, troubled } => {
                self.troubled.entry((*term, batch.now_ns)).or_default().extend(*troubled);
                Ok(())
            }
            Event::Chosen { entry, store, .. } => {
                let EntryPayload::Normal(proposal) = &entry.payload else { return Ok(()) };
                let key = (term_of(&entry.log_id), proposal.0.now_ns);
                let troubled = self.troubled.get(&key).cloned().unwrap_or_default();
                let checked = self.check(store, &troubled);
                checked.map_err(|how| format!("{how} at {}", entry.log_id))
            }
            _ => Ok(()),
        }
    }
}

impl HealthyTasks {
    fn check(&mut self, store: &Store, troubled: &BTreeSet<u32>) -> Result<(), String> {
        let before = std::mem::replace(&mut self.before, store.clone());
        let was_down = std::mem::take(&mut self.down);
        let is_excused = |id: &str| troubled.contains(&host_of(id)) || was_down.contains(id);
        let down = store.nodes().filter(|it| it.state() == NodeState::Down && is_excused(&it.id));
        self.down = down.map(|node| node.id.clone()).collect();
        for task in before.tasks().filter(|task| is_wanted(task) && is_placed(task)) {
            let is_stopped =
                store.task(&task.id).is_none_or(|now| !is_wanted(now) && is_placed(now));
            if is_stopped && !is_excused(&task.node_id) && !is_asked_for(store, task) {
                let slot = store.tasks_of_slot(&task.service_id, task.slot);
                let slot: Vec<_> = slot
                    .map(|it| (&it.node_id, it.state(), it.desired_state(), &it.evicted))
                    .collect();
                let (name, node) = (task.name(), &task.node_id);
                return Err(format!("task {name} on {node} is stopped, leaving {slot:?}"));
            }
        }
        Ok(())
    }
}

fn is_asked_for(store: &Store, task: &Task) -> bool {
    let Some(service) = store.service(&task.service_id) else { return true };
    let wanted = store.tasks_of_service(&service.id).filter(|other| is_wanted(other));
    let slots: BTreeSet<u64> = wanted.map(|other| other.slot).collect();
    let replicas = service.spec.as_ref().map_or(0, |spec| spec.replicas);
    let is_scaled_away = !slots.contains(&task.slot) && slots.len() as u64 >= replicas;
    service.pending_delete
        || service.spec_version != task.spec_version
        || is_scaled_away
        || store.node(&task.node_id).is_none()
}
