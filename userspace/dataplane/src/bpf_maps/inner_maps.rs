//! Tables that take memory by need, as maps in an array of maps: arrays in pages, and hash maps
//! that are replaced by larger ones. No program is reloaded for that. The first inner map of most
//! is created at startup, so that a node's first service waits for no grace period.
//!
//! Each inner map is also pinned, as `NAME_INDEX`. Before Linux 6.8, asking the outer map for it
//! takes a grace period.

use std::collections::BTreeMap;
use std::fs;
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};

use aya::Pod;
use aya::maps::{Array, HashMap, IterableMap as _, Map, MapData, MapError, PerCpuArray};
use shoal_datapath::abi::{
    BACKENDS_PAGE, Backend, Counter, GROWING_MIN, PINS_ENTRIES, SERVICES_PAGE, TAG_ENTRIES,
    TagEntry, maps,
};

use crate::bpf::sys;
use crate::bpf_maps::maps::{failed, fd, io_failed, open, sum};
use crate::error::Error;

/// `BPF_F_NO_PREALLOC`.
const NO_PREALLOC: u32 = 1;

fn pin(dir: &Path, name: &str, index: u32) -> PathBuf {
    dir.join(format!("{name}_{index}"))
}

/// An array of maps, and its inner maps by index.
pub(super) struct Outer<M> {
    name: &'static str,
    dir: PathBuf,
    map: MapData,
    pub(super) inner: BTreeMap<u32, M>,
}

impl<M: TryFrom<Map, Error = MapError>> Outer<M> {
    pub(super) fn open(dir: &Path, name: &'static str) -> Result<Self, Error> {
        let map = MapData::from_pin(dir.join(name)).map_err(failed(name))?;
        let mut inner = BTreeMap::new();
        for index in 0..map.info().map_err(failed(name))?.max_entries() {
            if pin(dir, name, index).exists() {
                inner.insert(index, open(&pin(dir, name, index), name)?);
            }
        }
        Ok(Self { name, dir: dir.to_owned(), map, inner })
    }

    /// Gives programs the pinned maps: the last daemon may have been killed in [`Self::put`].
    pub(super) fn take_over(dir: &Path, name: &'static str) -> Result<Self, Error> {
        let outer = Self::open(dir, name)?;
        let pinned = outer.inner.keys().map(|index| MapData::from_pin(pin(dir, name, *index)));
        let pinned = pinned.collect::<Result<Vec<_>, _>>().map_err(failed(name))?;
        let all = outer.inner.keys().zip(&pinned).map(|(index, map)| (*index, map.fd().as_fd()));
        if !pinned.is_empty() {
            sys::put_inner_maps(outer.map.fd().as_fd(), &all.collect::<Vec<_>>())
                .map_err(io_failed(name))?;
        }
        Ok(outer)
    }

    /// An inner map that is never replaced, also if it was created through another handle.
    pub(super) fn find(&mut self, index: u32) -> Result<Option<&mut M>, Error> {
        let path = pin(&self.dir, self.name, index);
        if !self.inner.contains_key(&index) && path.exists() {
            self.inner.insert(index, open(&path, self.name)?);
        }
        Ok(self.inner.get_mut(&index))
    }

    /// Pins an inner map in place of any other, and gives it to programs.
    pub(super) fn put(&mut self, index: u32, map: &MapData) -> Result<(), Error> {
        let (name, new) = (self.name, self.dir.join(format!("{}_NEW", self.name)));
        // A daemon that was killed may have left one.
        let _ = fs::remove_file(&new);
        map.pin(&new).map_err(std::io::Error::other).map_err(io_failed(name))?;
        let opened = open(&new, name)?;
        fs::rename(new, pin(&self.dir, name, index)).map_err(io_failed(name))?;
        sys::put_inner_maps(self.map.fd().as_fd(), &[(index, map.fd().as_fd())])
            .map_err(io_failed(name))?;
        self.inner.insert(index, opened);
        Ok(())
    }
}

/// `BACKENDS`.
pub(crate) struct Backends(Outer<Array<MapData, Backend>>);

impl Backends {
    /// Opens them only to read.
    pub(crate) fn open(dir: &Path) -> Result<Self, Error> {
        Outer::open(dir, maps::BACKENDS).map(Self)
    }

