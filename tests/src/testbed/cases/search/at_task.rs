//! At a task's node, of a client that came through node 2: misses, queries and the search's end.

use shoal_datapath::abi::MessageKind::{Absent, Found, Query};
use shoal_datapath::abi::{
    Backend, CLOSED, Endpoint, FINISHED, HANDSHAKE, OPEN, PROVISIONAL, UNCONFIRMED,
};
use shoal_datapath::expecting;

use super::*;

const BEGUN: u8 = UNCONFIRMED | HANDSHAKE;
const REPEATED: u8 = BEGUN | PROVISIONAL;
const SEGMENT: Client = Client(Kind::Segment, THERE);
/// Of a later connection with the same ports.
const REUSED: Client = Client(Kind::Ahead(65 << 16), THERE);
const OPENING: Client = Client(Kind::Syn, THERE);
const DATAGRAM: Client = Client(Kind::Datagram, THERE);
const DNS: Client = Client(Kind::Dns, THERE);

pub fn cases() -> Vec<Case> {
    [segments(), half_open(), datagrams(), provisional_sessions(), clients(), queries()].concat()
}

impl Client {
    /// From its ingress node, by the ring.
    fn selected(self, name: &'static str, may_be_elsewhere: bool) -> Case {
        Case::new(Hook::MeshTc, name, &self.packet(for_task(TASK_MAC, may_be_elsewhere)))
            .through(VNI_INGRESS, THERE)
            .when(link)
    }

    fn misses(self, case: Case) -> Case {
        self.leaves(case, macs(miss(LOCAL_BACKEND)), THERE)
    }

    fn queried(self, name: &'static str, named: u32) -> Case {
        self.relayed(name, self.macs_of(message(Query, named, 1)))
    }

    fn responds(self, case: Case, kind: MessageKind, backend: u32) -> Case {
        let named = InnerSource::from_mac(case.packet[6..].first_chunk().expect("a MAC"));
        let response = if kind == Found {
            macs(found_at(backend, named.backends[0], 1))
        } else {
            self.macs_of(message(kind, backend, 1))
        };
        self.leaves(case, response, THERE)
    }
}

fn in_state((key, flow): (FlowKey, Flow), client_end: u8, task_end: u8) -> (FlowKey, Flow) {
    (key, Flow { client_end, task_end, ..flow })
}

/// A datagram's timestamp of so many seconds ago.
fn ago(seconds: u8) -> u8 {
    0_u8.wrapping_sub((seconds / 8) << 2)
}

fn noted(age: u32) -> Cache {
    Cache { note: Some((TASK, age)), ..Cache::default() }
}

fn gone(world: &mut World) {
    world.endpoints.remove(&TASK_MAC);
}

fn segments() -> Vec<Case> {
    let closed = || having(in_state(SEGMENT.flow_at(TASK), CLOSED, FINISHED));
    let case = |name| SEGMENT.selected(name, false);
    let last = |name| SEGMENT.relayed(name, for_task(TASK_MAC, false));
    let late = Client(Kind::Ahead(64 << 16), THERE);
    let of_noted = late.selected("a note covers the acknowledgements in flight", false);
    let of_another = REUSED.selected("but no later connection with its ports", false);
    let behind = Client(Kind::Ahead(u32::MAX << 16), THERE);
    let of_lower = behind.selected("nor one whose numbers are lower", false);
    let mut merged = case("a decapsulated GRO packet is not sent back").of_segments(3).verified(2);
    merged.context.decapsulated = true;
    let mut untagged = case("one that has bypassed the tunnel is").of_segments(3).verified(2);
    (untagged.context.decapsulated, untagged.context.untagged) = (true, true);
    let moved = SEGMENT.packet([TASK_MAC, InnerSource::naming([PREVIOUS_BACKEND, 0]).to_mac()]);
    let known = Case::new(Hook::MeshTc, "a flow known where the ring sends it stays", &moved);
    let known = known.through(VNI_INGRESS, THERE).when(link).when(having(SEGMENT.flow_at(TASK)));
    vec![
        SEGMENT.reaches(known, TASK),
        SEGMENT.misses(case("a segment of an unknown connection returns to its ingress node")),
        SEGMENT.misses(case("so does one of a closed connection").when(closed())),
        SEGMENT.leaves(case("and one whose task is gone").when(gone), macs(miss(0)), THERE),
        merged.is(Verdict::DROP, Reason::MeshRefused),
        SEGMENT.misses(untagged),
        OPENING.opens_at(OPENING.selected("a SYN is not searched for", false), TASK),
        OPENING
            .selected("not even if its task is gone", false)
            .when(gone)
            .is(Verdict::DROP, Reason::MeshNoEndpoint),
        SEGMENT.opens_at(last("at the end of a search, a task takes an unknown connection"), TASK),
        SEGMENT.caches(
            SEGMENT
                .reaches(last("a closed one is noted then").when(closed()), TASK)
                .counts(Reason::FlowSecond),
            Cache::default(),
            noted(0),
        ),
        SEGMENT.caches(
            SEGMENT.reaches(case("its next segments need no search").when(closed()), TASK),
            noted(8),
            noted(8),
        ),
        SEGMENT.caches(
            SEGMENT.misses(case("for a few seconds").when(closed())),
            noted(12),
            noted(12),
        ),
        late.caches(late.reaches(of_noted.when(closed()), TASK), noted(0), noted(0)),
        REUSED.caches(REUSED.misses(of_another.when(closed())), noted(0), noted(0)),
        behind.caches(behind.misses(of_lower.when(closed())), noted(0), noted(0)),
    ]
}

