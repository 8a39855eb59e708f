//! Probes the paths of the [tunnel bypass](shoal_routing::bypass), and leases them to the programs.
//!
//! Before the first plan it changes nothing, so an earlier daemon's leases run on.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use aya::maps::{Array, MapData};
use parking_lot::Mutex;
use shoal_datapath::abi::{
    Address, Node, OVERHEAD, OVERHEAD_IPV6, PathField, SENDS_ENCRYPTED, TAG_QUARANTINE_MS, maps,
};
use shoal_datapath::wire::protocol::{Protocol, frontend_index};
use shoal_loops::{End, supervise};
use shoal_routing::Plan;
use shoal_routing::bypass::{
    BypassMode, BypassStatus, FlowCounts, PROBES_PER_SECOND, Path, PathState, lease, probe,
};
use shoal_routing::driver::BypassReader;
use socket2::{Domain, Socket, Type};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tracing::{debug, info, warn};

use crate::bpf::sys;
use crate::bpf_maps::inner_maps::provide_tags;
use crate::bpf_maps::maps::{failed, open};
use crate::bpf_maps::tables::Settings;
use crate::error::Error;
use crate::options::Options;

/// Between two rounds, and so the timeout of a probe.
const TICK: Duration = Duration::from_secs(1);

/// What a plan says.
#[derive(Clone, Debug)]
pub(crate) struct Wanted {
    mode: BypassMode,
    peers: BTreeMap<u16, Address>,
}

#[derive(Default)]
struct Shared {
    wanted: Option<Arc<Wanted>>,
    status: BypassStatus,
}

/// The prober's task, which ends with this.
pub(crate) struct Bypass {
    port: u16,
    shared: Arc<Mutex<Shared>>,
    _task: JoinSet<()>,
}

impl Bypass {
    /// * `pins` - where the maps are pinned.
    pub(crate) fn start(
        options: &Options,
        settings: Settings,
        pins: PathBuf,
    ) -> Result<Self, Error> {
        let prober = Prober {
            own: SocketAddr::new(options.data_path_addr, options.vxlan_port),
            settings,
            nodes: open(&pins.join(maps::NODES), maps::NODES)?,
            paths: Paths(open(&pins.join(maps::BYPASS_PATHS), maps::BYPASS_PATHS)?),
            pins,
            quarantine: None,
            mode: BypassMode::On,
            peers: BTreeMap::new(),
        };
        let (shared, mut task) = (Arc::default(), JoinSet::new());
        task.spawn(supervise("tunnel-bypass", prober.run(Arc::clone(&shared))));
        Ok(Self { port: options.vxlan_port, shared, _task: task })
    }

    pub(crate) fn wanted_by(&self, plan: &Plan) -> Wanted {
        let is_published = plan.frontends.contains_key(&frontend_index(Protocol::Tcp, self.port));
        let mode = match plan.tunnel_bypass {
            false => BypassMode::Off,
            true if is_published => BypassMode::PortInUse,
            true => BypassMode::On,
        };
        let mut peers = plan.nodes.clone();
        peers.remove(&plan.node);
        Wanted { mode, peers }
    }

    /// Follows a plan. No program with other maps may run any more, since its tags are unknown.
    pub(crate) fn follow(&self, wanted: Wanted) {
        self.shared.lock().wanted = Some(Arc::new(wanted));
    }

    /// Before a service gets the TCP port, waits until all nodes have ended their leases. Its tasks
    /// would else receive tagged packets.
    pub(crate) async fn vacate_port(&self, wanted: &Wanted) {
        let was_on = self.shared.lock().wanted.as_ref().is_some_and(|it| it.mode == BypassMode::On);
        if was_on && wanted.mode == BypassMode::PortInUse {
            self.follow(wanted.clone());
            sleep(TICK + TICK / 2).await;
        }
    }

