//! Fills and reads the maps of network policies.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use aya::maps::lpm_trie::LpmTrie;
use shoal_datapath::abi::{CALLS_MAX, CallKey, EXCHANGE_WAYS, InterfaceKey, Port, RuleBytes, maps};

use super::Loaded;
use super::outcome::take;
use crate::testbed::policy::{Caches, Noted, Tables};
use crate::testbed::{Case, host};

/// The interface of the entries that only take up room.
const FILLER: InterfaceKey = InterfaceKey(0);

impl Loaded {
    pub(super) fn fill_policy(&mut self, old: &Tables, new: &Tables) -> Result<()> {
        if old.guards != new.guards {
            let mut map = self.hash(maps::GUARDS)?;
            old.guards.keys().try_for_each(|interface| map.remove(interface))?;
            new.guards.iter().try_for_each(|(interface, guard)| map.insert(interface, guard, 0))?;
        }
        if old.rules != new.rules {
            let map = self.ebpf.map_mut(maps::RULES).context(maps::RULES)?;
            let mut trie = LpmTrie::<_, RuleBytes, u64>::try_from(map)?;
            old.rules.keys().try_for_each(|key| trie.remove(&key.in_trie()))?;
            new.rules.iter().try_for_each(|(key, value)| trie.insert(&key.in_trie(), value, 0))?;
        }
        let seeds = (0..).zip(new.seeds).collect();
        self.fill_array(maps::POLICY_SEEDS, &BTreeMap::new(), &seeds)
    }

    /// Writes the counts and the caches that a watched case begins with, and returns the caches
    /// that the library leaves. Only those entries are cleared and read: all would take too long.
    pub(super) fn begin_policy(&mut self, case: &Case) -> Result<Option<Caches>> {
        let before = &case.world.policy;
        if !before.is_watched {
            return Ok(None);
        }
        let room = if before.is_full { CALLS_MAX - u32::try_from(before.calls.len())? } else { 0 };
        let filler = |nth| (CallKey { interface: FILLER, port: Port(nth), ..<_>::default() }, 1);
        self.fill_hash(maps::CALLS, before.calls.clone().into_iter().chain((0..room).map(filler)))?;
        self.fill_hash::<CallKey, u64>(maps::OTHER_CALLS, std::iter::empty())?;
        let after = host::caches(case);
        self.fill_array(maps::CLEARANCES, &after.clearances, &before.caches.clearances)?;
        let sets = whole_sets(&after).map(|index| (index, 0)).collect();
        self.fill_array(maps::EXCHANGES, &sets, &before.caches.exchanges)?;
        Ok(Some(after))
    }

    /// Reads and clears what a watched case has left.
    ///
    /// * `on_host` - the result of [`Self::begin_policy`].
    pub(super) fn take_policy(&mut self, case: &Case, on_host: &Caches) -> Result<Noted> {
        let caches = Caches {
            clearances: take(self.array(maps::CLEARANCES)?, on_host.clearances.keys().copied())?,
            exchanges: take(self.array(maps::EXCHANGES)?, whole_sets(on_host))?,
        };
        ensure!(caches == *on_host, "{caches:x?}, but the library leaves {on_host:x?}");
        let counts = [self.take_calls(maps::CALLS)?, self.take_calls(maps::OTHER_CALLS)?];
        Ok(case.world.policy.noted(&caches, counts))
    }

    fn take_calls(&mut self, name: &str) -> Result<BTreeMap<CallKey, u64>> {
        let mut map = self.hash::<CallKey, u64>(name)?;
        let mut calls: BTreeMap<_, _> = map.iter().collect::<Result<_, _>>()?;
        calls.keys().try_for_each(|key| map.remove(key))?;
        calls.retain(|key, _| key.interface != FILLER);
        Ok(calls)
    }
}

/// The indexes of all sets of `EXCHANGES` that have an entry.
fn whole_sets(caches: &Caches) -> impl Iterator<Item = u32> {
    let firsts = caches.exchanges.keys().map(|index| index - index % EXCHANGE_WAYS);
    firsts.flat_map(|first| first..first + EXCHANGE_WAYS)
}
