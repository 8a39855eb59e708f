//! The maps of a plan: what the kernel holds, and one step towards what it should.
//!
//! Nodes and addresses are not here: they follow the host's interfaces too, so `neighbours` owns
//! them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr};
use std::path::Path;
use std::sync::Arc;

use aya::maps::{Array, HashMap, MapData, PerCpuArray};
use parking_lot::Mutex;
use shoal_datapath::Reason;
use shoal_datapath::abi::{
    Address, BACKENDS_MAX, BIG_RING_SIZE, Backend, Config, Counters, FLOATING, FRONTENDS_MAX,
    Frontend, HAS_LOCAL_RING, LEFT_TO_HOST, Peer, PeerKey, RING_SIZE, SERVES, Slot, TaskKey, maps,
    ring_key,
};
use shoal_datapath::search::budget::Purpose;
use shoal_routing::Plan;
use shoal_routing::driver::ProbeResponses;
use shoal_routing::encryption::Encryption;

use crate::bpf::sys;
use crate::bpf_maps::accounts::Accounts;
use crate::bpf_maps::bindings::Bindings;
use crate::bpf_maps::cookies::CookieTable;
use crate::bpf_maps::flow_table::FlowTable;
use crate::bpf_maps::inner_maps::{Backends, GrowingHash, SearchPins, ServiceCounters};
use crate::bpf_maps::maps::{by_reason, failed, fd, io_failed, open_in};
use crate::bpf_maps::rings::Rings;
use crate::bpf_maps::screening::Screening;
use crate::error::Error;

/// Up to so many ports or addresses are read one by one: a walk visits all places of their map,
/// however few are taken.
const ONE_BY_ONE_MAX: usize = 10_000;

/// The maps, open.
pub(crate) struct Tables {
    frontends: Array<MapData, Frontend>,
    pub(crate) screening: Screening,
    rings: Rings<RING_SIZE>,
    big_rings: Rings<BIG_RING_SIZE>,
    search_budgets: Array<MapData, u64>,
    search_pins: SearchPins,
    backends: Backends,
    peers: GrowingHash<PeerKey, Peer>,
    /// Only to be read here: see `addresses`.
    serving: HashMap<MapData, Address, u32>,
    pub(crate) flows: FlowTable,
    pub(crate) bindings: Bindings,
    pub(crate) cookies: CookieTable,
    pub(crate) settings: Settings,
    counters: PerCpuArray<MapData, Counters>,
    services: ServiceCounters,
    probes: Arc<Array<MapData, u64>>,
}

/// `CONFIG`, shared by all who know a part of it.
#[derive(Clone)]
pub(crate) struct Settings(Arc<Mutex<Array<MapData, Config>>>);

impl Settings {
    pub(crate) fn read(&self) -> Result<Config, Error> {
        self.0.lock().get(&0, 0).map_err(failed(maps::CONFIG))
    }

    /// Changes what is different, and writes only if anything is.
    pub(crate) fn change(&self, change: impl FnOnce(&mut Config)) -> Result<(), Error> {
        let mut map = self.0.lock();
        let held = map.get(&0, 0).map_err(failed(maps::CONFIG))?;
        let mut wanted = held;
        change(&mut wanted);
        if wanted == held {
            return Ok(());
        }
        map.set(0, &wanted, 0).map_err(failed(maps::CONFIG))
    }
}

impl Tables {
    /// Takes the maps out of the object, whose pins are in the directory `pins`.
    pub(crate) fn open(pins: &Path) -> Result<Self, Error> {
        Accounts::take_over(pins)?;
        Ok(Self {
            frontends: open_in(pins, maps::FRONTENDS)?,
            screening: Screening::open(pins)?,
            rings: Rings::open(pins, maps::RINGS)?,
            big_rings: Rings::open(pins, maps::BIG_RINGS)?,
            search_budgets: open_in(pins, maps::SEARCH_BUDGETS)?,
            search_pins: SearchPins::take_over(pins)?,
            backends: Backends::take_over(pins)?,
            peers: GrowingHash::take_over(pins, maps::PEERS)?,
            serving: open_in(pins, maps::ADDRESSES)?,
            flows: FlowTable::open(pins)?,
            bindings: Bindings::take_over(pins)?,
            cookies: CookieTable::take_over(pins)?,
            settings: Settings(Arc::new(Mutex::new(open_in(pins, maps::CONFIG)?))),
            counters: open_in(pins, maps::COUNTERS)?,
            services: ServiceCounters::take_over(pins)?,
            probes: Arc::new(open_in(pins, maps::PROBES)?),
        })
    }

