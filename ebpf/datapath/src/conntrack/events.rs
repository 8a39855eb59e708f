//! Connection events: counted for each task, timed, and logged on request.
//!
//! They are seen at the task's node, which has both directions also with direct server return. Only
//! segments that change a flow's state come here, never one from the middle of a connection.
//!
//! Of a connection to a task's own address on an overlay network, the client's later segments are
//! not tracked. Its client cannot forge its address, so the task's SYN-ACK counts as accepting it.

use crate::{
    abi::{
        CLOSED, ConnectionEvent, FINISHED, Flow, FlowKey, HANDSHAKE, HANDSHAKE_BOUNDS,
        HANDSHAKES_MAX, OPEN, TaskKey, UNCONFIRMED,
    },
    conntrack::flow::{ENDS, ending, is_udp},
    hash::{halves, last, round},
    wire::ip::Side,
    wire::protocol::{SYN, begins},
};

/// After this time, another handshake may take an entry of `HANDSHAKES`, in microseconds.
const HANDSHAKE_TIMEOUT: u32 = 8_000_000;

/// Where connection events go.
pub trait ConnectionTables {
    /// Microseconds of the node's precise clock; they wrap around.
    fn microseconds(&self) -> u32;

    /// An entry of `HANDSHAKES`; 0 if it is free.
    fn handshake(&self, index: u32) -> u64;

    /// Writes it.
    fn note_handshake(&self, index: u32, entry: u64);

    /// Counts an event, if the task has counters.
    fn count_event(&self, task: TaskKey, event: ConnectionEvent);

    /// Counts a handshake time in a bucket, if the task has counters.
    fn count_handshake(&self, task: TaskKey, bucket: usize, micros: u32);

    /// The bits of the task's events that somebody wants logged.
    fn logged(&self, task: TaskKey) -> u32;

    /// Writes a record to the flow log.
    fn log(&self, key: &FlowKey, flow: &Flow, event: ConnectionEvent, handshake_micros: u32);
}

/// A segment, and how both ends of its flow stood before it. In one word, which the verifier takes
/// into a function.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Transition(pub u32);

impl Transition {
    /// * `flags` - TCP's.
    #[inline(always)]
    pub(crate) const fn of(known: &Flow, from: Side, flags: u8) -> Self {
        Self(u32::from_le_bytes([known.client_end, known.task_end, flags, from as u8]))
    }

    /// A client's segment that has no flow yet.
    #[inline(always)]
    pub(crate) const fn first(flags: u8) -> Self {
        Self(u32::from_le_bytes([CLOSED, CLOSED, flags, Side::Client as u8]))
    }
}

/// Counts and logs what a segment does to its connection. True if that completes the handshake.
#[inline(always)] // the body of a global function
pub fn observe<T: ConnectionTables>(
    tables: &T,
    key: &FlowKey,
    flow: &Flow,
    transition: Transition,
) -> bool {
    if is_udp(key) {
        return false;
    }
    let is_direct = halves(&flow.frontend) == halves(&key.task);
    let (accepts, other) = events(transition, is_direct);
    if accepts {
        let micros = if is_direct { 0 } else { stop_timer(tables, key) };
        record(tables, key, flow, ConnectionEvent::Accepted, micros);
    }
    if let Some(event) = other {
        if event == ConnectionEvent::Attempted && !is_direct {
            start_timer(tables, key);
        }
        record(tables, key, flow, event, 0);
    }
    accepts
}

/// Whether the segment completes the handshake, and what else it does: a FIN may do both.
#[inline(always)]
fn events(transition: Transition, is_direct: bool) -> (bool, Option<ConnectionEvent>) {
    let [client_end, task_end, flags, from] = transition.0.to_le_bytes();
    let is_from_client = from == Side::Client as u8;
    let client_open = if is_direct { FINISHED } else { OPEN };
    if client_end & ENDS != client_open || task_end & ENDS != OPEN {
        return (false, (is_from_client && begins(flags)).then_some(ConnectionEvent::Attempted));
    }
    let in_handshake = client_end & HANDSHAKE != 0;
    let is_unconfirmed = client_end & UNCONFIRMED != 0 && !is_direct;
    match (is_from_client, ending(flags)) {
        (true, OPEN) => (in_handshake && !begins(flags), None),
        (true, FINISHED) => (in_handshake, Some(ConnectionEvent::Closed)),
        // Port scans and many health checks end their handshakes with a reset.
        (true, _) => (false, (!is_unconfirmed).then_some(ConnectionEvent::ClientReset)),
        (false, OPEN) => (in_handshake && is_direct && flags & SYN != 0, None),
        (false, FINISHED) => (false, (!in_handshake).then_some(ConnectionEvent::Closed)),
        (false, _) if in_handshake => (false, Some(ConnectionEvent::Refused)),
        (false, _) if is_unconfirmed => (false, Some(ConnectionEvent::Stale)),
        (false, _) => (false, Some(ConnectionEvent::TaskReset)),
    }
}

#[inline(always)]
fn record<T: ConnectionTables>(
    tables: &T,
    key: &FlowKey,
    flow: &Flow,
    event: ConnectionEvent,
    handshake_micros: u32,
) {
    tables.count_event(TaskKey::of(key), event);
    if tables.logged(TaskKey::of(key)) & event.bit() != 0 {
        tables.log(key, flow, event, handshake_micros);
    }
}

/// A connection's entry of `HANDSHAKES`, and the entry's value for a handshake that begins at this
/// microsecond.
#[inline(always)]
#[must_use]
pub fn handshake_entry(key: &FlowKey, micros: u32) -> (u32, u64) {
    let ports = u64::from(key.client_port) << 16 | u64::from(key.task_port);
    let mixed = round(halves(&key.client)[1], 0);
    let hash = last(round(round(mixed ^ TaskKey::of(key).0, 1) ^ ports, 0), 0);
    // The rest of the hash tells whose entry it is, and is never zero.
    (hash % HANDSHAKES_MAX, u64::from(hash | 1) << 32 | u64::from(micros))
}

/// A running timer is never overwritten: under load, the slow handshakes would be those to go
/// unmeasured.
#[inline(always)]
fn start_timer<T: ConnectionTables>(tables: &T, key: &FlowKey) {
    let now = tables.microseconds();
    let (index, entry) = handshake_entry(key, now);
    let held = tables.handshake(index);
    let is_own = held >> 32 == entry >> 32;
    if held == 0 || is_own || now.wrapping_sub(started(held)) > HANDSHAKE_TIMEOUT {
        tables.note_handshake(index, entry);
    }
}

/// Counts and returns the time since [`start_timer`]; 0 if this handshake was not timed.
#[inline(always)]
fn stop_timer<T: ConnectionTables>(tables: &T, key: &FlowKey) -> u32 {
    let (index, entry) = handshake_entry(key, 0);
    let held = tables.handshake(index);
    if held >> 32 != entry >> 32 {
        return 0;
    }
    tables.note_handshake(index, 0);
    let micros = tables.microseconds().wrapping_sub(started(held)).max(1);
    // Without a branch, each of which would multiply what the verifier follows.
    let is_above = |bound: &u32| u64::from(*bound).wrapping_sub(micros.into()) >> 63;
    let bucket: u64 = HANDSHAKE_BOUNDS.iter().map(is_above).sum();
    tables.count_handshake(TaskKey::of(key), usize::from(bucket.to_le_bytes()[0]), micros);
    micros
}

#[inline(always)]
const fn started(entry: u64) -> u32 {
    (entry & 0xffff_ffff) as u32
}