/// Handshakes that the client may have completed with another task.
fn half_open() -> Vec<Case> {
    let state = |client_end, task_end| in_state(SEGMENT.flow_at(TASK), client_end, task_end);
    let withheld = || having(state(PROVISIONAL, CLOSED));
    let last = |name, may_be_elsewhere| SEGMENT.relayed(name, for_task(TASK_MAC, may_be_elsewhere));
    let (key, slow) = state(REPEATED, expecting(1));
    let moved = SEGMENT.selected("a slow handshake is no miss at another ingress node", false);
    let moved = moved.when(having((key, Flow { node: 3, ..slow })));
    let outdated = last("a segment that was found before the reset is dropped", true);
    let reused = REUSED.selected("an earlier connection's note lets no reset pass", false);
    let reopened = OPENING.selected("also in place of a closed one", true);
    let reopened = reopened.when(having(state(CLOSED, OPEN)));
    let unmarked = SEGMENT.selected("the mark of another segment does not", true);
    let unmarked = unmarked.when(having(state(BEGUN, expecting(8))));
    let settles =
        |case: Case| SEGMENT.reaches(case.when(withheld()), TASK).keeps(state(OPEN, CLOSED));
    let marked = OPENING.selected("a marked SYN opens a provisional flow", true);
    vec![
        OPENING.opens_at(marked, TASK).provisionally(),
        OPENING.reaches(reopened, TASK).counts(Reason::FlowNew).keeps(state(REPEATED, OPEN)),
        SEGMENT.reaches(unmarked, TASK).keeps(state(OPEN, OPEN)),
        SEGMENT.reaches(moved, TASK).counts(Reason::FlowMoved).keeps((key, slow)),
        SEGMENT
            .reaches(last("an open connection takes what was found", true), TASK)
            .when(having(SEGMENT.flow_at(TASK)))
            .counts(Reason::FlowSecond),
        SEGMENT.caches(
            outdated.when(withheld()).is(Verdict::DROP, Reason::SearchOutdated),
            Cache::default(),
            Cache::default(),
        ),
        SEGMENT
            .misses(SEGMENT.selected("a withheld reset leads to a search", false).when(withheld())),
        SEGMENT.caches(
            settles(last("whose end lets the next reset pass", false)).counts(Reason::FlowSecond),
            Cache::default(),
            noted(0),
        ),
        REUSED.caches(REUSED.misses(reused.when(withheld())), noted(0), noted(0)),
    ]
}

fn datagrams() -> Vec<Case> {
    let silent = |seconds| having(in_state(DATAGRAM.flow_at(TASK), 0, ago(seconds)));
    let searched = |case, before| DATAGRAM.caches(DATAGRAM.misses(case), before, noted(0));
    let (none, case) = (Cache::default(), |name, marked| DATAGRAM.selected(name, marked));
    let last = DATAGRAM.relayed("a new flow ends its note", for_task(TASK_MAC, false));
    let renews = DATAGRAM.packet([TASK_MAC, renewal()]);
    let renews = Case::new(Hook::MeshTc, "a task that stood in does not take a renewal", &renews);
    let session = case("a session stays without a search", true).when(silent(120));
    vec![
        DATAGRAM.opens_at(case("a datagram of an unmoved slot opens its flow", false), TASK),
        searched(case("one of a moved slot is noted and searched for", true), none),
        searched(case("a note leads any ingress node to search", false), noted(176)),
        DATAGRAM.caches(
            DATAGRAM.opens_at(case("an old note does not", false), TASK),
            noted(184),
            noted(184),
        ),
        DATAGRAM.reaches(session, TASK).keeps(DATAGRAM.flow_at(TASK)),
        searched(renews.through(VNI_INGRESS, THERE).when(link).when(silent(32)), none),
        searched(case("a flow that was idle for long is no session", true).when(silent(128)), none),
        DNS.opens_at(DNS.selected("DNS has no sessions", true), TASK),
        DATAGRAM.leaves(case("a session's task is gone", true).when(gone), macs(miss(0)), THERE),
        case("other datagrams for that task are dropped", false)
            .when(gone)
            .is(Verdict::DROP, Reason::MeshNoEndpoint),
        DATAGRAM.caches(
            DATAGRAM.opens_at(last, TASK),
            noted(4),
            Cache { removed_note: Some(4), ..none },
        ),
    ]
}

