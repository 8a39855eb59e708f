//! Tasks that are to stop, and wait until no node sends them packets any more.

use std::collections::{BTreeMap, BTreeSet};

use shoal_api::time::Timestamp;

use crate::id::Id;

/// The waiting tasks: by the Raft index that all nodes must hold, and by the instant when the wait
/// ends anyway.
#[derive(Debug, Default)]
pub(super) struct Drains {
    tasks: BTreeMap<Id, (u64, Timestamp)>,
    by_index: BTreeSet<(u64, Id)>,
    by_time: BTreeSet<(Timestamp, Id)>,
}

impl Drains {
    /// The task waits until all nodes hold `index`, but no longer than `until`.
    pub(super) fn insert(&mut self, task: Id, index: u64, until: Timestamp) {
        self.remove(&task);
        self.tasks.insert(task, (index, until));
        self.by_index.insert((index, task));
        self.by_time.insert((until, task));
    }

    pub(super) fn remove(&mut self, task: &Id) {
        if let Some((index, until)) = self.tasks.remove(task) {
            self.by_index.remove(&(index, *task));
            self.by_time.remove(&(until, *task));
        }
    }

    /// Removes and returns a task whose wait is over.
    pub(super) fn pop_over(&mut self, held_by_all: u64, now: Timestamp) -> Option<Id> {
        let held = self.by_index.first().filter(|(index, _)| *index <= held_by_all);
        let late = || self.by_time.first().filter(|(until, _)| *until <= now).map(|(_, id)| *id);
        let task = held.map(|(_, id)| *id).or_else(late)?;
        self.remove(&task);
        Some(task)
    }

    /// The tasks whose wait is over although not all nodes hold their index, with that index.
    pub(super) fn timed_out(
        &self,
        held_by_all: u64,
        now: Timestamp,
    ) -> impl Iterator<Item = (Id, u64)> {
        let late = self.by_time.iter().take_while(move |(until, _)| *until <= now);
        late.map(|(_, id)| (*id, self.tasks[id].0)).filter(move |(_, index)| *index > held_by_all)
    }

    pub(super) fn deadline(&self) -> Option<Timestamp> {
        self.by_time.first().map(|(until, _)| *until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_ends_when_all_hold_the_index_or_time_is_up() {
        let (a, b, c) = (Id::of("a"), Id::of("b"), Id::of("c"));
        let mut drains = Drains::default();
        drains.insert(a, 5, Timestamp(90));
        drains.insert(b, 7, Timestamp(50));
        drains.insert(c, 6, Timestamp(60));
        drains.insert(c, 8, Timestamp(80));
        assert_eq!(drains.deadline(), Some(Timestamp(50)));
        assert_eq!(Vec::from_iter(drains.timed_out(7, Timestamp(80))), [(c, 8)]);
        assert_eq!(Vec::from_iter(drains.timed_out(4, Timestamp(79))), [(b, 7)]);
        assert_eq!(drains.pop_over(4, Timestamp(49)), None);
        assert_eq!(drains.pop_over(5, Timestamp(49)), Some(a));
        assert_eq!(drains.pop_over(5, Timestamp(50)), Some(b));
        assert_eq!(drains.deadline(), Some(Timestamp(80)));
        drains.remove(&c);
        assert_eq!((drains.pop_over(99, Timestamp(99)), drains.deadline()), (None, None));
    }
}
