//! What the flow table evicts, and what it keeps while several threads write.

use std::cell::Cell;
use std::sync::Barrier;
use std::thread;

use shoal_datapath::Side;
use shoal_datapath::abi::{Flow, FlowKey, FlowShape, UNCONFIRMED, WAYS};
use shoal_datapath::conntrack::state::{Events, Segment};
use shoal_datapath::conntrack::table::{
    Access, Change, Lookup, Place, Set, SharedSet, Tick, Way, Written, keep_overflow,
};
use shoal_datapath::wire::protocol::{FIN, RST};
use shoal_datapath::word::Word;

const TCP: u32 = 6;
const UDP: u32 = 17;
/// Ticks, rounded up.
const MINUTE: u32 = 14;
const HOUR: u32 = 839;

struct Table {
    shape: FlowShape,
    sets: Vec<SharedSet>,
}

fn key(protocol: u32, number: u32) -> FlowKey {
    let client = (0xffff_0a00_0000 | u128::from(number >> 16)).to_be_bytes();
    FlowKey { client, client_port: (number & 0xffff) as u16, protocol, ..FlowKey::default() }
}

/// A value that belongs to this key alone.
fn flow(key: &FlowKey, client_end: u8) -> Flow {
    Flow { frontend: key.client, client_port: key.client_port, client_end, ..Flow::default() }
}

impl Table {
    fn new(sets: u32) -> Self {
        let seed = |n: usize| (n as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15).wrapping_pow(3);
        let seeds = std::array::from_fn(|n| [seed(2 * n), seed(2 * n + 1)]);
        let shape = FlowShape { seeds, sets, overflow_until: 0 };
        Self { shape, sets: (0..sets).map(|_| SharedSet::default()).collect() }
    }

    fn at<'a>(&'a self, key: &'a FlowKey, now: u32) -> Access<'a, SharedSet> {
        let place = Place::of(key, &self.shape);
        let set = &self.sets[place.set(&self.shape).expect("it has sets") as usize];
        Access { set, key, place, now: Tick(now) }
    }

    /// False if it overflows.
    fn put(&self, key: FlowKey, client_end: u8, now: u32) -> bool {
        self.store(&key, &flow(&key, client_end), now) == Written::Done
    }

    fn store(&self, key: &FlowKey, flow: &Flow, now: u32) -> Written {
        let access = self.at(key, now);
        let mut attempts = std::iter::repeat_with(|| access.store(flow, &mut Flow::default()));
        let written = attempts.find(|it| *it != Written::Contended).expect("it does not end");
        if written == Written::Overflow {
            keep_overflow(access.set, access.now);
        }
        written
    }

    fn send(&self, key: FlowKey, from: Side, flags: u8) -> Events {
        let segment = Segment {
            is_from_task: from == Side::Task,
            flags,
            number: from as u8,
            ..Segment::default()
        };
        let mut known = flow(&key, 0);
        loop {
            let (next, events) = known.after(&key, segment);
            if self.at(&key, 0).update(
                Change::between(&known, &next),
                &mut known,
                &mut Flow::default(),
            ) != Written::Contended
            {
                return events;
            }
        }
    }

    fn get(&self, key: FlowKey) -> Option<Flow> {
        let mut flow = Flow::default();
        self.at(&key, 0).find(&mut flow).map(|_| flow)
    }

    fn count(&self, protocol: u32, numbers: std::ops::Range<u32>) -> usize {
        numbers.filter(|number| self.get(key(protocol, *number)).is_some()).count()
    }

    /// One set, full of connections.
    fn full(now: u32) -> Self {
        let table = Self::new(1);
        assert!((0..WAYS).all(|number| table.put(key(TCP, number), 0, now)));
        table
    }
}

#[test]
fn a_set_of_live_connections_overflows_and_says_so_for_as_long_as_they_may_be_idle() {
    let table = Table::full(10);
    let stranger = key(TCP, 99);
    let touch = |now| table.at(&stranger, now).touch(&table.shape, &mut Flow::default());
    assert_eq!(touch(10), Lookup::Missing);
    assert!(!table.put(stranger, 0, 10 + 38 * HOUR));
    assert_eq!(table.count(TCP, 0..WAYS), 15);
    assert_eq!([touch(76 * HOUR), touch(78 * HOUR)], [Lookup::Unsure, Lookup::Missing]);
}

#[test]
fn only_the_connection_that_was_silent_for_39_hours_makes_room() {
    // Also where the clock's field in a header wraps.
    for start in [0, (1 << 19) - HOUR, u32::MAX / 2] {
        for silent in 0..WAYS {
            let table = Table::full(start);
            for number in (0..WAYS).filter(|number| *number != silent) {
                table
                    .at(&key(TCP, number), start + 20 * HOUR)
                    .touch(&table.shape, &mut Flow::default());
            }
            assert!(table.put(key(TCP, 99), 0, start + 40 * HOUR));
            assert_eq!((table.get(key(TCP, silent)), table.count(TCP, 0..WAYS)), (None, 14));
        }
    }
}

