//! Connection events: which segment counts as what, how handshakes are timed, and what is logged.

use shoal_datapath::abi::ConnectionEvent::{
    self, Accepted, Attempted, ClientReset, Closed, Refused, Stale, TaskReset,
};
use shoal_datapath::abi::{
    CLOSED, FINISHED, Flow, FlowKey, HANDSHAKE, OPEN, PROVISIONAL, UNCONFIRMED, VIA_INGRESS,
};
use shoal_datapath::conntrack::events::handshake_entry;
use shoal_datapath::wire::protocol::{ACK, FIN, RST, SYN};
use shoal_datapath::{Reason, Verdict, expecting};

use super::super::connections::{MICROS, Observed, Watched};
use super::super::{Case, Hook, packet::frame, world::*};
use super::flows::{ACKNOWLEDGED, EXPECTED, delivered, ours, replied};

const BEGUN: u8 = UNCONFIRMED | HANDSHAKE;
/// What is remembered of a task's FIN and of its reset, after the payload of these cases.
const ENDED: u8 = FINISHED | 11 << 2;
const RESET: u8 = CLOSED | 11 << 2;

/// The entry of a handshake that began so long ago.
fn timer(key: &FlowKey, micros_ago: u32) -> u64 {
    handshake_entry(key, MICROS.wrapping_sub(micros_ago)).1
}

impl Case {
    /// The only flow of the case has these events, each counted and logged.
    fn has(self, events: &[ConnectionEvent]) -> Self {
        let key = *self.expected.flows.keys().next().expect("it has a flow");
        self.has_for(key, events)
    }

    /// Whether the flow log shows that no task could take this client.
    pub(super) fn logs_refusal(self, client: std::net::Ipv4Addr, is_logged: bool) -> Self {
        let task_port = if self.hook == Hook::OverlayTc { 80u16.to_be() } else { 0 };
        let key = FlowKey { client: bytes(client), task_port, ..FlowKey::default() };
        self.has_for(key, is_logged.then_some(Refused).as_slice())
    }

    pub(super) fn has_for(mut self, key: FlowKey, events: &[ConnectionEvent]) -> Self {
        self.world.watched = Some(Watched { key, timer: 0, logged: u32::MAX, until: NOW + 1 });
        let observed = self.expected.observed.insert(Observed::default());
        for event in events {
            observed.counters.events[*event as usize] += 1;
            observed.log.push((key, *event as u32, 0));
        }
        self
    }

    fn watch(mut self, change: impl FnOnce(&mut Watched, &mut Observed)) -> Self {
        let both = self.world.watched.as_mut().zip(self.expected.observed.as_mut());
        let (watched, observed) = both.expect("it has events");
        change(watched, observed);
        self
    }

    /// The handshake is timed from now on.
    pub(super) fn starts_timer(self) -> Self {
        self.watch(|watched, observed| observed.timer = timer(&watched.key, 0))
    }

    /// It took this long, which is in this bucket.
    fn took(self, micros: u32, bucket: usize) -> Self {
        self.watch(|watched, observed| {
            watched.timer = timer(&watched.key, micros);
            (observed.counters.handshakes[bucket], observed.log[0].2) = (1, micros);
            observed.counters.handshake_micros = micros.into();
        })
    }

    /// Another handshake, which began so long ago, has the timer's entry.
    fn beside(self, micros_ago: u32) -> Self {
        self.watch(|watched, observed| {
            watched.timer = timer(&watched.key, micros_ago) ^ 1 << 63;
            observed.timer = watched.timer;
        })
    }
}

pub fn cases() -> Vec<Case> {
    [from_clients(), from_tasks(), half_open(), direct()].concat()
}