    /// What the kernel holds of a plan, without the nodes. Its index is 0: no map holds one.
    ///
    /// * `known` - what it held last. Of ports, tasks, rings and addresses, whose maps have room
    ///   for very many, only those are looked at then. Without it, all ports, tasks and addresses
    ///   are, and the rings that anything leads to.
    pub(crate) fn read(&self, known: Option<&Plan>) -> Result<Plan, Error> {
        let Config { node, encryption_digest: digest, .. } = self.settings.read()?;
        let encryption = Arc::new(Encryption { digest, ..Encryption::default() });
        let mut plan = Plan { node, encryption, ..Plan::default() };
        plan.frontends = self.read_frontends(known)?;
        self.screening.read(&mut plan, known)?;
        plan.cookies = self.cookies.read()?;
        let count = known.map_or(BACKENDS_MAX, |known| {
            known.backends.last_key_value().map_or(0, |(number, _)| number + 1)
        });
        plan.backends = self.backends.read(count)?;
        plan.peers = self.read_peers(known)?;
        let keys: Vec<u32> = match known {
            Some(known) => known.rings.keys().copied().collect(),
            // A ring is written after its tasks, and goes before them.
            None => {
                let frontends = plan
                    .frontends
                    .values()
                    .chain(plan.bound.values())
                    .filter(|it| !it.is_health() && !it.is_only_bound());
                let local = frontends.clone().filter(|it| it.flags & HAS_LOCAL_RING != 0);
                let local = local.map(|frontend| ring_key(frontend.service, true));
                let frontends = frontends.map(|frontend| frontend.service);
                let backends = plan.backends.values().map(|backend| backend.service);
                let addresses = plan.peers.values().map(|peer| peer.ring);
                let common = frontends.chain(backends).chain(addresses).map(u32::from);
                let keys: BTreeSet<u32> = common.chain(local).collect();
                keys.into_iter().filter(|key| *key != 0).collect()
            }
        };
        plan.rings = self.big_rings.read(&keys)?;
        // A service may be in both where a daemon was killed between two steps: this one counts.
        plan.rings.append(&mut self.rings.read(&keys)?);
        Ok(plan)
    }

    fn read_frontends(&self, known: Option<&Plan>) -> Result<BTreeMap<u32, Frontend>, Error> {
        if let Some(known) = known.filter(|known| known.frontends.len() <= ONE_BY_ONE_MAX) {
            let held = |key: &u32| Some((*key, self.frontends.get(key, 0).ok()?));
            let held = known.frontends.keys().filter_map(held);
            return Ok(held.filter(|(_, frontend)| *frontend != Frontend::default()).collect());
        }
        let all = sys::read_used(fd(&self.frontends), FRONTENDS_MAX);
        Ok(all.map_err(io_failed(maps::FRONTENDS))?.into_iter().collect())
    }

    fn read_peers(&self, known: Option<&Plan>) -> Result<BTreeMap<PeerKey, Peer>, Error> {
        if let Some(known) = known.filter(|known| known.peers.len() <= ONE_BY_ONE_MAX) {
            let held = |key: &PeerKey| Some((*key, self.peers.get(key)?));
            return Ok(known.peers.keys().filter_map(held).collect());
        }
        Ok(self.peers.entries()?.into_iter().collect())
    }

