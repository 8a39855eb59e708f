//! The tables of network policies.

use crate::{
    abi::{Address, CallKey, Guard, InterfaceKey, Port, RuleKey, Seed},
    conntrack::ConntrackTables,
    conntrack::call::Call,
};

/// The rules, the caches in front of them, and the counts of calls.
pub trait PolicyTables: ConntrackTables {
    /// The access lists of a local interface.
    fn guard(&self, interface: InterfaceKey) -> Option<&Guard>;

    /// The value of the longest prefix in `RULES` that matches, or 0.
    fn rule(&self, key: &RuleKey) -> u64;

    /// [`allows`](super::rules::allows) in these tables: the kernel has it as a function of its
    /// own.
    fn list_allows(&self, list: u64, address: &Address, port: Port) -> bool;

    /// [`is_cleared`](super::clearance::is_cleared) in these tables: the kernel has it as a
    /// function of its own.
    fn is_cleared(&self, call: Call) -> bool;

    /// An entry of `POLICY_SEEDS`.
    fn seed(&self, seed: Seed) -> u64;

    /// An entry of `CLEARANCES`.
    fn clearance(&self, index: u32) -> u64;

    /// Writes that entry.
    fn note_clearance(&self, index: u32, entry: u64);

    /// An entry of `EXCHANGES`.
    fn exchange(&self, index: u32) -> u64;

    /// Writes that entry.
    fn note_exchange(&self, index: u32, entry: u64);

    /// Adds one to a count in `CALLS`, or to that of its [summary](CallKey::summary) if that map is
    /// full.
    fn count_call(&self, key: CallKey);
}
