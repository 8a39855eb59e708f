//! The backends that a [daisy chain](super::daisy_chain) has still to ask.

use crate::abi::{BACKEND_BITS, PREVIOUS_OWNERS};

/// Backends to ask, in this order, each in [`BACKEND_BITS`] as in a [`Slot`](crate::abi::Slot). In
/// one word: programs would fill an array with zeros by a loop, and the kernel's verifier takes
/// numbers into a function and out of it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Candidates(pub u64);

impl Candidates {
    /// Nobody.
    pub const EMPTY: Self = Self(0);

    /// These backends, by their numbers; 0 ends them.
    #[inline(always)]
    #[must_use]
    pub const fn of(backends: [u32; PREVIOUS_OWNERS + 1]) -> Self {
        let [one, two, three] = backends;
        Self(one as u64 | (two as u64 | (three as u64) << BACKEND_BITS) << BACKEND_BITS)
    }

    /// The first, or 0.
    #[inline(always)]
    #[must_use]
    pub const fn first(self) -> u32 {
        const NUMBER: u64 = (1 << BACKEND_BITS) - 1;
        (self.0 & NUMBER) as u32
    }

    /// Those after the first.
    #[inline(always)]
    #[must_use]
    pub const fn rest(self) -> Self {
        Self(self.0 >> BACKEND_BITS)
    }

    /// Whether there is nobody to ask.
    #[inline(always)]
    #[must_use]
    pub const fn is_empty(self) -> bool {
        self.0 == 0
    }
}
