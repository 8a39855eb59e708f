//! What tasks reserve and what nodes have left, counted as the scheduler counts it.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use shoal_api::generic_resource::Value;
use shoal_api::{GenericResource, Node, Service, Task, TaskState};

use crate::human;

/// So much of each resource.
#[derive(Debug, Default)]
pub(super) struct Amount {
    pub(super) memory_bytes: u64,
    pub(super) nano_cpus: u64,
    /// How many of each kind.
    pub(super) generic: BTreeMap<String, u64>,
}

impl Amount {
    /// What one task of the service reserves.
    pub(super) fn wished(service: &Service) -> Self {
        let wish = service.spec.as_ref().and_then(|spec| spec.task.as_ref()?.reservations());
        wish.map(|it| Self::new(it.memory_bytes, it.nano_cpus, &it.generic)).unwrap_or_default()
    }

    /// What a node without tasks has.
    pub(super) fn offered(node: &Node) -> Self {
        let has = node.description.as_ref();
        has.map(|it| Self::new(it.memory_bytes, it.nano_cpus, &it.generic)).unwrap_or_default()
    }

    fn new(memory_bytes: u64, nano_cpus: u64, resources: &[GenericResource]) -> Self {
        let mut generic = BTreeMap::new();
        for resource in resources {
            let sum = generic.entry(resource.kind.clone()).or_insert(0_u64);
            *sum = sum.saturating_add(count(resource));
        }
        Self { memory_bytes, nano_cpus, generic }
    }

    fn give_to(&mut self, task: &Task) {
        if let Some(wish) = task.spec.as_ref().and_then(|spec| spec.reservations()) {
            self.memory_bytes = self.memory_bytes.saturating_sub(wish.memory_bytes);
            self.nano_cpus = self.nano_cpus.saturating_sub(wish.nano_cpus);
        }
        for resource in &task.generic {
            if let Some(left) = self.generic.get_mut(&resource.kind) {
                *left = left.saturating_sub(count(resource));
            }
        }
    }

    fn of(&self, kind: &str) -> u64 {
        self.generic.get(kind).copied().unwrap_or_default()
    }

    fn covers(&self, wish: &Self) -> bool {
        self.memory_bytes >= wish.memory_bytes
            && self.nano_cpus >= wish.nano_cpus
            && wish.generic.iter().all(|(kind, count)| self.of(kind) >= *count)
    }

    /// `1GiB of memory and 2 CPUs`: only those resources that are wished for.
    fn words(&self, wish: &Self) -> String {
        let memory = (wish.memory_bytes != 0)
            .then(|| format!("{} of memory", human::bytes(self.memory_bytes)));
        let cpus = (wish.nano_cpus != 0).then(|| format!("{} CPUs", cpus(self.nano_cpus)));
        let others = wish.generic.keys().map(|kind| format!("{} {kind}", self.of(kind)));
        memory.into_iter().chain(cpus).chain(others).collect::<Vec<_>>().join(" and ")
    }
}

fn count(resource: &GenericResource) -> u64 {
    match resource.value {
        Some(Value::Discrete(count)) => count,
        Some(Value::Named(_)) => 1,
        None => 0,
    }
}

/// The words for a service whose tasks find too little free; `None` if they reserve nothing.
pub(super) fn shortage(service: &Service) -> Option<String> {
    let wish = Amount::wished(service);
    let words = wish.words(&wish);
    (!words.is_empty()).then(|| format!("a task reserves {words}, more than is free"))
}

/// `n1 has 1GiB of memory` for each node that has too little for the service, the roomiest first.
///
/// * `tasks` - those of all services.
pub(super) fn free<'n>(
    service: &Service,
    nodes: impl Iterator<Item = &'n Node>,
    tasks: &[Task],
) -> Vec<String> {
    let wish = Amount::wished(service);
    let mut free: BTreeMap<_, _> =
        nodes.map(|node| (node.id.as_str(), (node.hostname(), Amount::offered(node)))).collect();
    let holds = |task: &&Task| task.state() >= TaskState::Assigned && !task.state().is_terminal();
    for task in tasks.iter().filter(holds) {
        if let Some((_, left)) = free.get_mut(task.node_id.as_str()) {
            left.give_to(task);
        }
    }
    let mut short: Vec<_> = free.into_values().filter(|(_, left)| !left.covers(&wish)).collect();
    short.sort_by_cached_key(|(name, left)| {
        let memory = left.memory_bytes.min(wish.memory_bytes);
        let generic: Vec<_> = wish.generic.keys().map(|kind| left.of(kind)).collect();
        (Reverse((memory, left.nano_cpus.min(wish.nano_cpus), generic)), *name)
    });
    short.iter().map(|(name, left)| format!("{name} has {}", left.words(&wish))).collect()
}

/// `1.5` of billionths.
pub(super) fn cpus(nanos: u64) -> String {
    let text = format!("{}.{:09}", nanos / 1_000_000_000, nanos % 1_000_000_000);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}
