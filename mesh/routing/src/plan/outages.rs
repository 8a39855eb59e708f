//! Tasks on nodes that are silent or down: their open connections wait, and new ones never do.
//!
//! The managers send a task that they keep on a node that is down as a draining backend with
//! `keeps_place`. It stays in its rings, so segments of its connections go toward its node and are
//! lost there, until the node returns.

use std::collections::BTreeMap;

use shoal_api::{BackendState, RouteBackend};
use shoal_datapath::abi::Peer;

use super::{Plan, State};
use crate::local_view::{LocalView, Reach};

fn is_down(backend: &RouteBackend) -> bool {
    backend.keeps_place && backend.state() == BackendState::Draining
}

impl State {
    /// The local view, and the nodes that the managers have declared down.
    pub(super) fn view_with_outages(&self) -> LocalView {
        let mut view = self.local_view.clone();
        let down = self.backends.values().filter(|backend| is_down(backend));
        view.nodes.extend(down.filter_map(|it| Some((u16::try_from(it.node).ok()?, Reach::Down))));
        view
    }

    /// Refuses new connections to the overlay addresses behind which no task is reachable.
    ///
    /// * `unreached` - by ring number, how its best backend is reached.
    pub(super) fn refuse_unreachable_peers(
        &self,
        plan: &mut Plan,
        unreached: &BTreeMap<u32, Reach>,
    ) {
        // At an unknown address, the programs refuse a SYN and drop other segments.
        plan.peers.retain(|_, peer| match peer.backend {
            0 => unreached.get(&peer.ring.into()) != Some(&Reach::Down),
            number => !self.backends.get(&number).is_some_and(is_down),
        });
        // Without a backend: virtual IPs, and the addresses of ended tasks, which lead there too.
        let to_rings = plan.peers.values_mut().filter(|peer| peer.backend == 0);
        for peer in to_rings.filter(|it| unreached.get(&it.ring.into()) == Some(&Reach::Lost)) {
            // A suspicion may be false, so open connections must pass.
            peer.state = if peer.state == 0 { Peer::UNREACHABLE } else { Peer::EXPIRED };
        }
    }
}
