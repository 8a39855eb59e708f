//! The loop that makes the devices equal to the plan, probes their peers, and reports.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use shoal_datapath::respond::probe::KIND_ECHO;
use shoal_loops::End;
use shoal_routing::datagram::{Datagram, IPV4_HEADER, SHORT};
use shoal_routing::encryption::{
    Device, EncryptionPhase, EncryptionReport, Event, Key, PeerState, WireguardDevices,
    WireguardKey,
};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};
use tracing::{info, warn};

use super::device::{Host, alias};
use super::peers::Peers;
use super::shared::{Found, Shared, Wanted};
use super::tap::Tap;
use crate::attach::links::Links;
use crate::attach::uplinks::Uplinks;
use crate::error::Error;
use crate::host::net::Net;
use crate::options::SLOTS;

/// Between two comparisons of the devices with the plan, and the same while a peer connects.
const INTERVAL: Duration = Duration::from_secs(1);
const CONNECTING_INTERVAL: Duration = Duration::from_millis(200);
/// Echo responses that may wait: two of each peer on two devices.
const QUEUE: usize = 16_384;

/// A response to an echo request: the node's number, and the [`round`].
type Response = (u16, u64);

/// Tells a request from those of another generation or length.
fn round(generation: u32, is_long: bool) -> u64 {
    u64::from(generation) << 1 | u64::from(is_long)
}

/// A device that works.
struct Running {
    index: u32,
    key: Option<Key>,
    peers: Peers,
    _tap: JoinSet<()>,
}

pub(super) struct Keeper {
    shared: Arc<Shared>,
    net: Net,
    links: Arc<Mutex<Links>>,
    uplinks: Arc<Uplinks>,
    epoch: Instant,
    /// By generation.
    running: BTreeMap<u32, Running>,
    responses: (mpsc::Sender<Response>, mpsc::Receiver<Response>),
    error: String,
}

impl Keeper {
    pub(super) fn new(
        shared: Arc<Shared>,
        net: Net,
        links: Arc<Mutex<Links>>,
        uplinks: Arc<Uplinks>,
    ) -> Self {
        let (epoch, responses) = (Instant::now(), mpsc::channel(QUEUE));
        let (running, error) = Default::default();
        Self { shared, net, links, uplinks, epoch, running, responses, error }
    }

    pub(super) async fn run(mut self) -> End {
        let mut plans = self.shared.wanted.subscribe();
        let mut responses = Vec::new();
        loop {
            let wanted = plans.borrow_and_update().clone();
            if let Some(wanted) = &wanted {
                self.reconcile(wanted).await;
                self.publish(wanted);
            }
            let next =
                Instant::now() + if self.connects() { CONNECTING_INTERVAL } else { INTERVAL };
            let has_work = !self.running.is_empty() || !self.error.is_empty();
            loop {
                tokio::select! {
                    _ = plans.changed() => break,
                    () = sleep_until(next), if has_work => break,
                    _ = self.responses.1.recv_many(&mut responses, QUEUE) => {}
                }
                let news = responses.drain(..).filter(|it| self.heard(*it)).count();
                // Each report is a heartbeat, so not one for each peer.
                wanted
                    .iter()
                    .filter(|_| news > 0 && !self.connects())
                    .for_each(|wanted| self.publish(wanted));
            }
        }
    }

    /// Returns whether a peer's state has changed.
    fn heard(&mut self, (node, round): Response) -> bool {
        let device = u32::try_from(round >> 1).ok().and_then(|it| self.running.get_mut(&it));
        device.is_some_and(|it| it.peers.heard(node, round & 1 == 1, self.epoch.elapsed()))
    }

    /// The device that sends comes first: packets leave the other one before it changes.
    async fn reconcile(&mut self, wanted: &Wanted) {
        let devices = &wanted.encryption.devices;
        self.running.retain(|generation, _| devices.iter().any(|it| it.generation == *generation));
        let mut results = Vec::new();
        for (place, device) in devices.iter().enumerate() {
            results.push(self.reconcile_device(wanted, device, place == 0).await);
        }
        if devices.is_empty() {
            results.push(self.shared.settings.change(|config| config.wireguard = 0));
        }
        let is_unused = |slot: &u32| devices.iter().all(|it| it.generation % 2 != *slot);
        for slot in SLOTS.into_iter().filter(is_unused) {
            results.push(self.host().remove(slot).await);
        }
        let error = results.into_iter().find_map(Result::err).map(|error| error.to_string());
        match &error {
            Some(error) if *error != self.error => warn!(%error, "WireGuard setup failed"),
            None if !self.error.is_empty() => info!("WireGuard recovered"),
            _ => {}
        }
        self.error = error.unwrap_or_default();
    }

