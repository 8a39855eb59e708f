//! The addresses of all networks and the backend numbers: what is taken, and what is free next.
//!
//! The store's claims decide whether something is taken, and are asked before anything is given.
//! The pools only speed up the search: a free address in a full /16 is found by reading some
//! hundred words of a bitmap, not by 65,000 lookups.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::ops::RangeInclusive;
use std::sync::Arc;

use ipnetwork::{Ipv4Network, Ipv6Network};
use shoal_api::limits::MOST_BACKENDS;
use shoal_api::{Attachment, Network, NetworkSpec, Service, Task, TaskState, ipv6_of};

use crate::draft::Draft;
use crate::id::Id;
use crate::ipam::quarantine::Quarantine;
use crate::ipam::taken_numbers::{TakenNumbers, next_free};
use crate::store::{Claim, Store, address};

/// A cluster that uses less than half of the backend numbers up to this one gives out no higher
/// ones. The nodes rely on that when they order a ring's members by age.
const BACKENDS_FEW: u32 = 65_535;

/// Addresses that an overlay network keeps free by taking them back from ended tasks. New services
/// need theirs at once and cannot wait.
const SPARE: u32 = 8;

/// The addresses of one network that may be given out. An address is known by its offset in the
/// subnet; the offsets continue in its extensions.
#[derive(Debug)]
pub(crate) struct Subnet {
    network: Id,
    cidr: Ipv4Network,
    /// Each with the offset of its first address.
    extensions: Vec<(u32, Ipv4Network)>,
    given: RangeInclusive<u32>,
    /// Offsets of the gateway and of the addresses that the spec reserves.
    reserved: BTreeSet<u32>,
}

/// One network and its addresses in use.
#[derive(Debug)]
struct Pool {
    name: String,
    vni: u32,
    /// As [`Attachment::gateway`] has it: empty if it is the subnet's first address.
    gateway: String,
    /// Whether its tasks may reach the outside.
    outside: bool,
    subnet: Subnet,
    subnet6: Option<Ipv6Network>,
    /// As [`Attachment::mtu`] has it: 0 lets the nodes choose.
    mtu: u32,
    addresses: TakenNumbers,
    in_use: u32,
    /// Offset of the address given last.
    last: u32,
}

/// An address held by a task or a service. `backend` is 0 for a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct AllocatedAddress {
    network: Id,
    offset: u32,
    backend: u32,
}

/// The addresses of all networks, and the backend numbers.
#[derive(Debug)]
pub(crate) struct Pools {
    networks: BTreeMap<Id, Pool>,
    backends: TakenNumbers,
    /// By id of the task or service: its addresses, and whether it is a task that has ended.
    held: BTreeMap<Id, (Vec<AllocatedAddress>, bool)>,
}

/// Why a task cannot have all of its addresses.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Shortage {
    #[error("no address is free in network {name} ({subnet}): {in_use} of {size} in use")]
    Addresses { name: String, subnet: Ipv4Network, in_use: u32, size: u32 },
    #[error("the cluster has reached its limit of {MOST_BACKENDS} endpoints")]
    Backends,
    #[error("a network of the service no longer exists")]
    Network,
}

impl Subnet {
    /// `None` if the network's subnet cannot be read.
    pub(crate) fn of(network: &Network) -> Option<Self> {
        let cidr = network.cidr()?;
        let spec = network.spec.as_ref()?;
        // All but the network's own address and the broadcast address.
        let (mut first, mut last) = (1, cidr.size().saturating_sub(2));
        if let Ok(range) = spec.ip_range.parse::<Ipv4Network>() {
            let from = range.network().to_bits().saturating_sub(cidr.network().to_bits());
            (first, last) = (first.max(from), last.min(from + (range.size() - 1)));
        }
        let mut subnet = Self {
            network: Id::of(&network.id),
            cidr,
            extensions: Vec::new(),
            given: first..=last,
            reserved: BTreeSet::new(),
        };
        let others = spec.aux_addresses.values().filter_map(|text| address(text));
        let reserved = address(&network.gateway).into_iter().chain(others);
        subnet.reserved = reserved.filter_map(|it| subnet.offset(it)).collect();
        for extension in network.extension_cidrs() {
            let start = subnet.span();
            // Up to and with its gateway.
            subnet.reserved.extend(subnet.given.end() + 1..=start + 1);
            subnet.extensions.push((start, extension));
            subnet.given = first..=subnet.span() - 2;
        }
        Some(subnet)
    }

