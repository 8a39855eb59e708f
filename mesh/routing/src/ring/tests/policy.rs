//! Weights, canaries, locality and slow start: the shares.

use proptest::test_runner::RngSeed;
use shoal_api::balancing::BUDGET_UNIT;

use super::*;

/// Each backend's percentage of a ring without a past, by number from 1 on.
fn percentages(members: &[Member], places: u64, policy: &Policy, seed: u64) -> Vec<f64> {
    of_ring(&crate::ring::next(None, members, places, policy, seed), members.len())
}

fn of_ring(ring: &[Slot], backends: usize) -> Vec<f64> {
    let shares = shares(ring);
    let share = |number| shares.get(&number).map_or(0.0, |slots| *slots as f64);
    (1..).take(backends).map(|number| 100.0 * share(number) / ring.len() as f64).collect()
}

/// The next ring of a service with a policy.
fn after(before: &[Slot], members: &[Member], places: u64, policy: &Policy) -> Vec<Slot> {
    crate::ring::next(Some(before).filter(|it| !it.is_empty()), members, places, policy, 3)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 12, rng_seed: RngSeed::Fixed(39), ..<_>::default() })]

    #[test]
    fn canaries_get_their_share_whatever_the_weights(
        size in 1_u32..=40,
        share in 10_u32..=5_000,
        seed: u64,
    ) {
        let count = (size * share).div_ceil(10_000);
        let mut members = active(1..=size);
        members.extend((1..=count).map(|place| member(size + place, place.into(), true)));
        let policy = Policy {
            canaries: (size + 1..=size + count).collect(),
            canary_share: share,
            weights: [(1, 50), (size, 200)].into(),
            near: [size].into(),
            local_budget: 99 * BUDGET_UNIT,
            ..Policy::default()
        };
        let got: f64 = percentages(&members, size.into(), &policy, seed)[size as usize..].iter().sum();
        prop_assert!((got - f64::from(share) / 100.0).abs() < 0.3, "{} %", got);
    }
}

#[test]
fn a_vacancy_is_shared_by_weight() {
    let policy = Policy { weights: [(1, 150), (2, 50)].into(), ..Policy::default() };
    let shares = percentages(&active(1..=3), 6, &policy, 4);
    for (got, due) in shares.iter().zip([50.0, 16.7, 33.3]) {
        assert!((got - due).abs() < 3.0, "{shares:?}");
    }
}

#[test]
fn shares_follow_the_weights() {
    for weights in [&[50, 200][..], &[100, 100, 200], &[50, 100, 100, 150], &[80, 120].repeat(10)] {
        let members = active((1..).take(weights.len()));
        let policy =
            Policy { weights: (1..).zip(weights.iter().copied()).collect(), ..<_>::default() };
        for (places, seed) in [(weights.len() as u64, 1), (0, 2)] {
            for (got, weight) in percentages(&members, places, &policy, seed).iter().zip(weights) {
                let due = 100.0 * f64::from(*weight) / f64::from(weights.iter().sum::<u32>());
                assert!((got / due - 1.0).abs() < 0.1, "{got:.1} % for {due:.1} % of {weights:?}");
            }
        }
    }
}

#[test]
fn a_lone_canary_gets_only_its_share_unless_no_other_task_runs() {
    let policy = Policy { canaries: [1].into(), canary_share: 500, ..Policy::default() };
    assert_eq!(percentages(&active(1..=3), 3, &policy, 7)[0].round(), 5.0);
    assert_eq!(percentages(&active([1]), 3, &policy, 7), [100.0]);
}

#[test]
fn a_node_keeps_what_its_budget_allows() {
    let (members, mut ring) = (active(1..=4), Vec::new());
    for (budget, local) in
        [(4_000, 100.0), (0, 25.0), (2_000, 62.5), (9_000, 100.0), (1_000, 43.75)]
    {
        let policy = Policy { near: [2].into(), local_budget: budget, ..Policy::default() };
        ring = after(&ring, &members, 4, &policy);
        let got = of_ring(&ring, 4)[1];
        assert!((got - local).abs() < 2.0, "{got} % with a budget of {budget}");
    }
    assert!(ring.iter().all(|slot| slot.previous_owners()[1] == 0), "each slot has one pair");
}

#[test]
fn weights_count_among_nearby_tasks() {
    let (weights, near) = ([(1, 150), (2, 50)].into(), [1, 2, 3].into());
    let policy = Policy { weights, near, local_budget: 9_000, ..Policy::default() };
    let shares = percentages(&active(1..=9), 9, &policy, 4);
    for (got, due) in shares.iter().zip([50.0, 16.7, 33.3, 0.0]) {
        assert!((got - due).abs() < 3.0, "{shares:?}");
    }
}

#[test]
fn a_slow_start_takes_slots_in_steps_from_those_who_have_them() {
    // One more replica, and replacements that start first.
    for (size, place) in [(3, 4), (3, 3), (1, 1)] {
        let mut members = active(1..=size);
        let mut ring = after(&[], &members, size.into(), &Policy::default());
        members.push(member(4, place, true));
        for cold in (0..8).rev() {
            let policy = Policy { cold: [(4, cold)].into(), ..Policy::default() };
            ring = after(&ring, &members, place, &policy);
            let (got, due) = (of_ring(&ring, 4)[3], f64::from(8 - cold));
            assert!((got - 12.5 * due / place as f64).abs() < 1.5, "{got} % at step {due}");
        }
        assert!(ring.iter().all(|slot| slot.previous_owners()[1] == 0), "no slot moves twice");
    }
}

#[test]
fn tasks_that_start_together_do_not_wait_for_each_other() {
    let (mut ring, mut policy) = (Vec::new(), Policy::default());
    for size in 1..=3 {
        policy.cold.insert(size, 7);
        ring = after(&ring, &active(1..=size), size.into(), &policy);
    }
    assert_eq!(owners(&ring), owners(&next(None, &active(1..=3), 3, 3)));
}
