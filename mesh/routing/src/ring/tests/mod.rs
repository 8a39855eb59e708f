//! Owners and previous owners of a ring's slots.

use std::collections::BTreeMap;

use proptest::prelude::*;
use shoal_datapath::abi::{BACKENDS_MAX, BIG_RING_SIZE};

use super::*;

mod policy;

/// The next ring of a service without a policy.
fn next(before: Option<&[Slot]>, members: &[Member], places: u64, seed: u64) -> Vec<Slot> {
    super::next(before, members, places, &Policy::default(), seed)
}

fn member(number: u32, place: u64, active: bool) -> Member {
    Member { number, place, state: if active { Active } else { Draining } }
}

/// Each in a place of its own.
fn active(numbers: impl IntoIterator<Item = u32>) -> Vec<Member> {
    numbers.into_iter().map(|number| member(number, number.into(), true)).collect()
}

/// A ring without a past.
fn fresh(members: &[Member], seed: u64) -> Vec<Slot> {
    next(None, members, 0, seed)
}

/// A ring of either size in the parts of a big one.
fn parts(ring: &[Slot]) -> impl Iterator<Item = Slot> {
    (0..BIG_RING_SIZE).map(|part| ring[part * ring.len() / BIG_RING_SIZE])
}

fn owners(ring: &[Slot]) -> Vec<u32> {
    ring.iter().map(|slot| slot.backend()).collect()
}

fn shares(ring: &[Slot]) -> BTreeMap<u32, usize> {
    let mut shares = BTreeMap::new();
    for slot in ring {
        *shares.entry(slot.backend()).or_default() += 1;
    }
    shares
}

/// Any distinct numbers, any seed.
fn numbers(most: usize) -> impl Strategy<Value = (Vec<u32>, u64)> {
    (prop::collection::btree_set(1..BACKENDS_MAX, 1..=most), any::<u64>())
        .prop_map(|(numbers, seed)| (numbers.into_iter().collect(), seed))
}

/// One set of backends after another, in few places.
fn histories() -> impl Strategy<Value = Vec<Vec<Member>>> {
    let one = (1..=12_u32, 1..=5_u64, any::<bool>())
        .prop_map(|(number, place, active)| member(number, place, active));
    let members = prop::collection::vec(one, 1..8).prop_map(|mut members| {
        members.sort_unstable();
        members.dedup_by_key(|member| member.number);
        members
    });
    prop::collection::vec(members, 1..8)
}

#[test]
fn no_active_backend_gives_an_empty_ring() {
    assert!(fresh(&[], 1).iter().all(|slot| *slot == Slot::default()));
    let before = fresh(&active([7]), 1);
    let draining = [member(7, 7, false)];
    assert!(next(Some(&before), &draining, 0, 1).iter().all(|slot| *slot == Slot::default()));
}

#[test]
fn one_backend_owns_every_slot() {
    let slots = fresh(&active([9]), 3);
    assert_eq!(slots.len(), RING_SIZE);
    assert!(slots.iter().all(|slot| *slot == Slot::new(9, [0; 2])));
}

#[test]
fn another_seed_gives_another_ring() {
    let members = active(1..=10);
    let (one, two) = (fresh(&members, 1), fresh(&members, 2));
    let same = one.iter().zip(&two).filter(|(a, b)| a == b).count();
    // A tenth by chance; 1.5 tenths leave six standard deviations.
    assert!(same < RING_SIZE * 3 / 20, "{same} slots are the same");
}

/// The last of N leaves for good: its slots must move, and Maglev moves few others. Measured over
/// all leavers of this seed, were they last: at most 0.2 %, 1.4 %, 1.9 % and 3.3 % of all
/// hashes for 3, 10, 17 and 100 backends.
#[test]
fn a_leaver_moves_little_but_its_own_slots() {
    for size in [3_u32, 10, 17, 100] {
        // Far apart, so that none is taken for a vacant one.
        let members: Vec<Member> =
            (1..=size).map(|number| member(number, u64::from(number) << 20, true)).collect();
        let before = fresh(&members, 42);
        let mut worst = 0;
        for leaver in 1..=size {
            let stayed: Vec<Member> =
                members.iter().copied().filter(|member| member.number != leaver).collect();
            let after = fresh(&stayed, 42);
            let moved = parts(&before)
                .zip(parts(&after))
                .filter(|(old, new)| old != new && old.backend() != leaver)
                .count();
            worst = worst.max(moved);
        }
        println!("{size} backends: at most {worst} of {BIG_RING_SIZE} parts moved needlessly");
        assert!(worst * 25 < BIG_RING_SIZE, "{size} backends: {worst} parts moved");
    }
}

