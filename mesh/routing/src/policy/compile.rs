//! Compiles rules into the entries of the kernel's trie.
//!
//! A port set and a list of egress rules are numbered by a hash of their content. They are never
//! changed in place, so a packet meets either the old rules or the new ones.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnetwork::IpNetwork;
use shoal_api::policy::EgressRule;
use shoal_datapath::abi::{InterfaceKey, RuleKey};

use super::port_set::PortSet;
use crate::keys::address_bytes;

/// What the kernel must hold of network policies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Guards {
    /// The interfaces of all tasks that are assigned to the node. One that is missing belongs to a
    /// task that is about to be stopped, and is not opened for that.
    pub interfaces: BTreeMap<InterfaceKey, Lists>,
    /// The entries of all port sets.
    pub port_sets: BTreeSet<RuleKey>,
    /// The entries of all access lists, each with the number of its port set.
    pub lists: BTreeMap<RuleKey, u64>,
}

/// The numbers of an interface's access lists. The default restricts nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lists {
    /// What it does not allow is refused.
    pub enforced: u64,
    /// What it does not allow is counted.
    pub logged: u64,
}

impl Guards {
    /// The value of every entry of a port set. No list or set has this number.
    pub const MEMBER: u64 = 1;

    /// Adds a port set, and returns its number.
    pub(super) fn add_ports(&mut self, ports: &PortSet) -> u64 {
        let number = number_of(&("ports", ports));
        let prefixes = ports.prefixes().into_iter();
        self.port_sets
            .extend(prefixes.map(|(port, bits)| RuleKey::new(number, port.prefix(), bits)));
        number
    }

    /// Gives a network a port set in an access list.
    pub(super) fn add_network(&mut self, list: u64, network: IpNetwork, ports: u64) {
        let bits = u32::from(network.prefix()) + if network.is_ipv4() { 96 } else { 0 };
        self.lists.insert(RuleKey::new(list, address_bytes(network.network()), bits), ports);
    }

    /// The access list with this number that allows what all of these lists of rules allow.
    pub(super) fn of_egress(number: u64, lists: &[&[EgressRule]]) -> Self {
        // The trie has IPv4 inside IPv6, so IPv4 needs an entry of its own even without a rule.
        let whole =
            [IpAddr::from(Ipv4Addr::UNSPECIFIED), Ipv6Addr::UNSPECIFIED.into()].map(everybody);
        let named = lists.iter().copied().flatten().filter_map(|rule| rule.network);
        let mut guards = Self::default();
        for network in BTreeSet::from_iter(named.chain(whole)) {
            let matching = |rules: &&[EgressRule]| {
                Vec::from_iter(rules.iter().copied().filter(|rule| rule.has_network(network)))
            };
            let lists = Vec::from_iter(lists.iter().map(matching));
            let allows = |rules: &[EgressRule], port| {
                let first = rules.iter().find(|rule| rule.ports.numbers().contains(&port));
                first.is_some_and(|rule| !rule.denies)
            };
            let steps = lists.iter().flatten().map(|rule| rule.ports);
            let ports = PortSet::filtered(steps, |port| lists.iter().all(|it| allows(it, port)));
            let ports = guards.add_ports(&ports);
            guards.add_network(number, network, ports);
        }
        guards
    }
}

/// All addresses of the family whose unspecified address this is.
pub(super) fn everybody(unspecified: IpAddr) -> IpNetwork {
    IpNetwork::new(unspecified, 0).expect("every family has the prefix length 0")
}

/// The number of an access list or a port set.
pub(super) fn number_of(content: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    content.hash(&mut hasher);
    hasher.finish().max(Guards::MEMBER + 1)
}
