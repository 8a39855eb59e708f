//! The rings of one size: an array of maps, in which each ring is a map of one value.

use std::collections::BTreeMap;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;
use std::sync::Arc;

use aya::maps::{Array, ArrayOfMaps, MapData, MapError};
use shoal_datapath::abi::{Ring, Slot};

use crate::bpf::sys;
use crate::bpf_maps::maps::{failed, fd, io_failed, open};
use crate::error::Error;

/// Rings that are made before they are put in place together: 30 MiB of big ones.
const AT_ONCE: usize = 256;
/// Rings that are looked for at a time. Linux before 6.8 waits after each look until all programs
/// that run have ended, some 10 ms, and no longer after several at a time.
const AT_A_TIME: usize = 64;

/// One ring.
type Inner<const SIZE: usize> = Array<MapData, Ring<SIZE>>;

/// Services' rings of `SIZE` slots.
pub(crate) struct Rings<const SIZE: usize> {
    name: &'static str,
    inner: ArrayOfMaps<MapData, Inner<SIZE>>,
    /// The same map: aya's type has no way to free an element.
    data: MapData,
}

impl<const SIZE: usize> Rings<SIZE> {
    /// Opens the map that is pinned in the directory `pins`.
    pub(crate) fn open(pins: &Path, name: &'static str) -> Result<Self, Error> {
        let data = MapData::from_pin(pins.join(name)).map_err(failed(name))?;
        Ok(Self { name, inner: open(&pins.join(name), name)?, data })
    }

    /// Those that there are under these keys, as they were written.
    pub(crate) fn read(&self, keys: &[u32]) -> Result<BTreeMap<u32, Arc<Vec<Slot>>>, Error> {
        let mut rings = BTreeMap::new();
        for (key, ring) in self.find(keys)? {
            let slots = slots(&ring).map_err(io_failed(self.name))?;
            rings.insert(key, Arc::new(slots.iter().map(|it| it.without(Slot::PINNED)).collect()));
        }
        Ok(rings)
    }

    /// The inner maps that there are under these keys.
    fn find(&self, keys: &[u32]) -> Result<Vec<(u32, Inner<SIZE>)>, Error> {
        let find = |keys: &[u32]| -> Result<Vec<_>, Error> {
            let mut found = Vec::new();
            for key in keys {
                match self.inner.get(key, 0) {
                    Ok(ring) => found.push((*key, ring)),
                    Err(MapError::KeyNotFound | MapError::OutOfBounds { .. }) => {}
                    Err(error) => return Err(failed(self.name)(error)),
                }
            }
            Ok(found)
        };
        let mut parts = keys.chunks(keys.len().div_ceil(AT_A_TIME).max(1));
        let first = parts.next().unwrap_or_default();
        std::thread::scope(|scope| {
            let others: Vec<_> = parts.map(|part| scope.spawn(move || find(part))).collect();
            let mut found = find(first)?;
            for other in others {
                found
                    .extend(other.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?);
            }
            Ok(found)
        })
    }

    /// Fills a new inner map for each ring, then puts them in place.
    pub(crate) fn put(&mut self, rings: &[(u32, &[Slot])]) -> Result<(), Error> {
        for rings in rings.chunks(AT_ONCE) {
            let mut filled = Vec::with_capacity(rings.len());
            for (key, slots) in rings {
                filled.push((*key, self.filled(slots)?));
            }
            let inner: Vec<(u32, BorrowedFd<'_>)> =
                filled.iter().map(|(key, inner)| (*key, fd(inner))).collect();
            sys::put_inner_maps(self.data.fd().as_fd(), &inner).map_err(io_failed(self.name))?;
        }
        Ok(())
    }

    /// Frees the rings that are here under these keys.
    pub(crate) fn drop(&mut self, keys: &[u32]) -> Result<(), Error> {
        // Linux before 6.8 takes a grace period also to free what is not there.
        for (key, _) in self.find(keys)? {
            sys::delete_inner_map(self.data.fd().as_fd(), key).map_err(io_failed(self.name))?;
        }
        Ok(())
    }

    fn filled(&self, slots: &[Slot]) -> Result<Inner<SIZE>, Error> {
        assert_eq!(slots.len(), SIZE, "plans have rings of the two sizes alone");
        let inner: Inner<SIZE> = Array::create(1, 0).map_err(failed(self.name))?;
        let value = [slots, &[Slot::default()]].concat();
        sys::put_ring(fd(&inner), &value).map_err(io_failed(self.name))?;
        Ok(inner)
    }
}

/// A ring's slots.
pub(crate) fn slots<const SIZE: usize>(ring: &Inner<SIZE>) -> std::io::Result<Vec<Slot>> {
    let mut slots = sys::read_ring(fd(ring), SIZE + 1)?;
    slots.truncate(SIZE);
    Ok(slots)
}