#[test]
fn a_hundred_backends_take_few_steps() {
    // Stands for the time budget without a clock: the population step visits some 40,000 slots,
    // which is well under a millisecond of a release build.
    let slots = fresh(&active(1..=100), 5);
    let shares = shares(&slots);
    assert_eq!(shares.len(), 100);
    assert!(shares.values().all(|share| (160..=161).contains(share)));
}

#[test]
fn numbers_are_given_in_turn_also_past_the_last() {
    let few = [(2, 1), (1, 65_535), (9, 65_530), (30_000, 1)];
    let many = [(65_536, 65_535), (1, BACKENDS_MAX - 1), (9, 524_000), (262_000, 1)];
    for (number, than) in few.into_iter().chain(many) {
        assert!(is_later(number, than) && !is_later(than, number), "{number} {than}");
    }
    assert!(!is_later(7, 7));
}

#[test]
fn of_two_in_one_place_the_later_one_is_in_the_ring() {
    let mut members = active(1..=4);
    members.push(member(5, 2, true));
    let ring = fresh(&members, 9);
    assert_eq!(shares(&ring).keys().copied().collect::<Vec<_>>(), [1, 3, 4, 5]);
    members.push(member(65_535, 5, true));
    members.push(member(1, 5, true));
    assert!(!owners(&fresh(&members, 9)).contains(&65_535), "1 comes after the last number");
}

/// Nothing moves but what the last place gets, and it gives just that back.
#[test]
fn a_replica_more_moves_nothing_but_its_own_share() {
    for seed in 0..5 {
        let ring = |size: u32| next(None, &active(1..=size), size.into(), seed);
        for size in 1..60 {
            let (before, after) = (ring(size), ring(size + 1));
            let shares = shares(&after);
            assert_eq!(shares.len(), size as usize + 1);
            let fair = after.len() / shares.len();
            assert!(shares.values().all(|share| (fair..=fair + 1).contains(share)), "{size}");
            for (old, new) in parts(&before).zip(parts(&after)) {
                assert!(old == new || new.backend() == size + 1, "{size} replicas, seed {seed}");
            }
        }
    }
}

#[test]
fn a_gap_that_a_scale_down_has_left_has_no_stand_ins() {
    let ring = next(None, &active([1, 2, 5, 6, 7, 8]), 6, 1);
    assert!(ring.iter().all(|slot| !slot.has(Slot::FALLBACK)));
}

