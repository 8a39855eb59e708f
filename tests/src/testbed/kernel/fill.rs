//! Writes the world of a case into the kernel's maps.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv6Addr;

use anyhow::{Context as _, Result, anyhow, bail};
use aya::maps::lpm_trie::{Key, LpmTrie};
use aya::maps::{Array, ArrayOfMaps, HashMap, MapData, PerCpuValues};
use aya::util::nr_cpus;
use shoal_datapath::abi::{
    BIG_RING_SIZE, BoundKey, CachedEndpoint, Client, Config, Counter, EndpointKey, Frontend, Mac,
    RING_SIZE, Ring, RouteClasses, maps, node_hint,
};
use shoal_datapath::wire::protocol::frontend_index;

use super::{Loaded, services};
use crate::testbed::world::{ASKER_MAC, Slots, World, bytes};
use crate::testbed::{clients, connections, flow_maps, rates};

impl Loaded {
    /// Makes all tables hold this world and nothing else, and all counters zero.
    ///
    /// Rings are written where they differ from the world before, because each costs the kernel a
    /// grace period.
    ///
    /// # Errors
    /// The kernel's; a ring that is not there any more, which no case needs.
    pub fn fill(&mut self, world: &World) -> Result<()> {
        let old = self.world.replace(world.clone()).unwrap_or_else(World::empty);
        let mut config = world.config;
        let address = Ipv6Addr::from(config.address).to_canonical();
        config.set_address_flags(world.own_address(address).unwrap_or_default());
        self.array::<Config>(maps::CONFIG)?.set(0, &config, 0)?;
        let frontends = |world: &World| {
            let by_index = |(key, value): (&(_, _), &_)| (frontend_index(key.0, key.1), *value);
            world.frontends.iter().map(by_index).collect::<BTreeMap<u32, Frontend>>()
        };
        self.fill_array(maps::FRONTENDS, &frontends(&old), &frontends(world))?;
        self.fill_inner(&old, world)?;
        self.fill_array(maps::NODES, &wide(&old.nodes), &wide(&world.nodes))?;

        let own = world.addresses.iter().chain(&world.silent).chain(world.floating.keys());
        let own = own.filter_map(|it| Some((bytes(*it), world.own_address(*it)?)));
        self.fill_hash(maps::ADDRESSES, own)?;
        self.fill_hash(maps::ADDRESS_LINKS, world.address_links.clone().into_iter())?;
        self.array::<u64>(maps::PROBES)?.set(0, &u64::from(world.outdated_at), 0)?;
        let uplinks = world.uplinks.iter().map(|(interface, uplink)| (*interface, *uplink));
        self.fill_hash(maps::UPLINKS, uplinks)?;
        let numbers = world.node_numbers.iter().map(|(address, number)| (*address, *number));
        self.fill_hash(maps::NODE_NUMBERS, numbers)?;
        // Of addresses that share a place, the highest has it.
        let hints = |world: &World| {
            let numbers = world.node_numbers.iter();
            numbers.map(|(address, number)| (node_hint(address), *number)).collect()
        };
        self.fill_array(maps::NODE_HINTS, &hints(&old), &hints(world))?;
        self.fill_array(maps::SLOW_PATHS, &old.slow_paths, &world.slow_paths)?;
        self.fill_next_hops(&old, world)?;
        let key = |mac: &Mac| EndpointKey { mac: *mac, pad: [0; 2] };
        let endpoints = world.endpoints.iter().map(|(mac, endpoint)| (key(mac), *endpoint));
        self.fill_hash(maps::ENDPOINTS, endpoints)?;
        // One task is left out, as if another had its entry.
        let cached = |world: &World| {
            let endpoints = world.endpoints.iter().filter(|(mac, _)| **mac != ASKER_MAC);
            endpoints.map(|(mac, endpoint)| CachedEndpoint::of(*mac, *endpoint)).collect()
        };
        self.fill_array(maps::ENDPOINT_CACHE, &cached(&old), &cached(world))?;
        self.fill_array(maps::OTHER_MACS, &old.other_macs, &world.other_macs)?;
        flow_maps::fill(&mut self.ebpf, &world.flows, self.placement)?;
        let fragments = world.fragments.iter().map(|(key, ports)| (*key, *ports));
        self.fill_hash(maps::FRAGMENTS, fragments)?;
        let snat = || world.snat.iter().map(|(key, flow)| (*key, *flow));
        self.fill_hash(maps::SNAT, snat().filter(|(_, flow)| flow.answered != 0))?;
        self.fill_hash(maps::SNAT_UNANSWERED, snat().filter(|(_, flow)| flow.answered == 0))?;
        self.fill_hash(maps::SNAT_PORTS, world.snat_ports.clone().into_iter())?;
        self.fill_array(maps::PORT_MARKS, &marks(&old), &marks(world))?;

        world.watched.iter().try_for_each(|watched| connections::fill(&mut self.ebpf, watched))?;
        self.fill_trie(maps::ALLOWED, &old.allowed, &world.allowed)?;
        self.fill_trie(maps::DENIED, &old.denied, &world.denied)?;
        let key = |(index, ip)| BoundKey { index, pad: 0, address: bytes(ip) };
        self.fill_hash(maps::BOUND, world.bound.iter().map(|(at, it)| (key(*at), *it)))?;
        self.fill_inner_hash(maps::LIMITS, wide(&world.limits).into_iter())?;
        rates::fill_cells(&mut self.ebpf, world)?;
        clients::fill(&mut self.ebpf, world)?;
        self.fill_array(maps::SEARCH_BUDGETS, &old.searches.budgets, &world.searches.budgets)?;
        self.fill_array(maps::UNANSWERED, &old.searches.unanswered, &world.searches.unanswered)?;
        self.fill_policy(&old.policy, &world.policy)?;
        self.fill_rings::<RING_SIZE>(maps::RINGS, &old, world)?;
        self.fill_rings::<BIG_RING_SIZE>(maps::BIG_RINGS, &old, world)?;
        self.clear_counters(services(&old).chain(services(world)))
    }

