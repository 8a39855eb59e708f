//! Keeps each node's deadline: a node is silent when it has missed three heartbeats. What that
//! means is for [`crate::nodes::node_failure`] to say.
//!
//! Heartbeats are many and deadlines are few, so a heartbeat only notes its time. The queue of
//! deadlines is corrected when it is read: however often a node sends heartbeats, it is put back
//! into the queue about once per deadline. The dispatcher writes the node's state into the store
//! (`Dispatcher::judge_silent_nodes`).

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use shoal_api::duration::{HEARTBEAT_PERIOD, HEARTBEATS_MISSED};
use shoal_api::time::Timestamp;
use shoal_api::{Node, NodeState};

use crate::id::{Hasher, Id};
use crate::store::Store;

/// After this time a node that is down will not come back with its tasks, so they are given up.
pub(crate) const ORPHANED_AFTER: Duration = Duration::from_secs(24 * 60 * 60);

/// Whether a node is up, and until when that holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Liveness {
    /// The node is up until `timeout` has passed since it was last heard of.
    Alive {
        /// When the node was last heard of.
        seen: Timestamp,
        /// How long the node may be silent: three of the heartbeat periods that it was told.
        timeout: Duration,
    },
    /// The node has missed its heartbeats, and is not known to be down.
    Silent {
        /// When the node was last heard of.
        seen: Timestamp,
        /// When it is judged again.
        next: Timestamp,
    },
    /// The node is down. Its tasks are given up at this instant, if that is still to come.
    Down(Option<Timestamp>),
}

impl Liveness {
    /// A node that was just heard of. Its timeout follows from the heartbeat period that the
    /// cluster's spec has now.
    pub(crate) fn alive(store: &Store, seen: Timestamp) -> Self {
        Self::Alive { seen, timeout: period(store).saturating_mul(HEARTBEATS_MISSED) }
    }

    /// What holds for a node in the store: one that is down stays so until it opens a session.
    pub(crate) fn of(store: &Store, node: &Node, seen: Timestamp, now: Timestamp) -> Self {
        if node.state() == NodeState::Down {
            let since = node.meta.as_ref().map_or(now, |meta| Timestamp(meta.updated_at_ns));
            Self::Down(Some(since + ORPHANED_AFTER))
        } else {
            Self::alive(store, seen)
        }
    }

    fn due(self) -> Option<Timestamp> {
        match self {
            Self::Alive { seen, timeout } => Some(seen + timeout),
            Self::Silent { next, .. } => Some(next),
            Self::Down(orphaned_at) => orphaned_at,
        }
    }
}

/// The time between two heartbeats, as the cluster's spec has it now.
pub(crate) fn period(store: &Store) -> Duration {
    store.cluster().map_or(HEARTBEAT_PERIOD, |cluster| cluster.heartbeat_period())
}

/// Which nodes are up, and whose deadline is next.
#[doc(alias = "heartbeat")]
#[derive(Debug, Default)]
pub(crate) struct NodeLiveness {
    /// Each node with its deadline in the queue, which may be too early.
    nodes: HashMap<Id, (Liveness, Option<Timestamp>), Hasher>,
    queue: BTreeSet<(Timestamp, Id)>,
}

impl NodeLiveness {
    pub(crate) fn get(&self, id: &Id) -> Option<Liveness> {
        self.nodes.get(id).map(|(liveness, _)| *liveness)
    }

    pub(crate) fn set(&mut self, id: Id, liveness: Liveness) {
        let due = liveness.due();
        let (known, queued) = self.nodes.entry(id).or_insert((liveness, None));
        *known = liveness;
        if due.is_some() && queued.is_some() && *queued <= due {
            return;
        }
        if let Some(at) = std::mem::replace(queued, due) {
            self.queue.remove(&(at, id));
        }
        self.queue.extend(due.map(|at| (at, id)));
    }

    /// The node was heard of. Changes nothing if it is down.
    pub(crate) fn seen(&mut self, id: &Id, now: Timestamp) {
        if let Some((Liveness::Alive { seen, .. }, _)) = self.nodes.get_mut(id) {
            *seen = now.max(*seen);
        }
    }

    pub(crate) fn remove(&mut self, id: &Id) {
        if let Some((_, Some(at))) = self.nodes.remove(id) {
            self.queue.remove(&(at, *id));
        }
    }

