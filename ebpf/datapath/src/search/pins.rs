//! The cache of searches. Losing an entry costs a search.
//!
//! A *pin*, at the ingress node, sends a flow past the ring to the task where it was found. A
//! *note*, at a task's node, says that a flow has been searched for. Both are entries of `PINS`, a
//! set-associative array in which a new entry replaces the oldest of its set.

use crate::{
    abi::{BACKEND_BITS, FlowKey, PIN_WAYS, PINS_MAX, Slot},
    hash::flow_hash,
    lb::{LbTables, Steered},
    node::Clock,
    search::budget::{self, BudgetTables},
};

/// Seconds after which a pin's timestamp is renewed. One datagram of a UDP session then visits the
/// ring's task, which renews its note: so another ingress node finds the session, too.
const RENEW_AFTER: u32 = 32;
/// Seconds for which a note holds: that, and the timeout of a session.
const SESSION_NOTE: u32 = 180;
/// Seconds for which the note of a closed connection holds.
const CLOSED_NOTE: u32 = 8;

/// Added to a backend's number: its [`pin`] evicts no entry that is in use. A flood of new flows
/// can cause such pins.
pub(crate) const WEAK: u32 = 1 << BACKEND_BITS;

/// What a note says. Its entry has this in place of a backend's number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Note(pub u32);

impl Note {
    /// Writing it removes a note.
    pub const NONE: Self = Self(0);
    /// The UDP session is at another task.
    pub const SESSION: Self = Self(1 << u16::BITS);
    /// The mark of [`closed`](Self::closed).
    const CLOSED: u32 = 2 << u16::BITS;
    /// How far the acknowledgements in flight may be ahead of the noted one, in steps of 64 KiB:
    /// Linux's default limit of a send buffer.
    const WINDOW: u32 = 64;

    /// No other task has the closed connection to which a segment belongs. The upper half of its
    /// acknowledgement number tells that from a later connection with the same ports.
    #[inline(always)]
    #[must_use]
    pub const fn closed(acknowledged: u32) -> Self {
        const { assert!(Self::CLOSED < 1 << BACKEND_BITS) };
        Self(Self::CLOSED | acknowledged >> u16::BITS)
    }

    /// Whether it applies to a packet that would cause the other note.
    #[inline(always)]
    const fn covers(self, other: Self) -> bool {
        (self.0 ^ other.0) >> u16::BITS == 0
            && other.0.wrapping_sub(self.0) & 0xffff <= Self::WINDOW
    }
}

/// The memory of `PINS`.
pub trait PinTables {
    /// An entry; 0 if it is free.
    fn pin_entry(&self, index: u32) -> u64;

    /// Writes it.
    fn set_pin_entry(&self, index: u32, entry: u64);
}

/// An entry: from the lowest bit on, a backend's number, a timestamp and a tag of the key.
#[derive(Clone, Copy)]
struct Entry(u64);

impl Entry {
    /// The timestamp counts these seconds in 16 bits, and wraps after three days.
    const STEP: u32 = 4;
    const TAG_SHIFT: u32 = BACKEND_BITS + u16::BITS;

    #[inline(always)]
    const fn new(key: u64, backend: u32, now: u32) -> Self {
        let stamp = ((now / Self::STEP) & 0xffff) as u64;
        Self(key >> Self::TAG_SHIFT << Self::TAG_SHIFT | stamp << BACKEND_BITS | backend as u64)
    }

    #[inline(always)]
    const fn backend(self) -> u32 {
        (self.0 & 0xffff_ffff) as u32 & ((1 << BACKEND_BITS) - 1)
    }

    /// In seconds.
    #[inline(always)]
    const fn age(self, now: u32) -> u32 {
        let stamp = (self.0 >> BACKEND_BITS & 0xffff) as u32;
        ((now / Self::STEP).wrapping_sub(stamp) & 0xffff) * Self::STEP
    }

    #[inline(always)]
    const fn is_of(self, key: u64) -> bool {
        (self.0 ^ key) >> Self::TAG_SHIFT == 0
    }
}

/// The key of a flow's note.
#[inline(always)]
#[must_use]
pub fn note_key(key: &FlowKey) -> u64 {
    let ports = u64::from(key.client_port) << 16 | u64::from(key.task_port);
    !flow_hash([&key.client, &key.task], u64::from(key.protocol) << 32 | ports)
}

/// The first index of a key's set.
#[inline(always)]
const fn set_of(key: u64) -> u32 {
    (key & 0xffff_ffff) as u32 % (PINS_MAX / PIN_WAYS) * PIN_WAYS
}

