//! At the ingress node: where a search begins, goes on and ends, and what it costs.

use shoal_datapath::abi::MessageKind::{Absent, Query};

use super::*;

const SEGMENT: Client = Client(Kind::Segment, HERE);
const OPENING: Client = Client(Kind::Syn, HERE);
const DATAGRAM: Client = Client(Kind::Datagram, HERE);

const NONE: Cache = Cache {
    pin: None,
    others: None,
    note: None,
    removed_note: None,
    debts: [None; 3],
    others_debt: 0,
    deferred: None,
    unanswered: None,
    is_marked: false,
};
/// Microseconds of budget for one search.
const PRICE: u64 = 20 * COST as u64;
const DATAGRAM_PRICE: u64 = 500 * COST as u64;
const SHORT: u8 = Message::INCOMPLETE | Message::LAST;
const SECOND_US: u64 = 1_000_000;

pub fn cases() -> Vec<Case> {
    [beginnings(), budgets(), steps(), silent_nodes(), ends(), new_flows()].concat()
}

/// A debt in the budget for connections (0), clients (1) or sessions (2).
fn owing(budget: usize, debt: u64) -> Cache {
    let mut cache = NONE;
    cache.debts[budget] = Some(debt);
    cache
}

/// The same after a query to a node.
fn asked(node: u16, cache: Cache) -> Cache {
    Cache { unanswered: Some((node, [0; 2])), ..cache }
}

impl Client {
    fn missed(self, name: &'static str) -> Case {
        self.relayed(name, macs(miss(LOCAL_BACKEND)))
    }

    fn queries(self, case: Case, query: Message, to: Ipv4Addr) -> Case {
        self.leaves(case, self.macs_of(query), to)
    }

    /// Begins at node 3.
    fn begins(self, case: Case, flags: u8) -> Case {
        let query = Message { flags, ..message(Query, PREVIOUS_BACKEND, 3) };
        self.queries(
            if flags == 0 { case.counts(Reason::SearchStarted) } else { case },
            query,
            THIRD,
        )
    }

    /// Node 3 was the last to ask, in a search that began here.
    fn after_all(self, name: &'static str, flags: u8) -> Case {
        self.relayed(name, self.macs_of(Message { flags, ..message(Absent, PREVIOUS_BACKEND, 1) }))
    }
}

fn hinted() -> impl FnOnce(&mut World) {
    ring(LOCAL_BACKEND, PREVIOUS_BACKEND, 0)
}

fn beginnings() -> Vec<Case> {
    let paid = |node, case| SEGMENT.caches(case, NONE, asked(node, owing(0, PRICE)));
    let at_second = |case: Case| {
        let query = message(Query, REMOTE_BACKEND, 1);
        paid(2, SEGMENT.queries(case.counts(Reason::SearchStarted), query, THERE))
    };
    let pin = Some((PREVIOUS_BACKEND, 4));
    let pinned = SEGMENT.missed("a pin that a new ring has hidden comes first, and at once");
    let local = SEGMENT.arriving("another local task is found without a hop");
    let local = local.when(having(SEGMENT.flow_at(SECOND))).counts(Reason::SearchStarted);
    vec![
        paid(3, SEGMENT.begins(SEGMENT.missed("the previous owner is first").when(hinted()), 0)),
        at_second(SEGMENT.missed("without one, the selected task's node is")),
        at_second(SEGMENT.missed("a suspected one is not").when(hinted()).when(suspect_third)),
        at_second(SEGMENT.arriving("a miss at the ingress node needs no message")),
        SEGMENT.caches(
            SEGMENT.begins(pinned, 0),
            Cache { pin, ..owing(0, 3 * SECOND_US) },
            asked(3, Cache { pin, ..owing(0, 3 * SECOND_US + PRICE) }),
        ),
        SEGMENT.caches(
            SEGMENT.reaches(local, SECOND).counts(Reason::SearchFound).counts(Reason::FlowSecond),
            NONE,
            Cache { pin: Some((SECOND_BACKEND, 0)), is_marked: true, ..owing(0, 0) },
        ),
    ]
}

