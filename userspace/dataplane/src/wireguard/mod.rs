//! WireGuard devices, kept equal to the last plan in the background.
//!
//! They have no address and no route: programs redirect packets into them, and take all that comes
//! out. A private key exists only in its device, which outlives this process. Before the first plan
//! nothing is changed.

mod config;
mod device;
mod driver;
mod keeper;
mod kernel;
mod peers;
mod shared;
mod tap;
mod userspace;

use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use shoal_loops::supervise;
use shoal_routing::encryption::{Encryption, Wireguard};
use tokio::sync::watch;
use tokio::task::JoinSet;

use self::device::attach;
use self::keeper::Keeper;
use self::shared::{Shared, Wanted};
use self::tap::Sender;
use crate::attach::links::Links;
use crate::attach::uplinks::Uplinks;
use crate::bpf_maps::tables::Settings;
use crate::error::Error;
use crate::host::net::Net;
use crate::options::{Options, SLOTS};

/// The keeper's task, which ends with this. The devices stay.
pub(crate) struct Devices {
    shared: Arc<Shared>,
    _task: JoinSet<()>,
}

impl Devices {
    pub(crate) fn start(
        settings: Settings,
        links: Arc<Mutex<Links>>,
        uplinks: Arc<Uplinks>,
    ) -> std::io::Result<Self> {
        let shared = Arc::new(Shared {
            implementation: uplinks.options().wireguard.word(),
            settings,
            sender: Sender::open()?,
            wanted: watch::Sender::default(),
            found: Mutex::default(),
            listener: OnceLock::new(),
        });
        let keeper = Keeper::new(Arc::clone(&shared), Net::open()?, links, uplinks);
        let mut task = JoinSet::new();
        task.spawn(supervise("wireguard", keeper.run()));
        Ok(Self { shared, _task: task })
    }

    /// Before a plan's tables are written: encrypts what either plan encrypts.
    pub(crate) fn tighten(&self, next: &Encryption) -> Result<(), Error> {
        self.shared.settings.change(|config| config.encryption |= next.flags())
    }

    /// Follows a plan that the tables hold.
    ///
    /// * `node` - this node's number.
    pub(crate) fn follow(&self, node: u16, encryption: Arc<Encryption>) -> Result<(), Error> {
        self.shared.settings.change(|config| {
            config.encryption = encryption.flags();
            config.encryption_digest = encryption.digest;
        })?;
        let next = Some(Wanted { node, encryption });
        if *self.shared.wanted.borrow() != next {
            self.shared.wanted.send_replace(next);
        }
        Ok(())
    }

    /// Gives new maps the device that another release's programs send by.
    pub(crate) async fn take_over(
        &self,
        net: &Net,
        options: &Options,
        encryption: &Encryption,
    ) -> Result<(), Error> {
        let Some(sender) = encryption.devices.first() else { return Ok(()) };
        let found = net.by_name(&options.wireguard_name(sender.generation)).await?;
        self.shared.settings.change(|config| config.wireguard = found.map_or(0, |it| it.index))
    }

    pub(crate) fn handle(&self) -> Arc<dyn Wireguard> {
        self.shared.clone()
    }

    pub(crate) fn trouble(&self) -> Option<String> {
        Some(self.shared.found.lock().error.clone()).filter(|error| !error.is_empty())
    }
}

/// Swaps the program on the devices that there are. Returns how many had none.
pub(crate) async fn attach_all(
    net: &Net,
    options: &Options,
    links: &Mutex<Links>,
) -> Result<usize, Error> {
    let mut anew = 0;
    for slot in SLOTS {
        let found = net.by_name(&options.wireguard_name(slot)).await?;
        // One without an alias is the keeper's to finish.
        let Some(device) = found.filter(|it| !it.alias.is_empty()) else { continue };
        let attached = attach(links, slot, &device);
        match attached {
            Ok(new) => anew += usize::from(new),
            Err(error) if net.by_index(device.index).await?.is_some() => return Err(error),
            Err(_) => {}
        }
    }
    Ok(anew)
}
