//! The clients that local tasks with session affinity have had, and until when they keep them.
//!
//! `CLIENTS` is a set-associative array. An entry has a hash of client and task in its upper half,
//! and the second at which it expires in the lower. A new client replaces the entry of its set that
//! expires first. A client that is forgotten gets the ring's task, which for most is the same one.

use crate::{
    abi::{CLIENT_WAYS, CLIENTS_MAX, FlowKey},
    hash::{halves, last, round},
};

/// The memory of `CLIENTS`.
pub trait ClientTables {
    /// An entry; 0 if it was never used.
    fn client(&self, index: u32) -> u64;

    /// Writes it.
    fn note_client(&self, index: u32, entry: u64);
}

/// The first index of the set that has a flow's client and task, and their entry.
///
/// * `until` - the second at which it expires.
#[inline(always)]
#[must_use]
pub fn client_entry(key: &FlowKey, until: u32) -> (u32, u64) {
    let ([a, b], [c, d]) = (halves(&key.client), halves(&key.task));
    let mixed = round(round(round(round(a, 0) ^ b, 1) ^ c, 0) ^ d, 1);
    let first = last(mixed, 0) % (CLIENTS_MAX / CLIENT_WAYS) * CLIENT_WAYS;
    (first, u64::from(last(mixed, 1)) << 32 | u64::from(until))
}

/// Whether a flow's task has its client. If so, it keeps it for another timeout.
///
/// * `admits` - it keeps a client that it does not have yet, too.
#[inline(always)] // the body of a global function
pub fn visit<T: ClientTables>(
    tables: &T,
    key: &FlowKey,
    (now, minutes): (u32, u16),
    admits: bool,
) -> bool {
    let (first, entry) = client_entry(key, now.wrapping_add(60 * u32::from(minutes)));
    let (mut victim, mut earliest) = (first, u64::MAX);
    for way in 0..CLIENT_WAYS {
        let held = tables.client(first + way);
        let until = held & 0xffff_ffff;
        if held >> 32 == entry >> 32 && until > u64::from(now) {
            if held != entry {
                tables.note_client(first + way, entry);
            }
            return true;
        }
        if until < earliest {
            (victim, earliest) = (first + way, until);
        }
    }
    if admits {
        tables.note_client(victim, entry);
    }
    false
}
