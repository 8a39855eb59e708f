//! Slots of one service, as an orchestrator tracks them: the tasks of each, and which one fills it.
//!
//! A service may have a million slots, so whatever is due must be found by a search and not by
//! looking at all of them. Each slot is in several ordered sets, under what it was like at the last
//! look ([`Holder`]). When it changes, it is taken out of the sets and put in again.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use shoal_api::time::Timestamp;
use shoal_api::{Placement, RestartPolicy, Service, Task};

use super::scale_down::ScaleDownOrder;
use super::slot_key::{JobSlot, SlotKey, SlotState};
use crate::id::{Hasher, Id};

/// A map whose order does not matter. Its hasher has no random seed, so the same inputs give the
/// same batches.
pub(crate) type Map<K, V> = HashMap<K, V, Hasher>;

/// How far an update is with a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    /// The update has not reached the slot, or is over.
    None,
    /// The new task does not run yet.
    Starting,
    /// The new task ran, or failed, at this instant.
    Ran(u64),
}

/// The task that fills a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Holder {
    pub(crate) task: Id,
    /// The task's version ([`version_of`]), or [`MISFIT`] if its node does not fit any more.
    pub(crate) version: u64,
    pub(crate) state: SlotState,
    /// Empty if the task has no node.
    pub(crate) node: Id,
    pub(crate) progress: Progress,
    /// Spec version to which `progress` belongs.
    pub(crate) updating_to: u64,
    /// The present update passes the slot over, or the next one will. `version` is the service's
    /// for a slot that is passed over, not the task's.
    pub(crate) passed_over: bool,
    /// The slot has no other stored task.
    pub(crate) alone: bool,
    /// The present update made the task.
    pub(crate) by_update: bool,
}

impl Holder {
    /// The fields by which the sets are ordered.
    fn in_sets(&self) -> (u64, SlotState, Id, Progress, u64) {
        (self.version, self.state, self.node, self.progress, self.updating_to)
    }
}

/// The spec version of a task; for tasks of a job, the run that they belong to.
pub(crate) fn version_of(task: &Task) -> u64 {
    if task.job_iteration == 0 { task.spec_version } else { task.job_iteration }
}

/// Version of a task that is out of date because of its node alone. Real versions begin with 1.
pub(crate) const MISFIT: u64 = 0;

/// The slots of one service.
#[derive(Debug)]
pub(crate) struct ServiceSlots<K> {
    slot_of: Map<Id, K>,
    by_slot: BTreeSet<(K, Id)>,
    holders: BTreeMap<K, Holder>,
    by_version: BTreeMap<(u64, SlotState), BTreeSet<K>>,
    starting: BTreeSet<(u64, K)>,
    ran: BTreeSet<(u64, u64, K)>,
    /// Slots that the present update passes over, or the next one will.
    passed_over: BTreeSet<K>,
    /// Slots with two wanted tasks: the older one serves until the newer one is known to work.
    doubled: BTreeSet<K>,
    /// Slots with a task that was told to stop and still runs.
    stopping: BTreeSet<K>,
    /// Exists while the service has more slots than it should.
    scale_down: Option<ScaleDownOrder<K>>,
    /// No slot with a lower number is free, in the job's run `free_in`.
    free_from: u64,
    /// 0 if the service is no job.
    free_in: u64,
    /// Slots to look at when the batch has room.
    pub(crate) dirty: BTreeSet<K>,
    /// Nodes that may need a task, or have one that they should not have. Only for modes with one
    /// task per node.
    pub(crate) unchecked: BTreeSet<K>,
    /// Slots to look at in this very step, even if the batch is full: a replacement has started to
    /// run.
    pub(crate) urgent: BTreeSet<K>,
    /// Slots that must leave their node, but wait until the update has room for them.
    pub(crate) postponed: BTreeSet<K>,
    /// Slots whose running task is not ready, ejected or drained.
    pub(crate) sidelined: BTreeSet<K>,
    timers: BTreeMap<K, Timestamp>,
    due: BTreeSet<(Timestamp, K)>,
    /// When the update must go on.
    pub(crate) update_at: Option<Timestamp>,
    /// The update waits for unavailable members, so every change of a task needs a pass.
    pub(crate) awaits_members: bool,
    /// For each version of tasks, whether they are up to date under the spec version `judged_for`.
    pub(crate) verdicts: BTreeMap<u64, bool>,
    judged_for: u64,
    /// Whether the service had canaries at the last look.
    had_canaries: bool,
    /// The restart policy at the last look.
    pub(crate) policy: Option<RestartPolicy>,
    /// Start time and placement of the update for which all nodes were checked.
    pub(crate) checked_for: Option<(u64, Placement)>,
    /// For each node, its version and whether it fits that placement.
    pub(crate) fits: Map<Id, (u64, bool)>,
    /// The last task that was told to go, if the service is being removed.
    pub(crate) removed: Option<(K, Id)>,
}

