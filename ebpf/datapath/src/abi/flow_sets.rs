//! Memory layout of the [flow table](crate::conntrack::table).

use super::flows::{Flow, FlowKey};

/// Entries of a set. With the header, a set has 16 cache lines.
pub const WAYS: u32 = 15;

/// One cache line of a set.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FlowEntry {
    /// The value.
    pub flow: Flow,
    /// The key.
    pub key: FlowKey,
}

/// Value of `FLOW_SETS`.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FlowSet {
    /// The tick until which flows of this set may be in the overflow maps, or under an alternate
    /// port.
    pub overflow_until: u32,
    /// For each entry, from the top: the tick of its expiry in 19 bits, its class in 2, and 11 bits
    /// of its key's hash. Zero if it is free.
    pub headers: [u32; WAYS as usize],
    /// The entries.
    pub entries: [FlowEntry; WAYS as usize],
}

/// Value of `FLOW_SHAPE`: how keys map to sets.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FlowShape {
    /// The hash's key: two random numbers for each word of a [`FlowKey`].
    pub seeds: [[u64; 2]; 5],
    /// The number of sets. Zero while programs of a release without sets may run: all flows are in
    /// the overflow maps then, which those programs know.
    pub sets: u32,
    /// As [`FlowSet::overflow_until`], for all sets: flows that were inherited in an upgrade.
    pub overflow_until: u32,
}
