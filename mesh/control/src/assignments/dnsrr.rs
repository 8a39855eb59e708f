//! The names of the services that have no virtual IP, by network.
//!
//! No other route has these names while such a service has no task, and nodes must not resolve
//! them outside the cluster.

use std::collections::{BTreeMap, BTreeSet};

use shoal_api::{EndpointMode, Service};

use crate::id::Id;

/// A network's id or name, as a spec has it, and one of the service's names there.
type Entry = (String, String);

#[derive(Debug, Default)]
pub(super) struct DnsrrNames {
    by_service: BTreeMap<Id, Vec<Entry>>,
    /// The names by the network's id or name. Services can share an alias.
    by_target: BTreeMap<String, BTreeSet<(String, Id)>>,
    /// The targets whose names have changed since this was taken last.
    pub(super) changed: BTreeSet<String>,
}

impl DnsrrNames {
    /// A service was created, changed or removed.
    pub(super) fn follow(&mut self, id: &Id, service: Option<&Service>) {
        let new = service.and_then(names_of);
        if self.by_service.get(id) == new.as_ref() {
            return;
        }
        for (target, name) in self.by_service.remove(id).into_iter().flatten() {
            let Some(names) = self.by_target.get_mut(&target) else { continue };
            names.remove(&(name, *id));
            if names.is_empty() {
                self.by_target.remove(&target);
            }
            self.changed.insert(target);
        }
        for (target, name) in new.iter().flatten().cloned() {
            self.by_target.entry(target.clone()).or_default().insert((name, *id));
            self.changed.insert(target);
        }
        self.by_service.extend(new.map(|new| (*id, new)));
    }

    /// Returns the names on the network with this id and name, sorted.
    pub(super) fn on(&self, id: &str, name: &str) -> Vec<String> {
        let all = [id, name].into_iter().filter_map(|target| self.by_target.get(target)).flatten();
        let mut names = Vec::from_iter(all.map(|(name, _)| name.clone()));
        names.sort_unstable();
        names.dedup();
        names
    }
}

fn names_of(service: &Service) -> Option<Vec<Entry>> {
    let spec = service.spec.as_ref()?;
    spec.endpoint.as_ref().filter(|endpoint| endpoint.mode() == EndpointMode::Dnsrr)?;
    let names = spec.task.as_ref()?.networks.iter().flat_map(|network| {
        let names = network.aliases.iter().map(String::as_str).chain([service.name()]);
        names.map(|name| (network.target.clone(), name.to_ascii_lowercase()))
    });
    Some(names.collect())
}