impl<K: SlotKey> Default for ServiceSlots<K> {
    fn default() -> Self {
        Self {
            slot_of: Map::default(),
            by_slot: BTreeSet::new(),
            holders: BTreeMap::new(),
            by_version: BTreeMap::new(),
            starting: BTreeSet::new(),
            ran: BTreeSet::new(),
            passed_over: BTreeSet::new(),
            doubled: BTreeSet::new(),
            stopping: BTreeSet::new(),
            scale_down: None,
            free_from: 1,
            free_in: 0,
            dirty: BTreeSet::new(),
            unchecked: BTreeSet::new(),
            urgent: BTreeSet::new(),
            postponed: BTreeSet::new(),
            sidelined: BTreeSet::new(),
            timers: BTreeMap::new(),
            due: BTreeSet::new(),
            update_at: None,
            awaits_members: false,
            verdicts: BTreeMap::new(),
            judged_for: 0,
            had_canaries: false,
            policy: None,
            checked_for: None,
            fits: Map::default(),
            removed: None,
        }
    }
}

impl<K: SlotKey> ServiceSlots<K> {
    /// Notes that a task of the slot is stored.
    pub(crate) fn insert(&mut self, id: Id, slot: K) {
        if self.slot_of.insert(id, slot).is_none() {
            self.by_slot.insert((slot, id));
        }
    }

    /// Notes that a task was removed. Returns its slot.
    pub(crate) fn forget(&mut self, id: Id) -> Option<K> {
        let slot = self.slot_of.remove(&id)?;
        self.by_slot.remove(&(slot, id));
        Some(slot)
    }

    pub(crate) fn slot_of(&self, id: Id) -> Option<K> {
        self.slot_of.get(&id).copied()
    }