    pub(crate) fn take_over(dir: &Path) -> Result<Self, Error> {
        let mut backends = Self(Outer::take_over(dir, maps::BACKENDS)?);
        backends.page(0)?;
        Ok(backends)
    }

    pub(crate) fn put(&mut self, number: u32, backend: Backend) -> Result<(), Error> {
        let page = self.page(number / BACKENDS_PAGE)?;
        page.set(number % BACKENDS_PAGE, &backend, 0).map_err(failed(maps::BACKENDS))
    }

    /// A page, which is created if need be.
    fn page(&mut self, index: u32) -> Result<&mut Array<MapData, Backend>, Error> {
        if !self.0.inner.contains_key(&index) {
            let page = Array::<_, Backend>::create(BACKENDS_PAGE, 0);
            self.0.put(index, page.map_err(failed(maps::BACKENDS))?.map())?;
        }
        Ok(self.0.inner.get_mut(&index).expect("it was just created"))
    }

    /// Those that are in use, with numbers below `end`.
    pub(crate) fn read(&self, end: u32) -> Result<BTreeMap<u32, Backend>, Error> {
        let mut all = BTreeMap::new();
        for (index, page) in self.0.inner.range(..end.div_ceil(BACKENDS_PAGE)) {
            let first = index * BACKENDS_PAGE;
            let used = sys::read_used(fd(page), BACKENDS_PAGE.min(end - first))
                .map_err(io_failed(maps::BACKENDS))?;
            all.extend(used.into_iter().map(|(at, backend)| (first + at, backend)));
        }
        Ok(all)
    }
}

/// `PINS`. A node without a ring needs none.
pub(crate) struct SearchPins(Outer<Array<MapData, u64>>);

impl SearchPins {
    /// Opens them only to read.
    pub(crate) fn open(dir: &Path) -> Result<Self, Error> {
        Outer::open(dir, maps::PINS).map(Self)
    }

    pub(crate) fn take_over(dir: &Path) -> Result<Self, Error> {
        Outer::take_over(dir, maps::PINS).map(Self)
    }

    /// Creates the table, unless it exists.
    pub(crate) fn provide(&mut self) -> Result<(), Error> {
        if !self.0.inner.is_empty() {
            return Ok(());
        }
        let table = Array::<_, u64>::create(PINS_ENTRIES, 0);
        self.0.put(0, table.map_err(failed(maps::PINS))?.map())
    }

    pub(crate) fn entry(&self, index: u32) -> Option<u64> {
        self.0.inner.get(&0)?.get(&index, 0).ok()
    }
}

/// Creates the table in `TAGS`, unless it exists.
pub(crate) fn provide_tags(dir: &Path) -> Result<(), Error> {
    let mut tags = Outer::<Array<MapData, TagEntry>>::take_over(dir, maps::TAGS)?;
    if !tags.inner.is_empty() {
        return Ok(());
    }
    tags.put(0, Array::<_, TagEntry>::create(TAG_ENTRIES, 0).map_err(failed(maps::TAGS))?.map())
}

/// `SERVICES`.
pub(crate) struct ServiceCounters(Outer<PerCpuArray<MapData, Counter>>);

impl ServiceCounters {
    pub(crate) fn take_over(dir: &Path) -> Result<Self, Error> {
        let mut counters = Self(Outer::take_over(dir, maps::SERVICES)?);
        counters.provide(0)?;
        Ok(counters)
    }

    /// Gives a service its counter, unless it has one.
    pub(crate) fn provide(&mut self, service: u16) -> Result<(), Error> {
        let index = u32::from(service) / SERVICES_PAGE;
        if self.0.inner.contains_key(&index) {
            return Ok(());
        }
        let page = PerCpuArray::<_, Counter>::create(SERVICES_PAGE, 0);
        self.0.put(index, page.map_err(failed(maps::SERVICES))?.map())
    }
}

/// Reads `SERVICES`, whose pages are never replaced.
pub(crate) struct ServiceReader(Outer<PerCpuArray<MapData, Counter>>);

impl ServiceReader {
    pub(crate) fn open(dir: &Path) -> Result<Self, Error> {
        Outer::open(dir, maps::SERVICES).map(Self)
    }