    /// The next free address after the last one given. Asks the store for each address, so this is
    /// for single addresses only.
    pub(crate) fn next_free(&self, store: &Store, last: u32) -> Option<u32> {
        let free = |offset| !self.reserved.contains(&offset) && self.is_free(store, offset);
        next_free(last, *self.given.start(), *self.given.end(), free)
    }

    /// For each address to give out, the id of the task or service that has it, if one has.
    pub(crate) fn holders<'a>(&self, store: &'a Store) -> impl Iterator<Item = Option<&'a str>> {
        let given = self.given.clone().filter(|offset| !self.reserved.contains(offset));
        given.map(move |offset| store.holder(&Claim::Address(self.network, self.host(offset))))
    }

    /// How many addresses there are to give out.
    pub(crate) fn size(&self) -> u32 {
        let reserved = self.reserved.iter().filter(|offset| self.given.contains(offset)).count();
        let all = (self.given.end() + 1).saturating_sub(*self.given.start());
        all.saturating_sub(u32::try_from(reserved).unwrap_or(u32::MAX))
    }

    /// `10.0.0.5/24`.
    pub(crate) fn text(&self, offset: u32) -> String {
        format!("{}/{}", self.host(offset), self.block(offset).1.prefix())
    }

    pub(crate) fn cidr(&self) -> Ipv4Network {
        self.cidr
    }

    fn is_free(&self, store: &Store, offset: u32) -> bool {
        store.holder(&Claim::Address(self.network, self.host(offset))).is_none()
    }

    /// The subnet or extension that has an offset, with the offset of its first address.
    fn block(&self, offset: u32) -> (u32, Ipv4Network) {
        let found = self.extensions.iter().rfind(|(start, _)| *start <= offset);
        found.copied().unwrap_or((0, self.cidr))
    }

    /// The number of offsets.
    fn span(&self) -> u32 {
        let (start, last) = self.block(u32::MAX);
        start + last.size()
    }

    fn host(&self, offset: u32) -> Ipv4Addr {
        let (start, block) = self.block(offset);
        Ipv4Addr::from_bits(block.network().to_bits() + (offset - start))
    }

    fn offset(&self, address: Ipv4Addr) -> Option<u32> {
        let mut blocks = [(0, self.cidr)].into_iter().chain(self.extensions.iter().copied());
        let (start, block) = blocks.find(|(_, block)| block.contains(address))?;
        Some(start + (address.to_bits() - block.network().to_bits()))
    }
}

impl Pool {
    fn of(network: &Network) -> Option<Self> {
        let subnet = Subnet::of(network)?;
        let most = subnet.span().saturating_sub(2);
        let mut addresses = TakenNumbers::up_to(most);
        let outside = (1..*subnet.given.start()).chain(subnet.given.end() + 1..=most);
        outside.chain(subnet.reserved.iter().copied()).for_each(|it| addresses.set(it, true));
        let first = subnet.cidr.nth(1).map(|first| format!("{first}/{}", subnet.cidr.prefix()));
        let usual = first.as_ref() == Some(&network.gateway);
        let gateway = address(&network.gateway).filter(|_| !usual);
        Some(Self {
            name: network.name().to_owned(),
            vni: network.vni,
            gateway: gateway.map(|gateway| gateway.to_string()).unwrap_or_default(),
            outside: network.vni != 0 && network.spec.as_ref().is_some_and(|spec| !spec.internal),
            subnet,
            subnet6: network.cidr6(),
            mtu: network.spec.as_ref().and_then(NetworkSpec::mtu).unwrap_or_default(),
            addresses,
            in_use: 0,
            last: network.last_address,
        })
    }

    /// The next free address. If the store says that an address is taken, the bitmap learns it.
    fn next_free(&mut self, store: &Store) -> Option<u32> {
        loop {
            let offset = self.addresses.next_free(self.last)?;
            if self.subnet.is_free(store, offset) {
                return Some(offset);
            }
            self.addresses.set(offset, true);
        }
    }

    fn shortage(&self) -> Shortage {
        Shortage::Addresses {
            name: self.name.clone(),
            subnet: self.subnet.cidr,
            in_use: self.in_use,
            size: self.subnet.size(),
        }
    }

    /// The IPv6 address that belongs to an IPv4 address, with prefix length; empty if the network
    /// has no IPv6.
    fn address6(&self, offset: u32) -> String {
        let address = |subnet| ipv6_of(subnet, self.subnet.host(offset));
        let text = |subnet: Ipv6Network| format!("{}/{}", address(subnet), subnet.prefix());
        self.subnet6.map(text).unwrap_or_default()
    }

