//! Looks up names on overlay networks, from the same assignments as the tables.
//!
//! | Name | Addresses |
//! | --- | --- |
//! | a service's name or alias | its virtual IP, or its tasks' if it has none |
//! | `tasks.` and a service's name or alias | its tasks' |
//! | a task's name, short id or host name | the task's, unless a service has the same name |
//!
//! Each name may be followed by `.NETWORK`. A service's name leads only to tasks that take new
//! connections. Without any, it still means its virtual IP, unless a task or another service has
//! that name: proxies such as nginx resolve once, and exit if that fails. A task has its own names
//! from its start, so that the members of a cluster find each other before they are healthy. What a
//! name means in the asker's own stack hides what it means elsewhere. On a network with IPv6, each
//! address also stands for the IPv6 address that ends in it, unless the task's node has no IPv6.
//!
//! A clone costs a few pointers, so the name servers answer from a copy that does not change.

mod changes;

use std::collections::BTreeSet;
use std::net::IpAddr;

use imbl::{OrdMap, OrdSet};
use shoal_api::{
    AssignmentChange, BackendState, RouteBackend, RouteNetwork, RouteVirtualIp,
    assignment_change::Item, ipv4_of, ipv6_of,
};

/// Length of a task's short id. Docker's short ids of containers have the same length.
const SHORT_ID: usize = 12;

/// The names on the overlay networks.
#[derive(Clone, Debug, Default)]
pub struct Names {
    networks: OrdMap<u32, RouteNetwork>,
    virtual_ips: OrdMap<u32, RouteVirtualIp>,
    /// The backends that have names.
    backends: OrdMap<u32, RouteBackend>,
    /// Backends by network and name, in lower case. The flag says that it is the name of their
    /// service.
    by_name: OrdMap<(u32, String), OrdSet<(u32, bool)>>,
    /// Virtual IPs by network and by name or alias, in lower case.
    services: OrdMap<(u32, String), OrdSet<u32>>,
    /// Names by network and address.
    by_address: OrdMap<(u32, IpAddr), String>,
}

impl Names {
    /// The addresses of a name, for a task on these networks. `None` if no network has the name; it
    /// may be one of external networks.
    ///
    /// * `networks` - VNIs. The first one that has the name decides.
    /// * `stack` - the task's stack, or empty.
    /// * `name` - in upper or lower case, with or without a dot at the end.
    #[must_use]
    pub fn lookup(&self, networks: &[u32], stack: &str, name: &str) -> Option<Vec<IpAddr>> {
        let name = name.trim_end_matches('.').to_ascii_lowercase();
        let plain = networks.iter().map(|vni| (*vni, name.as_str()));
        self.among(&plain.collect::<Vec<_>>(), stack).or_else(|| {
            let qualified = networks.iter().filter_map(|vni| {
                let network = self.networks.get(vni)?.name.to_ascii_lowercase();
                Some((*vni, name.strip_suffix(&network)?.strip_suffix('.')?))
            });
            self.among(&qualified.collect::<Vec<_>>(), stack)
        })
    }

    /// Whether a name stands for a service on one of these networks or for its tasks, even if
    /// [`lookup`](Self::lookup) finds no address.
    #[must_use]
    pub fn is_service(&self, networks: &[u32], name: &str) -> bool {
        let name = name.trim_end_matches('.').to_ascii_lowercase();
        let name = name.strip_prefix("tasks.").unwrap_or(&name);
        networks.iter().filter_map(|vni| self.networks.get(vni)).any(|network| {
            let unqualified = name.strip_suffix(&format!(".{}", network.name.to_ascii_lowercase()));
            unqualified.into_iter().chain([name]).map(str::to_owned).any(|name| {
                network.dnsrr_names.binary_search(&name).is_ok()
                    || self.services.contains_key(&(network.vni, name))
            })
        })
    }

    /// * `places` - networks, each with the name to look for there.
    fn among(&self, places: &[(u32, &str)], stack: &str) -> Option<Vec<IpAddr>> {
        let find = |stack| {
            let served = places.iter().find_map(|(vni, name)| self.on(*vni, stack, name));
            served.or_else(|| places.iter().find_map(|(vni, name)| self.idle(*vni, stack, name)))
        };
        if stack.is_empty() {
            return find(None);
        }
        // While the stack's own service has no task, another stack's must not stand in.
        let is_own = |(vni, name): &(u32, &str)| {
            let service = name.strip_prefix("tasks.").unwrap_or(name);
            self.services.contains_key(&(*vni, format!("{}_{service}", stack.to_ascii_lowercase())))
        };
        find(Some(stack)).or_else(|| if places.iter().any(is_own) { None } else { find(None) })
    }

