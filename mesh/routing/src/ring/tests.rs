//! Who owns which slot, and what a ring remembers.

use std::collections::BTreeMap;

use proptest::prelude::*;
use shoal_api::BackendState::Starting;
use shoal_datapath::abi::{BACKENDS_MAX, BIG_RING_SIZE};

use super::*;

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

/// What of each slot's flows would still be found: whoever owned it, while it is there.
struct Connections {
    ring: Option<Vec<Slot>>,
    places: u64,
    seed: u64,
    /// By part of a slot, who may have connections in it.
    held: Vec<BTreeSet<u32>>,
    lost: usize,
}

impl Connections {
    fn new(places: u64, seed: u64) -> Self {
        Self { ring: None, places, seed, held: vec![BTreeSet::new(); BIG_RING_SIZE], lost: 0 }
    }

    /// The next ring: every flow of whoever is still there must find its way.
    fn step(&mut self, members: &[Member]) {
        let mut members = members.to_vec();
        activate_last_resort(&mut members);
        let ring = next(self.ring.as_deref(), &members, self.places, self.seed);
        for (slot, held) in parts(&ring).zip(&mut self.held) {
            held.retain(|number| members.iter().any(|member| member.number == *number));
            let (backend, previous_owners) = (slot.backend(), slot.previous_owners());
            let before = held.len();
            held.retain(|number| *number == backend || previous_owners.contains(number));
            self.lost += before - held.len();
            held.extend(Some(backend).filter(|backend| *backend != 0));
        }
        self.ring = Some(ring);
    }
}

/// Numbers 1 to `size`, then `size + 1` and so on, two places at a time.
fn update(size: u32, start_first: bool, connections: &mut Connections) {
    let mut members = active(1..=size);
    connections.step(&members);
    for pair in (1..=size).collect::<Vec<_>>().chunks(2) {
        let old: Vec<usize> = pair.iter().map(|number| *number as usize - 1).collect();
        let new = pair.iter().map(|number| member(number + size, u64::from(*number), true));
        let mut with = |members: &[Member], gone: &[usize]| {
            let stay =
                |(index, member): (usize, &Member)| (!gone.contains(&index)).then_some(*member);
            connections.step(&members.iter().enumerate().filter_map(stay).collect::<Vec<_>>());
        };
        if start_first {
            old.iter().for_each(|index| members[*index].state = Draining);
            let both: Vec<Member> = members.iter().copied().chain(new.clone()).collect();
            with(&both, &[]);
        } else {
            old.iter().for_each(|index| members[*index].state = Draining);
            with(&members, &[]);
            with(&members, &old);
        }
        for (index, new) in old.iter().zip(new) {
            members[*index] = new;
        }
        with(&members, &[]);
    }
}

#[test]
fn an_update_loses_no_connection_whichever_comes_first() {
    for start_first in [true, false] {
        for (size, seed) in [(1, 1), (2, 2), (6, 3), (6, 4), (20, 5)] {
            let mut connections = Connections::new(size.into(), seed);
            update(size, start_first, &mut connections);
            assert_eq!(connections.lost, 0, "{size} replicas, start first: {start_first}");
            // And another one after it.
            if size <= 6 {
                let new = (1..=size).map(|n| member(n + 3 * size, n.into(), true));
                connections.step(&new.collect::<Vec<_>>());
                assert_eq!(connections.lost, 0);
            }
        }
    }
}