#[test]
fn a_reading_of_the_clock_that_is_a_tick_old_evicts_no_connection() {
    assert!(!Table::full(11).put(key(TCP, 99), 0, 10));
}

#[test]
fn a_udp_flow_makes_room_after_three_minutes() {
    let table = Table::new(1);
    assert!((0..WAYS).all(|number| table.put(key(UDP, number), 0, 0)));
    assert!(!table.put(key(TCP, 0), 0, 3 * MINUTE));
    assert!(table.put(key(TCP, 0), 0, 3 * MINUTE + 1));
}

#[test]
fn a_connection_that_its_task_has_closed_makes_room_after_three_minutes() {
    let table = Table::full(0);
    table.send(key(TCP, 1), Side::Client, FIN);
    table.send(key(TCP, 2), Side::Task, FIN);
    assert!(!table.put(key(TCP, 90), 0, 3 * MINUTE));
    assert!(table.put(key(TCP, 90), 0, 4 * MINUTE) && !table.put(key(TCP, 91), 0, 4 * MINUTE));
    assert_eq!((table.get(key(TCP, 2)), table.count(TCP, 0..WAYS)), (None, 14));
}

#[test]
fn only_an_open_connection_moves_the_longest_silent_one_of_a_full_set_out() {
    let table = Table::new(1);
    assert!((0..WAYS).all(|number| table.put(key(TCP, number), 0, 100 + (number + 7) % WAYS)));
    for (new, client_end, moved) in
        [(key(UDP, 90), 0, None), (key(TCP, 90), UNCONFIRMED, None), (key(TCP, 90), 0, Some(8))]
    {
        let (access, mut spilled) = (table.at(&new, 200), None);
        let has_room = access.make_room(&flow(&new, client_end), |set, way| {
            spilled = Some(set.copy(way).flow.client_port);
            true
        });
        assert_eq!((spilled, has_room), (moved, moved.is_some()));
    }
    assert!(table.put(key(TCP, 90), 0, 200));
    assert_eq!(table.count(TCP, 0..WAYS), 14);
}

#[test]
fn ended_flows_go_before_unconfirmed_ones_and_a_few_of_either_get_their_time() {
    let table = Table::full(0);
    (0..2).for_each(|number| assert!(table.put(key(TCP, number), UNCONFIRMED, 0)));
    table.send(key(TCP, 2), Side::Client, RST);
    assert!(!table.put(key(TCP, 90), 0, 0), "three are too few");
    table.send(key(TCP, 3), Side::Client, FIN);
    assert!(!table.put(key(TCP, 90), 0, 0), "a half-closed connection lives");
    table.send(key(TCP, 3), Side::Task, FIN);
    assert!(table.put(key(TCP, 90), 0, 0));
    assert_eq!((table.count(TCP, 0..2), table.count(TCP, 2..4)), (2, 1));
    assert!((91..94).all(|number| table.put(key(TCP, number), 0, 3)), "they have expired");
    assert_eq!((table.count(TCP, 0..4), table.count(TCP, 4..WAYS)), (0, 11));
}

#[test]
fn at_its_capacity_a_table_overflows_by_less_than_its_overflow_maps_hold() {
    let table = Table::new(4_096);
    let flows = 12 * 4_096;
    let overflowed = (0..flows).filter(|number| !table.put(key(TCP, *number), 0, 0)).count();
    assert!((1_400..2_000).contains(&overflowed), "3.4 % of them are 1,671, not {overflowed}");
    assert_eq!(table.count(TCP, 0..flows), flows as usize - overflowed);
}

#[test]
fn writers_in_one_set_lose_no_connection_and_mix_no_entries() {
    let table = Table::new(1);
    assert!((0..4).all(|number| table.put(key(TCP, number), 0, 0)));
    thread::scope(|scope| {
        for writer in 1..=4 {
            let table = &table;
            scope.spawn(move || {
                for number in 0..20_000 {
                    let key = key(TCP, writer << 16 | number);
                    if table.put(key, UNCONFIRMED, 0) && table.put(key, 0, 0) {
                        assert_eq!(table.get(key), Some(flow(&key, 0)));
                        table.send(key, Side::Client, RST);
                    }
                }
            });
        }
    });
    assert_eq!(table.count(TCP, 0..4), 4);
    let flows: Vec<_> = table.sets[0].flows().collect();
    assert!(flows.iter().all(|(key, it)| *it == flow(key, it.client_end)), "{flows:?}");
    assert_eq!(flows.iter().filter(|(_, flow)| flow.client_end == 0).count(), 4);
}

