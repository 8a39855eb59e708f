//! The rings of one size: an array of maps, in which each ring is a map of one value.

use std::collections::BTreeMap;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;
use std::sync::Arc;

use aya::Ebpf;
use aya::maps::{Array, ArrayOfMaps, MapData, MapError};
use shoal_datapath::abi::{Ring, Slot};

use crate::error::Error;
use crate::maps::{failed, fd, io_failed, take};
use crate::sys;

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
    /// Takes the map out of the object, whose pins are in the directory `pins`.
    pub(crate) fn take(ebpf: &mut Ebpf, pins: &Path, name: &'static str) -> Result<Self, Error> {
        let inner = take(ebpf, name)?;
        let data = MapData::from_pin(pins.join(name)).map_err(failed(name))?;
        Ok(Self { name, inner, data })
    }

    /// Those that there are of these services.
    pub(crate) fn read(&self, services: &[u16]) -> Result<BTreeMap<u16, Arc<Vec<Slot>>>, Error> {
        let mut rings = BTreeMap::new();
        for (service, ring) in self.find(services)? {
            rings.insert(service, Arc::new(slots(&ring).map_err(io_failed(self.name))?));
        }
        Ok(rings)
    }

    /// The inner maps that there are of these services.
    fn find(&self, services: &[u16]) -> Result<Vec<(u16, Inner<SIZE>)>, Error> {
        let find = |services: &[u16]| -> Result<Vec<_>, Error> {
            let mut found = Vec::new();
            for service in services {
                match self.inner.get(&u32::from(*service), 0) {
                    Ok(ring) => found.push((*service, ring)),
                    Err(MapError::KeyNotFound) => {}
                    Err(error) => return Err(failed(self.name)(error)),
                }
            }
            Ok(found)
        };
        let mut parts = services.chunks(services.len().div_ceil(AT_A_TIME).max(1));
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
    pub(crate) fn put(&mut self, rings: &[(u16, &[Slot])]) -> Result<(), Error> {
        for rings in rings.chunks(AT_ONCE) {
            let mut filled = Vec::with_capacity(rings.len());
            for (service, slots) in rings {
                filled.push((u32::from(*service), self.filled(slots)?));
            }
            let inner: Vec<(u32, BorrowedFd<'_>)> =
                filled.iter().map(|(service, inner)| (*service, fd(inner))).collect();
            sys::put_inner_maps(self.data.fd().as_fd(), &inner).map_err(io_failed(self.name))?;
        }
        Ok(())
    }

    /// Frees the rings that these services have here.
    pub(crate) fn drop(&mut self, services: &[u16]) -> Result<(), Error> {
        // Linux before 6.8 takes a grace period also to free what is not there.
        for (service, _) in self.find(services)? {
            sys::delete_inner_map(self.data.fd().as_fd(), service.into())
                .map_err(io_failed(self.name))?;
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