    /// Packets and bytes that clients sent to a service through this node.
    pub(crate) fn read(&mut self, service: u16) -> Result<(u64, u64), Error> {
        let (index, at) = (u32::from(service) / SERVICES_PAGE, u32::from(service) % SERVICES_PAGE);
        self.0.find(index)?.map_or(Ok((0, 0)), |page| sum(page, at, maps::SERVICES))
    }
}

/// A hash map that programs fill, and that is created when they first need it.
pub(crate) struct LazyHash<K: Pod, V: Pod>(Outer<HashMap<MapData, K, V>>);

impl<K: Pod, V: Pod> LazyHash<K, V> {
    pub(crate) fn take_over(dir: &Path, name: &'static str) -> Result<Self, Error> {
        Outer::take_over(dir, name).map(Self)
    }

    pub(crate) fn provide(&mut self, capacity: u32) -> Result<(), Error> {
        if !self.0.inner.is_empty() {
            return Ok(());
        }
        let map = HashMap::<_, K, V>::create(capacity, NO_PREALLOC).map_err(failed(self.0.name))?;
        self.0.put(0, map.map())
    }

    /// Another handle to it, if it exists.
    pub(crate) fn reopen(&self) -> Option<HashMap<MapData, K, V>> {
        Self::open_inner(&self.0.dir, self.0.name).ok()?
    }

    /// A handle to the one that is pinned in `dir`, if it exists.
    pub(crate) fn open_inner(
        dir: &Path,
        name: &'static str,
    ) -> Result<Option<HashMap<MapData, K, V>>, Error> {
        let path = pin(dir, name, 0);
        path.exists().then(|| open(&path, name)).transpose()
    }
}

/// A hash map that grows. The kernel allocates 16 bytes for each entry that a map could hold.
pub(crate) struct GrowingHash<K: Pod, V: Pod>(Outer<HashMap<MapData, K, V>>);

impl<K: Pod + Default, V: Pod + Default> GrowingHash<K, V> {
    pub(crate) fn take_over(dir: &Path, name: &'static str) -> Result<Self, Error> {
        let mut hash = Self(Outer::take_over(dir, name)?);
        if hash.0.inner.is_empty() {
            hash.replace(Vec::new())?;
        }
        Ok(hash)
    }

    pub(crate) fn get(&self, key: &K) -> Option<V> {
        self.0.inner.get(&0)?.get(key, 0).ok()
    }

    pub(crate) fn entries(&self) -> Result<Vec<(K, V)>, Error> {
        let mut all = Vec::new();
        if let Some(map) = self.0.inner.get(&0) {
            sys::walk_hash::<K, V>(map.map().fd().as_fd(), |keys, values| {
                all.extend(keys.iter().copied().zip(values.iter().copied()));
            })
            .map_err(io_failed(self.0.name))?;
        }
        Ok(all)
    }

    pub(crate) fn insert(&mut self, key: K, value: V) -> Result<(), Error> {
        match self.0.inner.get_mut(&0).map(|map| map.insert(&key, &value, 0)) {
            None => {}
            Some(Err(MapError::SyscallError(it)))
                if it.io_error.raw_os_error() == Some(libc::E2BIG) => {}
            Some(result) => return result.map_err(failed(self.0.name)),
        }
        let mut entries = self.entries()?;
        entries.push((key, value));
        self.replace(entries)
    }

    /// Gives programs a new map of these entries, with four times their capacity.
    fn replace(&mut self, entries: Vec<(K, V)>) -> Result<(), Error> {
        let failed = failed(self.0.name);
        let capacity = u32::try_from(4 * entries.len()).unwrap_or(u32::MAX).max(GROWING_MIN);
        let mut larger = HashMap::<_, K, V>::create(capacity, NO_PREALLOC).map_err(&failed)?;
        for (key, value) in entries {
            larger.insert(&key, &value, 0).map_err(&failed)?;
        }
        self.0.put(0, larger.map())
    }

    pub(crate) fn remove(&mut self, key: &K) -> Result<(), Error> {
        let Outer { name, inner, .. } = &mut self.0;
        inner.get_mut(&0).map_or(Ok(()), |map| crate::bpf_maps::maps::remove(map, key, name))
    }
}