    /// * `stack` - whose tasks count; `None` for all.
    fn on(&self, vni: u32, stack: Option<&str>, name: &str) -> Option<Vec<IpAddr>> {
        let (name, each) = match name.strip_prefix("tasks.") {
            Some(service) => (service, true),
            None => (name, false),
        };
        let named = self.by_name.get(&(vni, name.to_owned()))?.iter();
        let named = named.filter_map(|(number, is_service)| {
            let backend = self.backends.get(number)?;
            let counts = stack.is_none_or(|stack| backend.names.iter().any(|it| it.stack == stack));
            counts.then_some((backend, *is_service))
        });
        let mut named: Vec<_> = named.collect();
        // A task that starts takes its host name over only when the one before it has left.
        if named.iter().any(|(backend, _)| backend.state() == BackendState::Active) {
            named.retain(|(backend, _)| backend.state() == BackendState::Active);
        }
        // As in a ring, a task that is not ready or is drained is a last resort.
        let rank = |backend: &RouteBackend| (backend.drained, backend.not_ready);
        let best = named.iter().filter(|(_, is_service)| *is_service).map(|it| rank(it.0)).min();
        named.retain(|(backend, is_service)| !is_service || Some(rank(backend)) == best);
        let is_of_service = named.iter().any(|(_, is_service)| *is_service);
        // Addresses that lead to tasks without IPv6.
        let mut plain = BTreeSet::new();
        let addresses = named.iter().filter_map(|(backend, is_service)| {
            if (each || is_of_service) && !is_service {
                return None;
            }
            let virtual_ip = self.virtual_ips.get(&backend.service);
            let virtual_ip = virtual_ip.filter(|it| *is_service && !each && it.vni == vni);
            let address = virtual_ip.map_or(&backend.address, |it| &it.address).parse().ok()?;
            if backend.address6.is_empty() {
                plain.insert(address);
            }
            Some(address)
        });
        self.with_ipv6(vni, addresses.collect(), &plain)
    }

    /// The virtual IPs of this name, whether or not they lead to a task.
    fn idle(&self, vni: u32, stack: Option<&str>, name: &str) -> Option<Vec<IpAddr>> {
        let numbers = self.services.get(&(vni, name.to_owned()))?.iter();
        let named = numbers.filter_map(|number| self.virtual_ips.get(number));
        let named = named.filter(|it| stack.is_none_or(|stack| it.stack == stack));
        let addresses: BTreeSet<_> = named.filter_map(|it| it.address.parse().ok()).collect();
        // Its tasks may lack IPv6, and a proxy keeps the addresses that it got at startup.
        self.with_ipv6(vni, addresses.clone(), &addresses)
    }

    /// The addresses, then the IPv6 addresses of those that are not `plain`. `None` for none.
    fn with_ipv6(
        &self,
        vni: u32,
        addresses: BTreeSet<IpAddr>,
        plain: &BTreeSet<IpAddr>,
    ) -> Option<Vec<IpAddr>> {
        let subnet6 = self.networks.get(&vni).and_then(|network| network.subnet6.parse().ok());
        let beside = addresses.difference(plain).filter_map(|address| match address {
            IpAddr::V4(address) => Some(IpAddr::V6(ipv6_of(subnet6?, *address))),
            IpAddr::V6(_) => None,
        });
        let beside: Vec<IpAddr> = beside.collect();
        (!addresses.is_empty()).then(|| addresses.into_iter().chain(beside).collect())
    }

    /// The name of an address on one of these networks: `web.1.ID.NETWORK` for a task,
    /// `web.NETWORK` for a service.
    #[must_use]
    pub fn reverse(&self, networks: &[u32], address: IpAddr) -> Option<String> {
        networks.iter().find_map(|vni| {
            let network = self.networks.get(vni)?;
            let address = match address {
                IpAddr::V4(_) => address,
                IpAddr::V6(address) => ipv4_of(network.subnet6.parse().ok()?, address)?.into(),
            };
            let name = self.by_address.get(&(*vni, address))?;
            Some(format!("{name}.{}", network.name))
        })
    }

    /// The network of this name or id.
    #[must_use]
    pub fn network(&self, word: &str) -> Option<&RouteNetwork> {
        self.networks.values().find(|network| network.name == word || network.network_id == word)
    }

