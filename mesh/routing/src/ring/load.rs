//! Shifts slots from the backends that have many open connections to those that have few.

use std::collections::BTreeMap;

use shoal_datapath::abi::Slot;

use super::hash::mix;
use super::policy::Policy;

/// Keeps a slot's draws apart from those of the other rules.
const SALT: u64 = 0x6c6f_6164 << 32;

/// Each backend below 100 % gives that part of its slots away, always the same ones first. Those
/// above 100 % share them, unless they are in a slow start. No other slot moves.
pub(super) fn shift(ring: &mut [Slot], policy: &Policy, seed: u64) {
    let percent = |backend: u32| u64::from(policy.load.get(&backend).copied().unwrap_or(100));
    let mut claims = BTreeMap::<u32, u64>::new();
    for backend in ring.iter().map(|it| it.backend()) {
        if percent(backend) > 100 && !policy.cold.contains_key(&backend) {
            *claims.entry(backend).or_default() += percent(backend) - 100;
        }
    }
    // All nodes must have one order, but each has its own forwarders.
    let key = |backend: u32| {
        let external = policy.external.iter().find(|it| it.forwarder == Some(backend));
        external.map_or_else(|| backend.into(), |it| it.key)
    };
    let mut takers = Vec::from_iter(claims);
    takers.sort_by_cached_key(|(backend, _)| key(*backend));
    let mut total = 0;
    for (_, claim) in &mut takers {
        total += *claim;
        *claim = total;
    }
    for (index, slot) in (0..).zip(ring).filter(|_| total != 0) {
        let hash = mix(seed ^ SALT ^ index);
        if hash % 100 >= percent(slot.backend()) {
            let point = (u128::from(mix(hash)) * u128::from(total)) >> 64;
            let taker = takers.partition_point(|(_, end)| u128::from(*end) <= point);
            *slot = Slot::new(takers[taker].0, [0; 2]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shifted(percents: [u32; 4], cold: &[u32]) -> Vec<u32> {
        let mut ring = Vec::from_iter((0..8_000).map(|it| Slot::new(it % 4 + 1, [0; 2])));
        let cold = cold.iter().map(|it| (*it, 1)).collect();
        let policy = Policy { load: (1..).zip(percents).collect(), cold, ..Policy::default() };
        shift(&mut ring, &policy, 7);
        ring.iter().map(|it| it.backend()).collect()
    }

    #[test]
    fn shares_follow_the_percentages_and_only_surplus_slots_move() {
        let (percents, usual) = ([1, 60, 139, 200], shifted([100; 4], &[]));
        let ring = shifted(percents, &[]);
        for (backend, percent) in (1..).zip(percents) {
            let slots = ring.iter().filter(|it| **it == backend).count();
            assert!(slots.abs_diff(20 * percent as usize) < 80, "{backend} has {slots}");
        }
        assert!(usual.iter().zip(&ring).all(|(old, new)| old == new || *old <= 2 && *new > 2));
        assert_eq!(shifted(percents, &[3, 4]), usual, "a slow start keeps its pace");
    }
}
