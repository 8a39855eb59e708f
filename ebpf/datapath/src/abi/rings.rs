//! A service's ring and its slots.

use super::sizes::{BACKEND_BITS, PREVIOUS_OWNERS};

/// Key of `RINGS` and `BIG_RINGS`. A service that prefers nearby tasks has two rings: the one that
/// all nodes share, and a *local* one.
#[inline(always)]
#[must_use]
pub const fn ring_key(service: u16, is_local: bool) -> u32 {
    (is_local as u32) << 16 | service as u32
}

/// One slot of a ring, in one word, so that programs read it at once.
///
/// From the lowest bit on: the backend's number, 0 where the ring is empty; then the numbers of its
/// backends before this one that are still there, newest first, or 0: where a flow may be known.
/// Flags are above them.
#[repr(transparent)]
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Slot(pub u64);

impl Slot {
    pub(super) const FLAG_SHIFT: u32 = 57;
    /// Flag: a flow of the slot may have a [pin](crate::search::pins). Only programs set it, so a
    /// new ring begins without.
    pub const PINNED: u64 = 1 << Self::FLAG_SHIFT;
    /// Flag: the slot has changed its owner lately, so a flow may have begun at another task.
    pub const MOVED: u64 = Self::PINNED << 1;
    /// Flag: the owner is the fallback for a task that is missing, and keeps no new clients.
    pub const FALLBACK: u64 = Self::PINNED << 2;
    /// Flag of a packet's copy: it gets the mark [`MAY_BE_ELSEWHERE`](super::MAY_BE_ELSEWHERE).
    pub const SEARCH: u64 = Self::PINNED << 3;
    /// Flag of a packet's copy: the frontend has this backend in place of a ring.
    pub const SOLE: u64 = Self::PINNED << 4;
    /// Flag: SYNs are answered with a [cookie](crate::cookie). A packet's copy keeps it only if
    /// that packet must get one.
    pub const COOKIES: u64 = Self::PINNED << 5;
    /// Flag: the owner is a forwarder.
    pub const EXTERNAL: u64 = Self::PINNED << 6;

    /// Each number has [`BACKEND_BITS`] bits at most.
    #[inline(always)]
    #[must_use]
    pub const fn new(backend: u32, previous_owners: [u32; PREVIOUS_OWNERS]) -> Self {
        let [first, second] = previous_owners;
        Self(backend as u64 | (first as u64 | (second as u64) << BACKEND_BITS) << BACKEND_BITS)
    }

    /// Whom the slot's new flows go to.
    #[inline(always)]
    #[must_use]
    pub const fn backend(self) -> u32 {
        self.number(0)
    }

    /// Who else may know its flows.
    #[inline(always)]
    #[must_use]
    pub const fn previous_owners(self) -> [u32; PREVIOUS_OWNERS] {
        [self.number(1), self.number(2)]
    }

    /// Whether it has any of these flags.
    #[inline(always)]
    #[must_use]
    pub const fn has(self, flags: u64) -> bool {
        self.0 & flags != 0
    }

    /// The same with these flags.
    #[inline(always)]
    #[must_use]
    pub const fn with(self, flags: u64) -> Self {
        Self(self.0 | flags)
    }

    /// The same without them.
    #[inline(always)]
    #[must_use]
    pub const fn without(self, flags: u64) -> Self {
        Self(self.0 & !flags)
    }

    /// The same with another backend.
    #[inline(always)]
    #[must_use]
    pub const fn with_backend(self, backend: u32) -> Self {
        Self(self.0 >> BACKEND_BITS << BACKEND_BITS | backend as u64)
    }

    #[inline(always)]
    const fn number(self, which: u32) -> u32 {
        const NUMBER: u64 = (1 << BACKEND_BITS) - 1;
        ((self.0 >> (which * BACKEND_BITS)) & NUMBER) as u32
    }
}

impl core::fmt::Debug for Slot {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        let flags = self.0 >> Self::FLAG_SHIFT;
        write!(f, "Slot({}, {:?}, {flags:#b})", self.backend(), self.previous_owners())
    }
}

/// `RINGS[key][0]` and, for a service of many places, `BIG_RINGS[key][0]`: its slots in one
/// value, so that one update replaces it. While it moves from one map to the other it may be in
/// both, and then `RINGS` counts.
#[repr(C)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ring<const SIZE: usize> {
    /// Slot `i` serves the flows for whose hash [`slot`](crate::hash::slot) is `i`.
    pub slots: [Slot; SIZE],
    /// Zero. The kernel's verifier counts in bytes, and sees the last slot's reader a few of them
    /// further.
    pub end: Slot,
}

impl<const SIZE: usize> Ring<SIZE> {
    /// A ring of these slots; `None` where they are not as many.
    #[must_use]
    pub fn of(slots: &[Slot]) -> Option<Self> {
        Some(Self { slots: slots.try_into().ok()?, end: Slot::default() })
    }
}
