//! The state that the data plane shares with the task that reconciles WireGuard's devices.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use shoal_routing::datagram::Datagram;
use shoal_routing::encryption::{
    Encryption, EncryptionReport, Event, Listener, PeerState, Wireguard, WireguardInfo,
    WireguardPeer,
};
use tokio::sync::watch;

use super::tap::Sender;
use crate::bpf_maps::tables::Settings;

/// What the last plan says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Wanted {
    /// This node's number.
    pub(super) node: u16,
    pub(super) encryption: Arc<Encryption>,
}

/// What the keeper has found.
#[derive(Debug, Default)]
pub(super) struct Found {
    pub(super) report: Option<EncryptionReport>,
    /// Name of the device that sends, if it works.
    pub(super) device: String,
    /// Its peers by node number, without ids and names.
    pub(super) peers: BTreeMap<u16, WireguardPeer>,
    pub(super) error: String,
}

/// What the keeper shares with the agent.
pub(super) struct Shared {
    pub(super) implementation: &'static str,
    pub(super) settings: Settings,
    pub(super) sender: Sender,
    pub(super) wanted: watch::Sender<Option<Wanted>>,
    pub(super) found: Mutex<Found>,
    pub(super) listener: OnceLock<Listener>,
}

impl Shared {
    pub(super) fn tell(&self, event: Event<'_>) {
        if let Some(listener) = self.listener.get() {
            listener(event);
        }
    }

    pub(super) fn publish(&self, next: Found) {
        let mut found = self.found.lock();
        if found.report != next.report {
            self.tell(Event::Report(next.report.as_ref()));
        }
        *found = next;
    }
}

impl Wireguard for Shared {
    fn send(&self, node: u16, datagram: Datagram<'_>) {
        // From the maps, so that it works before this process has a plan.
        if let Some(config) = self.settings.read().ok().filter(|config| config.wireguard != 0) {
            self.sender.send(config.wireguard, [config.node, node], datagram);
        }
    }

    fn listen(&self, listener: Listener) {
        let found = self.found.lock();
        self.listener.get_or_init(|| listener)(Event::Report(found.report.as_ref()));
    }

    fn info(&self) -> Option<WireguardInfo> {
        let wanted = self.wanted.borrow().clone()?.encryption;
        wanted.path?;
        let (sender, found) = (wanted.devices.first(), self.found.lock());
        let peers = wanted.nodes.iter().map(|(number, node)| {
            let state = match sender {
                _ if !node.has_wireguard => PeerState::NoWireguard,
                Some(sender) if !sender.peers.contains_key(number) => PeerState::NoKey,
                _ => PeerState::Connecting,
            };
            let unknown = WireguardPeer { state: state.into(), ..WireguardPeer::default() };
            let peer = found.peers.get(number).cloned().unwrap_or(unknown);
            WireguardPeer { node_id: node.id.clone(), name: node.name.clone(), ..peer }
        });
        Some(WireguardInfo {
            phase: wanted.phase.into(),
            device: found.device.clone(),
            implementation: sender.map_or("", |_| self.implementation).to_owned(),
            port: sender.map_or(0, |it| it.port.into()),
            generation: sender.map_or(0, |it| it.generation),
            rotating: wanted.is_rotating,
            error: found.error.clone(),
            peers: sender.map_or_else(Vec::new, |_| peers.collect()),
        })
    }
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Wireguard").field("found", &self.found).finish_non_exhaustive()
    }
}
