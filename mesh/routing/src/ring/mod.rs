//! A service's ring: which backend gets which clients, and the previous owners of each slot.
//!
//! All nodes compute the same owners from the same backends, so a client keeps its backend even if
//! its packets arrive at another node. Only a slow start depends on a slot's past.
//! `shares` assigns the slots of replicated services, whose places are numbered from 1 on.
//! `maglev` assigns those of other services, whose places have arbitrary numbers.
//!
//! Slots belong to places, not to backends: a task and its replacement have the same place, so the
//! replacement gets exactly the old task's slots. A slot also names up to two previous owners that
//! still exist, as hints for the datapath's search. No connection depends on them.
//!
//! A service's [`Policy`] moves slots on from there, also to its `external` backends, and by their
//! `load`.
//!
//! A ring has one of two sizes, which depends on the number of places only. In the larger one, each
//! slot of the smaller one is divided into parts, and the places get them in the same order. So
//! most owners stay when a service crosses the limit.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use shoal_api::BackendState::{self, Active, Draining};
use shoal_datapath::abi::{PARTS, PREVIOUS_OWNERS, RING_SIZE, Slot};

mod age;
mod external;
mod hash;
mod load;
mod maglev;
mod policy;
mod shares;
mod vacancies;

pub use age::is_later;
pub(crate) use age::oldest;
pub use external::ExternalShare;
pub use hash::mix;
pub use policy::Policy;
use policy::Rules;

pub use self::shares::SMALL_PLACES;

/// A backend in a ring.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Member {
    /// Backend number, not 0.
    pub number: u32,
    /// What the backend shares with the one that it replaces, and with its own replacement.
    pub place: u64,
    /// An active backend takes new connections, and a draining one is only a previous owner. One
    /// that starts has no slots yet: it keeps its place from leaving the ring.
    pub state: BackendState,
}

/// Computes a ring. It has [`RING_SIZE`] slots for up to [`SMALL_PLACES`] places, and [`PARTS`]
/// times as many for more.
///
/// * `places` - number of places, if they are numbered from 1 on. 0 if they have other numbers, or
///   the number is unknown.
/// * `before` - the service's present ring, if there is one. The caller must remove numbers that
///   belong to another backend by now. Numbers of backends that are no members are ignored.
/// * `members` - the service's backends, in any order. Each number occurs once.
/// * `seed` - differs between services, but not between nodes.
///
/// By default each backend owns the same share, but for two slots. A place without an active
/// backend, for example while its task is replaced, keeps its slots: all others serve them, and no
/// other slot moves. If there is no active backend, all slots are zero.
///
/// The previous owners of a slot are named newest first, followed by the draining backend of its
/// place.
#[must_use]
pub fn next(
    before: Option<&[Slot]>,
    members: &[Member],
    places: u64,
    policy: &Policy,
    seed: u64,
) -> Vec<Slot> {
    let mut tasks = members.to_vec();
    tasks.retain(|member| !policy.forwarders.contains(&member.number));
    let mut ring = of_tasks(before, &tasks, places, policy, seed);
    if !policy.forwarders.is_empty() {
        let weight = holders(&tasks, Active).values().map(|task| policy.warm_weight(*task)).sum();
        ring = external::owners(&ring, weight, &policy.external, seed);
    }
    if !policy.load.is_empty() {
        load::shift(&mut ring, policy, seed);
    }
    if !policy.forwarders.is_empty() || !policy.load.is_empty() {
        renew_hints(&mut ring, before.unwrap_or_default(), members);
    }
    for (backends, flag) in [(&policy.forwarders, Slot::EXTERNAL), (&policy.cookies, Slot::COOKIES)]
    {
        let slots = if backends.is_empty() { &mut [][..] } else { &mut ring };
        for slot in slots.iter_mut().filter(|it| backends.contains(&it.backend())) {
            *slot = slot.with(flag);
        }
    }
    ring
}

/// Names each slot's previous owners anew, after its owner may have changed.
fn renew_hints(ring: &mut [Slot], before: &[Slot], members: &[Member]) {
    let running = members.iter().filter(|member| matches!(member.state, Active | Draining));
    let (known, size) = (BTreeSet::from_iter(running.map(|member| member.number)), ring.len());
    for (index, slot) in ring.iter_mut().enumerate() {
        let before = before[same_hashes(index, size, before.len())].iter();
        let former =
            before.clone().map(|it| it.backend()).chain(before.flat_map(|it| it.previous_owners()));
        let hints = former.filter(|number| *number != slot.backend() && known.contains(number));
        *slot = Slot::new(slot.backend(), first_distinct(hints)).with(slot.0 & Slot::FALLBACK);
    }
}

