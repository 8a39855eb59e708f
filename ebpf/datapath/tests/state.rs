//! Every transition of every flow state that packets can reach.

use std::collections::BTreeSet;

use shoal_datapath::Side::{Client, Task};
use shoal_datapath::abi::{
    ConnectionEvent, HANDSHAKE, INGRESS_MARKS, NODE_LOCAL, OPEN, UNCONFIRMED,
};
use shoal_datapath::conntrack::state::{Events, FlowState, Kind, Segment, expecting};
use shoal_datapath::wire::protocol::{ACK, FIN, PSH, RST, SYN};

/// All packets of a kind. Numbers are only compared, so these stand for all: equal, different, and
/// equal in the bits that are stored.
fn segments(kind: Kind) -> Vec<Segment> {
    let (flags, numbers) =
        if kind == Kind::Udp { (0..1, [0, 4, 8, 252]) } else { (0..32, [0, 1, 63, 64]) };
    let mut all = Vec::new();
    for flags in flags.filter(|flags| flags & PSH == 0) {
        for number in numbers {
            for (is_from_task, marks) in [(true, 0), (false, 0), (false, INGRESS_MARKS)] {
                all.push(Segment {
                    is_from_task,
                    flags,
                    number,
                    marks,
                    time: 0x24,
                    ..Segment::default()
                });
            }
        }
    }
    all
}

/// Calls `check` with state, packet, whether that moves the flow, next state and events.
fn for_each(kind: Kind, check: impl Fn(FlowState, Segment, bool, FlowState, Events) -> bool) {
    let all = segments(kind);
    let requests = all.iter().filter(|it| !it.is_from_task);
    let mut open: Vec<_> = requests.map(|first| FlowState::new(kind, *first)).collect();
    let mut seen = BTreeSet::new();
    while let Some(state) = open.pop() {
        if !seen.insert(state.to_bytes()) {
            continue;
        }
        for &segment in all.iter().filter(|it| it.is_from_task || kind != Kind::Direct) {
            for moves in [false, !segment.is_from_task] {
                let (next, events) = state.after(kind, segment, moves);
                assert!(
                    check(state, segment, moves, next, events),
                    "{state:?} {segment:?} {next:?} {events:?}"
                );
                open.push(next);
            }
        }
    }
    assert!(seen.len() >= 16, "{kind:?}");
}

const KINDS: [Kind; 3] = [Kind::Tcp, Kind::Direct, Kind::Udp];

#[test]
fn what_the_fast_path_ignores_changes_nothing() {
    for kind in KINDS {
        for_each(kind, |state, segment, moves, next, events| {
            let is_ignored = match segment.is_from_task {
                true => state.ignores_response(segment.flags),
                false => !moves && state.ignores_request(kind, segment),
            };
            !is_ignored || (next, events) == (state, Events::NONE)
        });
    }
}

#[test]
fn a_retransmission_causes_no_event() {
    for kind in KINDS {
        for_each(kind, |_, segment, _, next, _| next.after(kind, segment, false).1 == Events::NONE);
    }
}

#[test]
fn only_a_syn_after_a_fin_or_reset_takes_a_flow_back() {
    for kind in KINDS {
        for_each(kind, |state, segment, _, next, events| {
            if events == Events::ATTEMPTED {
                let was_open = [state.end(Client), state.end(Task)] == [OPEN; 2];
                return segment.flags == SYN && !was_open && next == FlowState::new(kind, segment);
            }
            [Client, Task].iter().all(|side| next.end(*side) >= state.end(*side))
                && [UNCONFIRMED, HANDSHAKE].iter().all(|mark| state.has(*mark) || !next.has(*mark))
                && (next.has(NODE_LOCAL) || !state.has(NODE_LOCAL))
        });
    }
}

#[test]
fn exactly_the_acknowledgement_of_the_tasks_segment_confirms_a_connection() {
    for_each(Kind::Tcp, |state, segment, _, next, _| {
        let acknowledges = !segment.is_from_task
            && segment.flags & !FIN == ACK
            && state.to_bytes()[1] == expecting(segment.number);
        !state.has(UNCONFIRMED) || next.has(UNCONFIRMED) != acknowledges
    });
}

#[test]
fn a_confirmed_connection_ends_with_one_event_by_its_first_fin_or_reset() {
    for_each(Kind::Tcp, |state, segment, _, _, events| {
        let expected = match segment.flags & (FIN | RST) {
            _ if [state.end(Client), state.end(Task)] != [OPEN; 2] => None,
            0 => None,
            FIN => Some(ConnectionEvent::Closed),
            _ if segment.is_from_task => Some(ConnectionEvent::TaskReset),
            _ => Some(ConnectionEvent::ClientReset),
        };
        state.has(UNCONFIRMED)
            || events == Events::ATTEMPTED
            || (events.is_accepted(), events.other()) == (false, expected)
    });
}
