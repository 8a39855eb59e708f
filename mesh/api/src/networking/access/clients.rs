//! The set of clients that an allow list and a deny list admit together.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnetwork::IpNetwork;

use crate::validate::client_network;
use crate::{EndpointSpec, deny_list};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Clients {
    /// Empty means all.
    pub(super) allowed: BTreeSet<IpNetwork>,
    pub(super) denied: BTreeSet<IpNetwork>,
}

impl Clients {
    pub(super) fn of(endpoint: &EndpointSpec) -> Self {
        let EndpointSpec { allow_from, deny_from, .. } = endpoint;
        Self {
            allowed: allow_from.iter().filter_map(|it| client_network(it).ok()).collect(),
            denied: deny_from.iter().filter_map(|it| deny_list::network(it).ok()).collect(),
        }
    }

    /// The networks that have clients whom only the old lists kept out.
    pub(super) fn gained(&self, old: &Self) -> BTreeSet<IpNetwork> {
        let gained = self.boundaries().chain(old.boundaries());
        let cause = |ip| {
            let entry = entry_for(&old.denied, ip).or_else(|| entry_for(&self.allowed, ip));
            entry.unwrap_or_else(|| ip.into())
        };
        gained.filter(|ip| self.admits(*ip) && !old.admits(*ip)).map(cause).collect()
    }

    /// The allowed networks that are wholly denied.
    pub(super) fn overridden(&self) -> impl Iterator<Item = &IpNetwork> {
        let admitted: Vec<IpAddr> = self.boundaries().filter(|ip| self.admits(*ip)).collect();
        self.allowed.iter().filter(move |it| !admitted.iter().any(|ip| it.contains(*ip)))
    }

    fn admits(&self, ip: IpAddr) -> bool {
        entry_for(&self.denied, ip).is_none()
            && (self.allowed.is_empty() || entry_for(&self.allowed, ip).is_some())
    }

    /// The first address of each range in which all clients are treated alike.
    fn boundaries(&self) -> impl Iterator<Item = IpAddr> {
        let after = |network: &IpNetwork| match network.broadcast() {
            IpAddr::V4(last) => Ipv4Addr::from_bits(last.to_bits().wrapping_add(1)).into(),
            IpAddr::V6(last) => Ipv6Addr::from_bits(last.to_bits().wrapping_add(1)).into(),
        };
        let ends = self.allowed.iter().chain(&self.denied).flat_map(move |it| [it.ip(), after(it)]);
        ends.chain([Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()])
    }
}

fn entry_for(list: &BTreeSet<IpNetwork>, ip: IpAddr) -> Option<IpNetwork> {
    list.iter().copied().find(|network| network.contains(ip))
}
