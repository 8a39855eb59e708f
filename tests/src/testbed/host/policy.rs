//! The tables of network policies in collections.

use std::cell::RefCell;
use std::collections::BTreeMap;

use shoal_datapath::abi::{
    Address, CLEARANCES_MAX, CallKey, EXCHANGE_SETS, EXCHANGE_WAYS, Guard, InterfaceKey, Port,
    RuleKey, Seed,
};
use shoal_datapath::conntrack::call::Call;
use shoal_datapath::policy::{PolicyTables, clearance, rules};

use super::memory::Memory;
use crate::testbed::policy::{Caches, Noted, Tables};

/// What the programs write.
pub(super) struct Written {
    pub(super) caches: RefCell<Caches>,
    /// `CALLS` and `OTHER_CALLS`.
    counts: RefCell<[BTreeMap<CallKey, u64>; 2]>,
}

impl Written {
    pub(super) fn new(before: &Tables) -> Self {
        let counts = RefCell::new([before.calls.clone(), BTreeMap::new()]);
        Self { caches: RefCell::new(before.caches.clone()), counts }
    }

    pub(super) fn noted(self, before: &Tables) -> Option<Noted> {
        before.is_watched.then(|| before.noted(&self.caches.into_inner(), self.counts.into_inner()))
    }
}

impl PolicyTables for Memory<'_> {
    fn guard(&self, interface: InterfaceKey) -> Option<&Guard> {
        self.spend(1, 0);
        self.world.policy.guards.get(&interface)
    }

    fn rule(&self, key: &RuleKey) -> u64 {
        self.spend(0, 1);
        let matches = |entry: &RuleKey| {
            let differs = u128::from_be_bytes(entry.prefix) ^ u128::from_be_bytes(key.prefix);
            let common = RuleKey::new(key.set, key.prefix, differs.leading_zeros());
            entry.set == key.set && entry.bits <= common.bits.min(key.bits)
        };
        // Keys are ordered by their length first.
        self.world.policy.rules.iter().rfind(|(entry, _)| matches(entry)).map_or(0, |(_, it)| *it)
    }

    fn list_allows(&self, list: u64, address: &Address, port: Port) -> bool {
        rules::allows(self, list, address, port)
    }

    fn is_cleared(&self, call: Call) -> bool {
        clearance::is_cleared(self, call)
    }

    fn seed(&self, seed: Seed) -> u64 {
        self.spend(1, 0);
        self.world.policy.seeds[seed as usize]
    }

    fn clearance(&self, index: u32) -> u64 {
        self.spend(1, 0);
        self.policy.caches.borrow().clearances.get(&index).copied().unwrap_or(0)
    }

    fn note_clearance(&self, index: u32, entry: u64) {
        assert!(index < CLEARANCES_MAX);
        self.policy.caches.borrow_mut().clearances.insert(index, entry);
    }

    fn exchange(&self, index: u32) -> u64 {
        self.spend(1, 0);
        self.policy.caches.borrow().exchanges.get(&index).copied().unwrap_or(0)
    }

    fn note_exchange(&self, index: u32, entry: u64) {
        assert!(index < EXCHANGE_SETS * EXCHANGE_WAYS);
        self.policy.caches.borrow_mut().exchanges.insert(index, entry);
    }

    fn count_call(&self, key: CallKey) {
        let [calls, other_calls] = &mut *self.policy.counts.borrow_mut();
        let has_room = !self.world.policy.is_full || calls.contains_key(&key);
        let entry = if has_room { calls.entry(key) } else { other_calls.entry(key.summary()) };
        *entry.or_default() += 1;
    }
}
