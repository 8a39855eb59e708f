//! Assigns the slots of a ring to places with arbitrary numbers, as global services have them.
//!
//! When a place comes or goes, few other slots change their owner. Source: Eisenbud et al.,
//! "Maglev", NSDI 2016, section 3.4.

use shoal_datapath::abi::RING_SIZE;

use super::hash::mix;

/// The paper's population step: places take turns, and each claims the next free slot of its own
/// permutation of all slots, until none is free. `owners()[slot]` is an index into `places`.
///
/// If slots are divided into `parts`, places claim whole slots as long as there is one for each
/// place, and then single parts. So most owners are the same as without parts, and the places'
/// shares differ by one part at most.
///
/// `places` is sorted and not empty. The result does not depend on their backends, so a replacement
/// moves no other slots.
pub(super) fn owners(places: &[u64], parts: usize, seed: u64) -> Vec<usize> {
    let mut turns: Vec<Permutation> =
        places.iter().map(|place| Permutation::of(*place, seed)).collect();
    let mut free = vec![parts; RING_SIZE];
    let mut owners = vec![0; RING_SIZE * parts];
    let mut left = owners.len();
    loop {
        let claimed = if left >= places.len() * parts { parts } else { 1 };
        for (index, turn) in turns.iter_mut().enumerate() {
            // There is a free slot, and a permutation visits every slot.
            while free[turn.next] == 0 {
                turn.advance();
            }
            let end = turn.next * parts + free[turn.next];
            owners[end - claimed..end].fill(index);
            free[turn.next] -= claimed;
            left -= claimed;
            if left == 0 {
                return owners;
            }
        }
    }
}

/// One place's order of preference: `offset, offset + skip, offset + 2 skip, … modulo M`. It
/// visits all slots, since `M` is a prime and `skip` is between 1 and `M - 1`.
pub(super) struct Permutation {
    pub(super) next: usize,
    skip: usize,
}

impl Permutation {
    pub(super) fn of(place: u64, seed: u64) -> Self {
        let size = RING_SIZE as u64;
        let first = mix(seed ^ mix(place));
        let second = mix(first);
        let index = |value: u64| usize::try_from(value).expect("less than the ring's size");
        Self { next: index(first % size), skip: index(second % (size - 1)) + 1 }
    }

    pub(super) fn advance(&mut self) {
        self.next += self.skip;
        if self.next >= RING_SIZE {
            self.next -= RING_SIZE;
        }
    }
}
