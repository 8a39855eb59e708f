//! The [flow table](shoal_datapath::conntrack::table) from user space: its size, its first use, and
//! the removal of flows while programs use it.

use std::os::fd::AsFd as _;
use std::path::Path;

use aya::maps::{Array, HashMap, IterableMap as _, MapData, MapInfo};
use shoal_datapath::abi::{
    FLOWS_PER_SET, Flow, FlowKey, FlowSet, FlowShape, OPEN_OVERFLOW_MIN, OVERFLOW_MIN, maps,
};
use shoal_datapath::conntrack::table::{Access, Place, SharedSet, Tick, is_weak};
use shoal_routing::meter::Fill;

use crate::bpf::sys::{self, MappedSets};
use crate::bpf_maps::maps::{failed, fd, io_failed, open, remove};
use crate::error::Error;

/// Bytes of the host's memory for each flow of the default capacity. The table then takes 0.15 %.
const MEMORY_PER_FLOW: u64 = 64 << 10;
/// Bounds of the default capacity.
const DEFAULT_CAPACITY: [u64; 2] = [1 << 16, 1 << 22];

/// The capacity, in flows, for this host.
pub(crate) fn default_capacity() -> u32 {
    capacity_for(nix::sys::sysinfo::sysinfo().map_or(0, |host| host.ram_total()))
}

/// * `memory` - in bytes.
fn capacity_for(memory: u64) -> u32 {
    let [least, most] = DEFAULT_CAPACITY;
    u32::try_from((memory / MEMORY_PER_FLOW).clamp(least, most)).expect("the bounds fit")
}

/// The number of entries of each of its maps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Sizes {
    pub(crate) sets: u32,
    /// Of the overflow map for open connections.
    pub(crate) open: u32,
    /// Of the one for all other flows.
    pub(crate) weak: u32,
}

impl Sizes {
    /// For `flows_max` or the default capacity, with the sets that are pinned in `dir` if any are.
    pub(crate) fn new(dir: Option<&Path>, flows_max: Option<u32>) -> Self {
        let pinned = dir.and_then(|dir| MapInfo::from_pin(dir.join(maps::FLOW_SETS)).ok());
        Self::of(flows_max.unwrap_or_else(default_capacity), pinned.map(|sets| sets.max_entries()))
    }

    fn of(capacity: u32, pinned_sets: Option<u32>) -> Self {
        let wanted = capacity.div_ceil(FLOWS_PER_SET).max(1);
        let sets = pinned_sets.unwrap_or(wanted);
        let open = usual_overflow(sets) + wanted.saturating_sub(sets) * FLOWS_PER_SET;
        Self { sets, open, weak: (capacity / 16).max(OVERFLOW_MIN) }
    }
}

/// Entries for the open connections that find their set full when the sets are at their capacity.
fn usual_overflow(sets: u32) -> u32 {
    (sets * FLOWS_PER_SET / 16).max(OPEN_OVERFLOW_MIN)
}