fn provisional_sessions() -> Vec<Case> {
    let session = |task, mark, seconds| in_state(DATAGRAM.flow_at(task), mark, ago(seconds));
    let last = |name, is_incomplete| DATAGRAM.relayed(name, for_task(TASK_MAC, is_incomplete));
    let ends = |name, is_incomplete, before, mark| {
        let case = last(name, is_incomplete).when(having(before));
        let case = DATAGRAM.reaches(case, TASK).counts(Reason::FlowSecond);
        case.remembers(session(TASK, mark, 0))
    };
    let (key, flow) = DATAGRAM.flow_at(TASK);
    let opened = (key, Flow { client_end: flow.client_end | PROVISIONAL, ..flow });
    let opens = last("an incomplete search opens a provisional session", true);
    let selected = |name, seconds| {
        DATAGRAM.selected(name, true).when(having(session(TASK, PROVISIONAL, seconds)))
    };
    let asked =
        |name| DATAGRAM.queried(name, LOCAL_BACKEND).when(having(session(TASK, PROVISIONAL, 8)));
    let firm = asked("and finds another task's first").when(having(session(SECOND, 0, 16)));
    let missed = macs(Message { flags: Message::INCOMPLETE, ..miss(LOCAL_BACKEND) });
    let named = macs(message(Absent, LOCAL_BACKEND, 1));
    vec![
        DATAGRAM.reaches(opens, TASK).remembers(opened).counts(Reason::FlowNew),
        ends("a second one does not confirm it", true, session(TASK, PROVISIONAL, 8), PROVISIONAL),
        ends("nor does it make a session provisional", true, session(TASK, 0, 8), 0),
        ends("a complete search confirms one", false, session(TASK, PROVISIONAL, 8), 0),
        DATAGRAM.reaches(selected("its datagrams need no search", 0), TASK),
        DATAGRAM.caches(
            DATAGRAM.leaves(selected("except one in eight seconds", 8), missed, THERE),
            Cache::default(),
            noted(0),
        ),
        DATAGRAM.leaves(asked("a query names its task and goes on"), named, THERE),
        DATAGRAM.responds(firm, Found, SECOND_BACKEND),
    ]
}

fn had(task: Ipv4Addr) -> impl FnOnce(&mut World) {
    move |world| world.kept.extend([(task, 5)])
}

fn unwritten(world: &mut World) {
    world.backends.remove(&LOCAL_BACKEND);
    world.fill(LOCAL_SERVICE, SECOND_BACKEND, [0; 2]);
}

fn clients() -> Vec<Case> {
    let case = |name| OPENING.selected(name, false).when(sticky);
    let last = |name, marked| OPENING.relayed(name, for_task(TASK_MAC, marked)).when(sticky);
    let asked = |name| OPENING.queried(name, LOCAL_BACKEND).when(sticky).when(had(SECOND));
    let drains = |number| {
        move |world: &mut World| {
            world.backends.entry(number).and_modify(|it| it.affinity = Backend::PASSES_CLIENTS);
        }
    };
    let expired = |world: &mut World| world.kept.extend([(TASK, 0)]);
    let by_flow = |world: &mut World| {
        world.backends.values_mut().for_each(|it| it.affinity = Backend::KEEPS_FLOWS);
    };
    let datagram = |name| DNS.selected(name, false).when(sticky);
    let alone = Client(Kind::Syn, HERE).arriving("a sole task keeps its clients").when(sticky);
    let alone = alone.when(|world| {
        world.frontends.entry((Protocol::Tcp, 9090)).and_modify(|it| it.backend = LOCAL_BACKEND);
    });
    let (leaves, second_leaves) = (drains(LOCAL_BACKEND), drains(SECOND_BACKEND));
    vec![
        OPENING.misses(case("an unknown client is searched for")),
        keeps(OPENING.opens_at(case("a known client stays").when(had(TASK)), TASK), TASK),
        OPENING.misses(case("so is one whose timeout has passed").when(expired)),
        keeps(
            DNS.opens_at(datagram("a known client's datagram stays").when(had(TASK)), TASK),
            TASK,
        ),
        DNS.caches(
            DNS.misses(datagram("an unknown client's datagram is searched for")),
            Cache::default(),
            noted(0),
        ),
        DNS.opens_at(datagram("affinity by flow keeps no client").when(by_flow), TASK),
        keeps(Client(Kind::Syn, HERE).opens_at(alone, TASK), TASK),
        keeps(OPENING.opens_at(last("after a search, a task keeps the client", false), TASK), TASK)
            .provisionally(),
        OPENING
            .misses(case("a task whose backend is not written yet searches, too").when(unwritten)),
        OPENING
            .opens_at(last("and takes a client that nobody has", false).when(unwritten), TASK)
            .provisionally(),
        OPENING.opens_at(
            OPENING.selected("without affinity it takes any", false).when(unwritten),
            TASK,
        ),
        OPENING.opens_at(last("a task that stands in does not", true), TASK).provisionally(),
        OPENING.misses(case("a draining task that an older ring selects searches").when(leaves)),
        OPENING.misses(case("also for a client that it had").when(had(TASK)).when(leaves)),
        OPENING
            .opens_at(last("and keeps none that nobody has", false).when(leaves), TASK)
            .provisionally(),
        keeps(OPENING.responds(asked("a query finds a client"), Found, SECOND_BACKEND), SECOND),
        OPENING.responds(
            asked("not at a draining task").when(second_leaves),
            Absent,
            LOCAL_BACKEND,
        ),
    ]
}

