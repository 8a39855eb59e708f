//! `ENDPOINT_CACHE`: copies of `ENDPOINTS` that programs read without a hash lookup.
//!
//! Of tasks that share an index, one has the copy. A copy goes before its original changes, so a
//! daemon that is killed in between leaves none that is stale.

use std::collections::BTreeMap;

use aya::maps::{Array, MapData};
use shoal_datapath::abi::{CachedEndpoint, ENDPOINTS_MAX, Endpoint, Mac, maps};

use crate::bpf::sys;
use crate::bpf_maps::maps::{failed, fd, io_failed};
use crate::error::Error;

/// The map, open.
pub(crate) struct EndpointCache(pub(crate) Array<MapData, CachedEndpoint>);

impl EndpointCache {
    /// Copies an endpoint, if its entry is free.
    pub(crate) fn add(&mut self, mac: Mac, endpoint: Endpoint) -> Result<(), Error> {
        let (index, copy) = CachedEndpoint::of(mac, endpoint);
        if self.get(index)?.tag == 0 {
            // The tag last, because a program may read a value that is half written.
            self.invalidate(index, copy)?;
            self.0.set(index, &copy, 0).map_err(failed(maps::ENDPOINT_CACHE))?;
        }
        Ok(())
    }

    /// Removes a task's copy, if it has one.
    pub(crate) fn remove(&mut self, mac: Mac) -> Result<(), Error> {
        let (index, own) = CachedEndpoint::of(mac, Endpoint::default());
        let held = self.get(index)?;
        if held.tag == own.tag { self.invalidate(index, held) } else { Ok(()) }
    }

    /// Leaves copies of these endpoints, and no others.
    pub(crate) fn repair(&mut self, endpoints: &BTreeMap<Mac, Endpoint>) -> Result<(), Error> {
        let right = endpoints.iter().map(|(mac, endpoint)| CachedEndpoint::of(*mac, *endpoint));
        let right: BTreeMap<_, _> = right.map(|(index, it)| ((index, it.tag), it)).collect();
        let held = sys::read_used::<CachedEndpoint>(fd(&self.0), ENDPOINTS_MAX);
        for (index, copy) in held.map_err(io_failed(maps::ENDPOINT_CACHE))? {
            if copy.tag != 0 && right.get(&(index, copy.tag)) != Some(&copy) {
                self.invalidate(index, copy)?;
            }
        }
        endpoints.iter().try_for_each(|(mac, endpoint)| self.add(*mac, *endpoint))
    }

    fn get(&self, index: u32) -> Result<CachedEndpoint, Error> {
        self.0.get(&index, 0).map_err(failed(maps::ENDPOINT_CACHE))
    }

    /// The endpoint stays, for programs that have just compared the tag.
    fn invalidate(&mut self, index: u32, copy: CachedEndpoint) -> Result<(), Error> {
        self.0
            .set(index, &CachedEndpoint { tag: 0, ..copy }, 0)
            .map_err(failed(maps::ENDPOINT_CACHE))
    }
}
