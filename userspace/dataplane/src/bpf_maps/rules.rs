//! `RULES`, the seed that invalidates what the kernel has concluded from it, and the counts of
//! calls.

use std::collections::BTreeMap;
use std::os::fd::AsFd as _;
use std::path::Path;

use aya::maps::{Array, HashMap, IterableMap as _, LpmTrie, MapData};
use shoal_datapath::abi::{CallKey, RuleBytes, RuleKey, Seed, maps};
use shoal_routing::policy::Guards;

use crate::bpf::sys;
use crate::bpf_maps::maps::{failed, gone, io_failed, open_in};
use crate::error::Error;

pub(crate) struct RuleTable {
    trie: LpmTrie<MapData, RuleBytes, u64>,
    /// A copy of the trie, once that has been read.
    held: Option<BTreeMap<RuleKey, u64>>,
    seeds: Array<MapData, u64>,
    calls: [(HashMap<MapData, CallKey, u64>, &'static str); 2],
}

impl RuleTable {
    pub(crate) fn open(pins: &Path) -> Result<Self, Error> {
        let calls = |name| open_in(pins, name).map(|map| (map, name));
        let mut table = Self {
            trie: open_in(pins, maps::RULES)?,
            held: None,
            seeds: open_in(pins, maps::POLICY_SEEDS)?,
            calls: [calls(maps::CALLS)?, calls(maps::OTHER_CALLS)?],
        };
        if table.seeds.get(&(Seed::Exchanges as u32), 0).map_err(failed(maps::POLICY_SEEDS))? == 0 {
            table.draw(Seed::Exchanges)?;
        }
        // The last daemon may have been killed between a change of the rules and this.
        table.draw(Seed::Clearances)?;
        Ok(table)
    }

    /// Replaces a seed by a random number.
    pub(crate) fn draw(&mut self, seed: Seed) -> Result<(), Error> {
        let number: u64 = rand::random();
        self.seeds.set(seed as u32, &number, 0).map_err(failed(maps::POLICY_SEEDS))
    }

    /// Writes the entries that are missing or differ, and returns their number.
    ///
    /// Port sets come before the lists that name them. Within a list, longer prefixes come first,
    /// so a caller has its own ports before those of all callers shrink.
    pub(crate) fn add(&mut self, guards: &Guards) -> Result<usize, Error> {
        let held = read(&self.trie, &mut self.held)?;
        let port_sets = guards.port_sets.iter().map(|key| (key, &Guards::MEMBER));
        let mut written = 0;
        for (key, value) in port_sets.chain(guards.lists.iter().rev()) {
            if held.get(key) != Some(value) {
                self.trie.insert(&key.in_trie(), value, 0).map_err(failed(maps::RULES))?;
                held.insert(*key, *value);
                written += 1;
            }
        }
        Ok(written)
    }

    /// Removes all other entries, those of lists first, and returns their number.
    pub(crate) fn retain(&mut self, guards: &Guards) -> Result<usize, Error> {
        let held = read(&self.trie, &mut self.held)?;
        let is_wanted = |key| guards.lists.contains_key(key) || guards.port_sets.contains(key);
        let unwanted = held.iter().filter(|(key, _)| !is_wanted(*key));
        let mut unwanted = Vec::from_iter(unwanted.map(|(key, it)| (*it == Guards::MEMBER, *key)));
        unwanted.sort();
        for (_, key) in &unwanted {
            gone(self.trie.remove(&key.in_trie()), maps::RULES)?;
            held.remove(key);
        }
        Ok(unwanted.len())
    }

    /// Empties the maps of calls, and returns what they held.
    pub(crate) fn take_calls(&mut self) -> Result<Vec<(CallKey, u64)>, Error> {
        let mut counts = Vec::new();
        // On an idle node, this first test saves the buffers of a walk.
        for (map, name) in self.calls.iter().filter(|(map, _)| map.keys().next().is_some()) {
            let take = |keys: &[CallKey], values: &[u64]| {
                counts.extend(keys.iter().copied().zip(values.iter().copied()));
            };
            sys::drain_hash(map.map().fd().as_fd(), take).map_err(io_failed(name))?;
        }
        Ok(counts)
    }
}

fn read<'h>(
    trie: &LpmTrie<MapData, RuleBytes, u64>,
    held: &'h mut Option<BTreeMap<RuleKey, u64>>,
) -> Result<&'h mut BTreeMap<RuleKey, u64>, Error> {
    if let Some(held) = held {
        return Ok(held);
    }
    let entries = trie.iter().map(|it| it.map(|(key, value)| (RuleKey::from_trie(&key), value)));
    Ok(held.insert(entries.collect::<Result<_, _>>().map_err(failed(maps::RULES))?))
}
