//! Fills the tables that are maps in maps, as the daemon does by need.

use anyhow::{Context as _, Result};
use aya::maps::{Array, ArrayOfMaps, HashMap, IterableMap as _, Map, MapData, PerCpuArray};
use shoal_datapath::abi::{
    BACKENDS_PAGE, Backend, Counter, Counters, GROWING_MIN, PINS_ENTRIES, PINS_MAX, SERVICES_PAGE,
    maps,
};
use shoal_datapath::lb::deny_bitmap::{DENY_ROWS, DenyRow};

use super::Loaded;
use super::fill::replace_entries;
use crate::testbed::world::World;

impl Loaded {
    pub(super) fn fill_inner(&mut self, old: &World, world: &World) -> Result<()> {
        for number in old.backends.keys().chain(world.backends.keys()) {
            let create = || reopened(Array::<_, Backend>::create(BACKENDS_PAGE, 0)?.map());
            let page = self.inner(maps::BACKENDS, number / BACKENDS_PAGE, create)?;
            let backend = world.backends.get(number).copied().unwrap_or_default();
            Array::<_, Backend>::try_from(page)?.set(number % BACKENDS_PAGE, &backend, 0)?;
        }
        self.fill_inner_hash(maps::PEERS, world.peers.clone().into_iter())?;
        self.fill_inner_hash(maps::PUBLISHED, world.published.clone().into_iter())?;
        self.fill_bypass(world)?;
        self.fill_external(&old.external, &world.external)?;
        let mut pins = self.pins()?;
        let deferred = world.searches.deferred.iter().map(|(index, it)| (PINS_MAX + index, *it));
        for (index, entry) in deferred.chain(world.searches.pins.clone()) {
            pins.set(index, &entry, 0)?;
        }
        // Once it is there, it stays for later cases.
        let has_bitmap = world.has_deny_bitmap || self.inner.contains_key(&(maps::DENY_BITMAP, 0));
        if has_bitmap && !world.denied.is_empty() && world.denied != self.in_bitmap {
            let create = || reopened(Array::<_, DenyRow>::create(DENY_ROWS, 0)?.map());
            let mut bitmap =
                Array::<_, DenyRow>::try_from(self.inner(maps::DENY_BITMAP, 0, create)?)?;
            (0..).zip(&world.deny_bitmap()).try_for_each(|(at, row)| bitmap.set(at, row, 0))?;
            self.in_bitmap.clone_from(&world.denied);
        }
        Ok(())
    }

    /// The table in `PINS`. Whoever reads a case's outcome clears its entries.
    pub(super) fn pins(&mut self) -> Result<Array<&mut MapData, u64>> {
        let create = || reopened(Array::<_, u64>::create(PINS_ENTRIES, 0)?.map());
        Ok(self.inner(maps::PINS, 0, create)?.try_into()?)
    }

    /// The page of `SERVICES` that has a service's counter, and its index there.
    pub(super) fn service_counter(
        &mut self,
        service: u32,
    ) -> Result<(PerCpuArray<&mut MapData, Counter>, u32)> {
        let create = || reopened(PerCpuArray::<_, Counter>::create(SERVICES_PAGE, 0)?.map());
        let page = self.inner(maps::SERVICES, service / SERVICES_PAGE, create)?;
        Ok((page.try_into()?, service % SERVICES_PAGE))
    }

    pub(super) fn counters(&mut self) -> Result<PerCpuArray<&mut MapData, Counters>> {
        Ok(self.ebpf.map_mut(maps::COUNTERS).context(maps::COUNTERS)?.try_into()?)
    }

    pub(super) fn fill_inner_hash<K: aya::Pod, V: aya::Pod>(
        &mut self,
        name: &'static str,
        entries: impl Iterator<Item = (K, V)>,
    ) -> Result<()> {
        const NO_PREALLOC: u32 = 1;
        // Not the declared size, as after it has grown.
        let create = || reopened(HashMap::<_, K, V>::create(GROWING_MIN / 4, NO_PREALLOC)?.map());
        replace_entries(self.inner(name, 0, create)?.try_into()?, entries)
    }

    pub(super) fn inner(
        &mut self,
        name: &'static str,
        index: u32,
        create: impl FnOnce() -> Result<MapData>,
    ) -> Result<&mut Map> {
        if !self.inner.contains_key(&(name, index)) {
            let (map, outer) = (create()?, self.ebpf.map_mut(name).context(name)?);
            ArrayOfMaps::<_, MapData>::try_from(outer)?.set(index, &map, 0)?;
            self.inner.insert((name, index), Map::from_map_data(map)?);
        }
        self.inner.get_mut(&(name, index)).context(name)
    }
}

/// The same map without its type.
pub(super) fn reopened(map: &MapData) -> Result<MapData> {
    Ok(MapData::from_id(map.info()?.id())?)
}
