//! Digests of the routes and of the checks, by which a node learns that it is
//! [stale](shoal_datapath::respond::staleness). Nodes of different releases compare them.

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
        digest(words.map(u64::from))
    }

    /// Covers the external backends that the last plan sends no new connections to. It is never 0
    /// or all ones.
    #[must_use]
    pub fn checks_digest(&self) -> u32 {
        let avoided = self.rings.iter().flat_map(|(key, ring)| {
            let is_refusing = self.unreached.contains_key(key);
            let shares = ring.policy.external.iter();
            let avoided = shares.filter(move |share| is_refusing || share.forwarder.is_none());
            avoided.flat_map(|share| [u64::from(*key), share.key])
        });
        digest(avoided)
    }
}

fn digest(words: impl Iterator<Item = u64>) -> u32 {
    let digest = words.fold(1, |digest, word| mix(digest ^ word));
    ((digest >> 32) as u32).clamp(1, u32::MAX - 1)
}