    pub(crate) fn reader(&self) -> BypassReader {
        let shared = Arc::clone(&self.shared);
        Arc::new(move || shared.lock().status.clone())
    }
}

/// `BYPASS_PATHS`.
struct Paths(Array<MapData, u32>);

impl Paths {
    fn get(&self, field: PathField, node: u16) -> Result<u32, Error> {
        self.0.get(&field.of(node), 0).map_err(failed(maps::BYPASS_PATHS))
    }

    fn set(&mut self, field: PathField, node: u16, value: u32) -> Result<(), Error> {
        self.0.set(field.of(node), &value, 0).map_err(failed(maps::BYPASS_PATHS))
    }

    fn counts(&self, node: u16) -> Result<FlowCounts, Error> {
        Ok(FlowCounts {
            started: self.get(PathField::Started, node)?,
            stalled: self.get(PathField::Stalled, node)?,
            failed: self.get(PathField::Failed, node)?,
        })
    }
}

struct Peer {
    address: IpAddr,
    path: Path,
    /// The nonce and the size of the probe that is under way.
    probe: Option<(u32, u16)>,
}

struct Prober {
    own: SocketAddr,
    settings: Settings,
    nodes: Array<MapData, Node>,
    paths: Paths,
    pins: PathBuf,
    /// When other nodes have forgotten the tags of an earlier table; `None` without a table.
    quarantine: Option<Instant>,
    /// In the last round.
    mode: BypassMode,
    peers: BTreeMap<u16, Peer>,
}

impl Prober {
    async fn run(mut self, shared: Arc<Mutex<Shared>>) -> End {
        let mut has_failed = false;
        loop {
            let wanted = shared.lock().wanted.clone();
            let Some(wanted) = wanted else {
                // Peers may still have leases from before a reboot or an upgrade.
                sleep(TICK / 10).await;
                continue;
            };
            let now = u32::try_from(sys::uptime_ns() / 1_000_000_000).unwrap_or(u32::MAX);
            let result = self.round(&wanted, now);
            if let (Err(error), false) = (&result, has_failed) {
                warn!(%error, "cannot probe the tunnel bypass: bulk traffic uses VXLAN");
            }
            has_failed = result.is_err();
            let peers = self.peers.values().map(|it| (it.address, it.path.state(now))).collect();
            shared.lock().status = BypassStatus { mode: self.mode, peers };
            sleep(TICK).await;
        }
    }

    fn round(&mut self, wanted: &Wanted, now: u32) -> Result<(), Error> {
        let is_encrypted = self.settings.read()?.encryption & SENDS_ENCRYPTED != 0;
        let mode = match wanted.mode {
            BypassMode::On if is_encrypted => BypassMode::Encrypted,
            BypassMode::On if has_listener(self.own) => BypassMode::PortInUse,
            mode => mode,
        };
        let was_on = std::mem::replace(&mut self.mode, mode) == BypassMode::On;
        self.follow(wanted, now)?;
        if mode != BypassMode::On && was_on {
            // The port closes in the next round, when the peers have stopped as well.
            return wanted.peers.keys().try_for_each(|it| self.paths.set(PathField::Lease, *it, 0));
        }
        if self.peers.is_empty() {
            return self.settings.change(|config| config.bypass_port = 0);
        }
        if self.quarantine.is_none() {
            provide_tags(&self.pins)?;
            self.quarantine = Some(Instant::now() + Duration::from_millis(TAG_QUARANTINE_MS));
        }
        self.settings.change(|config| config.bypass_port = self.own.port().into())?;
        self.update_leases(now)?;
        // A probe's result counts in the next round.
        if self.quarantine.is_some_and(|end| Instant::now() + TICK >= end) {
            self.send_probes(now)?;
        }
        Ok(())
    }

