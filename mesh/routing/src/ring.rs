//! A service's ring: which backend gets which clients, and the previous owners of each slot.
//!
//! All nodes compute the same owners from the same backends, so a client keeps its backend even if
//! its packets arrive at another node; only a few [fallbacks](fallbacks) depend on a slot's past.
//! [`shares`] assigns the slots of replicated services, whose places are numbered from 1 on.
//! [`maglev`] assigns those of other services, whose places have arbitrary numbers.
//!
//! Slots belong to places, not to backends: a task and its replacement have the same place, so the
//! replacement gets exactly the old task's slots. A slot also names up to two previous owners that
//! still exist. Their connections are forwarded to them. Only the ring in the kernel has this
//! history, and it outlives the daemon. A node that has just joined knows only the draining
//! backends as previous owners.
//!
//! A service's [`Policy`] moves slots on from there.
//!
//! A ring has one of two sizes, which depends on the number of places only. In the larger one, each
//! slot of the smaller one is divided into parts, and the places get them in the same order. So
//! most owners stay when a service crosses the limit.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use shoal_api::BackendState::{self, Active, Draining};
use shoal_datapath::abi::{PARTS, PREVIOUS_OWNERS, RING_SIZE, Slot};

mod age;
mod fallbacks;
mod hash;
mod maglev;
mod policy;
mod shares;

pub use age::is_later;
use fallbacks::Fallbacks;
pub use hash::mix;
pub use policy::Policy;
use policy::Rules;

/// Maximum number of places in a small ring. Up to here, the shares of the places differ by less
/// than 0.5 %. Most services never have more replicas, so few cross the limit.
pub const SMALL_PLACES: usize = 16;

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
/// If all places have an active backend, the owners depend only on members, places, policy and
/// seed. By default each owns `floor(M/N)` or `ceil(M/N)` slots. A place without one, for example
/// while its task is replaced, keeps its slots: [fallbacks](Fallbacks) serve them, and no other
/// slot moves. If there is no active backend, all slots are zero.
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
    let (places, ring) = match places {
        0 => {
            let places = with_vacant(members.iter().map(|member| member.place).collect());
            let parts = if places.len() > SMALL_PLACES { PARTS } else { 1 };
            let ring = maglev::owners(&places, parts, seed);
            (places, ring)
        }
        places => {
            let more = active.range(places + 1..).map(|(place, _)| *place);
            let places: Vec<u64> = (1..=places).chain(more).collect();
            let ring = shares::owners(places.len(), seed);
            (places, ring)
        }
    };
    let fallbacks = Fallbacks::of(&places, &active, seed);
    let of_place = |place| [active.get(place).copied(), draining.get(place).copied()];
    let held: Vec<_> = places.iter().map(of_place).collect();
    let serving = stable.iter().filter(|member| member.state == Active);
    let serving: BTreeSet<u32> = serving.map(|member| member.number).collect();
    let place_of: BTreeMap<u32, u64> = active.iter().map(|(place, it)| (*it, *place)).collect();
    let rules = Rules::of(policy, &ring, &held, &serving, seed);
    let canary_slots = rules.canary_slots(|place| canaries.get(&places[place]).copied());
    let before = before.unwrap_or_default();
    let slot = |index: usize| {
        let (place, stand_in) = rules.places(index);
        let [holder, predecessor] = held[place];
        let before = &before[same_hashes(index, ring.len(), before.len())];
        let owners = before.iter().map(|slot| slot.backend());
        let former = owners.chain(before.iter().flat_map(|slot| slot.previous_owners()));
        let former = former.filter(|number| known.contains(number));
        // New replicas start in any order. A fallback for those that are late would be one more
        // owner in the history.
        let present = before.first().map(|slot| slot.backend());
        let is_earlier =
            |it: &u32| place_of.get(it).is_some_and(|earlier| *earlier < places[place]);
        let waits = || present.filter(|it| predecessor.is_none() && is_earlier(it));
        let common = holder.or_else(waits).or_else(|| held[stand_in?][0]).unwrap_or_else(|| {
            // The predecessor will have gone when its replacement needs the room.
            let others = former.clone().filter(|number| Some(*number) != predecessor);
            fallbacks.serving(index, ring[index], others)
        });
        let canary = canary_slots.get(&index).copied().filter(|it| rules.is_warm_for(index, *it));
        let due = canary.unwrap_or_else(|| rules.nearer(index, common));
        // During a slow start, a slot stays with the task that has it.
        let stays = |present: &u32| !rules.is_warm_for(index, due) && serving.contains(present);
        let backend = present.filter(stays).unwrap_or(due);
        let former = former.filter(|number| *number != backend);
        Slot::new(backend, previous_owners(former, predecessor))
    };
    (0..ring.len()).map(slot).collect()
}

/// Makes the draining backends active where no other is: they are better than none.
pub fn activate_last_resort(members: &mut [Member]) {
    if members.iter().all(|member| member.state != Active) {
        members.iter_mut().filter(|it| it.state == Draining).for_each(|it| it.state = Active);
    }
}

/// The former owners that a slot remembers.
///
/// * `former` - newest first; one may occur several times.
/// * `predecessor` - the draining backend of the slot's place. If it is among the former owners, it
///   is not forgotten: it has had the slot for its whole life, and fallbacks for moments.
fn previous_owners(
    former: impl Iterator<Item = u32>,
    predecessor: Option<u32>,
) -> [u32; PREVIOUS_OWNERS] {
    let mut kept = [0; PREVIOUS_OWNERS];
    let room_for = |kept: &[u32], number| kept.iter().position(|it| [0, number].contains(it));
    for number in former {
        let last = (Some(number) == predecessor).then_some(PREVIOUS_OWNERS - 1);
        if let Some(at) = room_for(&kept, number).or(last) {
            kept[at] = number;
        }
    }
    if let Some(number) = predecessor
        && let Some(at) = room_for(&kept, number)
    {
        kept[at] = number;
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
