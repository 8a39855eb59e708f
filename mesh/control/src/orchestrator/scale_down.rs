//! Scale-down order: which slots of a replicated service are removed.
//!
//! First go slots whose task does not run yet or any more, then those on the node with most tasks
//! of the service, then those with the highest number. The order is computed when a service has too
//! many slots, and kept up to date from then on: removing a thousand slots costs one look at all of
//! them and a thousand searches. Before that order come slots that get no traffic or are idle: see
//! `unneeded` in [`replicated`](super::replicated).

use std::array;
use std::collections::{BTreeMap, BTreeSet};

use shoal_api::Task;

use super::slot_key::{SlotKey, SlotState};
use crate::id::Id;

/// All filled slots of a service, in the order in which they go.
#[derive(Debug)]
pub(crate) struct ScaleDownOrder<K> {
    nodes: BTreeMap<Id, Load<K>>,
    /// For each state, all nodes that have such slots: number of tasks, last slot of that state,
    /// and node.
    order: [BTreeSet<(usize, K, Id)>; SlotState::ALL],
}

/// One node's slots by state. Slots without a node count as if they were on one node.
#[derive(Debug)]
struct Load<K> {
    slots: [BTreeSet<K>; SlotState::ALL],
    all: usize,
}

impl<K> Load<K> {
    fn empty() -> Self {
        Self { slots: array::from_fn(|_| BTreeSet::new()), all: 0 }
    }
}

impl<K: SlotKey> Default for ScaleDownOrder<K> {
    fn default() -> Self {
        Self { nodes: BTreeMap::new(), order: array::from_fn(|_| BTreeSet::new()) }
    }
}

impl<K: SlotKey> ScaleDownOrder<K> {
    pub(crate) fn of(slots: impl Iterator<Item = (K, SlotState, Id)>) -> Self {
        let mut scale_down = Self::default();
        for (slot, state, node) in slots {
            let load = scale_down.nodes.entry(node).or_insert_with(Load::empty);
            load.slots[state as usize].insert(slot);
            load.all += 1;
        }
        for (node, load) in &scale_down.nodes {
            for (order, slots) in scale_down.order.iter_mut().zip(&load.slots) {
                order.extend(slots.last().map(|last| (load.all, *last, *node)));
            }
        }
        scale_down
    }

    pub(crate) fn add(&mut self, slot: K, state: SlotState, node: Id) {
        self.edit(node, |load| load.slots[state as usize].insert(slot));
    }

    pub(crate) fn remove(&mut self, slot: K, state: SlotState, node: Id) {
        self.edit(node, |load| load.slots[state as usize].remove(&slot));
    }

    /// The slot that goes next.
    pub(crate) fn first(&self) -> Option<K> {
        let fullest = self.order.iter().find_map(BTreeSet::last);
        fullest.map(|(_, slot, _)| *slot)
    }

    fn edit(&mut self, node: Id, edit: impl FnOnce(&mut Load<K>) -> bool) {
        let load = self.nodes.entry(node).or_insert_with(Load::empty);
        for (order, slots) in self.order.iter_mut().zip(&load.slots) {
            if let Some(last) = slots.last() {
                order.remove(&(load.all, *last, node));
            }
        }
        edit(load);
        load.all = load.slots.iter().map(BTreeSet::len).sum();
        if load.all == 0 {
            self.nodes.remove(&node);
            return;
        }
        for (order, slots) in self.order.iter_mut().zip(&load.slots) {
            if let Some(last) = slots.last() {
                order.insert((load.all, *last, node));
            }
        }
    }
}

/// The slots of these tasks in the order in which they go, if idle tasks go before busy ones.
pub(crate) fn idle_first(
    tasks: &[&Task],
    is_idle: impl Fn(&Task) -> bool,
) -> impl Iterator<Item = u64> {
    let mut slots = BTreeMap::new();
    for task in tasks {
        let rank = match SlotState::of(task) {
            SlotState::Running if is_idle(task) => SlotState::Assigned,
            SlotState::Running => SlotState::Running,
            _ => SlotState::Unassigned,
        };
        let new = (rank, Id::of(&task.node_id));
        slots.entry(task.slot).and_modify(|it| *it = new.max(*it)).or_insert(new);
    }
    let mut order = ScaleDownOrder::of(slots.iter().map(|(slot, it)| (*slot, it.0, it.1)));
    std::iter::from_fn(move || {
        let (slot, (rank, node)) = slots.remove_entry(&order.first()?)?;
        order.remove(slot, rank, node);
        Some(slot)
    })
}

#[cfg(test)]
mod tests {
    use std::cmp::Reverse;

    use proptest::prelude::*;

    use super::*;

    const STATES: [SlotState; SlotState::ALL] =
        [SlotState::Finished, SlotState::Unassigned, SlotState::Assigned, SlotState::Running];

    /// The slot that goes next, found by looking at all of them.
    fn naive(slots: &BTreeMap<u64, (SlotState, Id)>) -> Option<u64> {
        let on = |node| slots.values().filter(|(_, other)| *other == node).count();
        let best =
            slots.iter().max_by_key(|(slot, (state, node))| (Reverse(*state), on(*node), **slot));
        best.map(|(slot, _)| *slot)
    }

    proptest! {
        #[test]
        fn the_order_is_that_of_a_look_at_everything(
            events in prop::collection::vec((1..12u64, 0..5usize, 0..3u8), 1..60),
        ) {
            let mut scale_down = ScaleDownOrder::default();
            let mut slots: BTreeMap<u64, (SlotState, Id)> = BTreeMap::new();
            for (slot, state, node) in events {
                if let Some((state, node)) = slots.remove(&slot) {
                    scale_down.remove(slot, state, node);
                }
                if let Some(state) = STATES.get(state) {
                    let node = Id::of(&format!("n{node}"));
                    slots.insert(slot, (*state, node));
                    scale_down.add(slot, *state, node);
                }
                prop_assert_eq!(scale_down.first(), naive(&slots));
                let all = slots.iter().map(|(slot, (state, node))| (*slot, *state, *node));
                prop_assert_eq!(ScaleDownOrder::of(all).first(), naive(&slots));
            }
        }
    }
}
