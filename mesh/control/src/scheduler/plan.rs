//! One group's plan: which nodes fit its tasks, and which of them is best.
//!
//! The plan is made by asking every node once. After that it follows the node set's log. So placing
//! a task costs a few steps in an ordered set, and a group that fits nowhere costs nothing until a
//! node changes.
//!
//! The best node has the fewest, in this order:
//!
//! 1. recent failures of the same spec: a node with five of them in five minutes comes last;
//! 2. tasks of the service among all nodes with the same value of the first spread preference, then
//!    of the second, and so on;
//! 3. tasks of the service;
//! 4. tasks in all.
//!
//! If all are equal, the lowest id decides. Nodes that do not fit count for spread preferences,
//! too, and nodes without the label have the empty value.
//!
//! Source: `SwarmKit`, manager/scheduler.

use std::collections::{BTreeMap, BTreeSet};

use shoal_api::{Exclusion, SchedulerFilter as Filter, constraint};

use super::failures::{Failing, SpecKey};
use super::filters::{FILTERS, Needs};
use super::hash::Map;
use super::node_set::{NodeInfo, NodeSet};
use super::unschedulable::exclusions;
use crate::id::Id;

/// One group's view of all nodes.
#[derive(Debug)]
pub(super) struct Plan {
    /// Position in the node set's log up to which the plan has read.
    read: u64,
    outcomes: Vec<FilterOutcome>,
    counts: [u32; FILTERS.len()],
    /// Nodes that fit, or that have tasks of the service.
    entries: Map<u32, TreeEntry>,
    tree: Tree,
}

/// What the filters say of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FilterOutcome {
    /// The row has no node.
    NoNode,
    Fits,
    Fails(Filter),
}

/// Where a node is in the tree.
#[derive(Debug)]
struct TreeEntry {
    leaf: usize,
    of_service: u32,
    /// `None` if the node does not fit.
    key: Option<Key>,
}

/// Nodes in the order in which they are taken within one bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    failing: bool,
    of_service: u32,
    tasks: u32,
    id: Id,
    row: u32,
}

impl Plan {
    /// Asks every node.
    pub(super) fn of(nodes: &NodeSet, spec: &SpecKey, needs: &Needs) -> Self {
        let mut plan = Self {
            read: nodes.position(),
            outcomes: Vec::new(),
            counts: [0; FILTERS.len()],
            entries: Map::default(),
            tree: Tree::default(),
        };
        let view = View::of(nodes, spec, needs);
        for (row, it) in nodes.rows() {
            plan.look_at(&view, row, it, false);
        }
        plan.tree.settle_all();
        plan
    }

    /// Reads on in the node set's log. Returns `false` if the log does not reach back so far: a new
    /// plan is needed then.
    pub(super) fn keep_up(&mut self, nodes: &NodeSet, spec: &SpecKey, needs: &Needs) -> bool {
        let Some(changed) = nodes.changed_since(self.read) else { return false };
        if changed.is_empty() {
            return true;
        }
        let view = View::of(nodes, spec, needs);
        for row in changed {
            self.look_at(&view, *row, nodes.info(*row), true);
        }
        self.read = nodes.position();
        true
    }

    /// Position in the node set's log up to which the plan has read.
    pub(super) fn read(&self) -> u64 {
        self.read
    }

    /// The row of the best node.
    pub(super) fn best(&self) -> Option<u32> {
        self.tree.best()
    }

    /// Excludes a node, as if it failed the filter, until the node changes.
    pub(super) fn refuse(&mut self, row: u32, filter: Filter) {
        let Some(entry) = self.entries.get_mut(&row) else { return };
        if let Some(key) = entry.key.take() {
            self.tree.remove(entry.leaf, &key);
            self.tree.settle(entry.leaf);
        }
        self.set_outcome(row, FilterOutcome::Fails(filter));
    }

    /// The filters that exclude nodes, most nodes first.
    pub(super) fn exclusions(&self) -> Vec<Exclusion> {
        exclusions(&self.counts)
    }

    fn look_at(&mut self, view: &View<'_>, row: u32, it: &NodeInfo, settle: bool) {
        if let Some(old) = self.entries.remove(&row) {
            self.tree.count(old.leaf, old.of_service, false);
            if let Some(key) = old.key {
                self.tree.remove(old.leaf, &key);
            }
            if settle {
                self.tree.settle(old.leaf);
            }
        }
        let Some(node) = it.node.as_deref() else {
            return self.set_outcome(row, FilterOutcome::NoNode);
        };
        let of_service = view.tasks.and_then(|tasks| tasks.get(&row)).copied().unwrap_or(0);
        let fails = view.needs.fails(it, of_service);
        self.set_outcome(row, fails.map_or(FilterOutcome::Fits, FilterOutcome::Fails));
        if fails.is_some() && of_service == 0 {
            return;
        }
        let leaf = self.tree.leaf(
            view.needs
                .spread
                .iter()
                .map(|key| constraint::spread_value(key, node).unwrap_or_default()),
        );
        let failing = view.failing.is_some_and(|failing| failing.is_failing(&it.id));
        let key = Key { failing, of_service, tasks: it.tasks, id: it.id, row };
        let key = fails.is_none().then_some(key);
        self.tree.count(leaf, of_service, true);
        self.tree.buckets[leaf].nodes.extend(key);
        if settle {
            self.tree.settle(leaf);
        }
        self.entries.insert(row, TreeEntry { leaf, of_service, key });
    }