/// More local tasks than one run looks at, between `TASK` and `SECOND`.
fn crowd(world: &mut World) {
    let (backend, endpoint) = (world.backends[&LOCAL_BACKEND], world.endpoints[&TASK_MAC]);
    let mut last = LOCAL_BACKEND;
    for index in 300..600_u16 {
        let [high, low] = index.to_be_bytes();
        let (number, mac) = (u32::from(index), [2, 0x42, 10, 0, high, low]);
        world.backends.insert(number, Backend { mac, ..backend });
        let endpoint = Endpoint { address: bytes([10, 0, high, low]), ..endpoint };
        world.endpoints.insert(mac, endpoint.with_backend(number));
        world.backends.entry(last).and_modify(|it| it.links.next_local = number);
        last = number;
    }
}

fn queries() -> Vec<Case> {
    let at_second = SEGMENT.flow_at(SECOND);
    let asked = |name, entry| SEGMENT.queried(name, LOCAL_BACKEND).when(having(entry));
    let found = |case| SEGMENT.responds(case, Found, SECOND_BACKEND);
    let absent = |case| SEGMENT.responds(case, Absent, LOCAL_BACKEND);
    let session = |name, seconds| {
        let flow = in_state(DATAGRAM.flow_at(SECOND), 0, ago(seconds));
        DATAGRAM.queried(name, LOCAL_BACKEND).when(having(flow))
    };
    let removed = |world: &mut World| assert!(world.backends.remove(&SECOND_BACKEND).is_some());
    let no_tasks = |world: &mut World| {
        world.backends.values_mut().for_each(|it| it.links.next_local = 0);
    };
    let delivery = Message { flags: Message::LAST, ..message(Query, LOCAL_BACKEND, 1) };
    let delivery = SEGMENT.relayed("a node may deliver what it has found", macs(delivery));
    let unsure = Message { flags: Message::INCOMPLETE, ..message(Absent, LOCAL_BACKEND, 1) };
    vec![
        absent(SEGMENT.queried("no local task has the connection", LOCAL_BACKEND)),
        found(asked("a query covers all local tasks", at_second)),
        SEGMENT.reaches(delivery.when(having(at_second)), SECOND).counts(Reason::FlowSecond),
        found(asked("however many they are", at_second).when(crowd)),
        found(asked("the last ACK finds its task", in_state(at_second, FINISHED, FINISHED))),
        found(asked("a provisional connection is found", in_state(at_second, PROVISIONAL, OPEN))),
        found(asked("so is a handshake", in_state(at_second, BEGUN, expecting(1)))),
        found(asked("after a repeated SYN-ACK too", in_state(at_second, REPEATED, expecting(1)))),
        found(asked("and after an ignored SYN", in_state(at_second, BEGUN, OPEN))),
        absent(asked("a closed connection is not found", in_state(at_second, CLOSED, FINISHED))),
        found(SEGMENT.queried("the named task may be unknown", NO_BACKEND).when(having(at_second))),
        SEGMENT.responds(
            SEGMENT.queried("the node may have no task left", NO_BACKEND).when(no_tasks),
            Absent,
            NO_BACKEND,
        ),
        SEGMENT.leaves(
            asked("a task that is being removed leaves a query open", at_second).when(removed),
            macs(unsure),
            THERE,
        ),
        SEGMENT.leaves(
            SEGMENT.queried("so does a query that was meant for another node", REMOTE_BACKEND),
            macs(Message { backend: REMOTE_BACKEND, ..unsure }),
            THERE,
        ),
        DATAGRAM.responds(session("a query finds a session", 120), Found, SECOND_BACKEND),
        DATAGRAM.responds(session("but not one that has ended", 128), Absent, LOCAL_BACKEND),
    ]
}
