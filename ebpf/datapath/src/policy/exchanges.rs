//! Remembers which side has begun each UDP flow between a local task and a peer.
//!
//! A datagram does not say whether it is a request or a response. The table is set-associative. An
//! entry has 40 bits of the flow's hash, one bit for the side that began, and the second of the
//! flow's last datagram. A new flow replaces the entry of its set that has been idle for longest.

use crate::{
    abi::{EXCHANGE_SETS, EXCHANGE_WAYS, Seed},
    conntrack::call::Call,
    policy::tables::PolicyTables,
};

/// After so many seconds without a datagram, the next one begins a new flow.
pub const IDLE_SECONDS: u64 = 120;

/// The bits of an entry that hold the second.
const TIME: u64 = (1 << 23) - 1;
/// The bit that is set if the task has begun the flow.
const BY_TASK: u64 = 1 << 23;
/// The bits of the hash.
const TAG: u64 = !(BY_TASK | TIME);

/// The side that has sent a flow's first datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Opener {
    /// The flow is new.
    Nobody,
    Task,
    Peer,
}

/// A flow's entry, or the one that it would replace. It is one word, as a global BPF function
/// returns it: the index above two bits for the side that has begun the flow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Exchange(pub u32);

impl Exchange {
    /// Looks a flow up, and keeps it from expiring if it is known.
    #[inline(always)]
    pub(crate) fn find<T: PolicyTables>(call: Call, tables: &T) -> Self {
        let hash = call.hash(tables.seed(Seed::Exchanges));
        let first = (hash & 0xffff_ffff) as u32 % EXCHANGE_SETS * EXCHANGE_WAYS;
        let entry = hash & TAG | u64::from(tables.now()) & TIME;
        // Another CPU's clock may be a moment ahead.
        let age = |held: u64| entry.wrapping_add(1).wrapping_sub(held) & TIME;
        for index in (0..EXCHANGE_WAYS).map(|way| first + way) {
            let held = tables.exchange(index);
            if (held ^ entry) & TAG == 0 && age(held) <= IDLE_SECONDS {
                if age(held) > 1 {
                    tables.note_exchange(index, entry | held & BY_TASK);
                }
                return Self(index << 2 | if held & BY_TASK == 0 { 1 } else { 2 });
            }
        }
        // Among entries of the same age, each flow prefers another one.
        let (preferred, mut oldest) = ((entry >> 62) as u32, 0);
        for way in 0..EXCHANGE_WAYS {
            let held = tables.exchange(first + (way ^ preferred));
            oldest = oldest.max((age(held) << 2 & 0xffff_ffff) as u32 | way);
        }
        Self((first + (oldest & 3 ^ preferred)) << 2)
    }

    /// Who has begun the flow.
    #[inline(always)]
    pub(crate) const fn opener(self) -> Opener {
        match self.0 & 3 {
            0 => Opener::Nobody,
            1 => Opener::Peer,
            _ => Opener::Task,
        }
    }

    /// Whether the table lacks the flow.
    #[inline(always)]
    pub(crate) const fn is_new(self) -> bool {
        matches!(self.opener(), Opener::Nobody)
    }

    /// Stores a new flow.
    #[inline(always)]
    pub(crate) fn open<T: PolicyTables>(self, call: Call, opener: Opener, tables: &T) {
        let side = if opener == Opener::Task { BY_TASK } else { 0 };
        let tag = call.hash(tables.seed(Seed::Exchanges)) & TAG;
        tables.note_exchange(self.0 >> 2, tag | side | u64::from(tables.now()) & TIME);
    }
}

const _: () = assert!(EXCHANGE_WAYS == 4, "the way is kept in two bits");