/// [`next`] without external backends.
fn of_tasks(
    before: Option<&[Slot]>,
    members: &[Member],
    places: u64,
    policy: &Policy,
    seed: u64,
) -> Vec<Slot> {
    let (mut canaries, mut stable): (Vec<Member>, Vec<Member>) =
        members.iter().partition(|member| policy.canaries.contains(&member.number));
    if stable.iter().all(|member| member.state != Active) {
        stable.append(&mut canaries);
    }
    let (active, canaries) = (holders(&stable, Active), holders(&canaries, Active));
    if active.is_empty() {
        return vec![Slot::default(); RING_SIZE];
    }
    let draining = holders(members, Draining);
    let running = members.iter().filter(|member| matches!(member.state, Active | Draining));
    let known: BTreeSet<u32> = running.map(|member| member.number).collect();
    // Otherwise a vacant place is a gap that a scale-down has left, and nobody will fill it.
    let lacks_tasks = places == 0 || (active.len() as u64) < places;
    let homes = homes(members, &active, (places, lacks_tasks), seed);
    let (held, holders): (Vec<u64>, Vec<u32>) = active.iter().unzip();
    let owners = vacancies::fill(&homes, &held, seed);
    let serving = stable.iter().filter(|member| member.state == Active);
    let serving: BTreeSet<u32> = serving.map(|member| member.number).collect();
    let rules = Rules::of(policy, &owners, &holders, &serving, seed);
    let canary_slots = rules.canary_slots(|slot| canaries.get(&homes[slot]).copied());
    let before = before.unwrap_or_default();
    let slot = |index: usize| {
        let before = &before[same_hashes(index, homes.len(), before.len())];
        let canary = canary_slots.get(&index).copied().filter(|it| rules.is_warm_for(index, *it));
        let due = canary.unwrap_or_else(|| rules.nearer(index, holders[rules.weighted(index)]));
        // During a slow start, a slot stays with the task that has it.
        let stays = |present: &u32| !rules.is_warm_for(index, due) && serving.contains(present);
        let backend = before.first().map(|slot| slot.backend()).filter(stays).unwrap_or(due);
        let former = before.iter().map(|slot| slot.backend());
        let former = former.chain(before.iter().flat_map(|slot| slot.previous_owners()));
        let former = former.chain(draining.get(&homes[index]).copied());
        let hints = former.filter(|number| *number != backend && known.contains(number));
        let stands_in = lacks_tasks && held[owners[index]] != homes[index];
        Slot::new(backend, first_distinct(hints)).with(if stands_in { Slot::FALLBACK } else { 0 })
    };
    (0..homes.len()).map(slot).collect()
}

/// Each slot's place.
fn homes(
    members: &[Member],
    active: &BTreeMap<u64, u32>,
    (numbered, lacks_tasks): (u64, bool),
    seed: u64,
) -> Vec<u64> {
    let all = members.iter().map(|member| member.place);
    let (places, indexes) = if numbered == 0 {
        let places = with_vacant(all.collect());
        let parts = if places.len() > SMALL_PLACES { PARTS } else { 1 };
        let indexes = maglev::owners(&places, parts, seed);
        (places, indexes)
    } else {
        let more = all.filter(|place| lacks_tasks || active.contains_key(place));
        let places = Vec::from_iter((1..=numbered).chain(more).collect::<BTreeSet<u64>>());
        let indexes = shares::owners(places.len(), seed);
        (places, indexes)
    };
    indexes.into_iter().map(|index| places[index]).collect()
}

/// Sets [`Slot::MOVED`] in the slots whose owner has changed, and keeps it where it was set.
/// Returns whether any has changed.
///
/// * `before` - empty if all slots count as changed.
pub(crate) fn mark_moved(ring: &mut [Slot], before: &[Slot]) -> bool {
    let (size, mut has_changed) = (ring.len(), false);
    for (index, slot) in ring.iter_mut().enumerate() {
        let before = &before[same_hashes(index, size, before.len())];
        let is_new = before.is_empty() || before.iter().any(|it| it.backend() != slot.backend());
        has_changed |= is_new;
        if is_new || before.iter().any(|it| it.has(Slot::MOVED)) {
            *slot = slot.with(Slot::MOVED);
        }
    }
    has_changed
}

/// Makes the draining backends active where no other is: they are better than none.
pub fn activate_last_resort(members: &mut [Member]) {
    if members.iter().all(|member| member.state != Active) {
        members.iter_mut().filter(|it| it.state == Draining).for_each(|it| it.state = Active);
    }
}

/// As many as a slot remembers, followed by zeros.
fn first_distinct(numbers: impl Iterator<Item = u32>) -> [u32; PREVIOUS_OWNERS] {
    let mut kept = [0; PREVIOUS_OWNERS];
    for number in numbers {
        if let Some(room) = kept.iter_mut().find(|it| [0, number].contains(it)) {
            *room = number;
        }
    }
    kept
}

/// For a slot of a ring with `size` slots, the slots that serve the same hashes in a ring with
/// `other` slots.
fn same_hashes(index: usize, size: usize, other: usize) -> Range<usize> {
    index * other / size..((index + 1) * other).div_ceil(size)
}

/// Guesses the places without a task, if the managers did not send their number: a replicated
/// service's places are numbered from 1 on. If more than half of them would be vacant, the numbers
/// are probably of another kind, or the service was scaled down.
fn with_vacant(held: BTreeSet<u64>) -> Vec<u64> {
    match held.last() {
        Some(last) if *last <= 2 * held.len() as u64 => (1..=*last).collect(),
        _ => held.into_iter().collect(),
    }
}

/// The backend of each place, among the members in this state. If a place has two, the newer one.
fn holders(members: &[Member], state: BackendState) -> BTreeMap<u64, u32> {
    let mut members: Vec<Member> = members.iter().copied().filter(|it| it.state == state).collect();
    // The result must not depend on the caller's order, even if each of three numbers is later than
    // another.
    members.sort_unstable();
    let mut holders = BTreeMap::new();
    for Member { number, place, .. } in members {
        let holder = holders.entry(place).or_insert(number);
        if is_later(number, *holder) {
            *holder = number;
        }
    }
    holders
}

#[cfg(test)]
mod tests;
