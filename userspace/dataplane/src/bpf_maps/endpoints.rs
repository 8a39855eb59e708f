//! The maps that describe this node's tasks and forwarders.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;

use aya::maps::{HashMap, Map, MapData, PerCpuHashMap, PerCpuValues};
use aya::util::nr_cpus;
use shoal_datapath::abi::{
    Connections, Endpoint, EndpointKey, Mac, Published, SnatEntry, TaskKey, maps,
};
use shoal_routing::keys::address_bytes;

use crate::bpf_maps::endpoint_cache::EndpointCache;
use crate::bpf_maps::forwarders::Forwarders;
use crate::bpf_maps::guards::{GuardTable, flagged, key_of};
use crate::bpf_maps::inner_maps::GrowingHash;
use crate::bpf_maps::maps::{failed, gone, io_failed, open_in, remove};
use crate::error::Error;

/// The maps, open.
pub(crate) struct EndpointTables {
    endpoints: HashMap<MapData, EndpointKey, Endpoint>,
    endpoint_cache: EndpointCache,
    connections: PerCpuHashMap<MapData, TaskKey, Connections>,
    published: GrowingHash<u64, Published>,
    pub(crate) forwarders: Forwarders,
    pub(crate) guards: GuardTable,
    /// Whether the flags of all endpoints are known to agree with their guards.
    pub(crate) has_checked_flags: bool,
}

/// Key of a task in `ENDPOINTS`.
fn endpoint_key(mac: Mac) -> EndpointKey {
    EndpointKey { mac, pad: [0; 2] }
}

impl EndpointTables {
    /// Takes the maps out of the object, whose pins are in the directory `pins`.
    pub(crate) fn open(pins: &Path) -> Result<Self, Error> {
        Ok(Self {
            endpoints: open_in(pins, maps::ENDPOINTS)?,
            endpoint_cache: EndpointCache(open_in(pins, maps::ENDPOINT_CACHE)?),
            connections: open_in(pins, maps::CONNECTIONS)?,
            published: GrowingHash::take_over(pins, maps::PUBLISHED)?,
            forwarders: Forwarders::open(pins)?,
            guards: GuardTable::open(pins)?,
            has_checked_flags: false,
        })
    }

    /// Writes an endpoint, with the flag for its guard if it has one.
    pub(crate) fn put_endpoint(&mut self, mac: Mac, endpoint: Endpoint) -> Result<(), Error> {
        let is_guarded = self.guards.prepare(key_of(mac, &endpoint))?;
        self.write_endpoint(mac, flagged(endpoint, is_guarded))
    }

    /// Writes an endpoint as it is.
    pub(crate) fn write_endpoint(&mut self, mac: Mac, endpoint: Endpoint) -> Result<(), Error> {
        let key = endpoint_key(mac);
        self.endpoint_cache.remove(mac)?;
        self.endpoints.insert(&key, &endpoint, 0).map_err(failed(maps::ENDPOINTS))?;
        self.endpoint_cache.add(mac, endpoint)
    }

    pub(crate) fn repair_endpoint_cache(&mut self) -> Result<(), Error> {
        self.endpoint_cache.repair(&self.endpoints())
    }

    /// Gives an endpoint its connection counters.
    ///
    /// * `is_new` - they start from zero even if an earlier task of that address has left some.
    pub(crate) fn count_connections(
        &mut self,
        endpoint: &Endpoint,
        is_new: bool,
    ) -> Result<(), Error> {
        let task = TaskKey::new(endpoint.vni, &endpoint.address);
        if !is_new && self.connections.get(&task, 0).is_ok() {
            return Ok(());
        }
        let cpus = nr_cpus().map_err(|(_, error)| io_failed(maps::CONNECTIONS)(error))?;
        let zeros = PerCpuValues::try_from(vec![Connections::default(); cpus.get() as usize]);
        let zeros = zeros.map_err(io_failed(maps::CONNECTIONS))?;
        self.connections.insert(&task, zeros, 0).map_err(failed(maps::CONNECTIONS))
    }

    pub(crate) fn drop_endpoint(&mut self, mac: Mac) -> Result<(), Error> {
        if let Some(endpoint @ Endpoint { vni, address, .. }) = self.endpoint(mac) {
            self.guards.set_namespace(key_of(mac, &endpoint), None)?;
            gone(self.connections.remove(&TaskKey::new(vni, &address)), maps::CONNECTIONS)?;
        }
        self.endpoint_cache.remove(mac)?;
        remove(&mut self.endpoints, &endpoint_key(mac), maps::ENDPOINTS)?;
        let is_its =
            |owner: &u64| SnatEntry { owner: *owner, ..SnatEntry::default() }.task().0 == mac;
        let owners = self.published.entries()?.into_iter().map(|(owner, _)| owner);
        owners.filter(is_its).try_for_each(|owner| self.published.remove(&owner))
    }

    /// * `ports` - as in [`TaskLink::published`](shoal_routing::TaskLink::published).
    pub(crate) fn put_published(
        &mut self,
        task: Mac,
        ports: &[(u16, u16, Option<IpAddr>)],
    ) -> Result<(), Error> {
        let mut ports = ports.to_vec();
        // Of several for one port, the first counts, and one on all addresses comes first.
        ports.sort_by_key(|(.., ip)| ip.is_some());
        let mut entries = BTreeMap::new();
        for (own, port, ip) in ports {
            let new =
                Published { port: port.to_be(), is_bound: ip.is_some().into(), ..<_>::default() };
            let entry = entries.entry(SnatEntry::owner(task, own.to_be())).or_insert(new);
            if let Some(ip) = ip.filter(|_| entry.port == new.port && entry.is_bound != 0) {
                entry.addresses[usize::from(ip.is_ipv6())] = address_bytes(ip);
            }
        }
        entries.into_iter().try_for_each(|(owner, entry)| self.published.insert(owner, entry))
    }

    pub(crate) fn endpoint(&self, mac: Mac) -> Option<Endpoint> {
        self.endpoints.get(&endpoint_key(mac), 0).ok()
    }

    /// The local tasks by MAC.
    pub(crate) fn endpoints(&self) -> BTreeMap<Mac, Endpoint> {
        self.endpoints.iter().filter_map(Result::ok).map(|(key, value)| (key.mac, value)).collect()
    }

    /// Takes over the tasks that another release's maps hold and `right` knows. A task that is
    /// there already stays as it is.
    pub(crate) fn adopt_endpoints(
        &mut self,
        pins: &Path,
        right: impl Fn(&Endpoint) -> bool,
    ) -> Result<usize, Error> {
        let data =
            MapData::from_pin(pins.join(maps::ENDPOINTS)).map_err(failed(maps::ENDPOINTS))?;
        let map = Map::from_map_data(data).map_err(failed(maps::ENDPOINTS))?;
        // Of another size, they cannot be read.
        let old: HashMap<MapData, EndpointKey, Endpoint> =
            map.try_into().map_err(failed(maps::ENDPOINTS))?;
        let mut adopted = 0;
        for (key, endpoint) in old.iter().filter_map(Result::ok) {
            if right(&endpoint) && self.endpoints.get(&key, 0).is_err() {
                self.put_endpoint(key.mac, endpoint)?;
                adopted += 1;
            }
        }
        Ok(adopted)
    }
}
