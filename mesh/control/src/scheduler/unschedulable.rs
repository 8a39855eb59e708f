//! Unschedulable tasks: the reason that the scheduler stores for a task that fits on no node.
//!
//! The typed part counts the nodes that each filter excludes. The task's error is the same in
//! Docker's wording, followed by details: what the task needs, and what the nodes have.

use std::cmp::Reverse;

use shoal_api::constraint::{self, abridged};
use shoal_api::escape::truncated;
use shoal_api::{Exclusion, Node, Obstacle, SchedulerFilter as Filter, Task, Unschedulable, size};

use super::filters::{FILTERS, Needs};
use super::node_set::{NodeInfo, NodeSet};

/// Longest error, in bytes. Every waiting task stores it, and labels may be long.
const ERR_BYTES: usize = 1 << 10;

/// Why tasks wait.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Reason {
    pub(super) typed: Unschedulable,
    pub(super) err: String,
}

/// CPUs in billionths, bytes of memory, and a count for each generic resource that a task reserves.
type Resources = (u64, u64, Vec<u64>);

impl Reason {
    /// For tasks that may run on any node. Reads all nodes.
    pub(super) fn in_cluster(exclusions: Vec<Exclusion>, needs: &Needs, set: &NodeSet) -> Self {
        let nodes: Vec<_> = set.rows().filter_map(|(_, row)| row.node.as_deref()).collect();
        let mut unmet = constraint::unmet(&needs.placement, &nodes);
        unmet.extend(oversized(needs, &nodes));
        if unmet.is_empty() {
            unmet.extend(unavailable(needs, set));
        }
        let is_satisfiable = unmet.is_empty();
        if is_satisfiable && exclusions.iter().any(|it| it.filter() == Filter::Resource) {
            unmet.push(shortage(needs, set.rows().map(|(_, row)| row)));
        }
        Self::new(exclusions, is_satisfiable, unmet)
    }

    /// For a task that has its node already. Without the free amounts, which would have it
    /// rewritten whenever another task starts or ends there.
    pub(super) fn on_node(filter: Filter, needs: &Needs, row: &NodeInfo) -> Self {
        let is_satisfiable = oversized(needs, row.node.as_deref().as_slice()).is_empty();
        let details = (filter == Filter::Resource).then(|| shortage(needs, std::iter::empty()));
        let exclusion = Exclusion { filter: filter.into(), nodes: 1 };
        Self::new(vec![exclusion], is_satisfiable, Vec::from_iter(details))
    }

    /// For a task that waits for a volume.
    ///
    /// * `filter` - what excludes the volume's node.
    pub(super) fn of_volume(filter: Filter, details: String) -> Self {
        Self::new(vec![Exclusion { filter: filter.into(), nodes: 1 }], true, vec![details])
    }

    fn new(exclusions: Vec<Exclusion>, is_satisfiable: bool, details: Vec<String>) -> Self {
        let is_capacity = |it: &Exclusion| {
            matches!(it.filter(), Filter::Resource | Filter::HostPort | Filter::MaxReplicas)
        };
        let awaits_capacity = is_satisfiable && exclusions.iter().any(is_capacity);
        let typed = Unschedulable { exclusions, awaits_capacity };
        let err = [vec![typed.to_string()], details].concat().join("; ");
        Self { typed, err: truncated(&err, ERR_BYTES).to_owned() }
    }
}

/// The filters that exclude nodes, most nodes first.
///
/// * `counts` - number of nodes that fail each filter first, in the order of [`FILTERS`].
pub(super) fn exclusions(counts: &[u32; FILTERS.len()]) -> Vec<Exclusion> {
    let all =
        FILTERS.iter().zip(counts).map(|(&it, &nodes)| Exclusion { filter: it.into(), nodes });
    let mut failed: Vec<_> = all.filter(|it| it.nodes > 0).collect();
    failed.sort_by_key(|it| Reverse(it.nodes));
    failed
}

/// Whether a task waits for nothing but another task of its own service to go: every node would
/// take it then.
pub(crate) fn waits_for_its_service(task: &Task) -> bool {
    let exclusions = task.unschedulable().map(|it| &it.exclusions[..]);
    matches!(exclusions, Some([only]) if only.filter() == Filter::MaxReplicas)
}

/// A sentence for each reservation that even an empty node could not satisfy.
fn oversized(needs: &Needs, nodes: &[&Node]) -> Vec<String> {
    let offers = || nodes.iter().filter_map(|node| node.description.as_ref());
    let mut unmet = Vec::new();
    let memory = offers().map(|it| it.memory_bytes).max().unwrap_or_default();
    if needs.memory_bytes > memory {
        let [need, most] = [needs.memory_bytes, memory].map(size::format);
        unmet.push(format!("a task reserves {need} of memory, and no node has more than {most}"));
    }
    let nano_cpus = offers().map(|it| it.nano_cpus).max().unwrap_or_default();
    if needs.nano_cpus > nano_cpus {
        let [need, most] = [needs.nano_cpus, nano_cpus].map(cpus);
        unmet.push(format!("a task reserves {need} CPUs, and no node has more than {most}"));
    }
    for kind in needs.generic.keys() {
        if !offers().flat_map(|it| &it.generic).any(|resource| resource.kind == *kind) {
            unmet.push(format!("no node offers the resource {kind}"));
        }
    }
    unmet
}