    async fn reconcile_device(
        &mut self,
        wanted: &Wanted,
        device: &Device,
        sends: bool,
    ) -> Result<(), Error> {
        let uplink = self.uplinks.mtu();
        let mtu = wanted.encryption.path.map_or(uplink, |path| path.inner_mtu(uplink));
        let (interface, held) = match self.host().ensure(device, mtu).await {
            Ok(found) => found,
            Err(error) => {
                // A device that only fails to respond keeps its key and its packets.
                let name = self.uplinks.options().wireguard_name(device.generation);
                let found = self.net.by_name(&name).await?.filter(|it| it.alias == alias(device));
                self.send_by(sends, found.as_ref().map_or(0, |it| it.index))?;
                match found {
                    Some(found) => {
                        let running = self.running(device.generation, found.index)?;
                        running.key = running.key.or(device.published);
                    }
                    None => drop(self.running.remove(&device.generation)),
                }
                return Err(error);
            }
        };
        self.send_by(sends, interface.index)?;
        let (now, uplinks, shared) =
            (self.epoch.elapsed(), Arc::clone(&self.uplinks), Arc::clone(&self.shared));
        let running = self.running(device.generation, interface.index)?;
        running.key = held.public_key;
        let change = running.peers.follow(wanted.node, device, &held, now);
        uplinks.options().wireguard.set(&interface.name, change).await?;
        let padding = vec![0; (mtu as usize).saturating_sub(IPV4_HEADER + SHORT)];
        for node in running.peers.due(now) {
            for (is_long, body) in [(false, &[][..]), (true, &padding)] {
                let round = round(device.generation, is_long);
                let request = Datagram { is_response: false, kind: KIND_ECHO, round, body };
                shared.sender.send(interface.index, [wanted.node, node], request);
            }
        }
        Ok(())
    }

    /// What is known of a generation's device, anew if that is another interface now.
    fn running(&mut self, generation: u32, index: u32) -> Result<&mut Running, Error> {
        let running = match self.running.remove(&generation).filter(|it| it.index == index) {
            Some(running) => running,
            None => self.watch(index).map_err(Error::io("open a packet socket"))?,
        };
        Ok(self.running.entry(generation).or_insert(running))
    }

    fn connects(&self) -> bool {
        self.running.values().any(|it| it.peers.any_connects())
    }

    fn send_by(&self, sends: bool, index: u32) -> Result<(), Error> {
        if sends { self.shared.settings.change(|config| config.wireguard = index) } else { Ok(()) }
    }

    fn host(&self) -> Host<'_> {
        Host { net: &self.net, options: self.uplinks.options(), links: &self.links }
    }

    /// Begins to read a device's messages.
    fn watch(&self, index: u32) -> std::io::Result<Running> {
        let (shared, responses) = (Arc::clone(&self.shared), self.responses.0.clone());
        let mut tap = JoinSet::new();
        tap.spawn(Tap::open(index)?.read(move |node, datagram| match datagram.kind {
            KIND_ECHO if datagram.is_response => drop(responses.try_send((node, datagram.round))),
            KIND_ECHO => {}
            _ => shared.tell(Event::Received(node, datagram)),
        }));
        Ok(Running { index, key: None, peers: Peers::default(), _tap: tap })
    }

    /// The step counts as taken also after an error, or encryption could not be turned off again.
    fn publish(&self, Wanted { encryption, .. }: &Wanted) {
        let running = |place: usize| self.running.get(&encryption.devices.get(place)?.generation);
        let numbers = || encryption.nodes.keys().copied();
        let those = |place: usize, is_meant: fn(PeerState) -> bool| -> Vec<u32> {
            let state = |node| running(place).map_or(PeerState::NoKey, |it| it.peers.state(node));
            let nodes = numbers().filter(|_| place < encryption.devices.len());
            nodes.filter(|node| is_meant(state(*node))).map(u32::from).collect()
        };
        let keys = self.running.iter().filter_map(|(generation, it)| {
            Some(WireguardKey { generation: *generation, public_key: it.key?.into() })
        });
        let devices = WireguardDevices { keys: keys.collect(), mtu: self.uplinks.mtu() };
        let in_clear = numbers().filter(|_| encryption.phase == EncryptionPhase::Send);
        let report = (encryption.step != 0).then(|| EncryptionReport {
            step: encryption.step,
            devices: Some(devices).filter(|devices| !devices.keys.is_empty()),
            unreached: those(0, |state| !state.responds()),
            unreached_by_standby: those(1, |state| !state.responds()),
            unreached_in_clear: in_clear.map(u32::from).collect(),
            narrow: those(0, |state| state == PeerState::Narrow),
        });
        let sender = encryption.devices.first().zip(running(0));
        let name = |(it, _): (&Device, _)| self.uplinks.options().wireguard_name(it.generation);
        self.shared.publish(Found {
            report,
            device: sender.map(name).unwrap_or_default(),
            peers: sender.map(|(_, it)| it.peers.shown()).unwrap_or_default(),
            error: self.error.clone(),
        });
    }
}