    /// Adds and removes peers.
    fn follow(&mut self, wanted: &Wanted, now: u32) -> Result<(), Error> {
        let ip = |address: &Address| Ipv6Addr::from(*address).to_canonical();
        let is_on = self.mode == BypassMode::On;
        let is_gone = |number: &u16, peer: &mut Peer| {
            !is_on || wanted.peers.get(number).map(ip) != Some(peer.address)
        };
        for (number, _) in self.peers.extract_if(.., is_gone) {
            self.paths.set(PathField::Lease, number, 0)?;
        }
        for (number, address) in &wanted.peers {
            if is_on && !self.peers.contains_key(number) {
                let has_lease = self.paths.get(PathField::Lease, *number)? > now;
                let path = Path::new(self.paths.counts(*number)?, has_lease, now);
                self.peers.insert(*number, Peer { address: ip(address), path, probe: None });
            }
        }
        Ok(())
    }

    fn update_leases(&mut self, now: u32) -> Result<(), Error> {
        let until = now + lease(self.peers.len());
        for (number, peer) in &mut self.peers {
            let (number, before) = (*number, peer.path.state(now));
            let held = self.paths.get(PathField::Lease, number)?;
            let mut lease = held;
            if let Some((nonce, size)) = peer.probe.take() {
                let has_returned = self.paths.get(PathField::Probe, number)? == nonce;
                peer.path.probed(has_returned, now);
                lease = if has_returned { until } else { 0 };
                self.paths.set(
                    PathField::Mtu,
                    number,
                    if has_returned { size.into() } else { 0 },
                )?;
            }
            peer.path.observe(self.paths.counts(number)?, lease > now, now);
            let state = peer.path.state(now);
            if state == PathState::Suspended {
                lease = 0;
            }
            if lease != held {
                self.paths.set(PathField::Lease, number, lease)?;
            }
            if state != before && state != PathState::Probing {
                info!(peer = %peer.address, ?state, "tunnel bypass state changed");
            }
        }
        Ok(())
    }

    /// The packets pass the host's egress firewall. One that it refuses counts as lost.
    fn send_probes(&mut self, now: u32) -> Result<(), Error> {
        let due = self.peers.iter_mut().filter(|(_, peer)| peer.path.next_probe() <= now);
        let mut due: Vec<_> = due.collect();
        due.sort_by_key(|(_, peer)| peer.path.next_probe());
        for (number, peer) in due.into_iter().take(PROBES_PER_SECOND) {
            let node = self.nodes.get(&u32::from(*number), 0).map_err(failed(maps::NODES))?;
            let overhead = if self.own.is_ipv4() { OVERHEAD } else { OVERHEAD_IPV6 };
            let size = u16::try_from(node.mtu.saturating_sub(overhead)).unwrap_or(u16::MAX);
            let nonce = rand::random_range(1..u32::MAX);
            peer.probe = Some((nonce, size));
            let to = SocketAddr::new(peer.address, self.own.port());
            // Without a next hop there is no MTU.
            if size != 0
                && let Err(error) = send(&probe(self.own.ip(), to, nonce, size), self.own, to)
            {
                debug!(peer = %peer.address, %error, "cannot send a probe of the tunnel bypass");
            }
        }
        Ok(())
    }
}

/// Sends an IP packet. The socket is bound for the sake of source routing rules.
fn send(packet: &[u8], from: SocketAddr, to: SocketAddr) -> io::Result<usize> {
    let raw = Some(libc::IPPROTO_RAW.into());
    let socket = Socket::new(Domain::for_address(from), Type::RAW.nonblocking(), raw)?;
    socket.bind(&SocketAddr::new(from.ip(), 0).into())?;
    socket.send_to(packet, &SocketAddr::new(to.ip(), 0).into())
}

/// Whether a TCP server of the host has this address.
fn has_listener(address: SocketAddr) -> bool {
    let bound = Socket::new(Domain::for_address(address), Type::STREAM, None).and_then(|socket| {
        socket.set_reuse_address(true)?;
        socket.bind(&address.into())
    });
    bound.is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse)
}
