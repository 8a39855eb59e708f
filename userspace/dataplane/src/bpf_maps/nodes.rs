//! `NODES`, each node's address with the next hop towards it, and the inverse: `NODE_NUMBERS`, and
//! `NODE_HINTS` before it.
//!
//! Addresses come from the plan, next hops from `neighbours`; an entry is written whole, from both.

use std::collections::{BTreeMap, BTreeSet, HashMap as StdHashMap};
use std::net::Ipv6Addr;
use std::sync::Arc;

use aya::maps::{Array, HashMap, MapData};
use ipnetwork::IpNetwork;
use shoal_datapath::abi::{
    ANY_WAY, Address, Mac, NODES_MAX, Node, OTHER_MAC_WAYS, OVERHEAD_IPV6, maps, node_hint,
};
use tracing::debug;

use crate::bpf::sys;
use crate::bpf_maps::ipsec::IpsecPolicies;
use crate::bpf_maps::maps::{failed, fd, remove};
use crate::error::Error;

/// The way to a node, as far as this host's own links go.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Hop {
    pub(crate) next_hop: Mac,
    pub(crate) source: Mac,
    pub(crate) ifindex: u32,
    pub(crate) mtu: u32,
}

/// The maps, and what they are made of.
pub(crate) struct Nodes {
    map: Array<MapData, Node>,
    numbers: HashMap<MapData, Address, u32>,
    hints: Array<MapData, u32>,
    other_macs: Array<MapData, [u64; 2]>,
    wanted: BTreeMap<u16, Address>,
    hops: StdHashMap<Address, Hop>,
    /// Networks whose nodes may send by any way; `None` for all.
    allowed: Option<Vec<IpNetwork>>,
    /// The nodes that it authenticates may do so, too.
    ipsec: Arc<IpsecPolicies>,
}

impl Nodes {
    /// Takes the maps over as they are: what the last process knew of next hops is right until the
    /// kernel says otherwise.
    pub(crate) fn open(
        map: Array<MapData, Node>,
        numbers: HashMap<MapData, Address, u32>,
        hints: Array<MapData, u32>,
        other_macs: Array<MapData, [u64; 2]>,
        (allowed, ipsec): (Option<Vec<IpNetwork>>, Arc<IpsecPolicies>),
    ) -> Result<Self, Error> {
        let mut nodes = Self {
            map,
            numbers,
            hints,
            other_macs,
            wanted: BTreeMap::new(),
            hops: StdHashMap::new(),
            allowed,
            ipsec,
        };
        nodes.hops = nodes.read_hops()?;
        // The last process may have allowed others.
        for (number, address) in nodes.read()? {
            nodes.write(number, address)?;
        }
        Ok(nodes)
    }

    /// The addresses to find next hops for.
    pub(crate) fn addresses(&self) -> BTreeSet<Address> {
        self.wanted.values().copied().collect()
    }

    fn read_entries(&self) -> Result<Vec<(u16, Node)>, Error> {
        let io =
            |cause| Error::Map { map: maps::NODES, cause: aya::maps::MapError::IoError(cause) };
        let used = sys::read_used(fd(&self.map), NODES_MAX).map_err(io)?;
        Ok(used
            .into_iter()
            .filter_map(|(number, node)| Some((number.try_into().ok()?, node)))
            .collect())
    }

    /// Addresses by number, as the kernel holds them.
    pub(crate) fn read(&mut self) -> Result<BTreeMap<u16, Address>, Error> {
        let entries = self.read_entries()?.into_iter();
        self.wanted = entries.map(|(number, node)| (number, node.address)).collect();
        Ok(self.wanted.clone())
    }

    fn read_hops(&self) -> Result<StdHashMap<Address, Hop>, Error> {
        let known = |(_, node): (u16, Node)| {
            let Node { address, next_hop, source, ifindex, mtu, .. } = node;
            (ifindex != 0).then_some((address, Hop { next_hop, source, ifindex, mtu }))
        };
        Ok(self.read_entries()?.into_iter().filter_map(known).collect())
    }