    /// On overlay networks the MAC has the backend's number in it, not the address. An address may
    /// be used again, on this network or another, and its new owner must not be taken for the old
    /// one.
    fn mac(&self, offset: u32, backend: u32) -> String {
        let [a, b, c, d] = self.subnet.host(offset).octets();
        if self.vni == 0 {
            return format!("02:42:{a:02x}:{b:02x}:{c:02x}:{d:02x}");
        }
        let ([_, a, b, c], [_, upper, d, e]) = (self.vni.to_be_bytes(), backend.to_be_bytes());
        // The lowest bits of a MAC's first byte say "locally administered" and "unicast". The
        // number's upper bits go above them.
        let first = upper << 3 | 6;
        format!("{first:02x}:{a:02x}:{b:02x}:{c:02x}:{d:02x}:{e:02x}")
    }
}

impl Default for Pools {
    fn default() -> Self {
        let backends = TakenNumbers::up_to(MOST_BACKENDS);
        Self { networks: BTreeMap::new(), backends, held: BTreeMap::new() }
    }
}

impl Pools {
    /// Reads what the store's tasks and services hold.
    pub(crate) fn of(store: &Store) -> Self {
        let mut pools = Self::default();
        for network in store.networks() {
            pools.see_network(Id::of(&network.id), Some(network));
        }
        for task in store.tasks().filter(|task| !task.attachments.is_empty()) {
            pools.see_task(Id::of(&task.id), Some(task));
        }
        for service in store.services().filter(|service| !service.virtual_ips.is_empty()) {
            pools.see_service(Id::of(&service.id), Some(service));
        }
        pools
    }

    /// A network was created, changed or removed. Its offsets never change.
    pub(crate) fn see_network(&mut self, id: Id, network: Option<&Arc<Network>>) {
        match (network, self.networks.get_mut(&id)) {
            (Some(network), Some(pool))
                if pool.subnet.extensions.len() == network.extensions.len() =>
            {
                pool.last = network.last_address;
            }
            (Some(network), before) => {
                let Some(mut pool) = Pool::of(network) else { return };
                if let Some(before) = before {
                    (pool.in_use, pool.last) = (before.in_use, before.last);
                    let held = self.held.values().flat_map(|(held, _)| held);
                    let held = held.filter(|it| it.network == id && it.offset != 0);
                    held.for_each(|it| pool.addresses.set(it.offset, true));
                }
                self.networks.insert(id, pool);
            }
            (None, _) => drop(self.networks.remove(&id)),
        }
    }

    /// A task was created, changed or removed. Returns whether that freed something.
    pub(crate) fn see_task(&mut self, id: Id, task: Option<&Task>) -> bool {
        let attachments = task.map_or(&[][..], |task| &task.attachments);
        let held = attachments.iter().map(|it| (&it.network_id, &it.address, it.backend));
        let held = self.addresses(held);
        self.hold(id, held, task.is_some_and(|task| task.state().is_terminal()))
    }

    /// A service was created, changed or removed. Returns whether that freed something.
    pub(crate) fn see_service(&mut self, id: Id, service: Option<&Service>) -> bool {
        let virtual_ips = service.map_or(&[][..], |service| &service.virtual_ips);
        let held = self.addresses(virtual_ips.iter().map(|it| (&it.network_id, &it.address, 0)));
        self.hold(id, held, false)
    }

