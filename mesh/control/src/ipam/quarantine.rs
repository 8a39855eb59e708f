//! The addresses of ended tasks that must not go to new tasks yet, because of a network policy.
//!
//! A node knows the allowed callers of its tasks by their addresses. While its daemon is away, its
//! kernel goes on forwarding and learns nothing. A new task that got the address of an allowed
//! caller would get that caller's rights there.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use shoal_api::policy::Callers;
use shoal_api::time::Timestamp;
use shoal_api::{NodeState, ServiceSpec, Task};

use crate::id::Id;
use crate::store::Store;

/// By network and by the name of an allowed caller, the time up to which a node with outdated rules
/// may have heard of that caller's tasks.
#[derive(Debug, Default)]
pub(crate) struct Quarantine(BTreeMap<Id, BTreeMap<String, u64>>);

impl Quarantine {
    /// A ready node reports what its kernel holds, and nobody sends packets to one that is down.
    pub(crate) fn of(store: &Store) -> Self {
        let mut networks = BTreeMap::<Id, BTreeMap<String, u64>>::new();
        let callers = LazyCell::new(|| Callers::of(store.services().map(|it| &**it)));
        let named_by = |spec: &ServiceSpec| {
            let rules = spec.policy().allow_rules().filter(|_| !spec.policy().logs_only);
            let named = rules.iter().flatten().map(|it| callers.named(&it.caller, spec.stack()));
            Vec::from_iter(named.flatten().flatten().map(str::to_owned))
        };
        for node in store.nodes().filter(|node| node.state() == NodeState::Unknown) {
            let left_at = node.silent_since().map_or(u64::MAX, Timestamp::nanos);
            let mut seen = BTreeSet::new();
            let running = store.tasks_of_node(&node.id).filter(|it| !it.state().is_terminal());
            for task in running.filter(|it| seen.insert(Id::of(&it.service_id))) {
                let Some(service) = store.service(&task.service_id) else { continue };
                // The rules may have changed since the node has left.
                for name in service.spec.iter().chain(&service.previous_spec).flat_map(named_by) {
                    for on in task.attachments.iter().filter(|it| it.vni != 0) {
                        let names = networks.entry(Id::of(&on.network_id)).or_default();
                        let until = names.entry(name.clone()).or_default();
                        *until = left_at.max(*until);
                    }
                }
            }
        }
        Self(networks)
    }

    /// Whether an ended task must keep its addresses.
    pub(crate) fn holds(&self, task: &Task) -> bool {
        let created_at = task.meta.map_or(0, |it| it.created_at_ns);
        let networks = task.attachments.iter().filter_map(|it| self.0.get(&Id::of(&it.network_id)));
        networks.filter_map(|it| it.get(&task.service_name)).any(|until| created_at <= *until)
    }
}