/// One update after another, two of six places at a time; in each, one of the other places is taken
/// from its node, too. A task stops a step after it left the ring, and its successor comes then.
#[test]
fn many_updates_with_drains_between_lose_no_connection() {
    let (mut lost, mut slots) = (0, 0);
    for seed in 0..20 {
        let mut connections = Connections::new(6, seed);
        let mut members = active(1..=6);
        let mut number = 6;
        connections.step(&members);
        for round in 0..6 {
            for (turn, pair) in [[0, 1], [2, 3], [4, 5]].into_iter().enumerate() {
                let mut leaving = pair.to_vec();
                if turn == 1 {
                    let drained = (usize::try_from(seed).unwrap() + round) % 6;
                    leaving.extend(Some(drained).filter(|it| !pair.contains(it)));
                }
                leaving.iter().for_each(|index| members[*index].state = Draining);
                connections.step(&members);
                let stays = |index: &usize| !leaving.contains(index);
                let left = (0..6).filter(stays).map(|index| members[index]);
                connections.step(&left.collect::<Vec<_>>());
                for index in leaving {
                    number += 1;
                    members[index] = member(number, members[index].place, true);
                    let here = members.iter().copied().filter(|member| member.state == Active);
                    connections.step(&here.collect::<Vec<_>>());
                }
            }
        }
        lost += connections.lost;
        slots += BIG_RING_SIZE;
    }
    assert_eq!(lost, 0, "of {slots} slots");
}

/// Replaces the tasks of these places stop-first, so many at a time, and shows the members after
/// each change. The seed decides which task is the next to stop or start.
fn replace_in_any_order(
    members: &mut Vec<Member>,
    places: impl IntoIterator<Item = u64>,
    (at_once, mut seed): (usize, u64),
    mut show: impl FnMut(&[Member]),
) {
    let (mut places, mut away) = (places.into_iter(), Vec::new());
    let mut number = members.iter().map(|member| member.number).max().unwrap();
    loop {
        for place in places.by_ref().take(at_once - away.len()) {
            members.iter_mut().find(|member| member.place == place).unwrap().state = Draining;
            number += 1;
            members.push(Member { number, place, state: Starting });
            away.push(place);
        }
        show(members);
        if away.is_empty() {
            return;
        }
        seed = mix(seed);
        let turn = usize::try_from(seed % away.len() as u64).unwrap();
        let oldest = members.iter().position(|member| member.place == away[turn]).unwrap();
        if members[oldest].state == Draining {
            members.remove(oldest);
        } else {
            members[oldest].state = Active;
            away.remove(turn);
        }
        show(members);
    }
}

/// Tasks take different times to stop and to start, so each may stand in for a moment.
#[test]
fn updates_and_drains_of_two_tasks_at_a_time_lose_no_connection_in_any_order() {
    for (size, seed) in [3, 4, 5, 6, 6, 6, 6, 7, 9, 12].into_iter().zip(0..) {
        let mut connections = Connections::new(size.into(), seed);
        let mut members = active(1..=size);
        connections.step(&members);
        for (round, every) in (0..).zip([1, 3, 1, 2]) {
            let places = (1..=size.into()).rev().step_by(every).collect::<BTreeSet<u64>>();
            let pace = (2, seed << 8 | round);
            replace_in_any_order(&mut members, places, pace, |now| connections.step(now));
        }
        assert_eq!(connections.lost, 0, "{size} replicas, seed {seed}");
    }
}

/// A drain takes all tasks of a node at once.
#[test]
fn a_drain_of_half_the_tasks_loses_no_connection() {
    for seed in 0..6 {
        let mut connections = Connections::new(12, seed);
        let mut members = active(1..=12);
        connections.step(&members);
        replace_in_any_order(&mut members, 1..=6, (6, seed), |now| connections.step(now));
        assert_eq!(connections.lost, 0, "seed {seed}");
    }
}

/// The slots of the last places have had two owners already.
#[test]
fn a_service_that_has_grown_and_is_then_drained_loses_no_connection() {
    for (size, drained) in [(9, &[9][..]), (6, &[3, 6])] {
        let mut connections = Connections::new(0, size.into());
        for size in 3..=size {
            connections.places = size.into();
            connections.step(&active(1..=size));
        }
        let (mut members, places) = (active(1..=size), drained.iter().copied());
        replace_in_any_order(&mut members, places, (2, 1), |now| connections.step(now));
        assert_eq!(connections.lost, 0, "{size} replicas");
    }
}

