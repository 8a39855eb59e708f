//! Who can reach a service from outside the cluster, and how a write changes that.
//!
//! [`ServiceSpec::access`] is the one definition that refusals, warnings and plans share. The nodes
//! enforce it; see `plan/screening.rs` in the crate `routing`.

mod addresses;
mod clients;
mod nodes;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Display};
use std::net::IpAddr;

use ipnetwork::IpNetwork;

use self::clients::Clients;
pub use self::nodes::{banned_nodes_warning, hostnames};
use crate::{PortConfig, Predefined, Protocol, ServiceSpec, single_ports};

/// Items that a message names before it counts the rest.
const LISTED_MAX: usize = 10;

/// A service's published ports and their filters. The default is that of no service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Access {
    /// Each with its address; `None` stands for all.
    ports: BTreeSet<(Port, Option<IpAddr>)>,
    /// Then every port on which a task listens is open, and only published ones are filtered.
    is_on_host_network: bool,
    filters: Filters,
}

/// Why no packet for a service meets its filters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unfiltered {
    /// Its tasks' ports are open to everyone.
    #[error(
        "no port is published, and other ports on the host network are not filtered. Name each \
         port to filter with --publish mode=host,published=PORT,target=PORT"
    )]
    HostNetwork,
    /// Only other tasks reach it.
    #[error(
        "no port is published, and overlay networks are not filtered. Publish a port, or use a \
         separate network to isolate the service from others"
    )]
    NoPort,
    /// Only the nodes' own processes reach it.
    #[error(
        "all ports are on the loopback, and a node's own processes are not filtered. Remove the \
         filter, or publish on another address"
    )]
    Loopback,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Filters {
    clients: Clients,
    rate: Option<u32>,
    client_rate: Option<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
enum Port {
    Fixed(u32, Protocol),
    /// Chosen by the cluster, and known by its target port.
    Dynamic(u32, Protocol),
}

impl ServiceSpec {
    /// Who can reach the service. Its labels must have been [applied](crate::labels::apply).
    #[must_use]
    pub fn access(&self) -> Access {
        let limit = |rate: u32| (rate != 0).then_some(rate);
        let filters = self.endpoint.as_ref().map(|endpoint| Filters {
            clients: Clients::of(endpoint),
            rate: limit(endpoint.rate_limit),
            client_rate: limit(endpoint.client_rate_limit),
        });
        Access {
            ports: single_ports(self.ports()).map(|port| (Port::of(&port), port.ip())).collect(),
            is_on_host_network: self.predefined_network() == Some(Predefined::Host),
            filters: filters.unwrap_or_default(),
        }
    }
}

/// Says how a write widens access, and which of its filters another one overrides.
#[must_use]
pub fn warnings(before: Option<&ServiceSpec>, now: &ServiceSpec) -> Vec<String> {
    let mut texts = Vec::new();
    let (old, new) = (before.map(ServiceSpec::access), now.access());
    if old.as_ref() != Some(&new) {
        texts.extend(new.filters.overridden());
        let wider = old.iter().flat_map(|old| new.widenings(old));
        texts.extend(wider.map(|how| format!("this change {how}")));
    }
    texts.into_iter().map(|text| format!("service {}: {text}", now.name)).collect()
}

impl Access {
    /// Whether the service has a port with a list or a rate limit of its own.
    #[must_use]
    pub fn is_filtered(&self) -> bool {
        !self.ports.is_empty() && self.filters != Filters::default()
    }

    /// Whether both have the same lists and rate limits.
    #[must_use]
    pub fn has_filters_of(&self, other: &Self) -> bool {
        self.filters == other.filters
    }

    /// Whether it publishes ports on the host network.
    #[must_use]
    pub fn has_host_network_ports(&self) -> bool {
        self.is_on_host_network && !self.ports.is_empty()
    }

    /// The service's deny list.
    #[must_use]
    pub fn denied(&self) -> &BTreeSet<IpNetwork> {
        &self.filters.clients.denied
    }

    /// The entry of the allow list that still admits a network which a write was meant to remove,
    /// because that network was only a part of the entry.
    #[must_use]
    pub fn still_admitting(&self, old: &Self, removed: IpNetwork) -> Option<IpNetwork> {
        let covers = |it: &IpNetwork| it.prefix() <= removed.prefix() && it.contains(removed.ip());
        if old.allowed().contains(&removed) || self.denied().iter().any(covers) {
            return None;
        }
        self.allowed().intersection(old.allowed()).copied().find(covers)
    }

    /// What is possible now and was not before, each as a verb phrase.
    #[must_use]
    pub fn widenings(&self, old: &Self) -> Vec<String> {
        let mut texts = match (old.is_on_host_network, self.is_on_host_network) {
            (false, true) => {
                vec!["opens every port of its tasks through the host network".to_owned()]
            }
            (true, true) => {
                let ports = listed(old.ports.difference(&self.ports).map(|(port, _)| port));
                Vec::from_iter(ports.map(|ports| {
                    format!("leaves {ports} open on the host network, where no filter applies now")
                }))
            }
            (_, false) => self.opened_ports(old),
        };
        if !self.ports.is_empty() {
            texts.extend(self.filters.widenings(&old.filters));
        }
        texts
    }

    fn opened_ports(&self, old: &Self) -> Vec<String> {
        let mut opened: BTreeMap<Option<IpAddr>, Vec<Port>> = BTreeMap::new();
        for (port, ip) in self.ports.difference(&old.ports) {
            if !old.ports.contains(&(*port, None)) {
                opened.entry(*ip).or_default().push(*port);
            }
        }
        let text = |(ip, ports): (Option<IpAddr>, Vec<Port>)| {
            let place = ip.map_or_else(|| "all addresses".to_owned(), |ip| ip.to_string());
            Some(format!("opens {} on {place}", listed(ports)?))
        };
        opened.into_iter().filter_map(text).collect()
    }

    pub(crate) fn allowed(&self) -> &BTreeSet<IpNetwork> {
        &self.filters.clients.allowed
    }

    /// Whether its allow list excludes any client. It does not if it is empty, or has `all`.
    pub(crate) fn has_allow_list(&self) -> bool {
        let families = self.allowed().iter().filter(|it| it.prefix() == 0).count();
        !self.allowed().is_empty() && families < 2
    }

    /// Each entry of a list and each rate limit that is meant to keep clients out, as a flag.
    pub(crate) fn filters(&self) -> Vec<String> {
        let allowed = self.allowed().iter().filter(|_| self.has_allow_list());
        let allowed = allowed.map(|it| format!("--allow-from {it}"));
        let denied = self.denied().iter().map(|it| format!("--deny-from {it}"));
        let rates = self.filters.rates().map(|(flag, rate)| Some(format!("{flag} {}/s", rate?)));
        allowed.chain(denied).chain(rates.into_iter().flatten()).collect()
    }

    /// Why filters would not apply to the service, if they would not.
    pub(crate) fn unfiltered(&self) -> Option<Unfiltered> {
        let is_local = |(_, ip): &(Port, Option<IpAddr>)| ip.is_some_and(|ip| ip.is_loopback());
        match (self.ports.is_empty(), self.is_on_host_network) {
            (true, true) => Some(Unfiltered::HostNetwork),
            (true, false) => Some(Unfiltered::NoPort),
            (false, _) => self.ports.iter().all(is_local).then_some(Unfiltered::Loopback),
        }
    }
}

impl Filters {
    fn rates(&self) -> [(&'static str, Option<u32>); 2] {
        [("--limit-rate", self.rate), ("--limit-client-rate", self.client_rate)]
    }

    fn widenings(&self, old: &Self) -> Vec<String> {
        let mut texts = Vec::new();
        if let Some(gained) = listed(self.clients.gained(&old.clients)) {
            texts.push(match self.clients.allowed.is_empty() && !old.clients.allowed.is_empty() {
                true => "removes the allow list".to_owned(),
                false => format!("allows more clients, from {gained}"),
            });
        }
        for ((flag, was), (_, is)) in old.rates().into_iter().zip(self.rates()) {
            match (was, is) {
                (Some(was), None) => texts.push(format!("removes {flag} {was}/s")),
                (Some(was), Some(is)) if is > was => {
                    texts.push(format!("raises {flag} from {was}/s to {is}/s"));
                }
                _ => {}
            }
        }
        texts
    }

    /// Those that another filter makes pointless.
    fn overridden(&self) -> Vec<String> {
        let denied = listed(self.clients.overridden()).map(|networks| {
            format!("--allow-from {networks} allows no client: the deny list takes precedence")
        });
        let rates = self.rate.zip(self.client_rate).filter(|(all, one)| one > all);
        let rate = rates.map(|(all, _)| {
            format!("--limit-client-rate is never reached: set it below --limit-rate {all}/s")
        });
        denied.into_iter().chain(rate).collect()
    }
}

impl Port {
    fn of(port: &PortConfig) -> Self {
        match port.published_port {
            0 => Self::Dynamic(port.target_port, port.protocol()),
            number => Self::Fixed(number, port.protocol()),
        }
    }
}

impl Display for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Fixed(number, protocol) => write!(f, "{number}/{}", protocol.word()),
            Self::Dynamic(target, protocol) => write!(f, "a port for {target}/{}", protocol.word()),
        }
    }
}

/// `a, b`, or `a, b and 7 more`; `None` without items.
fn listed(items: impl IntoIterator<Item = impl Display>) -> Option<String> {
    let mut items = items.into_iter();
    let first: Vec<String> = items.by_ref().take(LISTED_MAX).map(|it| it.to_string()).collect();
    (!first.is_empty()).then(|| match items.count() {
        0 => first.join(", "),
        more => format!("{} and {more} more", first.join(", ")),
    })
}

#[cfg(test)]
pub(crate) mod tests;