/// A node's flow table.
pub struct FlowTable {
    sets: Array<MapData, FlowSet>,
    shape: Array<MapData, FlowShape>,
    /// In the order of lookups. aya has one type for hash maps with and without LRU eviction.
    overflow: [(HashMap<MapData, FlowKey, Flow>, &'static str); 2],
    /// [`Sizes::open`].
    open_max: u32,
}

impl FlowTable {
    /// Opens the maps that are pinned in `dir`.
    ///
    /// # Errors
    /// One is missing or has another type.
    pub fn open(dir: &Path) -> Result<Self, Error> {
        let overflow = |name| Ok::<_, Error>((open(&dir.join(name), name)?, name));
        let open_map = MapInfo::from_pin(dir.join(maps::FLOWS)).map_err(failed(maps::FLOWS))?;
        Ok(Self {
            open_max: open_map.max_entries(),
            sets: open(&dir.join(maps::FLOW_SETS), maps::FLOW_SETS)?,
            shape: open(&dir.join(maps::FLOW_SHAPE), maps::FLOW_SHAPE)?,
            overflow: [overflow(maps::FLOWS)?, overflow(maps::FLOWS_UNCONFIRMED)?],
        })
    }

    /// The number of flows that it was made for.
    #[must_use]
    pub fn capacity(&self) -> u32 {
        let sets = self.sets.len();
        sets * FLOWS_PER_SET + self.open_max.saturating_sub(usual_overflow(sets))
    }

    /// Lets programs use the sets, unless they do already.
    pub(crate) fn enable(&mut self) -> Result<(), Error> {
        let sets = self.sets.len();
        if self.shape()?.sets == sets {
            return Ok(());
        }
        let shape = FlowShape { seeds: rand::random(), sets: 0, overflow_until: 0 };
        // In two steps, because a program may read a value that is half written.
        [shape, FlowShape { sets, ..shape }]
            .into_iter()
            .try_for_each(|shape| self.shape.set(0, &shape, 0).map_err(failed(maps::FLOW_SHAPE)))
    }

    /// Looks a flow up without renewing it.
    ///
    /// # Errors
    /// A map could not be read.
    pub fn get(&self, key: &FlowKey) -> Result<Option<Flow>, Error> {
        let shape = self.shape()?;
        let place = Place::of(key, &shape);
        if let Some(index) = place.set(&shape) {
            let set = &SharedSet::from(&self.sets.get(&index, 0).map_err(failed(maps::FLOW_SETS))?);
            let mut flow = Flow::default();
            if (Access { set, key, place, now: now() }).find(&mut flow).is_some() {
                return Ok(Some(flow));
            }
        }
        Ok(self.overflow.iter().find_map(|(map, _)| map.get(key, 0).ok()))
    }

    /// All flows of the sets, without those that overflowed.
    ///
    /// # Errors
    /// The table could not be mapped.
    pub fn flows_in_sets(&self) -> Result<Vec<(FlowKey, Flow)>, Error> {
        Ok(self.map_sets()?.iter().flat_map(SharedSet::flows).collect())
    }

    /// The number of flows that are confirmed and have not ended.
    pub(crate) fn open_flows(&self) -> Result<u64, Error> {
        let now = now();
        let in_sets: u64 = self.map_sets()?.iter().map(|set| set.open_flows(now) as u64).sum();
        Ok(in_sets + self.overflowed()?.used)
    }

    /// How full the overflow map of open connections is. While it is full, a connection whose set
    /// is full is refused.
    pub(crate) fn overflowed(&self) -> Result<Fill, Error> {
        let ((map, name), mut used) = (&self.overflow[0], 0);
        sys::walk_hash::<FlowKey, Flow>(map.map().fd().as_fd(), |keys, _| used += keys.len())
            .map_err(io_failed(name))?;
        Ok(Fill { used: used as u64, capacity: self.open_max.into() })
    }

    /// Removes the flows whose key is `unwanted`, and returns their number.
    pub(crate) fn remove(&mut self, unwanted: impl Fn(&FlowKey) -> bool) -> Result<usize, Error> {
        self.remove_flows(|key, _| unwanted(key))
    }

    /// The same for open connections only.
    pub(crate) fn remove_open(
        &mut self,
        unwanted: impl Fn(&FlowKey) -> bool,
    ) -> Result<usize, Error> {
        self.remove_flows(|key, flow| !is_weak(key, flow) && unwanted(key))
    }

    fn remove_flows(&mut self, unwanted: impl Fn(&FlowKey, &Flow) -> bool) -> Result<usize, Error> {
        let of_set = |set: &SharedSet| set.remove(|it| unwanted(&it.key, &it.flow));
        let mut removed = self.map_sets()?.iter().map(of_set).sum();
        for (map, name) in self.overflow.iter_mut().rev() {
            let mut found = Vec::new();
            sys::walk_hash::<FlowKey, Flow>(map.map().fd().as_fd(), |keys, flows| {
                let all = keys.iter().zip(flows);
                found.extend(all.filter(|(key, flow)| unwanted(key, flow)).map(|(key, _)| *key));
            })
            .map_err(io_failed(name))?;
            found.iter().try_for_each(|key| remove(map, key, name))?;
            removed += found.len();
        }
        Ok(removed)
    }

    /// Gives flows the ingress node that `node_of` names, and returns their number.
    pub(crate) fn move_flows(
        &mut self,
        node_of: impl Fn(&FlowKey, &Flow) -> Option<u16>,
    ) -> Result<usize, Error> {
        const ONLY_IF_THERE: u64 = 2;
        let mut moved = self.map_sets()?.iter().map(|set| set.move_flows(&node_of)).sum();
        for (map, name) in &mut self.overflow {
            let mut found = Vec::new();
            sys::walk_hash::<FlowKey, Flow>(map.map().fd().as_fd(), |keys, flows| {
                let all = keys.iter().zip(flows);
                found.extend(all.filter_map(|(key, flow)| {
                    Some((*key, Flow { node: node_of(key, flow)?, ..*flow }))
                }));
            })
            .map_err(io_failed(name))?;
            moved += found
                .iter()
                .filter(|(key, flow)| map.insert(key, flow, ONLY_IF_THERE).is_ok())
                .count();
        }
        Ok(moved)
    }

    /// Not kept: a mapping would count as the daemon's resident memory.
    fn map_sets(&self) -> Result<MappedSets, Error> {
        MappedSets::new(fd(&self.sets), self.sets.len()).map_err(io_failed(maps::FLOW_SETS))
    }

    fn shape(&self) -> Result<FlowShape, Error> {
        self.shape.get(&0, 0).map_err(failed(maps::FLOW_SHAPE))
    }
}

fn now() -> Tick {
    Tick::of(sys::uptime_ns())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_capacity_follows_the_memory_within_bounds() {
        let of_gib = |gib: u64| capacity_for(gib << 30);
        assert_eq!([0, 4, 8, 32].map(of_gib), [65_536, 65_536, 131_072, 524_288]);
        assert_eq!([256, 4_096].map(of_gib), [4_194_304; 2]);
    }

    #[test]
    fn the_overflow_map_holds_what_pinned_sets_lack() {
        assert_eq!(Sizes::of(1_200, None), Sizes { sets: 100, open: 16_384, weak: 8_192 });
        assert_eq!(Sizes::of(12_000, Some(100)).open, 16_384 + 10_800);
        assert_eq!(Sizes::of(1_200, Some(100_000)).open, 75_000);
    }
}