    /// The node's addresses that serve frontends, with their bits of [`LEFT_TO_HOST`]. No
    /// process of the host has a port on a floating IP.
    pub(crate) fn serving(&self) -> Result<BTreeMap<IpAddr, u32>, Error> {
        let mut serving = BTreeMap::new();
        for own in self.serving.iter() {
            let (address, flags) = own.map_err(failed(maps::ADDRESSES))?;
            if flags & (SERVES | FLOATING) == SERVES {
                serving.insert(Ipv6Addr::from(address).to_canonical(), flags & LEFT_TO_HOST);
            }
        }
        Ok(serving)
    }

    pub(crate) fn put_frontend(&mut self, key: u32, frontend: Frontend) -> Result<(), Error> {
        // Those with a ring have their counter by it.
        if (1..BACKENDS_MAX).contains(&frontend.backend) {
            self.services.provide(frontend.service)?;
        }
        self.frontends.set(key, &frontend, 0).map_err(failed(maps::FRONTENDS))
    }

    pub(crate) fn put_backend(&mut self, number: u32, backend: Backend) -> Result<(), Error> {
        self.backends.put(number, backend)
    }

    /// Puts rings in place: a packet sees a service's old ring or its new one. Where that is of
    /// another size, programs go to the map that they look in first, or on from it, with one update
    /// of that map.
    pub(crate) fn put_rings(&mut self, rings: &[(u32, &[Slot])]) -> Result<(), Error> {
        for (key, _) in rings {
            let service = (key & 0xffff) as u16;
            self.services.provide(service)?;
            self.search_pins.provide()?;
            // Sessions that this ring moves must not pay for the searches after the last change.
            let renewed = self.search_budgets.set(Purpose::Session.budget(service), &0, 0);
            renewed.map_err(failed(maps::SEARCH_BUDGETS))?;
        }
        let (small, big): (Vec<_>, Vec<_>) =
            rings.iter().copied().partition(|(_, slots)| slots.len() == RING_SIZE);
        self.rings.put(&small)?;
        self.big_rings.put(&big)?;
        let services = |rings: &[(u32, &[Slot])]| -> Vec<u32> {
            rings.iter().map(|(service, _)| *service).collect()
        };
        self.big_rings.drop(&services(&small))?;
        self.rings.drop(&services(&big))
    }

    pub(crate) fn drop_ring(&mut self, key: u32) -> Result<(), Error> {
        self.big_rings.drop(&[key])?;
        self.rings.drop(&[key])
    }

    pub(crate) fn put_peer(&mut self, key: PeerKey, peer: Peer) -> Result<(), Error> {
        self.peers.insert(key, peer)
    }

    pub(crate) fn drop_peer(&mut self, key: &PeerKey) -> Result<(), Error> {
        self.peers.remove(key)
    }

    /// Forgets the UDP flows of some tasks.
    pub(crate) fn drop_sessions(&mut self, of: impl Fn(TaskKey) -> bool) -> Result<(), Error> {
        let udp = u32::from(shoal_datapath::wire::protocol::UDP);
        self.flows.remove(|key| key.protocol & 0xff == udp && of(TaskKey::of(key))).map(drop)
    }

    /// Reads `PROBES`, also after the tables are dropped.
    pub(crate) fn probe_responses(&self) -> ProbeResponses {
        let probes = Arc::clone(&self.probes);
        // Only a number that no node can have is an error.
        Arc::new(move |node| probes.get(&node.into(), 0).unwrap_or(0))
    }

    /// Packets that were counted for a reason.
    pub(crate) fn packets(&self, reason: Reason) -> Result<u64, Error> {
        Ok(by_reason(&self.counters)?[reason.index() as usize].packets)
    }

    /// Packets and bytes by reason, for the reasons that occurred.
    pub(crate) fn counters(&self) -> Result<BTreeMap<String, (u64, u64)>, Error> {
        let sums = by_reason(&self.counters)?;
        let all = Reason::ALL.iter().map(|reason| (reason.name(), sums[reason.index() as usize]));
        let occurred = all.filter(|(_, sum)| sum.packets != 0);
        Ok(occurred.map(|(name, sum)| (name.to_owned(), (sum.packets, sum.bytes))).collect())
    }
}