    /// Whether these networks are known. They are not before the first assignments.
    #[must_use]
    pub fn covers(&self, networks: &[u32]) -> bool {
        networks.iter().all(|vni| self.networks.contains_key(vni))
    }

    /// Whether a task on these networks gets answers for external names. One network that is not
    /// internal is enough.
    #[must_use]
    pub fn has_egress(&self, networks: &[u32]) -> bool {
        let is_open = |vni: &u32| self.networks.get(vni).is_some_and(|network| !network.internal);
        networks.iter().any(is_open)
    }

    /// Applies a change of the assignments.
    pub fn change(&mut self, change: &AssignmentChange) {
        match &change.item {
            Some(Item::Network(network)) if change.remove => {
                self.networks.remove(&network.vni);
            }
            Some(Item::Network(network)) => {
                self.networks.insert(network.vni, network.clone());
            }
            Some(Item::VirtualIp(virtual_ip)) => {
                if let Some(old) = self.virtual_ips.remove(&virtual_ip.number) {
                    self.forget_service(&old);
                }
                if !change.remove {
                    self.learn_service(virtual_ip);
                }
            }
            Some(Item::Backend(backend)) => {
                if let Some(old) = self.backends.remove(&backend.number) {
                    self.forget(&old);
                }
                if !change.remove && backend.state() != BackendState::Draining {
                    self.learn(backend);
                }
            }
            _ => {}
        }
    }

    fn learn_service(&mut self, virtual_ip: &RouteVirtualIp) {
        for key in service_names(virtual_ip) {
            self.services.entry(key).or_default().insert(virtual_ip.number);
        }
        self.learn_address(virtual_ip.vni, &virtual_ip.address, &virtual_ip.name);
        self.virtual_ips.insert(virtual_ip.number, virtual_ip.clone());
    }

    fn forget_service(&mut self, virtual_ip: &RouteVirtualIp) {
        for key in service_names(virtual_ip) {
            let Some(named) = self.services.get_mut(&key) else { continue };
            named.remove(&virtual_ip.number);
            if named.is_empty() {
                self.services.remove(&key);
            }
        }
        self.forget_address(virtual_ip.vni, &virtual_ip.address, &virtual_ip.name);
    }

    fn learn(&mut self, backend: &RouteBackend) {
        let Some(names) = &backend.names else { return };
        for (name, is_service) in all_names(backend) {
            let named = self.by_name.entry((backend.vni, name)).or_default();
            named.insert((backend.number, is_service));
        }
        self.learn_address(backend.vni, &backend.address, &names.task);
        self.backends.insert(backend.number, backend.clone());
    }

    fn forget(&mut self, backend: &RouteBackend) {
        for (name, is_service) in all_names(backend) {
            let key = (backend.vni, name);
            let Some(named) = self.by_name.get_mut(&key) else { continue };
            named.remove(&(backend.number, is_service));
            if named.is_empty() {
                self.by_name.remove(&key);
            }
        }
        let name = backend.names.as_ref().map_or("", |names| &names.task);
        self.forget_address(backend.vni, &backend.address, name);
    }

    fn learn_address(&mut self, vni: u32, address: &str, name: &str) {
        if let Ok(address) = address.parse() {
            self.by_address.insert((vni, address), name.to_owned());
        }
    }

    /// Keeps the entry if the address has another name by now.
    fn forget_address(&mut self, vni: u32, address: &str, name: &str) {
        if let Ok(address) = address.parse() {
            let key = (vni, address);
            if self.by_address.get(&key).is_some_and(|known| known == name) {
                self.by_address.remove(&key);
            }
        }
    }
}

/// The keys of a virtual IP in [`Names::services`].
fn service_names(virtual_ip: &RouteVirtualIp) -> impl Iterator<Item = (u32, String)> {
    let names = std::iter::once(&virtual_ip.name).chain(&virtual_ip.aliases);
    names.map(|name| (virtual_ip.vni, name.to_ascii_lowercase()))
}

/// All names of a backend, in lower case, each with whether it is the service's.
fn all_names(backend: &RouteBackend) -> Vec<(String, bool)> {
    let Some(names) = &backend.names else { return Vec::new() };
    let short_id = backend.task_id.chars().take(SHORT_ID).collect();
    let own = [names.task.clone(), short_id, names.hostname.clone()];
    let own = own.into_iter().filter(|name| !name.is_empty());
    let services = names.service.iter().filter(|_| backend.may_serve());
    let services = services.map(|name| (name.to_ascii_lowercase(), true));
    services.chain(own.map(|name| (name.to_ascii_lowercase(), false))).collect()
}

#[cfg(test)]
mod tests;
