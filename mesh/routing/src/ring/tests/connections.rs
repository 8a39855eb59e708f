//! Connection affinity through updates, drains and scaling.

use shoal_api::BackendState::Starting;

use super::*;

/// What of each slot's flows would still be found: whoever owned it, while it is there.
pub(super) struct Connections {
    pub(super) ring: Option<Vec<Slot>>,
    pub(super) places: u64,
    pub(super) policy: Policy,
    seed: u64,
    /// By part of a slot, who may have connections in it.
    held: Vec<BTreeSet<u32>>,
    pub(super) lost: usize,
}

impl Connections {
    pub(super) fn new(places: u64, seed: u64) -> Self {
        let (policy, held) = (Policy::default(), vec![BTreeSet::new(); BIG_RING_SIZE]);
        Self { ring: None, places, policy, seed, held, lost: 0 }
    }

    /// All connections end. The ring still remembers their owners.
    pub(super) fn close_all(&mut self) {
        self.held.iter_mut().for_each(BTreeSet::clear);
        self.lost = 0;
    }

    /// The next ring: every flow of whoever is still there must find its way.
    pub(super) fn step(&mut self, members: &[Member]) {
        let mut members = members.to_vec();
        activate_last_resort(&mut members);
        let ring =
            crate::ring::next(self.ring.as_deref(), &members, self.places, &self.policy, self.seed);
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

/// Tasks take different times to stop and to start, so each may be a fallback for a moment.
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

/// With more at a time, a slot may forget a fallback.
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

/// Several replicas at a time, which start in any order.
#[test]
fn growth_in_steps_loses_no_connection_whichever_task_starts_first() {
    for mut dice in 0..10 {
        let (mut connections, mut members) = (Connections::new(3, dice), active(1..=3));
        connections.step(&members);
        for (from, to) in [(4, 4), (5, 6), (7, 9), (10, 12)] {
            let mut new = active(from..=to);
            while !new.is_empty() {
                dice = mix(dice);
                let started = new.remove(usize::try_from(dice % new.len() as u64).unwrap());
                connections.places = connections.places.max(started.place);
                members.push(started);
                connections.step(&members);
            }
        }
        assert_eq!(connections.lost, 0);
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
