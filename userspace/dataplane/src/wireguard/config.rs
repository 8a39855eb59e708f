//! A WireGuard device's configuration, as both drivers read and change it.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};

use shoal_routing::encryption::Key;
use zeroize::Zeroizing;

/// Seconds between two keepalives: NAT forgets a UDP flow after 30, also while no daemon runs.
pub(super) const KEEPALIVE: u16 = 25;

/// What a device holds.
#[derive(Debug, Default)]
pub(super) struct Held {
    pub(super) public_key: Option<Key>,
    pub(super) port: u16,
    pub(super) peers: BTreeMap<Key, HeldPeer>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct HeldPeer {
    pub(super) allowed: Vec<(Ipv4Addr, u8)>,
    pub(super) endpoint: Option<SocketAddr>,
    /// Since the Unix epoch; 0 for never.
    pub(super) last_handshake_ns: u64,
}

/// What is to be different, in the order of the fields.
#[derive(Default)]
pub(super) struct Change {
    /// A new private key and a port. All peers go.
    pub(super) identity: Option<(Zeroizing<Key>, u16)>,
    pub(super) removed: Vec<Key>,
    pub(super) put: Vec<NewPeer>,
}

/// A peer to add or change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct NewPeer {
    pub(super) key: Key,
    /// Its only allowed IP.
    pub(super) address: Ipv4Addr,
    pub(super) endpoint: SocketAddr,
}
