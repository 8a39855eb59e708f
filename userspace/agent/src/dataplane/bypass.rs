//! Joins the data plane's status of the tunnel bypass with the nodes of the assignments.

use shoal_api::bypass::Received;
use shoal_api::{BypassInfo, BypassPeer, BypassReport, BypassState, EncryptionPhase, RouteNode};
use shoal_routing::bypass::{BypassMode, BypassStatus, PathState};
use shoal_routing::{DataplaneDriver, State};

/// Every peer, for this host's users.
pub(super) fn info(
    driver: &dyn DataplaneDriver,
    routes: &State,
    node_id: &str,
) -> Option<BypassInfo> {
    let status = driver.handles().bypass?();
    let mode = match status.mode {
        BypassMode::On => "on",
        BypassMode::Off => "off",
        BypassMode::Encrypted => "encrypted",
        BypassMode::PortInUse => "port-in-use",
    };
    let peers = routes.nodes().filter(|node| node.node_id != node_id).map(|node| BypassPeer {
        node_id: node.node_id.clone(),
        name: node.hostname.clone(),
        addr: node.data_path_addr.clone(),
        state: state_of(node, &status, routes.encryption_phase()).into(),
    });
    Some(BypassInfo { mode: mode.into(), port: 0, peers: peers.collect() })
}

/// The summary for the managers.
pub(super) fn report(
    driver: &dyn DataplaneDriver,
    routes: &State,
    node_id: &str,
) -> Option<BypassReport> {
    let status = driver.handles().bypass?();
    let counters = driver.counters().unwrap_or_default();
    let received = Received::of(counters.iter().map(|(name, (packets, _))| (&**name, *packets)));
    let peers = routes.nodes().filter(|node| node.node_id != node_id);
    let peers = peers.map(|node| (node.number, state_of(node, &status, routes.encryption_phase())));
    Some(BypassReport::new(peers, received))
}

fn state_of(peer: &RouteNode, status: &BypassStatus, phase: EncryptionPhase) -> BypassState {
    let path = peer.data_path_addr.parse().ok().and_then(|address| status.peers.get(&address));
    match (status.mode, path) {
        _ if phase >= EncryptionPhase::Send => BypassState::Encrypted,
        (BypassMode::Encrypted, _) => BypassState::Encrypted,
        (BypassMode::Off, _) => BypassState::Off,
        (BypassMode::PortInUse, _) => BypassState::PortInUse,
        (BypassMode::On, None | Some(PathState::Probing)) => BypassState::Probing,
        (BypassMode::On, Some(PathState::Open)) => BypassState::Open,
        (BypassMode::On, Some(PathState::Blocked)) => BypassState::Blocked,
        (BypassMode::On, Some(PathState::Suspended)) => BypassState::Suspended,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_encrypted_peer_has_the_form_wireguard_also_while_the_bypass_is_off() {
        let form = |phase| state_of(&RouteNode::default(), &BypassStatus::default(), phase).form();
        assert_eq!(
            [EncryptionPhase::Prepare, EncryptionPhase::Send].map(form),
            ["vxlan", "wireguard"]
        );
    }
}