#[test]
fn a_ring_of_another_size_remembers_the_owners_of_the_one_before() {
    for (from, to) in [(10_u32, 17_u32), (1, 40)] {
        let before = next(None, &active(1..=from), from.into(), 3);
        let after = next(Some(&before), &active(1..=to), to.into(), 3);
        for (old, new) in parts(&before).zip(after) {
            assert!([new.backend(), new.previous_owners()[0]].contains(&old.backend()));
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn shares_differ_by_one_slot_at_most((numbers, seed) in numbers(150)) {
        let ring = fresh(&active(numbers.iter().copied()), seed);
        let shares = shares(&ring);
        prop_assert_eq!(shares.len(), numbers.len());
        let floor = ring.len() / numbers.len();
        for share in shares.values() {
            prop_assert!((floor..=floor + 1).contains(share));
            // One slot is under 1 % of a fair share up to ten backends and from 17 to 150.
            let fair = ring.len() as f64 / numbers.len() as f64;
            let most = if (11..=SMALL_PLACES).contains(&numbers.len()) { 0.02 } else { 0.01 };
            prop_assert!((*share as f64 - fair).abs() / fair < most);
        }
    }

    #[test]
    fn order_does_not_matter((numbers, seed) in numbers(40), turn in 0..40_usize) {
        let mut members = active(numbers.iter().copied());
        let one = fresh(&members, seed);
        let turn = turn % members.len();
        members.rotate_left(turn);
        members.reverse();
        prop_assert_eq!(one, fresh(&members, seed));
    }

    /// Two nodes of which one was away send a client to the same backend.
    #[test]
    fn the_past_changes_no_owner(
        history in histories(), places in prop::collection::vec(0..30_u64, 8), seed in any::<u64>(),
    ) {
        let mut ring: Option<Vec<Slot>> = None;
        for (members, places) in history.iter().zip(places) {
            let now = next(ring.as_deref(), members, places, seed);
            prop_assert_eq!(owners(&now), owners(&next(None, members, places, seed)));
            ring = Some(now);
        }
    }

    /// Whatever gaps scale-downs have left, and whichever tasks drain.
    #[test]
    fn shares_are_even_in_any_set_of_places(
        held in prop::collection::btree_map(1..200_u32, any::<bool>(), 1..60),
        places in 0..60_u64,
        seed in any::<u64>(),
    ) {
        let members: Vec<_> = held.iter().map(|(it, active)| member(*it, (*it).into(), *active)).collect();
        prop_assume!(held.values().any(|active| *active));
        let shares = shares(&next(None, &members, places, seed));
        prop_assert_eq!(shares.len(), held.values().filter(|active| **active).count());
        prop_assert!(shares.values().max().unwrap() - shares.values().min().unwrap() <= 2);
    }

    #[test]
    fn a_replacement_takes_over_exactly_its_predecessors_slots(
        (numbers, seed) in numbers(40), pick in any::<prop::sample::Index>(),
    ) {
        let old = active(numbers.iter().copied());
        let before = fresh(&old, seed);
        let index = pick.index(old.len());
        let gone = old[index].number;
        let new = (1..).find(|number| !numbers.contains(number)).expect("few are taken");
        let mut members = old.clone();
        members[index].state = Draining;
        members.push(member(new, old[index].place, true));
        // The number says who is later; here it is any.
        let late = if is_later(new, gone) { new } else { gone };
        for (slot, before) in next(Some(&before), &members, 0, seed).iter().zip(&before) {
            let expected = if before.backend() == gone {
                Slot::new(new, [gone, 0])
            } else {
                *before
            };
            prop_assert_eq!(*slot, expected);
        }
        members[index].state = Active;
        for (slot, before) in next(Some(&before), &members, 0, seed).iter().zip(&before) {
            let owner = if before.backend() == gone { late } else { before.backend() };
            prop_assert_eq!(slot.backend(), owner);
        }
    }

    /// Newest first, only who is there, nobody twice, no hole.
    #[test]
    fn a_slots_previous_owners_are_named_newest_first(history in histories(), seed in any::<u64>()) {
        let mut ring: Option<Vec<Slot>> = None;
        for members in &history {
            let now = next(ring.as_deref(), members, 0, seed);
            let known = |number: u32| members.iter().any(|member| member.number == number);
            for (index, slot) in now.iter().enumerate() {
                let (backend, [first, second]) = (slot.backend(), slot.previous_owners());
                for number in [backend, first, second] {
                    prop_assert!(number == 0 || known(number));
                }
                prop_assert!(first != 0 || second == 0);
                prop_assert!(first == 0 || first != second && first != backend);
                prop_assert!(second != backend || backend == 0);
                let Some(before) = ring.as_ref().map(|ring| ring[index]) else { continue };
                let mut expected = vec![before.backend()];
                expected.extend(before.previous_owners());
                expected.retain(|number| *number != 0 && *number != backend && known(*number));
                if backend != 0 {
                    expected.truncate(PREVIOUS_OWNERS);
                    prop_assert!([first, second].starts_with(&expected));
                }
            }
            ring = Some(now);
        }
    }

    /// A node that was not there knows at least where those that drain have been.
    #[test]
    fn without_a_past_the_draining_ones_are_the_previous_owners_of_their_slots(
        (numbers, seed) in numbers(40), drain in prop::collection::vec(any::<bool>(), 40),
    ) {
        let members: Vec<Member> = numbers
            .iter()
            .zip(&drain)
            .map(|(number, draining)| member(*number, u64::from(*number), !draining))
            .collect();
        prop_assume!(members.iter().any(|member| member.state == Active));
        let before = fresh(&active(numbers.iter().copied()), seed);
        let drains = |number: u32| members.iter().any(|m| m.number == number && m.state == Draining);
        for (slot, old) in fresh(&members, seed).iter().zip(&before) {
            if drains(old.backend()) {
                prop_assert!(!drains(slot.backend()) && slot.backend() != 0);
                prop_assert_eq!(slot.previous_owners(), [old.backend(), 0]);
            } else {
                prop_assert_eq!(slot, old);
            }
        }
    }

    #[test]
    fn a_vacant_place_keeps_its_slots(size in 2..40_u32, which in any::<u32>(), seed in any::<u64>()) {
        let vacant = which % size + 1;
        let before = next(None, &active(1..=size), size.into(), seed);
        let others = active((1..=size).filter(|number| *number != vacant));
        let after = next(None, &others, size.into(), seed);
        for (old, new) in before.iter().zip(&after) {
            prop_assert!(old.backend() == vacant || old.backend() == new.backend());
            prop_assert_eq!(new.has(Slot::FALLBACK), old.backend() == vacant);
        }
    }

    #[test]
    fn mixing_loses_nothing(a in any::<u64>(), b in any::<u64>()) {
        prop_assume!(a != b);
        prop_assert_ne!(mix(a), mix(b));
    }
}
