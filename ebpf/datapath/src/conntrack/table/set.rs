//! The memory of one set of the flow table.

use super::header::Header;
use crate::{abi::WAYS, word::Word};

/// The memory of one [`FlowSet`](crate::abi::FlowSet), which other CPUs use at the same time.
pub trait Set {
    /// Its 64-bit words.
    type Word: Word<u64>;

    /// The word of a header.
    fn header_word(&self, way: Way) -> &impl Word<u32>;

    /// The words of an entry's value, and of its key.
    fn entry(&self, way: Way) -> (&[Self::Word; 3], &[Self::Word; 5]);

    /// See [`FlowSet::overflow_until`](crate::abi::FlowSet::overflow_until).
    fn overflow_until(&self) -> &impl Word<u32>;

    /// Reads a header.
    #[inline(always)]
    fn header(&self, way: Way) -> Header {
        Header(self.header_word(way).get())
    }

    /// Compare-and-swap of a header.
    #[inline(always)]
    fn replace(&self, way: Way, old: Header, new: Header) -> bool {
        self.header_word(way).replace(old.0, new.0)
    }

    /// The same way, for loads that the CPU must not make before those that gave `loaded`.
    fn after(way: Way, loaded: u64) -> Way;

    /// The same reference, so that the optimiser reads it again and keeps no copy on the stack.
    #[inline(always)]
    fn reread<T>(value: &T) -> &T {
        value
    }

    /// The same value, which the optimiser cannot see through.
    #[inline(always)]
    #[must_use]
    fn opaque(value: u64) -> u64 {
        value
    }
}

/// The number of an entry in its set, from 1: its cache line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Way(pub u32);

impl Way {
    /// All of a set.
    #[inline(always)]
    pub fn all() -> impl Iterator<Item = Self> {
        (0..WAYS).map(|index| Self(index + 1))
    }

    /// One whose range the optimiser does not know, so that it keeps the checks for the verifier.
    #[inline(always)]
    pub(super) fn opaque<S: Set>(number: u32) -> Self {
        Self((S::opaque(number.into()) & 15) as u32)
    }
}
