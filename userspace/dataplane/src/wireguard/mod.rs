//! WireGuard devices, kept equal to the last plan in the background.
//!
//! They have no address and no route: programs redirect packets into them, and take all that comes
//! out. A private key exists only in its device, which outlives this process. Before the first plan
//! nothing is changed.

mod device;
mod driver;
mod keeper;
mod kernel;
mod peers;
mod tap;
mod userspace;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use shoal_datapath::abi::programs::DECRYPTED_TC;
use shoal_loops::supervise;
use shoal_routing::datagram::Datagram;
use shoal_routing::encryption::{
    Encryption, EncryptionReport, Event, Listener, PeerState, Wireguard, WireguardInfo,
    WireguardPeer,
};
use tokio::sync::watch;
use tokio::task::JoinSet;

use self::keeper::Keeper;
use self::tap::Sender;
use crate::attach::links::Links;
use crate::attach::uplinks::Uplinks;
use crate::bpf_maps::tables::Settings;
use crate::error::Error;
use crate::host::net::{Interface, Net};
use crate::options::{Options, SLOTS};

/// What the last plan says.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Wanted {
    /// This node's number.
    node: u16,
    encryption: Arc<Encryption>,
}

/// What the keeper has found.
#[derive(Debug, Default)]
struct Found {
    report: Option<EncryptionReport>,
    /// Name of the device that sends, if it works.
    device: String,
    /// Its peers by node number, without ids and names.
    peers: BTreeMap<u16, WireguardPeer>,
    error: String,
}

/// What the keeper shares with the agent.
struct Shared {
    implementation: &'static str,
    settings: Settings,
    sender: Sender,
    wanted: watch::Sender<Option<Wanted>>,
    found: Mutex<Found>,
    listener: OnceLock<Listener>,
}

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

fn attach(links: &Mutex<Links>, slot: u32, device: &Interface) -> Result<bool, Error> {
    links.lock().attach_tc(DECRYPTED_TC, &link_name(slot), device)
}

/// Name of a device's pinned link, without the interface's index.
fn link_name(slot: u32) -> String {
    format!("wireguard{slot}-tc")
}

impl Shared {
    fn tell(&self, event: Event<'_>) {
        if let Some(listener) = self.listener.get() {
            listener(event);
        }
    }

    fn publish(&self, next: Found) {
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