    fn addresses<'a>(
        &self,
        held: impl Iterator<Item = (&'a String, &'a String, u32)>,
    ) -> Vec<AllocatedAddress> {
        let held_address = |(network, text, backend): (&String, &String, u32)| {
            let network = Id::of(network);
            let pool = self.networks.get(&network);
            let offset = pool.and_then(|pool| pool.subnet.offset(address(text)?));
            AllocatedAddress { network, offset: offset.unwrap_or_default(), backend }
        };
        held.map(held_address).collect()
    }

    fn hold(&mut self, id: Id, held: Vec<AllocatedAddress>, ended: bool) -> bool {
        if held.is_empty() && !self.held.contains_key(&id) {
            return false;
        }
        let (before, _) = self.held.remove(&id).unwrap_or_default();
        before.iter().for_each(|address| self.mark(address, false));
        held.iter().for_each(|address| self.mark(address, true));
        let frees = before.iter().any(|address| !held.contains(address));
        if !held.is_empty() {
            self.held.insert(id, (held, ended));
        }
        frees
    }

    fn mark(&mut self, address: &AllocatedAddress, taken: bool) {
        if address.backend != 0 {
            self.backends.set(address.backend, taken);
        }
        if let Some(pool) = self.networks.get_mut(&address.network).filter(|_| address.offset != 0)
        {
            pool.addresses.set(address.offset, taken);
            pool.in_use = if taken { pool.in_use + 1 } else { pool.in_use.saturating_sub(1) };
        }
    }

    /// Gives a task an address and a backend number on each of the networks, or nothing at all.
    ///
    /// * `last` - the backend number given last; moves on with what is given.
    pub(crate) fn attachments(
        &mut self,
        draft: &Draft<'_>,
        networks: &[Id],
        last: &mut u32,
    ) -> Result<Vec<Attachment>, Shortage> {
        let mut found = Vec::with_capacity(networks.len());
        let mut backend = *last;
        for network in networks {
            let pool = self.networks.get_mut(network).ok_or(Shortage::Network)?;
            let offset = pool.next_free(draft).ok_or_else(|| pool.shortage())?;
            backend = loop {
                let number = self.next_backend(backend).ok_or(Shortage::Backends)?;
                if found.iter().any(|(_, given)| *given == number) {
                    // The search has come round: there is no other number.
                    return Err(Shortage::Backends);
                }
                if draft.holder(&Claim::Backend(number)).is_none() {
                    break number;
                }
                self.backends.set(number, true);
            };
            found.push((offset, backend));
        }
        *last = backend;
        let mut attachments = Vec::with_capacity(networks.len());
        for (network, (offset, backend)) in networks.iter().zip(found) {
            let Some(pool) = self.networks.get_mut(network) else { continue };
            pool.last = offset;
            attachments.push(Attachment {
                network_id: network.to_string(),
                address: pool.subnet.text(offset),
                mac: pool.mac(offset, backend),
                backend,
                vni: pool.vni,
                gateway: if offset < pool.subnet.cidr.size() {
                    pool.gateway.clone()
                } else {
                    String::new()
                },
                address6: pool.address6(offset),
                mtu: pool.mtu,
                outside: pool.outside,
                ordinal: 0,
            });
        }
        Ok(attachments)
    }

    /// The next free backend number.
    fn next_backend(&self, last: u32) -> Option<u32> {
        let few = self.backends.count() <= BACKENDS_FEW / 2;
        self.backends.next_free_up_to(if few { BACKENDS_FEW } else { MOST_BACKENDS }, last)
    }

    /// Whether one of the overlay networks is so full that ended tasks must give their addresses
    /// back.
    pub(crate) fn is_scarce(&self, networks: &[Id]) -> bool {
        let pools = networks.iter().filter_map(|network| self.networks.get(network));
        let mut overlays = pools.filter(|pool| pool.vni != 0);
        overlays.any(|pool| pool.in_use + SPARE >= pool.subnet.size())
    }

    /// The networks whose last given address differs from the stored one, updated.
    pub(crate) fn moved(&self, store: &Store) -> Vec<Network> {
        let moved = self.networks.iter().filter_map(|(id, pool)| {
            let network = store.network(id).filter(|it| it.last_address != pool.last)?;
            Some(Network { last_address: pool.last, ..Network::clone(network) })
        });
        moved.collect()
    }

    /// Ended tasks that still hold addresses, where every ready node's kernel knows that they
    /// ended.
    pub(crate) fn ended(&self, store: &Store, held_by_all: u64) -> Vec<Id> {
        let quarantine = Quarantine::of(store);
        let known = |id: &Id| {
            let task: Option<&Arc<Task>> = store.task(id);
            task.is_some_and(|task| {
                task.state() > TaskState::Running
                    && task.version() <= held_by_all
                    && !quarantine.holds(task)
            })
        };
        let ended = self.held.iter().filter(|(_, (_, ended))| *ended).map(|(id, _)| *id);
        ended.filter(known).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backend_numbers_begin_anew_after_those_that_former_releases_know_while_they_are_enough() {
        let mut pools = Pools::default();
        assert_eq!(pools.next_backend(BACKENDS_FEW), Some(1));
        (1..=BACKENDS_FEW / 2).for_each(|number| pools.backends.set(number, true));
        assert_eq!(pools.next_backend(BACKENDS_FEW), Some(BACKENDS_FEW / 2 + 1));
        pools.backends.set(BACKENDS_FEW, true);
        assert_eq!(pools.next_backend(BACKENDS_FEW), Some(BACKENDS_FEW + 1));
        assert_eq!(pools.next_backend(MOST_BACKENDS), Some(BACKENDS_FEW / 2 + 1));
        pools.backends.set(1, false);
        assert_eq!(pools.next_backend(MOST_BACKENDS), Some(1));
    }
}
