//! Assigns the slots of a ring to places that are numbered from 1 on, as replicated services have
//! them.
//!
//! Each further place gets an even share of the slots, taken from the places before it. No other
//! slot moves, and when the place is removed, its slots go back. A place gives away first the slots
//! that it has had for longest. Nodes of all releases must agree on that order.

use std::collections::VecDeque;

use shoal_datapath::abi::{PARTS, RING_SIZE};

use super::maglev::Permutation;

/// Maximum number of places in a small ring. Up to here, the shares of the places differ by less
/// than 0.5 %. Most services never have more replicas, so few cross the limit.
pub const SMALL_PLACES: usize = 16;

/// Returns the owner of each slot, as an index of the place. With more than [`SMALL_PLACES`], slots
/// are divided into parts, and each part has an owner. The places' shares differ by one at most.
///
/// * `places` - at least 1.
pub(super) fn owners(places: usize, seed: u64) -> Vec<usize> {
    let mut shares = Shares::of_one(seed);
    for _ in 1..places.min(SMALL_PLACES) {
        shares.add();
    }
    if places > SMALL_PLACES {
        shares.divide();
        // Further ones would get nothing.
        for _ in SMALL_PLACES..places.min(RING_SIZE * PARTS) {
            shares.add();
        }
    }
    shares.owners
}

/// The shares of a service's first places.
struct Shares {
    /// By slot, the index of its place.
    owners: Vec<usize>,
    /// By place, its slots in the order in which it gives them away.
    held: Vec<VecDeque<usize>>,
    /// The places in the order in which they give slots away. Those with more slots come first.
    turns: VecDeque<usize>,
}

impl Shares {
    /// The first place has all slots. The seed decides the order in which it gives them away.
    fn of_one(seed: u64) -> Self {
        let mut order = Permutation::of(1, seed);
        let slots = std::iter::repeat_with(|| {
            let slot = order.next;
            order.advance();
            slot
        });
        Self {
            owners: vec![0; RING_SIZE],
            held: vec![slots.take(RING_SIZE).collect()],
            turns: VecDeque::from([0]),
        }
    }

    /// Adds a place, and gives it its share of the others' slots.
    fn add(&mut self) {
        let place = self.held.len();
        let mut taken = Vec::new();
        for _ in 0..self.owners.len() / (place + 1) {
            let giver = self.turns.pop_front().expect("there is a first place");
            let slot = self.held[giver].pop_front().expect("who has most has one");
            taken.push((giver, slot));
            // After slots were divided, some places have several parts more than others.
            let least = self.turns.back().map(|last| self.held[*last].len());
            if least.is_some_and(|least| self.held[giver].len() > least) {
                self.turns.push_front(giver);
            } else {
                self.turns.push_back(giver);
            }
        }
        // Slots that have moved recently are given away last. They come from the places that were
        // added last.
        taken.sort_by_key(|(giver, _)| *giver);
        taken.iter().for_each(|(_, slot)| self.owners[*slot] = place);
        self.held.push(taken.into_iter().map(|(_, slot)| slot).collect());
        self.turns.push_back(place);
    }

    /// Divides all slots into parts. The owners stay the same.
    fn divide(&mut self) {
        let parts = |slot: usize| slot * PARTS..(slot + 1) * PARTS;
        self.owners = self.owners.iter().flat_map(|owner| [*owner; PARTS]).collect();
        for held in &mut self.held {
            *held = held.iter().copied().flat_map(parts).collect();
        }
    }
}