/// A sentence if the placement excludes every available node: what those lack is then no cause.
fn unavailable(needs: &Needs, set: &NodeSet) -> Option<String> {
    let matches = constraint::matching(&needs.placement);
    let (mut named, mut is_any_available) = (Vec::new(), false);
    for (_, row) in set.rows() {
        match row.node.as_deref().filter(|node| matches(node)) {
            Some(_) if row.is_available() => return None,
            Some(node) => named.push(node.hostname()),
            None => is_any_available |= row.is_available(),
        }
    }
    named.sort_unstable();
    let named = abridged(named.into_iter().map(str::to_owned));
    is_any_available.then(|| format!("the eligible nodes are down, paused or drained: {named}"))
}

/// What a task reserves, and what is free on the otherwise suitable nodes, the closest first.
fn shortage<'n>(needs: &Needs, rows: impl Iterator<Item = &'n NodeInfo>) -> String {
    let matches = constraint::matching(&needs.placement);
    let free = |row: &'n NodeInfo| {
        let node =
            row.node.as_deref().filter(|it| it.obstacle() == Obstacle::None && matches(it))?;
        let (nano_cpus, memory) = row.free();
        let generic = needs.generic.keys().map(|kind| row.free_generic(kind));
        let generic = generic.map(|free| free.discrete.max(free.named.len() as u64));
        Some((node.hostname(), (nano_cpus, memory, generic.collect())))
    };
    let short = rows.filter(|row| row.is_available() && !needs.has_resources(row));
    let mut short: Vec<(&str, Resources)> = short.filter_map(free).collect();
    short.sort_by_cached_key(|(name, (nano_cpus, memory, generic))| {
        let usable = (needs.memory_bytes.min(*memory), needs.nano_cpus.min(*nano_cpus));
        (Reverse((usable, generic.clone())), *name)
    });
    let free =
        abridged(short.iter().map(|(name, free)| format!("{name} has {}", text(needs, free))));
    let reserved = (needs.nano_cpus, needs.memory_bytes, needs.generic.values().copied().collect());
    let colon = if free.is_empty() { "" } else { ": " };
    format!("a task reserves {}, more than is free{colon}{free}", text(needs, &reserved))
}

/// `1GiB of memory and 2 CPUs`: only those resources that a task reserves.
fn text(needs: &Needs, (nano_cpus, memory, generic): &Resources) -> String {
    let memory = (needs.memory_bytes != 0).then(|| format!("{} of memory", size::format(*memory)));
    let cpus = (needs.nano_cpus != 0).then(|| format!("{} CPUs", cpus(*nano_cpus)));
    let others = needs.generic.keys().zip(generic).map(|(kind, count)| format!("{count} {kind}"));
    memory.into_iter().chain(cpus).chain(others).collect::<Vec<_>>().join(" and ")
}

/// `1.5` of billionths.
fn cpus(nanos: u64) -> String {
    let text = format!("{}.{:09}", nanos / 1_000_000_000, nanos % 1_000_000_000);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpus_are_shown_without_trailing_zeros() {
        assert_eq!([1_500_000_000, 10_000_000_000, 0].map(cpus), ["1.5", "10", "0"]);
    }

    /// * `counts` - of the first filter, of those for obstacles, and of the others.
    fn check(first: u32, obstacles: [u32; 3], others: [u32; 6], expected: &str) {
        let mut counts = [&[first][..], &obstacles, &others].concat();
        counts.resize(FILTERS.len(), 0);
        let exclusions = exclusions(&counts.try_into().unwrap());
        assert_eq!(Unschedulable { exclusions, awaits_capacity: false }.to_string(), expected);
    }

    #[test]
    fn the_reasons_are_in_dockers_words_and_most_nodes_come_first() {
        let none = [0; 3];
        check(0, none, [0; 6], "no suitable node");
        check(1, none, [0; 6], "no suitable node (1 node not available for new tasks)");
        check(0, none, [1, 0, 0, 0, 0, 0], "no suitable node (insufficient resources on 1 node)");
        check(0, none, [0, 0, 0, 0, 0, 3], "no suitable node (max replicas per node limit exceed)");
        check(
            0,
            [1, 2, 1],
            [0; 6],
            "no suitable node (disk read-only on 2 nodes; disk full on 1 node; no Docker Engine \
             responds on 1 node)",
        );
        check(
            1,
            none,
            [3, 1, 2, 1, 1, 1],
            "no suitable node (insufficient resources on 3 nodes; \
             scheduling constraints not satisfied on 2 nodes; 1 node not available for new tasks; \
             missing plugin on 1 node; unsupported platform on 1 node; \
             host-mode port already in use on 1 node; max replicas per node limit exceed)",
        );
    }
}
