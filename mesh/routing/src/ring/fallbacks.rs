//! Fallback backends, which serve the slots of vacant places.
//!
//! A slot remembers two previous owners, and every fallback is one for as long as it runs. So a
//! slot should have few fallbacks, also from one vacancy to the next:
//!
//! 1. Each slot has three places for *candidates*, and the oldest of their backends is the
//!    fallback. New backends seldom change that choice, and all nodes make it alike.
//! 2. If that would leave no room for the backend that is to come, a former owner is the fallback.
//!    Nodes that remember different pasts may disagree here, which harms only connections that move
//!    between them. The first choice would break those of the owner that is forgotten.

use std::collections::{BTreeMap, BTreeSet};

use shoal_datapath::abi::PREVIOUS_OWNERS;

use super::age::{oldest, turns_after};
use super::hash::mix;

/// Enough that one is left while two places are vacant. With more, the oldest backends would take
/// more of the load.
const CANDIDATES: usize = 3;

/// The choice of fallbacks for one ring.
pub(super) struct Fallbacks {
    /// By index of a place, its active backend.
    holders: Vec<Option<u32>>,
    /// The oldest third of all, for slots whose candidates are all vacant.
    reserve: Vec<u32>,
    /// All possible fallbacks.
    active: BTreeSet<u32>,
    seed: u64,
}

impl Fallbacks {
    /// * `places` - in rising order, with the vacant ones.
    /// * `active` - the backend of each place that is not vacant.
    pub(super) fn of(places: &[u64], active: &BTreeMap<u64, u32>, seed: u64) -> Self {
        let mut reserve: Vec<u32> = active.values().copied().collect();
        let first = oldest(reserve.iter().copied()).unwrap_or_default();
        reserve.sort_unstable_by_key(|number| turns_after(*number, first));
        reserve.truncate((places.len() / 3).max(1));
        let holders = places.iter().map(|place| active.get(place).copied()).collect();
        Self { holders, reserve, active: active.values().copied().collect(), seed }
    }

    /// The fallback of one slot.
    ///
    /// * `place` - index of the slot's place.
    /// * `former` - the slot's former owners that may outlast the vacancy, newest first.
    pub(super) fn serving(
        &self,
        slot: usize,
        place: usize,
        mut former: impl Iterator<Item = u32> + Clone,
    ) -> u32 {
        let hash = mix(self.seed ^ slot as u64);
        let candidates = self.candidates(place, hash).filter_map(|place| self.holders[place]);
        let chosen = oldest(candidates).unwrap_or_else(|| self.of_reserve(hash));
        let remembered: BTreeSet<u32> = former.clone().collect();
        if remembered.len() < PREVIOUS_OWNERS || remembered.contains(&chosen) {
            return chosen;
        }
        former.find(|number| self.active.contains(number)).unwrap_or(chosen)
    }

    /// Places in a row, somewhere in the half before this one. An update goes through numbered
    /// places in rising order, so it has just been there, or will be last.
    fn candidates(&self, place: usize, hash: u64) -> impl Iterator<Item = usize> {
        let places = self.holders.len();
        // No remainder: that would change for all slots when a place comes or goes.
        let skipped = usize::try_from(((hash >> 32) * (places as u64 / 2)) >> 32).unwrap_or(0);
        (1..=CANDIDATES).map(move |turn| (place + places - (skipped + turn) % places) % places)
    }

    /// By rendezvous hashing. Source: Thaler, Ravishankar, "Using Name-Based Mappings to Increase
    /// Hit Rates", IEEE/ACM Transactions on Networking 6(1), 1998.
    fn of_reserve(&self, hash: u64) -> u32 {
        let first = self.reserve.iter().max_by_key(|number| mix(hash ^ u64::from(**number)));
        first.copied().unwrap_or_default()
    }
}