fn budgets() -> Vec<Case> {
    let spent = |seconds, deferred| Cache { deferred, ..owing(0, seconds * SECOND_US) };
    let limited = |name, before, after| {
        SEGMENT.caches(SEGMENT.missed(name).is(Verdict::DROP, Reason::SearchLimited), before, after)
    };
    let again = SEGMENT.missed("its retransmission gets the reserve").when(hinted());
    let crowded = |deferred| Cache { deferred, others_debt: SECOND_US, ..NONE };
    let vain = spent(1, Some(false));
    let client = OPENING.missed("above its budget, a client gets one query").when(hinted());
    let no_clients = owing(1, 2 * SECOND_US);
    vec![
        limited("a segment above the budget is deferred", spent(1, None), spent(1, Some(true))),
        SEGMENT.caches(
            SEGMENT.begins(again, 0),
            spent(1, Some(true)),
            asked(3, Cache { deferred: Some(true), ..owing(0, SECOND_US + PRICE) }),
        ),
        limited("so is one above the budget of all services", crowded(None), crowded(Some(true))),
        SEGMENT.caches(
            SEGMENT
                .begins(SEGMENT.missed("which one other service does not spend").when(hinted()), 0),
            Cache { others_debt: SECOND_US / 2, ..NONE },
            asked(3, Cache { others_debt: SECOND_US / 2, ..owing(0, PRICE) }),
        ),
        limited("the reserve has an end", spent(2, Some(true)), spent(2, Some(true))),
        limited("a stray segment gets none by repeating itself", vain, vain),
        OPENING.caches(
            OPENING.begins(client.when(sticky), SHORT),
            no_clients,
            asked(3, no_clients),
        ),
        SEGMENT.caches(
            SEGMENT
                .begins(SEGMENT.missed("a previous owner is asked anyway").when(hinted()), SHORT),
            vain,
            asked(3, vain),
        ),
        SEGMENT.after_all("but nobody else", SHORT).is(Verdict::DROP, Reason::SearchLimited),
        DATAGRAM.caches(
            DATAGRAM.begins(DATAGRAM.missed("a datagram pays nothing ahead").when(hinted()), 0),
            NONE,
            asked(3, NONE),
        ),
        DATAGRAM.caches(
            DATAGRAM.begins(DATAGRAM.missed("it gets one query at half").when(hinted()), SHORT),
            owing(2, 4 * SECOND_US),
            asked(3, owing(2, 4 * SECOND_US)),
        ),
    ]
}

fn steps() -> Vec<Case> {
    let absent = |name, start| SEGMENT.relayed(name, macs(message(Absent, REMOTE_BACKEND, start)));
    let found = |name, backend| {
        SEGMENT
            .relayed(name, macs(found_at(backend, REMOTE_BACKEND, 2)))
            .counts(Reason::SearchFound)
    };
    let unknown = |name, task| {
        let query = Message { task, flags: Message::LAST, ..message(Query, REMOTE_BACKEND, 2) };
        SEGMENT.caches(SEGMENT.queries(found(name, task), query, THERE), NONE, owing(0, 0))
    };
    let pinned = Cache { pin: Some((PREVIOUS_BACKEND, 0)), is_marked: true, ..owing(0, 5) };
    let home = found("one at the ring's task loses its pin", REMOTE_BACKEND);
    let session = DATAGRAM
        .relayed("a session earns budget", macs(found_at(REMOTE_BACKEND, REMOTE_BACKEND, 2)));
    let session = session.when(ring(REMOTE_BACKEND, 0, 0)).counts(Reason::SearchFound);
    let past = absent("a suspected node is passed by", 2).when(suspect_third);
    let past = past.when(having(SEGMENT.flow_at(TASK))).counts(Reason::SearchFound);
    vec![
        SEGMENT.caches(
            SEGMENT.queries(
                absent("the next node is next", 1),
                message(Query, PREVIOUS_BACKEND, 1),
                THIRD,
            ),
            asked(2, NONE),
            asked(3, NONE),
        ),
        SEGMENT.caches(SEGMENT.reaches(past, TASK).counts(Reason::FlowSecond), NONE, owing(0, 0)),
        SEGMENT.caches(
            SEGMENT.leaves(
                found("a connection that is found is pinned, and costs nothing", PREVIOUS_BACKEND),
                for_task(PREVIOUS_MAC, true),
                THIRD,
            ),
            owing(0, PRICE + 5),
            pinned,
        ),
        SEGMENT.caches(
            SEGMENT.leaves(
                home.when(ring(REMOTE_BACKEND, 0, 0)),
                for_task(REMOTE_MAC, true),
                THERE,
            ),
            Cache { pin: Some((PREVIOUS_BACKEND, 4)), ..NONE },
            owing(0, 0),
        ),
        unknown("a task that is newer than the tables gets it from its node", NO_BACKEND),
        unknown("another service's task is never pinned", LOCAL_PEER_BACKEND),
        DATAGRAM.caches(
            DATAGRAM.leaves(session, for_task(REMOTE_MAC, false), THERE),
            owing(2, 9 * DATAGRAM_PRICE),
            owing(2, DATAGRAM_PRICE),
        ),
    ]
}

