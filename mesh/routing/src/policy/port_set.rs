//! Sets of protocols and ports, and the prefixes by which a trie holds them.

use std::collections::BTreeSet;
use std::ops::Range;

use shoal_api::policy::Ports;
use shoal_datapath::abi::Port;

/// Ranges of [`Port`] numbers, in rising order. They neither overlap nor touch, so equal sets are
/// equal values.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct PortSet(Vec<Range<u32>>);

impl PortSet {
    /// All ports that any of these has.
    pub(super) fn union(all: impl IntoIterator<Item = Ports>) -> Self {
        let mut ranges = Vec::from_iter(all.into_iter().map(range_of));
        ranges.sort_by_key(|range| range.start);
        Self::of_sorted(ranges)
    }

    /// The ports that pass a test, whose result may change only at the ends of `steps`.
    pub(super) fn filtered(
        steps: impl IntoIterator<Item = Ports>,
        passes: impl Fn(u32) -> bool,
    ) -> Self {
        let ranges = steps.into_iter().chain([Ports::All]).map(range_of);
        let ends = Vec::from_iter(BTreeSet::from_iter(ranges.flat_map(|it| [it.start, it.end])));
        let pieces = ends.array_windows().map(|[start, end]| *start..*end);
        Self::of_sorted(pieces.filter(|piece| passes(piece.start)))
    }

    fn of_sorted(ranges: impl IntoIterator<Item = Range<u32>>) -> Self {
        let mut merged: Vec<Range<u32>> = Vec::new();
        for range in ranges {
            match merged.last_mut() {
                Some(last) if range.start <= last.end => last.end = last.end.max(range.end),
                _ => merged.push(range),
            }
        }
        Self(merged)
    }

    /// The fewest prefixes that cover it, each with its length in bits.
    pub(super) fn prefixes(&self) -> Vec<(Port, u32)> {
        let mut prefixes = Vec::new();
        for Range { mut start, end } in self.0.iter().cloned() {
            while start < end {
                let free_bits = start.trailing_zeros().min((end - start).ilog2());
                prefixes.push((Port(start), Port::BITS - free_bits));
                start += 1 << free_bits;
            }
        }
        prefixes
    }
}

fn range_of(ports: Ports) -> Range<u32> {
    *ports.numbers().start()..ports.numbers().end() + 1
}
