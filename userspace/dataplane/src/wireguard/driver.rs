//! The two implementations of WireGuard behind one interface.

use std::io;

use rtnetlink::LinkWireguard;

use super::config::{Change, Held};
use super::{kernel, userspace};
use crate::error::Error;
use crate::host::net::{Net, failed};
use crate::options::WireguardDriver;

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
