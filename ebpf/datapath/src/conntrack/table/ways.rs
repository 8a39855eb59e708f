//! Masks of a set's ways.
//!
//! A set's headers are reduced to bit masks without a branch. A branch for each way would be
//! mispredicted, and the verifier would follow every path.

use super::set::{Set, Way};
use crate::abi::WAYS;

/// A bit for each way; the last way has the lowest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Ways(pub(super) u32);

impl Ways {
    pub(super) const NONE: Self = Self(0);

    /// The same without one.
    #[inline(always)]
    pub(super) const fn without(self, way: Way) -> Self {
        Self(self.0 & !(1 << WAYS >> way.0))
    }

    /// Those up to this one, or all if there is none.
    #[inline(always)]
    pub(super) const fn up_to(self, way: Way) -> Self {
        let first = self.0 >> (WAYS - way.0) << (WAYS - way.0);
        if first == 0 { self } else { Self(first) }
    }

    /// Takes the last one out. BPF has no instruction for `trailing_zeros`, hence a de Bruijn
    /// sequence.
    #[inline(always)]
    pub(super) fn pop<S: Set>(&mut self) -> Option<Way> {
        const SEQUENCE: u32 = 0x09af;
        const WAY_OF: u64 = {
            let (mut table, mut bit) = (0, 0);
            while bit < WAYS {
                table |= ((WAYS - bit) as u64) << (4 * (SEQUENCE << bit >> 12 & 15));
                bit += 1;
            }
            table
        };
        if self.0 == 0 {
            return None;
        }
        let lowest = self.0 & self.0.wrapping_neg();
        self.0 ^= lowest;
        let index = (lowest * SEQUENCE) >> 12 & 15;
        Some(Way::opaque::<S>((WAY_OF >> (4 * index) & 15) as u32))
    }
}

/// 1 if `a` is less than `b`, else 0. The compiler would make a branch of a comparison.
#[inline(always)]
pub(super) fn is_less<S: Set>(a: u32, b: u32) -> u16 {
    (S::opaque(u64::from(a).wrapping_sub(b.into())) >> 63) as u16
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conntrack::table::SharedSet;

    #[test]
    fn every_mask_gives_its_ways_from_the_last_to_the_first() {
        for mask in 0..1 << WAYS {
            let mut ways = Ways(mask);
            let expected = (1..=WAYS).rev().filter(|way| mask & 1 << (WAYS - way) != 0).map(Way);
            assert!(core::iter::from_fn(|| ways.pop::<SharedSet>()).eq(expected), "{mask:b}");
        }
    }
}
