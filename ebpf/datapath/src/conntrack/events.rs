//! Connection events: counted for each task, timed, and logged on request.
//!
//! They are seen at the task's node, which has both directions also with direct server return. Only
//! segments that change a flow's state come here, never one from the middle of a connection.

use crate::{
    abi::{ConnectionEvent, Flow, FlowKey, HANDSHAKE_BOUNDS, HANDSHAKES_MAX, TaskKey},
    conntrack::flow::is_direct,
    conntrack::state::Events,
    hash::{halves, last, round},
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

/// Counts and logs the events of a connection.
#[inline(always)] // the body of a global function
pub fn observe<T: ConnectionTables>(tables: &T, key: &FlowKey, flow: &Flow, events: Events) {
    let is_timed = !is_direct(key, flow);
    if events.is_accepted() {
        let micros = if is_timed { stop_timer(tables, key) } else { 0 };
        record(tables, key, flow, ConnectionEvent::Accepted, micros);
    }
    if events == Events::ATTEMPTED && is_timed {
        start_timer(tables, key);
    }
    if let Some(event) = events.other() {
        record(tables, key, flow, event, 0);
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