    /// All stored tasks of a slot.
    pub(crate) fn tasks(&self, slot: K) -> impl Iterator<Item = Id> + '_ {
        let first = (slot, Id::default());
        self.by_slot.range(first..=(slot, Id::NONE)).map(|(_, id)| *id)
    }

    /// The service's next task after this one.
    pub(crate) fn task_after(&self, last: Option<(K, Id)>) -> Option<(K, Id)> {
        use std::ops::Bound::{Excluded, Unbounded};
        let from = last.map_or(Unbounded, Excluded);
        self.by_slot.range((from, Unbounded)).next().copied()
    }

    pub(crate) fn holder(&self, slot: K) -> Option<&Holder> {
        self.holders.get(&slot)
    }

    pub(crate) fn holders(&self) -> impl Iterator<Item = (K, &Holder)> {
        self.holders.iter().map(|(slot, holder)| (*slot, holder))
    }

    /// How many slots are filled.
    pub(crate) fn filled(&self) -> u64 {
        u64::try_from(self.holders.len()).expect("a length fits in 64 bits")
    }

    /// Stores which task fills the slot.
    pub(crate) fn set_holder(&mut self, slot: K, holder: Option<Holder>) {
        if holder.is_some_and(|holder| holder.passed_over) {
            self.passed_over.insert(slot);
        } else {
            self.passed_over.remove(&slot);
        }
        let before = match holder {
            Some(holder) => self.holders.insert(slot, holder),
            None => self.holders.remove(&slot),
        };
        if before.as_ref().map(Holder::in_sets) == holder.as_ref().map(Holder::in_sets) {
            return;
        }
        if let Some(before) = before {
            self.leave_sets(slot, before);
        }
        match holder {
            Some(holder) => self.enter_sets(slot, holder),
            None if self.free_in == slot.job_iteration() => {
                self.free_from = self.free_from.min(slot.number());
            }
            None => {}
        }
    }

    /// Notes whether the slot has two wanted tasks, and whether one of its tasks still stops.
    pub(crate) fn set_older(&mut self, slot: K, doubled: bool, stopping: bool) {
        for (slots, holds) in [(&mut self.doubled, doubled), (&mut self.stopping, stopping)] {
            if holds {
                slots.insert(slot);
            } else {
                slots.remove(&slot);
            }
        }
    }

    /// Whether a task of another slot still stops.
    pub(crate) fn others_stop(&self, slot: K) -> bool {
        self.stopping.iter().any(|other| *other != slot)
    }

    fn enter_sets(&mut self, slot: K, holder: Holder) {
        self.by_version.entry((holder.version, holder.state)).or_default().insert(slot);
        match holder.progress {
            Progress::None => {}
            Progress::Starting => drop(self.starting.insert((holder.updating_to, slot))),
            Progress::Ran(at) => drop(self.ran.insert((holder.updating_to, at, slot))),
        }
        if let Some(scale_down) = &mut self.scale_down {
            scale_down.add(slot, holder.state, holder.node);
        }
    }

    fn leave_sets(&mut self, slot: K, holder: Holder) {
        let key = (holder.version, holder.state);
        if let Some(slots) = self.by_version.get_mut(&key) {
            slots.remove(&slot);
            if slots.is_empty() {
                self.by_version.remove(&key);
            }
        }
        match holder.progress {
            Progress::None => {}
            Progress::Starting => drop(self.starting.remove(&(holder.updating_to, slot))),
            Progress::Ran(at) => drop(self.ran.remove(&(holder.updating_to, at, slot))),
        }
        if let Some(scale_down) = &mut self.scale_down {
            scale_down.remove(slot, holder.state, holder.node);
        }
    }

    /// Number of slots filled by a task of this version, in this state.
    pub(crate) fn count(&self, version: u64, state: SlotState) -> u64 {
        let slots = self.by_version.get(&(version, state));
        u64::try_from(slots.map_or(0, BTreeSet::len)).expect("a length fits in 64 bits")
    }

    /// The slot that goes next when the service is scaled down. The first call looks at all slots,
    /// later ones are searches, until [`forget_scale_down`](Self::forget_scale_down).
    pub(crate) fn next_to_remove(&mut self) -> Option<K> {
        let holders = &self.holders;
        let all = || holders.iter().map(|(slot, it)| (*slot, it.state, it.node));
        self.scale_down.get_or_insert_with(|| ScaleDownOrder::of(all())).first()
    }

    /// The service has no slots too many, so the order in which they would go is not needed any
    /// more.
    pub(crate) fn forget_scale_down(&mut self) {
        self.scale_down = None;
    }

    /// Notes the state and the node of a slot's only task.
    pub(crate) fn advance(&mut self, slot: K, state: SlotState, node: Id) {
        let Some(holder) = self.holders.get_mut(&slot) else { return };
        if (holder.state, holder.node) == (state, node) {
            return;
        }
        let before = *holder;
        *holder = Holder { state, node, ..before };
        let after = *holder;
        if before.state != state || self.scale_down.is_some() {
            self.leave_sets(slot, before);
            self.enter_sets(slot, after);
        }
    }

    /// All versions of tasks that fill slots.
    pub(crate) fn versions(&self) -> BTreeSet<u64> {
        self.by_version.keys().map(|(version, _)| *version).collect()
    }

    /// The slots filled by a task of this version, in this state.
    pub(crate) fn of_version(&self, version: u64, state: SlotState) -> Option<&BTreeSet<K>> {
        self.by_version.get(&(version, state))
    }

    /// Marks all finished slots to be looked at.
    pub(crate) fn revisit_finished(&mut self) {
        let finished = self.by_version.iter().filter(|((_, of), _)| *of == SlotState::Finished);
        self.dirty.extend(finished.flat_map(|(_, slots)| slots.iter().copied()));
    }

    /// A slot whose new task of this version does not run yet.
    pub(crate) fn starting(&self, version: u64) -> Option<K> {
        let mut starting = self.starting.range((version, K::ends().0)..=(version, K::ends().1));
        starting.next().map(|(_, slot)| *slot)
    }

    /// Number of slots that are in the update to this version: their new task does not run yet, or
    /// started to run after `after`. Stops counting at `enough`.
    pub(crate) fn in_update(&self, version: u64, after: u64, enough: u64) -> u64 {
        let starting = self.starting.range((version, K::ends().0)..=(version, K::ends().1));
        let ran = self.ran.range((version, after, K::ends().0)..=(version, u64::MAX, K::ends().1));
        let ran = ran.filter(|(_, at, _)| *at > after);
        let enough = usize::try_from(enough).unwrap_or(usize::MAX);
        u64::try_from(starting.map(|_| ()).chain(ran.map(|_| ())).take(enough).count())
            .expect("a length fits in 64 bits")
    }

    /// When the first task of this version started to run after an instant.
    pub(crate) fn ran_after(&self, version: u64, after: u64) -> Option<u64> {
        let mut ran =
            self.ran.range((version, after, K::ends().0)..=(version, u64::MAX, K::ends().1));
        ran.find(|(_, at, _)| *at > after).map(|(_, at, _)| *at)
    }

    /// Whether a task that the update to this version made started to run by an instant, and runs.
    pub(crate) fn runs_since(&self, version: u64, by: u64) -> bool {
        let mut ran = self.ran.range((version, 0, K::ends().0)..=(version, by, K::ends().1));
        ran.any(|(_, _, slot)| {
            let holder = self.holders.get(slot);
            holder.is_some_and(|holder| holder.by_update && holder.state == SlotState::Running)
        })
    }

    /// When the last task of this version started to run.
    pub(crate) fn ran_last(&self, version: u64) -> Option<u64> {
        let mut ran = self.ran.range((version, 0, K::ends().0)..=(version, u64::MAX, K::ends().1));
        ran.next_back().map(|(_, at, _)| *at)
    }

    /// Sets when to look at the slot again, instead of any earlier time.
    pub(crate) fn set_timer(&mut self, slot: K, at: Option<Timestamp>) {
        let before = match at {
            Some(at) => self.timers.insert(slot, at),
            None => self.timers.remove(&slot),
        };
        if let Some(before) = before {
            self.due.remove(&(before, slot));
        }
        if let Some(at) = at {
            self.due.insert((at, slot));
        }
    }

    /// Looks at the slot again at this time, or sooner if that was asked for.
    pub(crate) fn look_again(&mut self, slot: K, at: Timestamp) {
        if self.timers.get(&slot).is_none_or(|earlier| at < *earlier) {
            self.set_timer(slot, Some(at));
        }
    }

    /// When something is due next.
    pub(crate) fn next_due(&self) -> Option<Timestamp> {
        self.due.first().map(|(at, _)| *at).into_iter().chain(self.update_at).min()
    }

    /// Marks all slots whose time has come.
    pub(crate) fn wake(&mut self, now: Timestamp) {
        while let Some((at, slot)) = self.due.first().copied().filter(|(at, _)| *at <= now) {
            self.due.remove(&(at, slot));
            self.timers.remove(&slot);
            self.dirty.insert(slot);
        }
        self.update_at = self.update_at.filter(|at| *at > now);
    }

    /// Whether some slot must be looked at even if the batch is full.
    pub(crate) fn has_urgent(&self) -> bool {
        !self.urgent.is_empty()
    }

    /// Forgets which versions are up to date when the service has a new spec version. Slots that
    /// updates pass over are looked at again. So are slots with two wanted tasks, since
    /// the older one may be up to date now, or a canary was promoted.
    pub(crate) fn judge_anew(&mut self, service: &Service) {
        if self.judged_for != service.spec_version {
            self.judged_for = service.spec_version;
            self.verdicts = BTreeMap::from([(service.spec_version, true)]);
            self.dirty.append(&mut self.passed_over);
            self.dirty.extend(&self.doubled);
        }
        let has_canaries = service.stable_version().is_some();
        if std::mem::replace(&mut self.had_canaries, has_canaries) != has_canaries {
            self.dirty.extend(&self.doubled);
        }
    }
}

impl ServiceSlots<u64> {
    /// The free slot with the lowest number.
    pub(crate) fn lowest_free(&mut self) -> u64 {
        while self.holders.contains_key(&self.free_from) {
            self.free_from += 1;
        }
        self.free_from
    }
}

impl ServiceSlots<JobSlot<u64>> {
    /// The free slot of a run with the lowest number. The slots of a job begin with 0.
    pub(crate) fn lowest_free(&mut self, iteration: u64) -> JobSlot<u64> {
        if self.free_in != iteration {
            (self.free_in, self.free_from) = (iteration, 0);
        }
        let at = |slot| JobSlot { iteration, slot };
        while self.holders.contains_key(&at(self.free_from)) {
            self.free_from += 1;
        }
        at(self.free_from)
    }
}
