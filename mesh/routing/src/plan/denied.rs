//! The denied networks of a plan, as keys of the map.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv6Addr;
use std::sync::Arc;

use ipnetwork::IpNetwork;
use shoal_api::{DenyList, deny_list};
use shoal_datapath::abi::Client;

use crate::keys::address_bytes;

/// An entry of a trie: the clients that match in so many bits.
pub type Prefix = (u32, Client);

/// The entries of `DENIED`, in groups: the cluster's shards, and `SERVICES`. Shared, because a
/// ban changes one group of a long list. None is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Denied(BTreeMap<u32, Arc<BTreeSet<Prefix>>>);

/// The group of all services' own entries.
pub(super) const SERVICES: u32 = 256;

impl Denied {
    /// Adds an entry.
    pub fn insert(&mut self, prefix: Prefix) {
        Arc::make_mut(self.0.entry(group(prefix)).or_default()).insert(prefix);
    }

    /// Removes an entry.
    pub fn remove(&mut self, prefix: Prefix) {
        Arc::make_mut(self.0.entry(group(prefix)).or_default()).remove(&prefix);
        self.0.retain(|_, group| !group.is_empty());
    }

    /// The entries that `other` lacks.
    #[must_use]
    pub fn without(&self, other: &Self) -> Vec<Prefix> {
        let mut lacking = Vec::new();
        for (number, own) in &self.0 {
            match other.0.get(number) {
                Some(other) if Arc::ptr_eq(own, other) => {}
                Some(other) => lacking.extend(own.difference(other)),
                None => lacking.extend(own.iter()),
            }
        }
        lacking
    }

    /// Replaces a shard of the cluster's list.
    pub(super) fn put_shard(&mut self, list: &DenyList) {
        let group: BTreeSet<Prefix> = list.networks().map(|network| prefix(0, network)).collect();
        match group.is_empty() {
            true => self.0.remove(&list.shard),
            false => self.0.insert(list.shard, Arc::new(group)),
        };
    }
}

pub(super) fn group((bits, client): Prefix) -> u32 {
    let ip = Ipv6Addr::from(client.address);
    let (ip, all) = if client.family == 4 { (ip.to_canonical(), 32) } else { (ip.into(), 128) };
    let length = (bits + all).checked_sub(Client::BITS).and_then(|it| u8::try_from(it).ok());
    let network = length.and_then(|length| IpNetwork::new(ip, length).ok());
    network.filter(|_| client.service == 0).map_or(SERVICES, |it| deny_list::shard(it).into())
}

pub(super) fn prefix(service: u16, network: IpNetwork) -> Prefix {
    let (family, all) = if network.is_ipv4() { (4, 32) } else { (6, 128) };
    let client = Client { service, family, address: address_bytes(network.ip()) };
    (Client::BITS - all + u32::from(network.prefix()), client)
}
