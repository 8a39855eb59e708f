//! `ADDRESS_LINKS`: the link of each of the node's addresses, and of each floating IP.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use aya::maps::{HashMap, MapData};
use shoal_datapath::abi::{Address, AddressLink, Uplink, maps};
use shoal_routing::keys::{address_bytes, is_private};

use crate::bpf_maps::maps::{failed, remove};
use crate::error::Error;
use crate::host::interfaces::HostNetwork;

/// The map, and what plans say of it.
pub(crate) struct AddressLinks {
    map: HashMap<MapData, Address, AddressLink>,
    /// The floating IPs that this node may announce, each with the interface that it names. `None`
    /// before the first plan.
    pub(crate) eligible: Option<BTreeMap<IpAddr, String>>,
}

impl AddressLinks {
    pub(crate) fn new(map: HashMap<MapData, Address, AddressLink>) -> Self {
        Self { map, eligible: None }
    }

    /// * `addresses` - each with whether it is a floating IP.
    /// * `uplinks` - by interface index.
    pub(crate) fn refresh(
        &mut self,
        seen: &HostNetwork,
        addresses: impl Iterator<Item = (IpAddr, bool)>,
        uplinks: &BTreeMap<u32, Uplink>,
    ) -> Result<(), Error> {
        let held: BTreeMap<_, _> = self.map.iter().filter_map(Result::ok).collect();
        let mut wanted = BTreeMap::new();
        for (ip, is_floating) in addresses {
            let key = address_bytes(ip);
            let named = self.eligible.as_ref().and_then(|all| all.get(&ip));
            let mut link = link_of(seen, (ip, named), uplinks);
            if is_floating {
                let uplink = uplinks.get(&link.interface).copied().unwrap_or_default();
                let own = if ip.is_ipv4() { uplink.address } else { uplink.address6 };
                link.node_address = if own == Address::default() { key } else { own };
                link.may_send = named.is_some().into();
            }
            let kept = held.get(&key).filter(|_| is_floating && self.eligible.is_none());
            wanted.insert(key, kept.copied().unwrap_or(link));
        }
        for gone in held.keys().filter(|key| !wanted.contains_key(*key)) {
            remove(&mut self.map, gone, maps::ADDRESS_LINKS)?;
        }
        for (key, link) in wanted.iter().filter(|(key, link)| held.get(*key) != Some(link)) {
            self.map.insert(key, link, 0).map_err(failed(maps::ADDRESS_LINKS))?;
        }
        Ok(())
    }
}

/// * `named` - the interface that a floating IP names.
fn link_of(
    seen: &HostNetwork,
    (ip, named): (IpAddr, Option<&String>),
    uplinks: &BTreeMap<u32, Uplink>,
) -> AddressLink {
    let named = seen.interfaces.iter().filter(|it| Some(&it.name) == named).map(|it| it.index);
    let own = seen.addresses.iter().filter(|(_, own)| *own == ip).map(|(index, _)| *index);
    let around = seen.routed.iter().chain(&seen.subnets).filter(|(_, it)| it.contains(ip));
    let links = named.chain(own).chain(around.map(|(index, _)| *index));
    let links: Vec<u32> = links.filter(|index| uplinks.contains_key(index)).collect();
    let exits: BTreeSet<u32> = seen.exits(ip);
    let interface = links.first().or_else(|| exits.first()).copied().unwrap_or(0);
    let mut link = AddressLink { interface, may_send: 1, ..AddressLink::default() };
    // A neighbour on the public link could route to it, and no firewall would see that.
    if is_private(ip) && !links.is_empty() && !links.iter().any(|it| exits.contains(it)) {
        link.barred.iter_mut().zip(exits).for_each(|(barred, exit)| *barred = exit);
    }
    link
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_private_address_of_an_internal_link_is_barred_on_the_default_routes_interface() {
        let mut seen = HostNetwork::default();
        let subnets = [(2, "10.0.0.1/24"), (3, "10.1.0.1/24"), (3, "192.0.2.1/24")];
        seen.subnets = subnets.map(|(index, it)| (index, it.parse().unwrap())).into();
        seen.defaults[0] = vec![2];
        let uplinks = [2, 3].map(|index| (index, Uplink::default())).into();
        let links = ["10.0.0.1", "10.1.0.1", "192.0.2.1", "10.9.9.9"].map(|ip| {
            let link = link_of(&seen, (ip.parse().unwrap(), None), &uplinks);
            (link.interface, link.bars(2))
        });
        assert_eq!(links, [(2, false), (3, true), (3, false), (2, false)]);
    }
}
