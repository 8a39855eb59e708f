//! A service's external backends once their DNS names are resolved.

use std::collections::BTreeSet;

use super::{BACKENDS_MAX, Location, Server, sort};
use crate::{Balancing, ExternalBackend, Service};

impl Service {
    /// Its external backends, with one for each address of a name. An address that is also listed
    /// by itself keeps its own options.
    #[must_use]
    pub fn servers(&self) -> Vec<ExternalBackend> {
        let listed = self.balancing().backends.iter();
        let mut servers =
            Vec::from_iter(listed.clone().filter(|it| it.dns_name().is_none()).cloned());
        let mut known = BTreeSet::from_iter(servers.iter().map(|it| it.address.clone()));
        let named = listed.flat_map(|backend| self.addresses_of(backend));
        servers.extend(named.filter(|it| known.insert(it.address.clone())));
        servers.truncate(BACKENDS_MAX);
        sort(&mut servers);
        servers
    }

    fn addresses_of(&self, backend: &ExternalBackend) -> Vec<ExternalBackend> {
        let Some(Location::Name(name, port)) = backend.location() else { return Vec::new() };
        let ips = self.resolved_names.get(&name).into_iter().flat_map(|it| &it.ips);
        let at = |ip| ExternalBackend {
            address: Server { ip, port }.to_string(),
            name: name.clone(),
            ..*backend
        };
        ips.filter_map(|ip| ip.parse().ok()).map(at).collect()
    }

    /// The DNS names of its backends.
    #[must_use]
    pub fn backend_names(&self) -> BTreeSet<String> {
        self.balancing().backends.iter().filter_map(ExternalBackend::dns_name).collect()
    }

    /// Those that have no address.
    pub fn unresolved_names(&self) -> impl Iterator<Item = String> {
        let has_none =
            |name: &String| self.resolved_names.get(name).is_none_or(|it| it.ips.is_empty());
        self.backend_names().into_iter().filter(has_none)
    }

    /// What is wrong with each name that has a problem, one sentence each.
    pub fn name_problems(&self) -> impl Iterator<Item = String> {
        self.backend_names().into_iter().filter_map(|name| match self.resolved_names.get(&name) {
            Some(resolved) if resolved.error.is_empty() => None,
            Some(resolved) => Some(format!("{name}: {}", resolved.error)),
            None => Some(format!("{name}: the name has not been looked up yet")),
        })
    }

    /// The policy that nodes get, which has no names.
    #[must_use]
    pub fn routed_balancing(&self) -> Option<Balancing> {
        let policy = self.spec.as_ref()?.balancing.clone()?;
        Some(Balancing { backends: self.servers(), ..policy })
    }
}
