//! A digest of the routes, by which a node learns that it is
//! [stale](shoal_datapath::respond::staleness). Nodes of different releases compare it.

use shoal_api::BackendState;

use super::state::State;
use crate::ring::mix;

impl State {
    /// Covers where clients' packets go: published ports, their active tasks, and the nodes that
    /// are drained. Filters are left out, so that frequent bans do not take a node out of service
    /// at every restart of its daemon. It is never 0 or all ones.
    #[must_use]
    pub fn routes_digest(&self) -> u32 {
        let backends = self.backends.values();
        let active = backends.filter(|it| it.vni == 0 && it.state() == BackendState::Active);
        let ports = self.services.values().flat_map(|service| {
            let ports = service.ports.iter().chain(&service.bound_ports);
            ports.flat_map(|port| [service.number, port.published_port, port.target_port])
        });
        let drained = self.nodes.values().filter(|it| it.drained).map(|it| it.number);
        let words =
            active.flat_map(|it| [it.number, it.node, it.service]).chain(ports).chain(drained);
        let digest = words.fold(1, |digest, word| mix(digest ^ u64::from(word)));
        ((digest >> 32) as u32).clamp(1, u32::MAX - 1)
    }
}
