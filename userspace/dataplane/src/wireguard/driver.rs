//! The two implementations of WireGuard behind one interface.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use rtnetlink::LinkWireguard;
use shoal_routing::encryption::Key;
use zeroize::Zeroizing;

use super::{kernel, userspace};
use crate::error::Error;
use crate::host::net::{Net, failed};
use crate::options::WireguardDriver;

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

impl WireguardDriver {
    /// As in the setting `wireguard`.
    #[must_use]
    pub const fn word(&self) -> &'static str {
        match self {
            Self::Kernel => "kernel",
            Self::Userspace(_) => "userspace",
        }
    }

    /// Whether this host has it. The kernel loads its module when it is asked.
    #[must_use]
    pub fn is_available(&self) -> bool {
        match self {
            Self::Kernel => kernel::is_available(),
            Self::Userspace(_) => userspace::is_available(),
        }
    }

    /// Creates a device that is down and has no key.
    pub(super) async fn create(&self, net: &Net, name: &str) -> Result<(), Error> {
        match self.clone() {
            Self::Kernel => {
                let request = net.handle.link().add(LinkWireguard::new(name).down().build());
                request.execute().await.map_err(failed(name, "create it"))
            }
            Self::Userspace(dir) => {
                let created = blocking(name, move |name| userspace::create(&dir, name)).await;
                created.map_err(Error::io(format!("start wireguard-go for {name}")))
            }
        }
    }

    /// `None` if the interface is no device of this implementation.
    pub(super) async fn get(&self, name: &str) -> Result<Option<Held>, Error> {
        let driver = self.clone();
        let held = blocking(name, move |name| match driver {
            Self::Kernel => kernel::get(name),
            Self::Userspace(dir) => userspace::get(&dir, name),
        });
        held.await.map_err(Error::io(format!("read the WireGuard device {name}")))
    }

    pub(super) async fn set(&self, name: &str, change: Change) -> Result<(), Error> {
        if change.identity.is_none() && change.removed.is_empty() && change.put.is_empty() {
            return Ok(());
        }
        let driver = self.clone();
        let set = blocking(name, move |name| match driver {
            Self::Kernel => kernel::set(name, &change),
            Self::Userspace(dir) => userspace::set(&dir, name, &change),
        });
        set.await.map_err(Error::io(format!("configure the WireGuard device {name}")))
    }
}

async fn blocking<T: Send + 'static>(
    name: &str,
    work: impl FnOnce(&str) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let name = name.to_owned();
    tokio::task::spawn_blocking(move || work(&name)).await?
}