fn from_clients() -> Vec<Case> {
    let segment = |name, before: (u8, u8), flags, after: (u8, u8)| {
        delivered(name, &[ours(before.0, before.1)], flags, 40_000).keeps(ours(after.0, after.1))
    };
    let syn = |name| {
        delivered(name, &[], SYN, 40_000)
            .counts(Reason::FlowNew)
            .keeps(ours(BEGUN, OPEN))
            .has(&[Attempted])
    };
    let ack = |name| segment(name, (BEGUN, EXPECTED), ACK, (OPEN, OPEN)).has(&[Accepted]);
    vec![
        syn("a SYN is an attempt, and starts a timer").starts_timer(),
        syn("a running timer of another handshake stays").beside(7_000_000),
        syn("an abandoned timer is taken over").beside(9_000_000).starts_timer(),
        syn("an event that nobody wants is only counted").starts_timer().watch(
            |watched, observed| {
                (watched.logged, observed.log) = (!Attempted.bit(), Vec::new());
            },
        ),
        syn("nothing is logged after the lease").starts_timer().watch(|watched, observed| {
            (watched.until, observed.log) = (NOW, Vec::new());
        }),
        segment("a repeated SYN is no attempt", (BEGUN, OPEN), SYN, (BEGUN | VIA_INGRESS, OPEN))
            .has(&[]),
        segment(
            "a SYN from an ended connection's port is an attempt",
            (CLOSED, ACKNOWLEDGED),
            SYN,
            (BEGUN, OPEN),
        )
        .counts(Reason::FlowNew)
        .has(&[Attempted])
        .starts_timer(),
        ack("a handshake at a bucket's bound is in that bucket").took(250, 0),
        ack("a slower handshake is in the next").took(251, 1),
        ack("the last bucket has all slow handshakes").took(5_000_000, 11),
        ack("a handshake without a timer is accepted untimed").beside(100),
        segment("a FIN may complete a handshake", (BEGUN, EXPECTED), FIN | ACK, (FINISHED, OPEN))
            .has(&[Accepted, Closed]),
        segment("a forged ACK does not", (BEGUN, OPEN), ACK, (BEGUN, OPEN)).has(&[]),
        segment("a reset abandons a handshake", (BEGUN, OPEN), RST, (BEGUN | CLOSED, OPEN))
            .has(&[]),
        segment(
            "a flow that was learned anew is not accepted twice",
            (UNCONFIRMED, EXPECTED),
            ACK,
            (OPEN, OPEN),
        )
        .has(&[]),
        segment("a segment from the middle is no event", (OPEN, OPEN), ACK, (OPEN, OPEN)).has(&[]),
        segment("a client's FIN closes", (OPEN, OPEN), FIN | ACK, (FINISHED, OPEN)).has(&[Closed]),
        segment("a client's reset is counted", (OPEN, OPEN), RST, (CLOSED, OPEN))
            .has(&[ClientReset]),
        segment("a reset after a FIN is not", (FINISHED, OPEN), RST, (CLOSED, OPEN)).has(&[]),
    ]
}

fn from_tasks() -> Vec<Case> {
    let segment = |name, client_end, flags, task_end| {
        replied(name, ours(client_end, OPEN), flags).keeps(ours(client_end, task_end))
    };
    vec![
        segment("a SYN-ACK to a client accepts nothing yet", BEGUN, SYN | ACK, expecting(11))
            .has(&[]),
        segment("a reset in the handshake refuses", BEGUN, RST | ACK, RESET).has(&[Refused]),
        segment("a reset of an unknown connection is stale", UNCONFIRMED, RST, RESET).has(&[Stale]),
        segment("a task's reset is counted", OPEN, RST, RESET).has(&[TaskReset]),
        segment("a task's FIN closes", OPEN, FIN | ACK, ENDED).has(&[Closed]),
        segment("the second FIN does not", FINISHED, FIN | ACK, ENDED).has(&[]),
        segment("nor does one in the handshake", BEGUN, FIN | ACK, ENDED).has(&[]),
    ]
}

