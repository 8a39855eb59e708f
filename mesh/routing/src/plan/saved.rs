//! The routes as one message, so that a daemon that restarts without managers can go on planning.

use std::collections::BTreeMap;

use shoal_api::assignment_change::Item;
use shoal_api::{AssignmentChange, Assignments, AssignmentsType, RouteAddresses};
use shoal_datapath::abi::{
    Backend, Frontend, HAS_LOCAL_RING, LEFT_TO_HOST, Peer, PeerKey, REFUSES_NEW,
};

use super::state::State;
use super::tables::Plan;

impl State {
    /// The complete set of routes. It has no secret or config, and of tasks only their ports on the
    /// host network. The addresses of ended tasks are in it as removed backends, which
    /// [`Self::apply`] ignores.
    #[must_use]
    pub fn save(&self) -> Assignments {
        let addresses = || Item::Addresses(RouteAddresses { all: self.addresses.clone() });
        let items = (self.nodes.values().cloned().map(Item::Node))
            .chain(self.networks.values().cloned().map(Item::Network))
            .chain(self.virtual_ips.values().cloned().map(Item::VirtualIp))
            .chain(self.services.values().cloned().map(Item::Service))
            .chain(self.backends.values().cloned().map(Item::Backend))
            .chain(self.host_network_tasks.values().cloned().map(Item::Task))
            .chain(self.deny_lists.values().cloned().map(Item::DenyList))
            .chain(self.encryption.map(Item::Encryption))
            .chain((!self.addresses.is_empty()).then(addresses));
        let ended = self.former.backends().map(|backend| (true, Item::Backend(backend)));
        Assignments {
            r#type: AssignmentsType::Complete.into(),
            results_in: self.routes_index,
            changes: ended
                .chain(items.map(|item| (false, item)))
                .map(|(remove, item)| AssignmentChange { remove, item: Some(item) })
                .collect(),
            ..Assignments::default()
        }
    }

    /// The state of saved routes, if the kernel holds just what follows from them. Otherwise they
    /// are older than its tables, or the host has rebooted since.
    #[must_use]
    pub fn restore(saved: &Assignments, held: &Plan, node_id: &str) -> Option<Self> {
        let mut state = Self::default();
        state.apply(saved).ok()?;
        let plan = state.plan(node_id);
        let is_held = plan.node != 0
            && (plan.node, &plan.nodes) == (held.node, &held.nodes)
            && plan.encryption.digest == held.encryption.digest
            && placed(&plan).eq(placed(held))
            && (&plan.allowed, &plan.denied, &plan.limits)
                == (&held.allowed, &held.denied, &held.limits)
            && plan.peers == assigned_peers(held)
            && assigned(&plan.frontends) == assigned(&held.frontends)
            && assigned(&plan.bound) == assigned(&held.bound);
        // The kernel's rings know the previous owners.
        (state.rings, state.named) = (BTreeMap::new(), BTreeMap::new());
        state.recall(held);
        is_held.then_some(state)
    }

    /// Takes the tasks' addresses from routes that cannot be restored, as after an upgrade that
    /// begins with empty maps. Proxies still know them; the first plan sorts out the live ones.
    pub fn recall_addresses(&mut self, saved: &Assignments) {
        for change in &saved.changes {
            if let Some(Item::Backend(backend)) = &change.item {
                self.former.replace(backend, None);
            }
        }
    }
}

/// The backends without what the node decides by itself.
fn placed(plan: &Plan) -> impl Iterator<Item = (u32, Backend)> {
    plan.backends.iter().map(|(number, backend)| (*number, super::assigned(backend)))
}

/// The overlay addresses that a kernel holds, without those of ended tasks, and as if it suspected
/// no node.
fn assigned_peers(held: &Plan) -> BTreeMap<PeerKey, Peer> {
    let assigned = |(key, peer): (&PeerKey, &Peer)| {
        let peer = if peer.state == Peer::UNREACHABLE { Peer { state: 0, ..*peer } } else { *peer };
        (peer.state < Peer::ENDED).then_some((*key, peer))
    };
    held.peers.iter().filter_map(assigned).collect()
}

/// The frontends without what the node decides by itself.
fn assigned<K: Copy>(frontends: &BTreeMap<K, Frontend>) -> Vec<(K, Frontend)> {
    let published = frontends.iter().filter(|(_, frontend)| !frontend.is_health());
    let bare = |it: &Frontend| Frontend {
        flags: it.flags & !(REFUSES_NEW | HAS_LOCAL_RING | LEFT_TO_HOST),
        ..*it
    };
    published.map(|(key, frontend)| (*key, bare(frontend))).collect()
}
