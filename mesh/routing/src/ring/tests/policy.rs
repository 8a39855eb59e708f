//! Weights, canaries, locality and slow start: the shares, and the connections that they keep.

use proptest::test_runner::RngSeed;
use shoal_api::BackendState;
use shoal_api::balancing::{BUDGET_UNIT, WEIGHTS};

use super::connections::Connections;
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

/// A service with weights whose slots remember how it was created, task by task.
struct Weighted {
    connections: Connections,
    members: Vec<Member>,
    dice: u64,
}

impl Weighted {
    fn new(size: u32, seed: u64) -> Self {
        let connections = Connections::new(0, seed);
        let mut service = Self { connections, members: Vec::new(), dice: seed };
        (0..size).for_each(|_| service.grow());
        service.connections.close_all();
        service.step();
        service
    }

    fn roll(&mut self, below: usize) -> usize {
        self.dice = mix(self.dice);
        usize::try_from(self.dice % below as u64).unwrap()
    }

    fn step(&mut self) {
        self.connections.step(&self.members);
    }

    fn weigh(&mut self, number: u32) {
        let weight = WEIGHTS.clone().nth(self.roll(WEIGHTS.count())).unwrap();
        self.connections.policy.weights.insert(number, weight);
    }

    fn add(&mut self, place: u64) {
        let number = self.members.iter().map(|it| it.number).max().unwrap_or(0) + 1;
        self.members.push(member(number, place, true));
        self.weigh(number);
        self.step();
    }

    fn grow(&mut self) {
        self.connections.places += 1;
        self.add(self.connections.places);
    }

    fn change_weights(&mut self) {
        for _ in 0..=self.roll(self.members.len()) {
            let at = self.roll(self.members.len());
            self.weigh(self.members[at].number);
        }
        self.step();
    }

    /// One task is suspected, and weights change meanwhile.
    fn false_alarm(&mut self) {
        let at = self.roll(self.members.len());
        self.members[at].state = Draining;
        self.step();
        self.change_weights();
        self.members[at].state = Active;
        self.step();
    }

    /// The oldest task is replaced, on a node of another weight.
    fn replace(&mut self, starts_first: bool) {
        let place = self.members[0].place;
        if starts_first {
            self.add(place);
        }
        self.members[0].state = Draining;
        self.step();
        self.change_weights();
        let old = self.members.remove(0);
        self.step();
        if !starts_first {
            // Its number is not used again.
            self.members.push(Member { state: BackendState::Starting, ..old });
            self.add(place);
            self.members.retain(|member| member.number != old.number);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 12, rng_seed: RngSeed::Fixed(39), ..<_>::default() })]

    /// The promise of `docs/limits.md`.
    #[test]
    fn weights_suspicions_updates_and_scaling_forget_no_owner(
        size in 2_u32..=20,
        seed: u64,
        events in prop::collection::vec(0..4, 12),
    ) {
        let mut service = Weighted::new(size, seed);
        for event in &events {
            match event {
                0 => service.change_weights(),
                1 => service.false_alarm(),
                _ => service.replace(*event == 2),
            }
            prop_assert_eq!(service.connections.lost, 0, "after event {}", event);
        }
        // Connections that live through one more replica, and any changes of weight before it.
        service.connections.close_all();
        (0..3).for_each(|_| service.change_weights());
        service.grow();
        prop_assert_eq!(service.connections.lost, 0, "after scaling");
    }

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
fn growth_to_twice_the_size_with_random_weights_forgets_few_owners() {
    for size in [2, 3, 5, 8, 12] {
        let mut service = Weighted::new(size, size.into());
        (0..size).for_each(|_| service.grow());
        let lost = 100.0 * service.connections.lost as f64 / BIG_RING_SIZE as f64;
        println!("{size} replicas: {lost:.2} % of the slots");
        assert!(lost < 3.0, "{size} replicas: {lost:.2} % of the slots");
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
fn a_node_keeps_what_its_budget_allows_and_no_change_of_that_forgets_an_owner() {
    let (members, mut connections) = (active(1..=4), Connections::new(4, 3));
    for (budget, local) in
        [(4_000, 100.0), (0, 25.0), (2_000, 62.5), (9_000, 100.0), (1_000, 43.75)]
    {
        connections.policy = Policy { near: [2].into(), local_budget: budget, ..Policy::default() };
        connections.step(&members);
        let got = of_ring(connections.ring.as_ref().unwrap(), 4)[1];
        assert!((got - local).abs() < 2.0, "{got} % with a budget of {budget}");
    }
    assert_eq!(connections.lost, 0);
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
        let (mut members, mut connections) =
            (active(1..=size), Connections::new(size.into(), place));
        connections.step(&members);
        members.push(member(4, place, true));
        connections.places = place;
        for cold in (0..8).rev() {
            connections.policy.cold = [(4, cold)].into();
            connections.step(&members);
            let (got, due) =
                (of_ring(connections.ring.as_ref().unwrap(), 4)[3], f64::from(8 - cold));
            assert!((got - 12.5 * due / place as f64).abs() < 1.5, "{got} % at step {due}");
        }
        let ring = connections.ring.unwrap();
        assert!(ring.iter().all(|slot| slot.previous_owners()[1] == 0), "no slot moves twice");
    }
}

#[test]
fn tasks_that_start_together_do_not_wait_for_each_other() {
    let mut connections = Connections::new(0, 5);
    for size in 1..=3 {
        connections.places = size.into();
        connections.policy.cold.insert(size, 7);
        connections.step(&active(1..=size));
    }
    assert_eq!(owners(&connections.ring.unwrap()), owners(&next(None, &active(1..=3), 3, 5)));
}