/// Node 3 drops queries, and is next after node 2.
fn silent_nodes() -> Vec<Case> {
    let case = |name| {
        OPENING.relayed(name, OPENING.macs_of(message(Absent, REMOTE_BACKEND, 1))).when(sticky)
    };
    let silent = |ages| Cache { unanswered: Some((3, ages)), ..NONE };
    let sent = |name, before, after| {
        let case = OPENING.queries(case(name), message(Query, PREVIOUS_BACKEND, 1), THIRD);
        OPENING.caches(case, silent(before), silent(after))
    };
    let skipped = OPENING.opens_at(case("after a second without a response, it is left out"), TASK);
    vec![
        sent("a node has a second to respond", [999, 1], [999, 0]),
        OPENING.caches(skipped.provisionally(), silent([1_500, 500]), silent([1_500, 500])),
        sent("it still gets a query each second", [3_000, 1_000], [3_000, 0]),
        sent("a query that was lost long ago is forgotten", [5_000; 2], [0; 2]),
    ]
}

fn ends() -> Vec<Case> {
    let vain = |case| SEGMENT.caches(case, NONE, Cache { deferred: Some(false), ..NONE });
    let dropped = |case: Case| case.is(Verdict::DROP, Reason::SearchIncomplete);
    let open = |name| SEGMENT.after_all(name, Message::INCOMPLETE);
    let pin = Some((PREVIOUS_BACKEND, 4));
    let elsewhere = ring(REMOTE_BACKEND, 0, 0);
    let orphan = Message { task: 0, ..message(Absent, PREVIOUS_BACKEND, 1) };
    let orphan = SEGMENT.relayed("or the ring's, if that is gone", macs(orphan)).when(elsewhere);
    let suspect = |case: Case, pin| {
        let query = Message { flags: SHORT, ..message(Query, PREVIOUS_BACKEND, 1) };
        let after = asked(3, Cache { pin, deferred: Some(false), ..NONE });
        let case = SEGMENT.queries(case.when(suspect_third), query, THIRD);
        SEGMENT.caches(case, Cache { pin, ..NONE }, after)
    };
    let skipping = macs(message(Absent, REMOTE_BACKEND, 1));
    let unknown = macs(message(Absent, NO_BACKEND, 1));
    vec![
        vain(SEGMENT.opens_at(
            SEGMENT.after_all("the task that missed a segment gets it back", 0).when(ring(
                REMOTE_BACKEND,
                0,
                0,
            )),
            TASK,
        )),
        vain(SEGMENT.leaves(orphan, for_task(REMOTE_MAC, false), THERE)),
        vain(dropped(open("after an incomplete search it is dropped"))),
        vain(dropped(
            SEGMENT.relayed("a suspected node leaves it so", skipping).when(suspect_third),
        )),
        vain(dropped(SEGMENT.relayed("and so does a backend that has gone meanwhile", unknown))),
        suspect(open("a suspected previous owner is asked last").when(hinted()), None),
        suspect(open("so is a suspected task that the flow is pinned to"), pin),
        dropped(SEGMENT.after_all("and only once", SHORT).when(hinted()).when(suspect_third)),
    ]
}