    /// Makes `NODE_NUMBERS` the inverse of `NODES`, and each hint one of its place's nodes.
    pub(crate) fn repair_numbers(&mut self) -> Result<(), Error> {
        let right: StdHashMap<Address, u32> =
            self.wanted.iter().map(|(number, address)| (*address, u32::from(*number))).collect();
        let held: StdHashMap<Address, u32> = self.numbers.iter().filter_map(Result::ok).collect();
        // First, because an insertion can fail for lack of room or memory.
        for address in held.keys().filter(|address| !right.contains_key(*address)) {
            remove(&mut self.numbers, address, maps::NODE_NUMBERS)?;
        }
        for (address, number) in &right {
            if held.get(address) != Some(number) {
                self.put_number(*address, *number)?;
            }
        }
        let hinted = self.wanted.values().map(|address| (node_hint(address), right[address]));
        for (place, number) in hinted.collect::<BTreeMap<_, _>>() {
            if self.hints.get(&place, 0).ok() != Some(number) {
                self.hints.set(place, &number, 0).map_err(failed(maps::NODE_HINTS))?;
            }
        }
        Ok(())
    }

    fn put_number(&mut self, address: Address, number: u32) -> Result<(), Error> {
        self.numbers.insert(&address, &number, 0).map_err(failed(maps::NODE_NUMBERS))?;
        self.hints.set(node_hint(&address), &number, 0).map_err(failed(maps::NODE_HINTS))
    }

    pub(crate) fn put(&mut self, number: u16, address: Address) -> Result<(), Error> {
        let before = self.wanted.insert(number, address);
        if before != Some(address) {
            self.forget_macs(number)?;
        }
        self.write(number, address)?;
        self.forget_number(before.filter(|before| *before != address), number)?;
        self.put_number(address, number.into())
    }

    pub(crate) fn remove(&mut self, number: u16) -> Result<(), Error> {
        let before = self.wanted.remove(&number);
        self.map.set(number.into(), &Node::default(), 0).map_err(failed(maps::NODES))?;
        self.forget_number(before, number)
    }

    /// The firewall has passed them for the address that this number had before.
    fn forget_macs(&mut self, number: u16) -> Result<(), Error> {
        let first = u32::from(number) * OTHER_MAC_WAYS;
        (first..first + OTHER_MAC_WAYS)
            .try_for_each(|index| self.other_macs.set(index, &[0; 2], 0))
            .map_err(failed(maps::OTHER_MACS))
    }

    /// Removes an address that this number had, unless another node has it now.
    fn forget_number(&mut self, address: Option<Address>, number: u16) -> Result<(), Error> {
        match address {
            Some(address) if self.numbers.get(&address, 0).ok() == Some(number.into()) => {
                remove(&mut self.numbers, &address, maps::NODE_NUMBERS)
            }
            _ => Ok(()),
        }
    }

    fn write(&mut self, number: u16, address: Address) -> Result<(), Error> {
        let Hop { next_hop, source, ifindex, mtu } =
            self.hops.get(&address).copied().unwrap_or_default();
        let ip = Ipv6Addr::from(address).to_canonical();
        let has_it = |networks: &Vec<IpNetwork>| networks.iter().any(|it| it.contains(ip));
        let is_allowed = self.allowed.as_ref().is_none_or(has_it) || self.ipsec.authenticate(ip);
        let flags = if is_allowed { ANY_WAY } else { 0 };
        let inner_mtu = if ip.is_ipv4() { 0 } else { mtu.saturating_sub(OVERHEAD_IPV6) };
        let node = Node { address, next_hop, source, ifindex, mtu, inner_mtu, flags, number };
        self.map.set(number.into(), &node, 0).map_err(failed(maps::NODES))
    }

    /// Takes what was found out and writes the entries that change by it.
    pub(crate) fn learn(&mut self, hops: StdHashMap<Address, Hop>) -> Result<(), Error> {
        let wanted = self.wanted.clone();
        let before = std::mem::replace(&mut self.hops, hops);
        for (number, address) in wanted {
            let hop = self.hops.get(&address);
            let has_changed = before.get(&address) != hop;
            if has_changed {
                debug!(node.number = number, ?hop, "next hop");
            }
            // The flags of a node without a next hop follow the IPsec policies.
            if has_changed || hop.is_none() {
                self.write(number, address)?;
            }
        }
        Ok(())
    }
}
