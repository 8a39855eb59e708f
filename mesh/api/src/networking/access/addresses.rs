//! Keeps a port on its addresses when a stack file or a Docker client names none.

use std::collections::{BTreeMap, HashSet};

use super::{Port, listed};
use crate::{EndpointSpec, PortConfig, single_ports};

impl EndpointSpec {
    /// Gives each port without an address those that it had, also if its target or mode has
    /// changed. Returns those ports as text, if there are any.
    ///
    /// * `on_all` - the single ports that are explicitly published on all addresses.
    pub fn keep_addresses(
        &mut self,
        stored: &[PortConfig],
        on_all: &HashSet<PortConfig>,
    ) -> Option<String> {
        let mut former: BTreeMap<Port, Vec<PortConfig>> = BTreeMap::new();
        for port in single_ports(stored) {
            former.entry(Port::of(&port)).or_default().push(port);
        }
        let stated = single_ports(&self.ports).filter(|port| port.host_ip.is_some());
        let stated: HashSet<_> = stated.map(|port| (Port::of(&port), port.host_ip)).collect();
        let (mut ports, mut seen, mut kept) = (Vec::new(), HashSet::new(), Vec::new());
        for port in single_ports(&self.ports) {
            let key = Port::of(&port);
            let mut had = former.get(&key).cloned().unwrap_or_default();
            had.retain(|old| !stated.contains(&(key, old.host_ip)));
            // One published port can have another target on each address.
            if had.iter().any(|old| old.is_like(&port)) {
                had.retain(|old| old.is_like(&port));
            }
            let is_stated = port.host_ip.is_some() || on_all.contains(&port);
            if is_stated || had.iter().all(|old| old.host_ip.is_none()) {
                ports.push(port);
            // Docker's clients may send it once for each address, or once for all.
            } else if seen.insert(port) {
                ports.extend(had.iter().map(|old| PortConfig { host_ip: old.host_ip, ..port }));
                kept.extend(had.iter().filter_map(|old| Some(format!("{key} on {}", old.ip()?))));
            }
        }
        listed(kept).inspect(|_| self.ports = ports)
    }
}
