//! The tables of network policies, for both runs of a case.
//!
//! Calls are counted on every overlay network. Only a case that [watches](Tables::is_watched) them
//! says what must come of that.

use std::collections::BTreeMap;

use shoal_datapath::abi::{CallKey, Guard, InterfaceKey, RuleKey};

/// A [`Guard::namespace`] that stands for the sockets of a case's [`Context`](super::Context).
pub const OWN_NAMESPACE: i32 = -1;

/// The content of the maps before a packet.
#[derive(Clone, Debug, Default)]
pub struct Tables {
    /// Whether the outcome says what was [`Noted`].
    pub is_watched: bool,
    /// The access lists of local interfaces.
    pub guards: BTreeMap<InterfaceKey, Guard>,
    /// The entries of access lists and port sets.
    pub rules: BTreeMap<RuleKey, u64>,
    /// By [`Seed`](shoal_datapath::abi::Seed).
    pub seeds: [u64; 2],
    /// What earlier packets have left.
    pub caches: Caches,
    /// The counts that the daemon has not collected yet.
    pub calls: BTreeMap<CallKey, u64>,
    /// Whether `CALLS` has no room beside those.
    pub is_full: bool,
}

/// The entries of `CLEARANCES` and `EXCHANGES` that are not zero.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Caches {
    /// By index.
    pub clearances: BTreeMap<u32, u64>,
    /// By index.
    pub exchanges: BTreeMap<u32, u64>,
}

/// What a packet has left in the maps. The cases for later packets show what a cache's entry means.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Noted {
    /// All of `CALLS`.
    pub calls: BTreeMap<CallKey, u64>,
    /// All of `OTHER_CALLS`.
    pub other_calls: BTreeMap<CallKey, u64>,
    /// Whether `CLEARANCES` has changed.
    pub is_cleared: bool,
    /// Whether `EXCHANGES` has changed.
    pub is_exchanged: bool,
}

impl Tables {
    /// Empty tables that are watched. Their seeds keep them apart from what other cases have left
    /// in the kernel's caches.
    pub fn watched() -> Self {
        let seeds = [0x9e37_79b9_7f4a_7c15, 0xc2b2_ae3d_27d4_eb4f];
        Self { is_watched: true, seeds, ..Self::default() }
    }

    /// What has become of these tables, given the caches and both maps of counts afterwards.
    pub(super) fn noted(&self, caches: &Caches, counts: [BTreeMap<CallKey, u64>; 2]) -> Noted {
        let [calls, other_calls] = counts;
        Noted {
            calls,
            other_calls,
            is_cleared: caches.clearances != self.caches.clearances,
            is_exchanged: caches.exchanges != self.caches.exchanges,
        }
    }
}
