//! The operations of the flow table as [global functions](super::global_functions).
//!
//! Each is one attempt in the sets or in the overflow maps, so that their frames are never nested.
//!
//! # Safety
//! Their pointers are references; only the verifier thinks that they may be null. Each takes its
//! [`Scratch`] entry, which no caller holds then.

use core::hint::cold_path;

use shoal_datapath::{
    ClientPort,
    abi::{Flow, FlowKey},
    conntrack::call::{Call, Sighting},
    conntrack::{
        ConntrackTables,
        state::{Events, Segment},
        table::{ATTEMPTS, Change, Lookup, Storage as _, Written},
    },
};

use super::{Maps, clients, flow_storage::Scratch, global_functions};
use crate::opaque::{opaque, opaque_ref};

// [`Written`] as numbers, in the lowest bits of a result.
const DONE: u32 = Written::Done as u32;
const CONTENDED: u32 = Written::Contended as u32;
const OVERFLOW: u32 = Written::Overflow as u32;
const REFUSED: u32 = Written::Refused as u32;
const WRITTEN_BITS: u32 = 2;
/// In place of [`DONE`]: the overflow maps may have an older copy.
const SHADOWS: u32 = 1 << WRITTEN_BITS;

impl ConntrackTables for Maps {
    #[inline(always)]
    fn flow(&self, key: &FlowKey) -> Option<&Flow> {
        // SAFETY: see the header.
        unsafe {
            let found = find_flow(key);
            let is_found = found == Lookup::Found as u32
                || found == Lookup::Unsure as u32 && find_overflowed(key);
            if is_found { Some(&Scratch::Found.entry()?.flow) } else { None }
        }
    }

    #[inline(always)]
    fn probe(&self, key: &FlowKey, into: &mut Flow) -> Lookup {
        let Some((access, shape)) = self.access(key) else { return Lookup::Unsure };
        access.probe(shape, into)
    }

    #[inline(always)]
    fn may_have_alternate(&self, key: &FlowKey) -> bool {
        // SAFETY: it is a reference.
        unsafe { may_be_elsewhere(key) }
    }

    #[inline(always)]
    fn note_alternate(&self, key: &FlowKey) {
        // SAFETY: it is a reference.
        unsafe { note_elsewhere(key) };
    }

    #[inline(always)]
    fn find_client_port(&self, key: &FlowKey, flow: &Flow, begins: bool) -> ClientPort {
        // SAFETY: they are references.
        ClientPort(unsafe { global_functions::find_client_port(key, flow, begins) })
    }

    #[inline(always)]
    fn remember(&self, key: &FlowKey, flow: &Flow) -> bool {
        // SAFETY: they are references.
        unsafe {
            for _ in 0..ATTEMPTS {
                match store_flow(key, flow) {
                    DONE => return true,
                    REFUSED => return false,
                    SHADOWS => return store_overflowed(key, flow, true),
                    OVERFLOW if !make_room(key, flow) => break,
                    _ => cold_path(),
                }
            }
            store_overflowed(key, flow, false)
        }
    }

    #[inline(always)]
    fn advance(&self, key: &FlowKey, known: &mut Flow, segment: Segment) -> Option<Events> {
        let (word, written) = (segment.to_bits(), |result| result % (1 << WRITTEN_BITS));
        // SAFETY: see the header.
        unsafe {
            let mut result = CONTENDED;
            for _ in 0..ATTEMPTS {
                result = advance_flow(key, known, word);
                if result == OVERFLOW {
                    cold_path();
                    result = advance_overflowed(key, known, word);
                }
                if result != CONTENDED {
                    break;
                }
            }
            if !segment.is_from_task && written(result) == OVERFLOW {
                cold_path();
                self.remember(key, known);
            }
            (result != REFUSED).then_some(Events(result >> WRITTEN_BITS))
        }
    }

    #[inline(always)]
    fn try_advance(&self, key: &FlowKey, known: &mut Flow, segment: Segment) -> Option<Events> {
        // SAFETY: they are references.
        let result = unsafe { advance_flow(key, known, segment.to_bits()) };
        (result % (1 << WRITTEN_BITS) == DONE).then_some(Events(result >> WRITTEN_BITS))
    }

    #[inline(always)]
    fn try_remember(&self, key: &FlowKey, flow: &Flow) -> bool {
        // SAFETY: they are references.
        matches!(unsafe { store_flow(key, flow) }, DONE | SHADOWS)
    }

    #[inline(always)]
    fn observe(&self, key: &FlowKey, flow: &Flow, events: Events) {
        // SAFETY: they are references.
        unsafe { global_functions::observe(key, flow, events.0) };
    }

    #[inline(always)]
    fn sight(&self, call: Call, sighting: Sighting) {
        super::policy::sight_call(call.task.0, call.ends, sighting as u32);
    }

    #[inline(always)]
    fn visit(&self, key: &FlowKey, minutes: u16, admits: bool) -> bool {
        // SAFETY: it is a reference.
        unsafe { clients::visit_client(key, minutes, admits) }
    }
}

/// What a segment does to a flow, with the events shifted into place for a result.
#[inline(always)]
fn transition(key: &FlowKey, known: &Flow, segment: u64) -> (Change, u32) {
    let (next, events) = known.after(key, Segment::from_bits(segment));
    let old = opaque_ref(known);
    let Change { old, new } =
        Change::between(old, &Flow { node: next.node, ..*old }.with_state(next.state()));
    (Change { old, new: opaque(new) }, opaque((events.0 << WRITTEN_BITS).into()) as u32)
}