/// Runs two threads in step, and returns what each got in each round.
fn race<R: Send>(rounds: u32, run: impl Fn(u8, u32) -> R + Sync) -> Vec<(R, R)> {
    let barrier = Barrier::new(2);
    let racer = |who| {
        let round = |round| {
            if round % 64 == 0 {
                barrier.wait();
            }
            run(who, round)
        };
        (0..rounds).map(round).collect::<Vec<_>>()
    };
    thread::scope(|scope| {
        let other = scope.spawn(|| racer(2));
        racer(1).into_iter().zip(other.join().expect("it does not panic")).collect()
    })
}

/// A value whose words all name one frontend.
fn through(frontend: u8) -> Flow {
    Flow { frontend: [frontend; 16], frontend_port: frontend.into(), ..Flow::default() }
}

#[test]
fn of_two_connections_with_one_key_exactly_one_is_stored() {
    let table = Table::new(16_384);
    let results = race(30_000, |who, round| table.store(&key(TCP, round), &through(who), 0));
    for (round, result) in (0..).zip(results) {
        let winner = match result {
            (Written::Done, Written::Refused) => 1,
            (Written::Refused, Written::Done) => 2,
            other => panic!("round {round}: {other:?}"),
        };
        assert_eq!(table.get(key(TCP, round)), Some(through(winner)));
    }
    assert_eq!(table.sets.iter().flat_map(SharedSet::flows).count(), 30_000);
}

/// A set that calls a function before each access to a header.
struct Interleaved<'a, F>(&'a SharedSet, F);

impl<F: Fn()> Set for Interleaved<'_, F> {
    type Word = <SharedSet as Set>::Word;

    fn header_word(&self, way: Way) -> &impl Word<u32> {
        self.1();
        self.0.header_word(way)
    }

    fn entry(&self, way: Way) -> (&[Self::Word; 3], &[Self::Word; 5]) {
        self.0.entry(way)
    }

    fn overflow_until(&self) -> &impl Word<u32> {
        self.0.overflow_until()
    }

    fn after(way: Way, loaded: u64) -> Way {
        SharedSet::after(way, loaded)
    }
}

#[test]
fn a_set_with_room_does_not_overflow_whenever_another_cpu_stores_the_same_key() {
    for (number, moment) in (100..120).flat_map(|it| (0..60).map(move |moment| (it, moment))) {
        let table = Table::new(1);
        assert!((0..8).all(|other| table.put(key(TCP, other), 0, 0)));
        let (key, accesses) = (key(TCP, number), Cell::new(0));
        let Access { set, place, now, .. } = table.at(&key, 0);
        let set = &Interleaved(set, || {
            if accesses.replace(accesses.get() + 1) == moment {
                table.store(&key, &through(2), 0);
            }
        });
        let written =
            Access { set, key: &key, place, now }.store(&through(1), &mut Flow::default());
        assert_ne!(written, Written::Overflow, "key {number}, access {moment}");
        assert_eq!(table.sets[0].flows().count(), 9, "key {number}, access {moment}");
    }
}

#[test]
fn fins_of_both_sides_at_once_end_a_connection_with_one_event() {
    let table = Table::new(16_384);
    assert!((0..30_000).all(|round| table.put(key(TCP, round), 0, 0)));
    let side = |who| if who == 1 { Side::Client } else { Side::Task };
    let events = race(30_000, |who, round| table.send(key(TCP, round), side(who), FIN));
    assert!(events.iter().all(|(a, b)| (*a == Events::NONE) != (*b == Events::NONE)));
    assert!(table.sets.iter().flat_map(SharedSet::flows).all(|(_, it)| it.state().has_ended()));
    assert_eq!(table.sets.iter().map(|set| set.open_flows(Tick(0))).sum::<usize>(), 0);
}

#[test]
fn a_reader_never_sees_half_of_a_flow_that_takes_a_port_over() {
    let (table, key) = (Table::new(1), key(UDP, 1));
    race(100_000, |who, round| {
        if who == 1 {
            assert_eq!(table.store(&key, &through(round.to_le_bytes()[0]), round), Written::Done);
        } else if let Some(flow) = table.get(key) {
            assert_eq!(flow, through(flow.frontend[0]));
        }
    });
}

#[test]
fn the_timestamp_of_an_idle_udp_flow_never_wraps_however_often_it_is_looked_up() {
    for period in [1, 7, 44, 45, 119, 120, HOUR] {
        let (table, key) = (Table::new(1), key(UDP, 1));
        table.put(key, 0, 0);
        for tick in (1..300).map(|turn| turn * period) {
            let (access, mut flow) = (table.at(&key, tick), Flow::default());
            if access.probe(&table.shape, &mut flow) != Lookup::Found {
                assert_eq!(access.touch(&table.shape, &mut flow), Lookup::Found);
            }
            let steps = (u64::from(tick) << 32) / 8_000_000_000;
            let age = (steps + 64 - u64::from(flow.task_end >> 2)) % 64;
            assert_eq!(age.min(20), steps.min(20), "every {period} ticks, at {tick}");
        }
    }
}