    fn set_outcome(&mut self, row: u32, outcome: FilterOutcome) {
        let row = row as usize;
        if self.outcomes.len() <= row {
            self.outcomes.resize(row + 1, FilterOutcome::NoNode);
        }
        if let FilterOutcome::Fails(filter) = self.outcomes[row] {
            self.counts[filter as usize] -= 1;
        }
        if let FilterOutcome::Fails(filter) = outcome {
            self.counts[filter as usize] += 1;
        }
        self.outcomes[row] = outcome;
    }
}

/// What a group needs to know to judge a node.
struct View<'t> {
    needs: &'t Needs,
    tasks: Option<&'t Map<u32, u32>>,
    failing: Option<&'t Failing>,
}

impl<'t> View<'t> {
    fn of(nodes: &'t NodeSet, spec: &SpecKey, needs: &'t Needs) -> Self {
        Self { needs, tasks: nodes.tasks_of(&spec.0), failing: nodes.failures.of(spec) }
    }
}

/// The nodes that fit, in nested buckets: one level for each spread preference, one bucket for each
/// value. Without preferences the root is the only bucket.
#[derive(Debug)]
struct Tree {
    /// The first is the root.
    buckets: Vec<Bucket>,
    children: BTreeMap<(usize, String), usize>,
}

#[derive(Debug, Default)]
struct Bucket {
    parent: usize,
    /// Tasks of the service on all its nodes.
    tasks: u64,
    /// In a leaf: the nodes that fit, the best one first.
    nodes: BTreeSet<Key>,
    /// In other buckets: the buckets inside that have a node that fits, the best one first.
    order: BTreeSet<(Rank, usize)>,
    /// Its key in the parent's `order`.
    rank: Option<Rank>,
}

/// Whether even the best node fails; the service's tasks in the bucket, then in the best bucket
/// inside it, and so on; at last the best node.
type Rank = (bool, Vec<u64>, Key);

const ROOT: usize = 0;

impl Default for Tree {
    fn default() -> Self {
        Self { buckets: vec![Bucket::default()], children: BTreeMap::new() }
    }
}

impl Tree {
    /// The bucket for these values.
    fn leaf<'v>(&mut self, values: impl Iterator<Item = &'v str>) -> usize {
        let mut at = ROOT;
        for value in values {
            let next = self.buckets.len();
            let child = *self.children.entry((at, value.to_owned())).or_insert(next);
            if child == next {
                self.buckets.push(Bucket { parent: at, ..Bucket::default() });
            }
            at = child;
        }
        at
    }

    fn remove(&mut self, leaf: usize, key: &Key) {
        self.buckets[leaf].nodes.remove(key);
    }

    /// Adds or subtracts tasks of the service, in a bucket and all around it.
    fn count(&mut self, leaf: usize, tasks: u32, add: bool) {
        let mut at = leaf;
        while at != ROOT && tasks != 0 {
            let bucket = &mut self.buckets[at];
            let tasks = u64::from(tasks);
            bucket.tasks = if add { bucket.tasks + tasks } else { bucket.tasks - tasks };
            at = bucket.parent;
        }
    }

    /// Updates the order of the buckets around one that changed.
    fn settle(&mut self, leaf: usize) {
        let mut at = leaf;
        while at != ROOT {
            let rank = self.rank_of(at);
            let parent = self.buckets[at].parent;
            let old = std::mem::replace(&mut self.buckets[at].rank, rank.clone());
            if let Some(old) = old {
                self.buckets[parent].order.remove(&(old, at));
            }
            self.buckets[parent].order.extend(rank.map(|rank| (rank, at)));
            at = parent;
        }
    }

    /// As [`settle`](Self::settle) for every leaf. A bucket has a higher number than the one around
    /// it.
    fn settle_all(&mut self) {
        for at in (1..self.buckets.len()).rev() {
            let rank = self.rank_of(at);
            let parent = self.buckets[at].parent;
            self.buckets[parent].order.extend(rank.clone().map(|rank| (rank, at)));
            self.buckets[at].rank = rank;
        }
    }

    fn rank_of(&self, at: usize) -> Option<Rank> {
        let bucket = &self.buckets[at];
        let (below, key) = match bucket.order.first() {
            Some(((_, below, key), _)) => (below.as_slice(), *key),
            None => (&[][..], *bucket.nodes.first()?),
        };
        let mut counts = Vec::with_capacity(below.len() + 1);
        counts.push(bucket.tasks);
        counts.extend_from_slice(below);
        Some((key.failing, counts, key))
    }

    fn best(&self) -> Option<u32> {
        let root = &self.buckets[ROOT];
        let within = root.order.first().map(|((_, _, key), _)| key);
        within.or_else(|| root.nodes.first()).map(|key| key.row)
    }
}
