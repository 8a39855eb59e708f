//! Single maps: taken out of an object or opened by their pin, read and written, with errors that
//! name them.

use std::os::fd::{AsFd as _, BorrowedFd};
use std::path::Path;

use aya::Ebpf;
use aya::maps::{Array, HashMap, IterableMap as _, Map, MapData, MapError, PerCpuArray};
use shoal_datapath::abi::{Counter, Counters, maps};

use crate::error::Error;

/// Takes a map out of the object, as what it should be.
pub(crate) fn take<T>(ebpf: &mut Ebpf, name: &'static str) -> Result<T, Error>
where
    T: TryFrom<Map, Error = MapError>,
{
    let map = ebpf.take_map(name).ok_or(Error::Object { what: "map", name })?;
    T::try_from(map).map_err(failed(name))
}

/// Opens a map that is pinned under its name in `dir`.
pub(crate) fn open_in<T>(dir: &Path, name: &'static str) -> Result<T, Error>
where
    T: TryFrom<Map, Error = MapError>,
{
    open(&dir.join(name), name)
}

/// Opens a pinned map.
pub(crate) fn open<T>(pin: &Path, name: &'static str) -> Result<T, Error>
where
    T: TryFrom<Map, Error = MapError>,
{
    let map = MapData::from_pin(pin).and_then(Map::from_map_data).map_err(failed(name))?;
    T::try_from(map).map_err(failed(name))
}

/// For `map_err`: which map it was.
pub(crate) fn failed(map: &'static str) -> impl Fn(MapError) -> Error {
    move |cause| Error::Map { map, cause }
}

pub(crate) fn io_failed(map: &'static str) -> impl Fn(std::io::Error) -> Error {
    move |cause| Error::Map { map, cause: MapError::IoError(cause) }
}

/// A counter over all CPUs.
pub(crate) fn sum(
    map: &PerCpuArray<MapData, Counter>,
    index: u32,
    name: &'static str,
) -> Result<(u64, u64), Error> {
    let values = map.get(&index, 0).map_err(failed(name))?;
    let add = |(packets, bytes): (u64, u64), counter: &Counter| {
        (packets + counter.packets, bytes + counter.bytes)
    };
    Ok(values.iter().fold((0, 0), add))
}

/// The counters of all reasons, over all CPUs.
pub(crate) fn by_reason(map: &PerCpuArray<MapData, Counters>) -> Result<Counters, Error> {
    let mut sums = [Counter::default(); _];
    for of_cpu in map.get(&0, 0).map_err(failed(maps::COUNTERS))?.iter() {
        for (sum, counter) in sums.iter_mut().zip(of_cpu) {
            sum.packets += counter.packets;
            sum.bytes += counter.bytes;
        }
    }
    Ok(sums)
}

/// Removes a key; that it is gone already is no error.
pub(crate) fn remove<K: aya::Pod, V: aya::Pod>(
    map: &mut HashMap<MapData, K, V>,
    key: &K,
    name: &'static str,
) -> Result<(), Error> {
    gone(map.remove(key), name)
}

pub(crate) fn gone(removed: Result<(), MapError>, name: &'static str) -> Result<(), Error> {
    match removed {
        Ok(()) | Err(MapError::KeyNotFound) => Ok(()),
        Err(MapError::SyscallError(error))
            if error.io_error.raw_os_error() == Some(libc::ENOENT) =>
        {
            Ok(())
        }
        Err(error) => Err(failed(name)(error)),
    }
}

pub(crate) fn fd<V: aya::Pod>(map: &Array<MapData, V>) -> BorrowedFd<'_> {
    map.map().fd().as_fd()
}