    /// How many nodes were not heard after `since`, and how many there are. Those that are down do
    /// not count.
    pub(crate) fn silent_of_all(
        &self,
        since: Timestamp,
        counts: impl Fn(&Id) -> bool,
    ) -> (usize, usize) {
        let nodes = self.nodes.iter().filter(|(id, _)| counts(id));
        nodes.fold((0, 0), |(silent, all), (_, (liveness, _))| match liveness {
            Liveness::Alive { seen, .. } => (silent + usize::from(*seen <= since), all + 1),
            Liveness::Silent { .. } => (silent + 1, all + 1),
            Liveness::Down(_) => (silent, all),
        })
    }

    /// Forgets the nodes that `keep` does not want.
    pub(crate) fn retain(&mut self, keep: impl Fn(&Id) -> bool) {
        let gone: Vec<Id> = self.nodes.keys().filter(|id| !keep(id)).copied().collect();
        for id in gone {
            self.remove(&id);
        }
    }

    /// A node whose deadline has passed. It has no deadline any more until its liveness is set
    /// again.
    pub(crate) fn pop_due(&mut self, now: Timestamp) -> Option<Id> {
        self.put_right();
        let (at, id) = self.queue.first().copied().filter(|(at, _)| *at <= now)?;
        self.queue.remove(&(at, id));
        if let Some((_, queued)) = self.nodes.get_mut(&id) {
            *queued = None;
        }
        Some(id)
    }

    /// Corrects the deadlines at the front of the queue, until the first one is right.
    pub(crate) fn put_right(&mut self) {
        while let Some((at, id)) = self.queue.first().copied() {
            let Some((liveness, queued)) = self.nodes.get_mut(&id) else { return };
            let due = liveness.due();
            if due == Some(at) {
                return;
            }
            self.queue.remove(&(at, id));
            *queued = due;
            self.queue.extend(due.map(|at| (at, id)));
        }
    }

    /// The next deadline, as of the last [`put_right`](Self::put_right).
    pub(crate) fn deadline(&self) -> Option<Timestamp> {
        self.queue.first().map(|(at, _)| *at)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn id(number: u8) -> Id {
        Id::of(&format!("n{number}"))
    }

    fn alive(seen: u64, timeout: u64) -> Liveness {
        Liveness::Alive { seen: Timestamp(seen), timeout: Duration::from_nanos(timeout) }
    }

    #[test]
    fn a_node_that_beats_is_due_after_its_last_beat() {
        let mut nodes = NodeLiveness::default();
        nodes.set(id(1), alive(0, 30));
        nodes.set(id(2), alive(5, 30));
        nodes.seen(&id(1), Timestamp(10));
        assert_eq!(nodes.pop_due(Timestamp(34)), None);
        assert_eq!(nodes.deadline(), Some(Timestamp(35)));
        assert_eq!(nodes.pop_due(Timestamp(35)), Some(id(2)));
        assert_eq!(nodes.pop_due(Timestamp(40)), Some(id(1)));
        assert_eq!((nodes.pop_due(Timestamp(99)), nodes.deadline()), (None, None));
    }

    proptest! {
        #[test]
        fn the_next_that_is_due_is_the_first_of_all(
            events in prop::collection::vec((0_u8..6, 0_u8..4, 0_u64..100, 1_u64..50), 0..80)
        ) {
            let mut nodes = NodeLiveness::default();
            let mut all: BTreeMap<Id, Liveness> = BTreeMap::new();
            for (node, what, at, timeout) in events {
                let id = id(node);
                match what {
                    0 => {
                        nodes.seen(&id, Timestamp(at));
                        if let Some(Liveness::Alive { seen, .. }) = all.get_mut(&id) {
                            *seen = Timestamp(at).max(*seen);
                        }
                    }
                    1 => {
                        nodes.remove(&id);
                        all.remove(&id);
                    }
                    2 => {
                        let down = Liveness::Down((at % 2 == 0).then_some(Timestamp(at)));
                        nodes.set(id, down);
                        all.insert(id, down);
                    }
                    _ => {
                        nodes.set(id, alive(at, timeout));
                        all.insert(id, alive(at, timeout));
                    }
                }
                nodes.put_right();
                let due = all.iter().filter_map(|(id, liveness)| Some((liveness.due()?, *id)));
                let first = due.min();
                prop_assert_eq!(nodes.deadline(), first.map(|(at, _)| at));
                prop_assert_eq!(nodes.get(&id), all.get(&id).copied());
            }
        }
    }
}
