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
#[repr(transparent)]
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Slot(u64);

impl Slot {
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

    #[inline(always)]
    const fn number(self, which: u32) -> u32 {
        const NUMBER: u64 = (1 << BACKEND_BITS) - 1;
        ((self.0 >> (which * BACKEND_BITS)) & NUMBER) as u32
    }
}

impl core::fmt::Debug for Slot {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_tuple("Slot").field(&self.backend()).field(&self.previous_owners()).finish()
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
