//! Stores what the DNS names of a service's external backends resolve to.
//!
//! Whoever runs the DNS server chooses the addresses, so each must pass the checks that an address
//! in a spec does.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use shoal_api::external::{BACKENDS_MAX, Server};
use shoal_api::{ExternalBackend, ResolvedName, Service};

use super::backends::conflict;
use crate::draft::Draft;
use crate::store::Store;

/// A name's addresses, or why it has none.
pub type Lookup = Result<Vec<IpAddr>, String>;

/// Takes the result of a lookup for a service, which may have changed since.
pub(crate) fn resolved(draft: &mut Draft<'_>, service_id: &str, name: &str, lookup: Lookup) {
    let Some(service) = draft.service(service_id).filter(|it| !it.pending_delete) else { return };
    let names = service.backend_names();
    let mut resolved_names = service.resolved_names.clone();
    let entry = resolved_names.entry(name.to_owned()).or_default();
    let (ips, error) = match lookup {
        Ok(ips) => usable(draft, service, name, ips),
        Err(error) => (Vec::new(), format!("the leader cannot resolve the name: {error}")),
    };
    entry.ips = if ips.is_empty() { usable(draft, service, name, parsed(entry)).0 } else { ips };
    entry.error = error;
    resolved_names.retain(|name, _| names.contains(name));
    if resolved_names != service.resolved_names {
        draft.put(Service { resolved_names, ..Service::clone(service) });
    }
}

/// What a service keeps of its names when it gets a new spec, whose ports may be the cluster's.
pub(super) fn kept(store: &Store, service: &Service) -> BTreeMap<String, ResolvedName> {
    let still_usable = |name: String| {
        let before = service.resolved_names.get(&name)?;
        let (ips, error) = usable(store, service, &name, parsed(before));
        let error = if error.is_empty() { before.error.clone() } else { error };
        Some((name, ResolvedName { ips, error }))
    };
    service.backend_names().into_iter().filter_map(still_usable).collect()
}

fn parsed(resolved: &ResolvedName) -> Vec<IpAddr> {
    resolved.ips.iter().filter_map(|ip| ip.parse().ok()).collect()
}

/// The addresses that may be backends, and why the first of the others may not.
fn usable(store: &Store, service: &Service, name: &str, ips: Vec<IpAddr>) -> (Vec<String>, String) {
    // A server with an address of each family must not count as two.
    let ips = BTreeSet::from_iter(ips.into_iter().map(|ip| ip.to_canonical()));
    let has_ipv4 = ips.iter().any(IpAddr::is_ipv4);
    let backends = service.balancing().backends.iter();
    let ports = Vec::from_iter(
        backends.filter(|it| it.dns_name().as_deref() == Some(name)).map(ExternalBackend::port),
    );
    // The servers of other names keep their places.
    let others = service.servers().iter().filter(|it| it.name != name).count();
    let room = BACKENDS_MAX.saturating_sub(others) / ports.len().max(1);
    let refusal = |ip: IpAddr| {
        let own = (&*service.id, &*service.ports);
        let invalid = ip.to_string().parse::<Server>().err();
        invalid.or_else(|| {
            ports.iter().find_map(|port| conflict(store, Server { ip, port: *port }, own))
        })
    };
    let (mut usable, mut first_refusal) = (Vec::new(), None);
    for ip in ips.into_iter().filter(|ip| ip.is_ipv4() == has_ipv4) {
        let surplus = || format!("{ip} is left out: a service has {BACKENDS_MAX} backends at most");
        match (usable.len() == room).then(surplus).or_else(|| refusal(ip)) {
            Some(why) => first_refusal = first_refusal.or(Some(why)),
            None => usable.push(ip.to_string()),
        }
    }
    (usable, first_refusal.unwrap_or_default())
}