/// Copies a flow of the sets to [`Scratch::Found`], and returns a [`Lookup`].
#[unsafe(no_mangle)]
#[inline(never)]
unsafe extern "C" fn find_flow(key: *const FlowKey) -> u32 {
    // SAFETY: see the header.
    let Some(key) = (unsafe { key.as_ref() }) else { return Lookup::Missing as u32 };
    // SAFETY: see the header.
    let Some(entry) = (unsafe { Scratch::Found.entry() }) else { return Lookup::Missing as u32 };
    let Some((access, shape)) = Maps.access(key) else { return Lookup::Unsure as u32 };
    access.touch(shape, &mut entry.flow) as u32
}

/// The same in the overflow maps.
#[unsafe(no_mangle)]
#[inline(never)]
unsafe extern "C" fn find_overflowed(key: *const FlowKey) -> bool {
    // SAFETY: see the header.
    let Some(key) = (unsafe { key.as_ref() }) else { return false };
    // SAFETY: see the header.
    let Some(entry) = (unsafe { Scratch::Found.with(key) }) else { return false };
    Maps.find_overflowed(entry)
}

/// Stores a flow in its set, and returns a [`Written`] or [`SHADOWS`].
#[unsafe(no_mangle)]
#[inline(never)]
unsafe extern "C" fn store_flow(key: *const FlowKey, flow: *const Flow) -> u32 {
    // SAFETY: see the header.
    let (Some(key), Some(flow)) = (unsafe { (key.as_ref(), flow.as_ref()) }) else {
        return REFUSED;
    };
    // SAFETY: see the header.
    let Some(entry) = (unsafe { Scratch::Write.entry() }) else { return REFUSED };
    let Some((access, shape)) = Maps.access(key) else { return OVERFLOW };
    match access.store(flow, &mut entry.flow) {
        Written::Done if access.elsewhere(shape) == Lookup::Unsure => SHADOWS,
        written => written as u32,
    }
}

/// Moves an entry of a full set to the overflow maps.
#[unsafe(no_mangle)]
#[inline(never)]
unsafe extern "C" fn make_room(key: *const FlowKey, flow: *const Flow) -> bool {
    // SAFETY: see the header.
    let (Some(key), Some(flow)) = (unsafe { (key.as_ref(), flow.as_ref()) }) else { return false };
    // SAFETY: see the header.
    let Some(entry) = (unsafe { Scratch::Write.entry() }) else { return false };
    Maps.make_room(key, flow, entry)
}

/// The overflow maps' part of storing a flow.
#[unsafe(no_mangle)]
#[inline(never)]
unsafe extern "C" fn store_overflowed(
    key: *const FlowKey,
    flow: *const Flow,
    is_in_set: bool,
) -> bool {
    // SAFETY: see the header.
    let (Some(key), Some(flow)) = (unsafe { (key.as_ref(), flow.as_ref()) }) else { return false };
    // SAFETY: see the header.
    let Some(entry) = (unsafe { Scratch::Write.with(key) }) else { return false };
    entry.flow = *flow;
    Maps.store_overflowed(entry, is_in_set)
}

/// Applies a segment to a flow of the sets, and returns a [`Written`] below its events.
#[unsafe(no_mangle)]
#[inline(never)]
unsafe extern "C" fn advance_flow(key: *const FlowKey, known: *mut Flow, segment: u64) -> u32 {
    // SAFETY: see the header.
    let (Some(key), Some(known)) = (unsafe { (key.as_ref(), known.as_mut()) }) else {
        return REFUSED;
    };
    // SAFETY: see the header.
    let Some(entry) = (unsafe { Scratch::Write.entry() }) else { return REFUSED };
    let (change, events) = transition(key, known, segment);
    let Some((access, _)) = Maps.access(opaque_ref(key)) else { return OVERFLOW };
    match access.update(change, known, &mut entry.flow) {
        Written::Done => events | DONE,
        written => written as u32,
    }
}

/// The same in the overflow maps.
#[unsafe(no_mangle)]
#[inline(never)]
unsafe extern "C" fn advance_overflowed(
    key: *const FlowKey,
    known: *mut Flow,
    segment: u64,
) -> u32 {
    // SAFETY: see the header.
    let (Some(key), Some(known)) = (unsafe { (key.as_ref(), known.as_mut()) }) else {
        return REFUSED;
    };
    let (change, events) = transition(key, known, segment);
    // SAFETY: see the header.
    let Some(entry) = (unsafe { Scratch::Write.with(opaque_ref(key)) }) else { return REFUSED };
    let written = Maps.update_overflowed(change, entry);
    if written == Written::Refused {
        return REFUSED;
    }
    *known = entry.flow;
    if written == Written::Contended { CONTENDED } else { events | written as u32 }
}

/// Whether a flow of the key's set may be overflowed, or under an alternate port.
#[unsafe(no_mangle)]
#[inline(never)]
unsafe extern "C" fn may_be_elsewhere(key: *const FlowKey) -> bool {
    // SAFETY: see the header.
    let Some(key) = (unsafe { key.as_ref() }) else { return false };
    Maps.access(key).is_none_or(|(access, shape)| access.elsewhere(shape) == Lookup::Unsure)
}

/// Notes that one is.
#[unsafe(no_mangle)]
#[inline(never)]
unsafe extern "C" fn note_elsewhere(key: *const FlowKey) -> bool {
    // SAFETY: see the header.
    let Some(key) = (unsafe { key.as_ref() }) else { return false };
    Maps.note_elsewhere(key);
    true
}
