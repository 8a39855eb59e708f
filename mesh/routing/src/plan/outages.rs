//! Tasks on nodes that are silent or down: their open connections wait, and new ones never do.
//!
//! The managers send a task that they keep on a node that is down as a draining backend with
//! `keeps_place`. It stays in its rings, so segments of its connections go toward its node and are
//! lost there, until the node returns.

use std::collections::BTreeMap;

use shoal_api::{BackendState, RouteBackend};
use shoal_datapath::abi::Peer;

use super::state::State;
use super::tables::Plan;
use crate::local_view::{Condition, LocalView, Reach};

pub(super) fn is_down(backend: &RouteBackend) -> bool {
    backend.keeps_place && backend.state() == BackendState::Draining
}

/// What the managers alone can say against a backend.
///
/// * `own` - this node's number.
fn assigned_condition(backend: &RouteBackend, own: u16, state: &State) -> Option<Condition> {
    // The node has its own forwarders' results first hand, and a standby must not need a manager
    // to become the primary.
    let is_own_forwarder = !backend.external_backend.is_empty() && backend.node == u32::from(own);
    let was_never_ready =
        backend.not_ready && backend.state() == BackendState::Starting && !is_own_forwarder;
    match was_never_ready {
        _ if backend.drained && !backend.external_backend.is_empty() && !backend.not_ready => {
            Some(Condition::Standby(u8::MAX))
        }
        _ if backend.drained => Some(Condition::Drained),
        true if backend.keeps_place || backend.canary => Some(Condition::Unproven),
        true => Some(Condition::NotReady),
        false if backend.external_backend.is_empty() => None,
        false => {
            let rank = state.balancing(backend.service)?.standby_rank(&backend.external_backend)?;
            u8::try_from(rank).ok().map(Condition::Standby)
        }
    }
}

impl State {
    /// The local view, with the nodes and backends that the managers have taken out.
    pub(super) fn view_with_outages(&self, own: u16) -> LocalView {
        let mut view = self.local_view.clone();
        let down = self.backends.values().filter(|backend| is_down(backend));
        view.nodes.extend(down.filter_map(|it| Some((u16::try_from(it.node).ok()?, Reach::Down))));
        for (number, backend) in &self.backends {
            if let Some(assigned) = assigned_condition(backend, own, self) {
                let known = view.backends.entry(*number).or_insert(assigned);
                *known = assigned.max(*known);
            }
        }
        self.share_refusals(&mut view);
        for (number, presumed) in self.unreported(own) {
            let known = view.backends.entry(number).or_insert(presumed);
            *known = presumed.max(*known);
        }
        view
    }

    /// Other nodes' backends that are not ready by the routes, and on which those nodes have not
    /// reported yet, each with the worst that may be the reason. The routes do not say whether a
    /// server refuses its check.
    fn unreported(&self, own: u16) -> impl Iterator<Item = (u32, Condition)> {
        let LocalView { backends: reported, cleared, .. } = &self.local_view;
        (self.backends.values())
            .filter(move |it| it.not_ready && it.node != u32::from(own))
            .filter(|it| !reported.contains_key(&it.number) && !cleared.contains(&it.number))
            .map(|it| match it.external_backend.is_empty() {
                true => (it.number, Condition::NotReady),
                false => (it.number, Condition::Ended),
            })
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
