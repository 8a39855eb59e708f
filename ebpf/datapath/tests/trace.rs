//! The trace filter.

use std::mem::offset_of;

use proptest::prelude::*;
use shoal_datapath::Action;
use shoal_datapath::trace::{Event, Filter, draw};
use shoal_datapath::wire::ip::mapped;

/// A TCP segment as it came and as it left: source and destination, each an address's last byte and
/// a port.
fn event(came: [(u8, u16); 2], left: [(u8, u16); 2], verdict: u32, draw: u32) -> Event {
    let mut bytes = [0; size_of::<Event>()];
    let mut put = |at: usize, word: &[u8]| bytes[at..at + word.len()].copy_from_slice(word);
    put(offset_of!(Event, length), &60_u32.to_ne_bytes());
    put(offset_of!(Event, draw), &draw.to_ne_bytes());
    put(offset_of!(Event, verdict), &verdict.to_ne_bytes());
    for (at, [source, destination]) in
        [(offset_of!(Event, before), came), (offset_of!(Event, after), left)]
    {
        put(at + 12, &[0x08, 0x00, 0x45]);
        put(at + 23, &[6]);
        put(at + 26, &[10, 0, 0, source.0]);
        put(at + 30, &[10, 0, 0, destination.0]);
        put(at + 34, &source.1.to_be_bytes());
        put(at + 36, &destination.1.to_be_bytes());
    }
    Event::from_bytes(&bytes)
}

fn client(last: u8, prefix: u32) -> Filter {
    Filter::ALL.of_client(mapped([10, 0, 0, last]), 96 + prefix)
}

#[test]
fn a_filter_takes_both_directions_and_either_side_of_a_translation() {
    let (ours, port, target) = ((9, 4000), (1, 8080), (7, 80));
    let request = event([ours, port], [ours, target], Action::Peer as u32, 1 << 31);
    let reply = event([target, ours], [port, ours], Action::Redirect as u32, 1 << 31);
    let check = |filter: Filter, expected: bool| {
        assert_eq!([filter.takes(&request), filter.takes(&reply)], [expected; 2], "{filter:?}");
    };
    check(Filter::ALL, true);
    check(client(9, 32), true);
    check(client(8, 32), false);
    check(client(8, 24), true);
    check(Filter { client_port: 4000, ..client(9, 32) }, true);
    check(Filter { client_port: 8080, ..client(9, 32) }, false);
    check(Filter { port: 8080, ..client(9, 32) }, true);
    check(Filter { port: 80, ..Filter::ALL }, true);
    check(Filter { port: 81, ..Filter::ALL }, false);
    check(Filter { drops: 1, ..Filter::ALL }, false);
    check(Filter::ALL.one_in(0), true);
    check(Filter::ALL.one_in(1), true);
    check(Filter::ALL.one_in(3), false);
}

#[test]
fn a_share_of_packets_is_shown_and_each_on_its_whole_way() {
    let filter = Filter::ALL.one_in(10);
    let shown = |sequence: u32, destination: (u8, u16), checksum: u8| {
        let mut event =
            event([(9, 4000), destination], [(9, 4000), (7, 80)], Action::Peer as u32, 0);
        event.before[38..42].copy_from_slice(&sequence.to_be_bytes());
        event.before[50] = checksum;
        event.draw = draw(&event.before, sequence.into());
        filter.takes(&event)
    };
    let count = (0..10_000).filter(|sequence| {
        let here = shown(sequence * 1448, (1, 8080), 1);
        assert_eq!(here, shown(sequence * 1448, (7, 80), 2), "{sequence}");
        here
    });
    let count = count.count();
    assert!((900..1_100).contains(&count), "{count} of 10000");
}

prop_compose! {
    fn filters()(
        last in 0..3_u8, prefix in prop::sample::select(vec![0, 31, 32]),
        client_port in 0..3_u16, port in 0..3_u16, drops in 0..2_u32, packets in 1..4_u32,
    ) -> Filter {
        Filter { client_port, port, drops, ..client(last, prefix) }.one_in(packets)
    }
}

proptest! {
    #[test]
    fn a_joined_filter_takes_all_that_either_takes(
        one in filters(), other in filters(), ends in any::<[(u8, u16); 4]>(),
        verdict in 4..6_u32, draw in any::<u32>(),
    ) {
        let [a, b, c, d] = ends.map(|(last, port)| (last % 3, port % 3));
        let event = event([a, b], [c, d], verdict, draw);
        let both = one.join(other);
        prop_assert!(both.takes(&event) || !(one.takes(&event) || other.takes(&event)));
    }
}