/// Handshakes that the client may have completed with another task.
fn half_open() -> Vec<Case> {
    const REPEATED: u8 = BEGUN | PROVISIONAL;
    let passes = |name, before: (u8, u8), flags, after: (u8, u8)| {
        replied(name, ours(before.0, before.1), flags).keeps(ours(after.0, after.1))
    };
    let withheld = |name, before: (u8, u8), client_end| {
        let reset = frame(GATEWAY_MAC, TASK_MAC).ipv4(TASK, CLIENT).tcp_with(RST, 90, 40_000);
        Case::new(Hook::TaskTc, name, &reset.payload(b"200 OK"))
            .when(|world| world.flows.extend([ours(before.0, before.1)]))
            .is(Verdict::DROP, Reason::TaskResetWithheld)
            .keeps(ours(client_end, RESET))
    };
    let sent = expecting(11);
    vec![
        withheld("a reset of a foreign ACK is withheld", (BEGUN, sent), REPEATED).has(&[Stale]),
        withheld("also if the task has ignored the SYN", (BEGUN, OPEN), REPEATED).has(&[Stale]),
        withheld("so are those of the segments behind it", (REPEATED, RESET), REPEATED).has(&[]),
        passes("a repeated SYN-ACK marks the flow", (BEGUN, sent), SYN | ACK, (REPEATED, sent)),
        delivered("the mark outlasts the handshake", &[ours(REPEATED, EXPECTED)], ACK, 40_000)
            .keeps(ours(PROVISIONAL, OPEN)),
        withheld("for a foreign ACK may match by chance", (PROVISIONAL, OPEN), PROVISIONAL),
        passes("the task's first segment ends the mark", (PROVISIONAL, OPEN), ACK, (OPEN, OPEN)),
        passes("a task's abort is not withheld", (PROVISIONAL, OPEN), RST | ACK, (OPEN, RESET)),
        passes("its FIN ends the mark too", (PROVISIONAL, OPEN), FIN | ACK, (OPEN, ENDED)),
        passes("a reset passes after a search", (BEGUN, RESET), RST, (BEGUN, RESET)),
    ]
}

/// Connections to a task's own address.
fn direct() -> Vec<Case> {
    let entry = |marks: u8, task_end| {
        let (client_port, task_port) = (40_000_u16.to_be(), 80_u16.to_be());
        let (client, task) = (bytes(ASKER), bytes(LOCAL_PEER));
        let key = FlowKey { client, task, client_port, task_port, protocol: OVERLAY << 8 | 6 };
        let client_end = FINISHED | marks;
        (
            key,
            Flow {
                frontend: task,
                frontend_port: task_port,
                node: 0,
                client_port,
                client_end,
                task_end,
            },
        )
    };
    let between = |name, (from, to), packet: super::Packet, before: Option<_>| {
        Case::new(Hook::OverlayTc, name, &packet.clone().between(GATEWAY_MAC, from))
            .when(|world| world.flows.extend(before))
            .is(Verdict::peer(INTERFACE), Reason::TaskDelivered)
            .becomes(&packet.between(to, GATEWAY_MAC))
    };
    let syn = |name, before| {
        let packet = frame([0; 6], [0; 6]).ipv4(ASKER, LOCAL_PEER).tcp_with(SYN, 40_000, 80);
        between(name, (ASKER_MAC, LOCAL_PEER_MAC), packet, before).keeps(entry(BEGUN, OPEN))
    };
    let reply = |name, marks, flags| {
        let packet = frame([0; 6], [0; 6])
            .ipv4(LOCAL_PEER, ASKER)
            .tcp_with(flags, 80, 40_000)
            .payload(b"200 OK");
        between(name, (LOCAL_PEER_MAC, ASKER_MAC), packet, Some(entry(marks, OPEN)))
    };
    vec![
        syn("a SYN to a task's own address is an attempt", None).has(&[Attempted]),
        syn("a repeated one is none", Some(entry(BEGUN, OPEN))).has(&[]),
        reply("there the SYN-ACK accepts", BEGUN, SYN | ACK)
            .keeps(entry(UNCONFIRMED, OPEN))
            .has(&[Accepted]),
        reply("a repeated SYN-ACK does not", UNCONFIRMED, SYN | ACK).has(&[]),
        reply("there a reset refuses too", BEGUN, RST | ACK)
            .keeps(entry(BEGUN, RESET))
            .has(&[Refused]),
        reply("no reset is withheld there", BEGUN, RST)
            .keeps(entry(BEGUN | PROVISIONAL, RESET))
            .has(&[Stale]),
        reply("and a later one is the task's", UNCONFIRMED, RST)
            .keeps(entry(UNCONFIRMED, RESET))
            .has(&[TaskReset]),
    ]
}