/// Without the task that starts, a place would leave the ring and come back, and slots would move
/// to and fro.
#[test]
fn updates_of_a_global_service_lose_no_connection_in_any_order() {
    for (size, seed) in [3, 4, 6, 6, 12, 17].into_iter().zip(1..) {
        let place = |node: u32| mix(seed << 8 | u64::from(node));
        let mut members: Vec<Member> = (1..=size).map(|it| member(it, place(it), true)).collect();
        let mut connections = Connections::new(0, seed);
        connections.step(&members);
        for at_once in [2, 1] {
            let (places, pace) = ((1..=size).map(place), (at_once, seed));
            replace_in_any_order(&mut members, places, pace, |now| connections.step(now));
        }
        assert_eq!(connections.lost, 0, "{size} nodes, seed {seed}");
    }
}

/// With more at a time, a slot may forget a stand-in.
#[test]
fn a_slot_never_forgets_the_draining_task_of_its_own_place() {
    for (size, at_once) in [(6, 3), (9, 4), (12, 8)] {
        let seed = size.into();
        let mut members = active(1..=size);
        let own = next(None, &members, size.into(), seed);
        let mut ring = own.clone();
        replace_in_any_order(&mut members, 1..=size.into(), (at_once, seed), |now| {
            ring = next(Some(&ring), now, size.into(), seed);
            for (slot, own) in ring.iter().zip(owners(&own)) {
                let drains =
                    now.iter().any(|member| member.number == own && member.state == Draining);
                assert!(!drains || slot.previous_owners().contains(&own), "{own} in {slot:?}");
            }
        });
    }
}

#[test]
fn more_and_fewer_replicas_lose_no_connection() {
    for seed in 0..20 {
        let mut connections = Connections::new(0, seed);
        for size in [3, 6, 4, 6, 2, 5] {
            connections.places = size.into();
            connections.step(&active(1..=size));
        }
        assert_eq!(connections.lost, 0, "seed {seed}");
    }
}

/// As an autoscaler does it: replica by replica, each time for connections that began before all of
/// that.
#[test]
fn a_service_that_grows_to_four_times_its_size_loses_no_connection() {
    for size in [1, 2, 3, 4, 5, 7, 10] {
        let mut connections = Connections::new(0, u64::from(size));
        for size in size..=4 * size {
            connections.places = size.into();
            connections.step(&active(1..=size));
        }
        assert_eq!(connections.lost, 0, "{size} replicas");
    }
}