/// A key's entry, or a free one.
#[inline(always)]
fn find<T: PinTables>(tables: &T, key: u64) -> (u32, Entry) {
    let first = set_of(key);
    for way in 0..PIN_WAYS {
        let entry = Entry(tables.pin_entry(first + way));
        if entry.is_of(key) {
            return (first + way, entry);
        }
    }
    (first, Entry(0))
}

/// The backend that a flow is pinned to, or 0.
#[inline(always)] // the body of a global function
pub fn pinned<T: PinTables>(tables: &T, key: u64) -> u32 {
    find(tables, key).1.backend()
}

/// Pins a flow to a backend; 0 removes its pin.
#[inline(always)] // the body of a global function
pub fn pin<T: PinTables + Clock>(tables: &T, key: u64, backend: u32) {
    let (now, is_weak, backend) = (tables.now(), backend & WEAK != 0, backend & !WEAK);
    let (mut victim, mut oldest) = (set_of(key), 0);
    for index in set_of(key)..set_of(key) + PIN_WAYS {
        let entry = Entry(tables.pin_entry(index));
        if entry.is_of(key) {
            let new = if backend == 0 { 0 } else { Entry::new(key, backend, now).0 };
            return tables.set_pin_entry(index, new);
        }
        let age = if entry.0 == 0 { u32::MAX } else { entry.age(now) };
        if age > oldest {
            (victim, oldest) = (index, age);
        }
    }
    if backend != 0 && (!is_weak || oldest > SESSION_NOTE) {
        tables.set_pin_entry(victim, Entry::new(key, backend, now).0);
    }
}

/// Writes a flow's note, or removes it.
#[inline(always)] // the body of a global function
pub fn note<T: PinTables + BudgetTables>(tables: &T, key: &FlowKey, note: Note) {
    if note != Note::NONE {
        tables.set_budget(budget::NOTES_UNTIL, (tables.now() + SESSION_NOTE).into());
    }
    pin(tables, note_key(key), note.0);
}

/// Whether a flow has a note that covers this one.
#[inline(always)] // the body of a global function
pub fn is_noted<T: PinTables + BudgetTables>(tables: &T, key: &FlowKey, note: Note) -> bool {
    let now = tables.now();
    // Spares new flows a cache miss, on most nodes.
    if tables.budget(budget::NOTES_UNTIL) <= now.into() {
        return false;
    }
    let (_, entry) = find(tables, note_key(key));
    let lifetime = if note == Note::SESSION { SESSION_NOTE } else { CLOSED_NOTE };
    Note(entry.backend()).covers(note) && entry.age(now) <= lifetime
}

/// The slot that counts for a flow: with its pin's backend, and with [`Slot::SEARCH`] if a task
/// that does not have the UDP flow must not open it.
#[inline(always)] // the body of a global function
pub fn steer<T: PinTables + BudgetTables + LbTables>(
    tables: &T,
    slot: Slot,
    (key, service): (u64, u16),
    packet: Steered,
) -> Slot {
    if slot.has(Slot::COOKIES)
        && tables.config().is_some_and(|it| it.may_send_cookies(tables.now()))
    {
        // A pin of an earlier connection is corrected by the first segment that misses its task.
        return slot;
    }
    let slot = slot.without(Slot::COOKIES);
    let is_udp = matches!(packet, Steered::Datagram | Steered::Fragment);
    let (index, entry) = find(tables, key);
    if entry.0 == 0 {
        let searches = is_udp && slot.has(Slot::MOVED) && budget::allows_datagram(tables, service);
        return if searches { slot.with(Slot::SEARCH) } else { slot };
    }
    if packet == Steered::Syn {
        tables.set_pin_entry(index, 0);
        return slot;
    }
    let slot = if is_udp { slot.with(Slot::SEARCH) } else { slot };
    let Some(backend) = tables.backend_of(service, entry.backend()) else { return slot };
    // A connection can only wait for its task. A session uses another one meanwhile.
    if is_udp && backend.is_suspected() {
        return slot;
    }
    let now = tables.now();
    if packet != Steered::Fragment && entry.age(now) >= RENEW_AFTER {
        tables.set_pin_entry(index, Entry::new(key, entry.backend(), now).0);
        if is_udp && entry.backend() != slot.backend() {
            return Slot::new(slot.backend(), [0, entry.backend()]).with(Slot::SEARCH);
        }
    }
    slot.with_backend(entry.backend())
}