    fn fill_next_hops(&mut self, old: &World, world: &World) -> Result<()> {
        let mut classes = self.array::<RouteClasses>(maps::ROUTE_CLASSES)?;
        let cleared = old.route_classes.keys().map(|key| (key, &[0; 2]));
        for ((is_ipv6, [first, second]), class) in cleared.chain(&world.route_classes) {
            let index = u32::from(*is_ipv6) << 8 | u32::from(*first);
            let mut entry = classes.get(&index, 0)?;
            entry[usize::from(*second)] = u16::from_le_bytes(*class);
            classes.set(index, &entry, 0)?;
        }
        let cpus = nr_cpus().map_err(|(_, error)| error)?;
        let map = self.ebpf.map_mut(maps::NEXT_HOPS).context("no next hops")?;
        let entries = PerCpuValues::try_from(vec![world.next_hop; cpus.get() as usize])?;
        Ok(aya::maps::PerCpuArray::try_from(map)?.set(0, entries, 0)?)
    }

    fn fill_trie(
        &mut self,
        name: &str,
        old: &BTreeSet<(u32, Client)>,
        new: &BTreeSet<(u32, Client)>,
    ) -> Result<()> {
        let map = self.ebpf.map_mut(name).context("no list of clients")?;
        let mut trie = LpmTrie::<_, Client, u32>::try_from(map)?;
        for (bits, client) in old {
            trie.remove(&Key::new(*bits, *client))?;
        }
        for (bits, client) in new {
            trie.insert(&Key::new(*bits, *client), &1, 0)?;
        }
        Ok(())
    }

    fn fill_rings<const SIZE: usize>(
        &mut self,
        name: &str,
        old: &World,
        world: &World,
    ) -> Result<()> {
        let map = self.ebpf.map_mut(name).context("no rings")?;
        let mut rings: ArrayOfMaps<_, Array<MapData, Ring<SIZE>>> = ArrayOfMaps::try_from(map)?;
        let held = old.all_rings();
        for (key, slots) in world.all_rings() {
            if slots.len() == SIZE && held.get(&key) != Some(&slots) {
                let ring = Ring::of(slots).context("a ring has a fixed size")?;
                let mut inner = Array::<MapData, Ring<SIZE>>::create(1, 0)?;
                inner.set(0, &ring, 0)?;
                rings.set(key, &inner, 0)?;
            }
        }
        let stays = |(service, slots): &(&u16, &Slots)| {
            world.rings.get(service).is_some_and(|ring| ring.len() == slots.len())
        };
        let gone = old.rings.iter().find(|ring| !stays(ring)).map(|(service, _)| service);
        gone.map_or(Ok(()), |service| bail!("the ring of service {service} cannot go"))
    }

    pub(super) fn fill_array<V: aya::Pod + Default>(
        &mut self,
        name: &str,
        old: &BTreeMap<u32, V>,
        new: &BTreeMap<u32, V>,
    ) -> Result<()> {
        let mut map = self.array::<V>(name)?;
        for gone in old.keys().filter(|key| !new.contains_key(key)) {
            map.set(*gone, &V::default(), 0)?;
        }
        for (key, value) in new {
            map.set(*key, value, 0)?;
        }
        Ok(())
    }

    pub(super) fn fill_hash<K: aya::Pod, V: aya::Pod>(
        &mut self,
        name: &str,
        new: impl Iterator<Item = (K, V)>,
    ) -> Result<()> {
        replace_entries(self.hash(name)?, new)
    }

    fn clear_counters(&mut self, services: impl Iterator<Item = u32>) -> Result<()> {
        let cpus = nr_cpus().map_err(|(path, error)| anyhow!("{path}: {error}"))?;
        self.counters()?.set(
            0,
            PerCpuValues::try_from(vec![[Counter::default(); _]; cpus.get() as usize])?,
            0,
        )?;
        for service in services {
            let (mut counters, key) = self.service_counter(service)?;
            counters.set(
                key,
                PerCpuValues::try_from(vec![Counter::default(); cpus.get() as usize])?,
                0,
            )?;
        }
        Ok(())
    }
}

pub(super) fn replace_entries<K: aya::Pod, V: aya::Pod>(
    mut map: HashMap<&mut MapData, K, V>,
    new: impl Iterator<Item = (K, V)>,
) -> Result<()> {
    let old: Vec<K> = map.keys().collect::<Result<_, _>>()?;
    for key in old {
        map.remove(&key)?;
    }
    for (key, value) in new {
        map.insert(&key, &value, 0)?;
    }
    Ok(())
}

/// The entries of `PORT_MARKS` that are not zero.
fn marks(world: &World) -> BTreeMap<u32, [u8; 8]> {
    let mut entries = BTreeMap::<u32, [u8; 8]>::new();
    for (entry, byte) in world.marks.iter().map(|(mark, port)| mark.place(*port)) {
        entries.entry(entry).or_default()[byte] = 1;
    }
    entries
}

/// A table by the numbers that its map takes.
fn wide<V: Copy>(table: &BTreeMap<u16, V>) -> BTreeMap<u32, V> {
    table.iter().map(|(number, value)| (u32::from(*number), *value)).collect()
}