/// Places 1 to 9 and back to 7, then each task is replaced, two at a time, in both orders.
#[test]
fn a_service_that_is_scaled_and_then_updated_loses_no_connection() {
    for seed in 0..50 {
        let mut connections = Connections::new(6, seed);
        connections.step(&active(1..=6));
        for size in [7, 8, 9] {
            connections.places = size;
            connections.step(&active(1..=u32::try_from(size).unwrap()));
        }
        connections.places = 7;
        let mut members = active(1..=7);
        connections.step(&[&members[..], &[member(8, 8, false), member(9, 9, false)]].concat());
        connections.step(&members);
        let mut number = 9;
        for start_first in [true, false] {
            for pair in [&[0, 1][..], &[2, 3], &[4, 5], &[6]] {
                pair.iter().for_each(|index| members[*index].state = Draining);
                let new: Vec<Member> = pair
                    .iter()
                    .map(|index| {
                        number += 1;
                        member(number, members[*index].place, true)
                    })
                    .collect();
                if start_first {
                    connections.step(&[&members[..], &new].concat());
                } else {
                    connections.step(&members);
                    let stay = members.iter().copied().filter(|member| member.state == Active);
                    connections.step(&stay.collect::<Vec<_>>());
                }
                pair.iter().zip(new).for_each(|(index, new)| members[*index] = new);
                connections.step(&members);
            }
        }
        assert_eq!(connections.lost, 0, "seed {seed}");
    }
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

/// A small ring's slot remembers two of the owners that its parts had, and that is all.
#[test]
fn a_ring_of_another_size_remembers_the_owners_of_the_one_before() {
    for sizes in [&[10, 17, 16, 17][..], &[16, 20, 10], &[10, 100, 10], &[1, 40]] {
        let (mut lost, mut moved, mut all) = (0, 0, 0);
        for seed in 0..20 {
            let mut connections = Connections::new(0, seed);
            for size in sizes {
                let before = connections.ring.take();
                connections.ring.clone_from(&before);
                connections.places = u64::from(*size);
                connections.step(&active(1..=*size));
                let (Some(before), Some(now)) = (before, &connections.ring) else { continue };
                let is_moved = |(old, new): &(Slot, Slot)| old.backend() != new.backend();
                moved += parts(&before).zip(parts(now)).filter(is_moved).count();
                all += BIG_RING_SIZE;
            }
            lost += connections.lost;
        }
        let percent = |part: usize| part as f64 * 100.0 / all as f64;
        println!("{sizes:?}: {:.2} % moved", percent(moved));
        assert_eq!(lost, 0, "{sizes:?}: of {all} parts");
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

    /// Two nodes of which one was away must send a client to the same backend.
    #[test]
    fn the_past_changes_only_stand_ins_of_full_slots(
        history in histories(), places in prop::collection::vec(0..30_u64, 8), seed in any::<u64>(),
    ) {
        let mut ring: Option<Vec<Slot>> = None;
        for (members, places) in history.iter().zip(places) {
            let now = next(ring.as_deref(), members, places, seed);
            let fresh = owners(&next(None, members, places, seed));
            let before = ring.unwrap_or_default();
            for (index, owner) in owners(&now).into_iter().enumerate() {
                if owner != fresh[index] {
                    let slots = before[same_hashes(index, now.len(), before.len())].iter();
                    let all = |slot: &Slot| slot.previous_owners().into_iter().chain([slot.backend()]);
                    let former: BTreeSet<u32> = slots.flat_map(all).filter(|it| *it != 0).collect();
                    prop_assert!(former.contains(&owner) && former.len() >= PREVIOUS_OWNERS);
                }
            }
            ring = Some(now);
        }
        let all = active(1..=5);
        prop_assert_eq!(owners(&next(ring.as_deref(), &all, 5, seed)), owners(&next(None, &all, 5, seed)));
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
                    // The third may take the place of the second, if it drains.
                    if let [_, _, third] = expected[..] && third == second {
                        prop_assert!(members.iter().any(|it| it.number == third && it.state == Draining));
                        expected.remove(1);
                    }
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

    /// Several of the others take parts of them.
    #[test]
    fn a_vacant_place_keeps_its_slots(size in 2..40_u32, which in any::<u32>(), seed in any::<u64>()) {
        let vacant = which % size + 1;
        let before = next(None, &active(1..=size), size.into(), seed);
        let others = active((1..=size).filter(|number| *number != vacant));
        let after = next(None, &others, size.into(), seed);
        for (old, new) in before.iter().zip(&after) {
            prop_assert!(old.backend() == vacant || old.backend() == new.backend());
        }
        let fair = after.len() as f64 / f64::from(size);
        // The oldest stands in for all three rows of candidates that it is in. The slots choose
        // their rows as if by chance: six standard deviations, or one test in thousands would fail
        // where the parts are small.
        let part = 3.0 * fair / f64::from(size / 2);
        for share in shares(&after).values() {
            let more = *share as f64 - fair;
            prop_assert!(more < part + 6.0 * part.sqrt() + 1.0, "{} beside {}", more, part);
        }
    }

    #[test]
    fn mixing_loses_nothing(a in any::<u64>(), b in any::<u64>()) {
        prop_assume!(a != b);
        prop_assert_ne!(mix(a), mix(b));
    }
}