fn new_flows() -> Vec<Case> {
    let goes = |client: Client, case: Case, flags, is_provisional| {
        let case = case.when(ring(REMOTE_BACKEND, 0, flags));
        client.leaves(case, for_task(REMOTE_MAC, is_provisional), THERE)
    };
    let pin = Some((PREVIOUS_BACKEND, 4));
    let (pinned, paid) = (Cache { pin, ..NONE }, owing(2, DATAGRAM_PRICE));
    let new = DATAGRAM.after_all("a new UDP flow pays, and loses an old pin", 0);
    let open = DATAGRAM.after_all("after one query it pays for one", SHORT);
    let client = |name, flags| OPENING.after_all(name, flags).when(sticky);
    let provisional = |name, flags| {
        let last =
            Message { task: PREVIOUS_BACKEND, flags, ..message(Absent, PREVIOUS_BACKEND, 1) };
        let case = DATAGRAM.relayed(name, macs(last));
        let case = DATAGRAM.leaves(case, for_task(PREVIOUS_MAC, flags != 0), THIRD);
        let after = Cache { pin: Some((PREVIOUS_BACKEND, 0)), is_marked: true, ..owing(2, 0) };
        DATAGRAM.caches(case, NONE, after)
    };
    let missed = macs(Message { flags: Message::INCOMPLETE, ..miss(LOCAL_BACKEND) });
    let missed = DATAGRAM.relayed("the selected task's provisional session comes first", missed);
    let missed = missed.when(hinted()).counts(Reason::SearchStarted);
    let missed = DATAGRAM.leaves(missed, macs(message(Query, PREVIOUS_BACKEND, 3)), THIRD);
    let fails_over = |name, task, previous_owner| {
        let last = Message { task, flags: SHORT, ..message(Absent, REMOTE_BACKEND, 1) };
        let case = DATAGRAM.relayed(name, macs(last)).when(suspect_third);
        let case = case.when(ring(REMOTE_BACKEND, previous_owner, 0));
        DATAGRAM.leaves(case, for_task(REMOTE_MAC, true), THERE)
    };
    let home = Some((PREVIOUS_BACKEND, 0));
    vec![
        DATAGRAM.caches(
            fails_over("a session is pinned to the suspected previous owner", 0, PREVIOUS_BACKEND),
            NONE,
            Cache { pin: home, ..owing(2, 500) },
        ),
        DATAGRAM.caches(
            fails_over("and keeps that pin while it is provisional", REMOTE_BACKEND, 0),
            pinned,
            Cache { pin: home, ..owing(2, 0) },
        ),
        DATAGRAM.caches(
            fails_over("that pin evicts none that is in use", 0, PREVIOUS_BACKEND),
            Cache { others: Some(180), ..NONE },
            Cache { others: Some(180), ..owing(2, 500) },
        ),
        DATAGRAM.caches(
            fails_over("only an older one", 0, PREVIOUS_BACKEND),
            Cache { others: Some(184), ..NONE },
            Cache { others: Some(184), pin: home, ..owing(2, 500) },
        ),
        DATAGRAM.caches(missed, NONE, asked(3, NONE)),
        provisional("a provisional session that no other task has is confirmed", 0),
        provisional("but not by an incomplete search", Message::INCOMPLETE),
        DATAGRAM.caches(goes(DATAGRAM, new, 0, false), pinned, paid),
        DATAGRAM.caches(goes(DATAGRAM, open, 0, true), NONE, owing(2, 500)),
        goes(OPENING, client("a new client goes to the ring's task", 0), 0, false),
        goes(OPENING, client("provisionally, if that stands in", 0), Slot::FALLBACK, true),
        goes(OPENING, client("or if another may have it", Message::INCOMPLETE), 0, true),
    ]
}
