//! Runs a case in the kernel: the programs as they were built, real maps, `BPF_PROG_TEST_RUN`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use aya::maps::lpm_trie::{Key, LpmTrie};
use aya::maps::{
    Array, ArrayOfMaps, HashMap, MapData, PerCpuArray, PerCpuValues, ProgramArray, RingBuf,
};
use aya::programs::{Program, SchedClassifier, TestRun as _, TestRunOptions, Xdp};
use aya::util::{KernelVersion, nr_cpus};
use aya::{Ebpf, EbpfLoader};
use aya_log::EbpfLogger;
use log::{Log, Metadata, Record};
use parking_lot::Mutex;
use shoal_datapath::abi::{
    BIG_RING_SIZE, BoundKey, Client, Config, Counter, EndpointKey, FLOWS_PER_SET, FragmentKey,
    Frontend, Mac, Mark, RING_SIZE, Ring, SLOW_PATHS_MAX, Slot, SnatEntry, SnatKey, Stage, maps,
    node_hint, programs,
};
use shoal_datapath::protocol::frontend_index;
use shoal_datapath::trace::{self, Event, Filter};
use shoal_datapath::{Action, Reason, Verdict};

use super::flow_maps::{self, Placement};
use super::host::SEGMENT;
use super::world::{NOW, World};
use super::{Case, Hook, Outcome, connections};

/// Hash maps that get [`SHRUNK_ENTRIES`] when the flow table has no more than that. Each case
/// iterates over their keys, which makes the kernel scan every empty bucket.
const SHRUNK: [&str; 9] = [
    maps::PEERS,
    maps::PUBLISHED,
    maps::FLOWS,
    maps::FLOWS_UNCONFIRMED,
    maps::FRAGMENTS,
    maps::SNAT,
    maps::SNAT_UNANSWERED,
    maps::SNAT_PORTS,
    maps::ENDPOINTS,
];
const SHRUNK_ENTRIES: u32 = 1_024;
/// The sets of such a flow table, which each case writes and reads.
const SHRUNK_SETS: u32 = 4;

/// Where an object is.
pub fn object(name: &str) -> PathBuf {
    crate::root().join("ebpf/objects").join(name).with_extension("o")
}

/// Why there is nothing to load; `None` when there is.
pub fn not_built() -> Option<String> {
    let missing = "no ebpf/objects/shoal.o: run `cargo xtask build-ebpf`";
    (!object("shoal").exists()).then(|| missing.to_owned())
}

/// Why nothing can be loaded on this machine; `None` when it can.
///
/// The one test asks what every case needs, so that a machine without the right says so once.
pub fn why_not() -> Option<String> {
    if let Some(why) = not_built() {
        return Some(why);
    }
    match Array::<MapData, u32>::create(1, 0) {
        Ok(_) => None,
        Err(error) => Some(format!("this process may not create BPF maps: {error}")),
    }
}

/// The datapath's programs with the maps of one test.
pub struct Loaded {
    ebpf: Ebpf,
    /// What the tables hold.
    world: Option<World>,
    /// Where flows are put.
    pub placement: Placement,
    /// The stages that hooks find.
    stages: Vec<Stage>,
    flow_log: RingBuf<MapData>,
    /// What the programs tell, if they do.
    events: Option<RingBuf<MapData>>,
    /// What they say to developers, and where it is kept.
    said: Option<(EbpfLogger<Lines>, Lines)>,
}

/// Keeps what is logged.
#[derive(Clone, Debug, Default)]
struct Lines(Arc<Mutex<Vec<String>>>);

impl Log for Lines {
    fn enabled(&self, _: &Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &Record<'_>) {
        self.0.lock().push(record.args().to_string());
    }

    fn flush(&self) {}
}

impl Loaded {
    /// Reads the object and creates its maps.
    ///
    /// * `test` - whether the accessors take and note in the control block what
    ///   `BPF_PROG_TEST_RUN` has no other place for.
    /// * `flows` - the flow table's capacity. Up to 1,024, other hash maps are small, too.
    ///
    /// # Errors
    /// No object, or no right to create maps.
    pub fn new(test: bool, flows: u32) -> Result<Self> {
        Self::of("shoal", test, flows)
    }

    /// The programs of an object as the daemon loads them, but with small hash maps.
    ///
    /// # Errors
    /// As [`Self::new`].
    pub fn as_by_daemon(object: &str) -> Result<Self> {
        Self::of(object, false, 1024)
    }

    /// The programs that tell what they do, of every packet; for the test bed.
    ///
    /// # Errors
    /// As [`Self::new`].
    pub fn traced() -> Result<Self> {
        let mut loaded = Self::of("traced", true, 1024)?;
        loaded.array::<Filter>(trace::maps::FILTER)?.set(0, Filter::ALL, 0)?;
        let events = loaded.ebpf.take_map(trace::maps::EVENTS).context("no events")?;
        loaded.events = Some(RingBuf::try_from(events)?);
        let lines = Lines::default();
        let said = EbpfLogger::init_with_logger(&mut loaded.ebpf, lines.clone())?;
        loaded.said = Some((said, lines));
        Ok(loaded)
    }

    /// What the programs have said to developers since the last time.
    pub fn said(&mut self) -> Vec<String> {
        let Some((said, lines)) = &mut self.said else { return Vec::new() };
        said.flush();
        std::mem::take(&mut lines.0.lock())
    }

    /// The next event that was told.
    pub fn next_event(&mut self) -> Option<Event> {
        let item = self.events.as_mut()?.next()?;
        Some(Event::from_bytes((*item).try_into().ok()?))
    }

    fn of(name: &str, test: bool, flows: u32) -> Result<Self> {
        let mut loader = EbpfLoader::new();
        for map in SHRUNK.into_iter().filter(|_| flows <= SHRUNK_ENTRIES) {
            loader.map_max_entries(map, SHRUNK_ENTRIES);
        }
        let sets = if flows <= SHRUNK_ENTRIES { SHRUNK_SETS } else { flows / FLOWS_PER_SET };
        let test = u32::from(test);
        let mut ebpf = loader
            .override_global("TEST", &test, true)
            .override_global("NOW", &NOW, true)
            .map_max_entries(maps::FLOW_SETS, sets)
            .load_file(object(name))
            .with_context(|| format!("cannot load ebpf/objects/{name}.o"))?;
        let flow_log = ebpf.take_map(maps::FLOW_LOG).context("no flow log")?.try_into()?;
        Ok(Self {
            ebpf,
            flow_log,
            world: None,
            placement: Placement::Sets,
            stages: Vec::new(),
            events: None,
            said: None,
        })
    }

    /// The XDP program, loaded.
    ///
    /// # Errors
    /// The verifier's, with its log.
    pub fn xdp(&mut self) -> Result<&mut Xdp> {
        xdp(&mut self.ebpf, programs::INGRESS_XDP)
    }

    /// A TC program, loaded with the stages that its cases need.
    ///
    /// # Errors
    /// The verifier's, with its log.
    pub fn tc(&mut self, hook: Hook) -> Result<&mut SchedClassifier> {
        ensure!(hook != Hook::IngressXdp, "XDP is no TC program");
        for stage in stages_of(hook) {
            self.stage(*stage)?;
        }
        tc(&mut self.ebpf, hook.program())
    }

    /// A stage, loaded and where hooks find it.
    ///
    /// # Errors
    /// The verifier's, with its log.
    pub fn stage(&mut self, stage: Stage) -> Result<&mut SchedClassifier> {
        if !self.stages.contains(&stage) {
            let program = tc(&mut self.ebpf, stage.program())?.fd()?.try_clone()?;
            let map = self.ebpf.map_mut(maps::STAGES).context("no stages")?;
            ProgramArray::try_from(map)?.set(stage as u32, &program, 0)?;
            self.stages.push(stage);
        }
        tc(&mut self.ebpf, stage.program())
    }

    /// Takes a stage that was loaded away from the hooks, for good.
    ///
    /// # Errors
    /// It was not there.
    pub fn lose(&mut self, stage: Stage) -> Result<()> {
        let map = self.ebpf.map_mut(maps::STAGES).context("no stages")?;
        Ok(ProgramArray::try_from(map)?.clear_index(&(stage as u32))?)
    }

    /// Makes all tables hold this world and nothing else, and all counters zero.
    ///
    /// Rings are written where they differ from the world before, because each costs the kernel a
    /// grace period.
    ///
    /// # Errors
    /// The kernel's; a ring that is not there any more, which no case needs.
    pub fn fill(&mut self, world: &World) -> Result<()> {
        let old = self.world.replace(world.clone()).unwrap_or_else(World::empty);
        let mut config = world.config;
        let address = Ipv6Addr::from(config.address).to_canonical();
        config.set_address_flags(world.own_address(address).unwrap_or_default());
        self.array::<Config>(maps::CONFIG)?.set(0, config, 0)?;
        let frontends = |world: &World| {
            let by_index = |(key, value): (&(_, _), &_)| (frontend_index(key.0, key.1), *value);
            world.frontends.iter().map(by_index).collect::<BTreeMap<u32, Frontend>>()
        };
        self.fill_array(maps::FRONTENDS, &frontends(&old), &frontends(world))?;
        self.fill_array(maps::BACKENDS, &old.backends, &world.backends)?;
        self.fill_array(maps::NODES, &wide(&old.nodes), &wide(&world.nodes))?;

        let own = world.addresses.iter().chain(&world.silent).chain(world.floating.keys());
        let own = own.filter_map(|it| Some((super::world::bytes(*it), world.own_address(*it)?)));
        self.fill_hash(maps::ADDRESSES, own)?;
        let uplinks = world.uplinks.iter().map(|(interface, uplink)| (*interface, *uplink));
        self.fill_hash(maps::UPLINKS, uplinks)?;
        let numbers = world.node_numbers.iter().map(|(address, number)| (*address, *number));
        self.fill_hash(maps::NODE_NUMBERS, numbers)?;
        // Of addresses that share a place, the highest has it.
        let hints = |world: &World| {
            let numbers = world.node_numbers.iter();
            numbers.map(|(address, number)| (node_hint(address), *number)).collect()
        };
        self.fill_array(maps::NODE_HINTS, &hints(&old), &hints(world))?;
        self.fill_array(maps::SLOW_PATHS, &old.slow_paths, &world.slow_paths)?;
        let key = |mac: &Mac| EndpointKey { mac: *mac, pad: [0; 2] };
        let endpoints = world.endpoints.iter().map(|(mac, endpoint)| (key(mac), *endpoint));
        self.fill_hash(maps::ENDPOINTS, endpoints)?;
        self.fill_hash(maps::PEERS, world.peers.iter().map(|(key, peer)| (*key, *peer)))?;
        flow_maps::fill(&mut self.ebpf, &world.flows, self.placement)?;
        let fragments = world.fragments.iter().map(|(key, ports)| (*key, *ports));
        self.fill_hash(maps::FRAGMENTS, fragments)?;
        let snat = || world.snat.iter().map(|(key, flow)| (*key, *flow));
        self.fill_hash(maps::SNAT, snat().filter(|(_, flow)| flow.answered != 0))?;
        self.fill_hash(maps::SNAT_UNANSWERED, snat().filter(|(_, flow)| flow.answered == 0))?;
        self.fill_hash(maps::SNAT_PORTS, world.snat_ports.clone().into_iter())?;
        self.fill_hash(maps::PUBLISHED, world.published.clone().into_iter())?;
        self.fill_array(maps::PORT_MARKS, &marks(&old), &marks(world))?;

        world.watched.iter().try_for_each(|watched| connections::fill(&mut self.ebpf, watched))?;
        self.fill_trie(maps::ALLOWED, &old.allowed, &world.allowed)?;
        self.fill_trie(maps::DENIED, &old.denied, &world.denied)?;
        let key = |(index, ip)| BoundKey { index, pad: 0, address: super::world::bytes(ip) };
        self.fill_hash(maps::BOUND, world.bound.iter().map(|(at, it)| (key(*at), *it)))?;
        self.fill_hash(maps::LIMITS, wide(&world.limits).into_iter())?;
        super::rates::fill_cells(&mut self.ebpf, world)?;
        super::clients::fill(&mut self.ebpf, world)?;
        self.fill_rings::<RING_SIZE>(maps::RINGS, &old, world)?;
        self.fill_rings::<BIG_RING_SIZE>(maps::BIG_RINGS, &old, world)?;
        let reasons = Reason::ALL.iter().map(|reason| reason.index());
        self.clear_counters(maps::COUNTERS, reasons)?;
        self.clear_counters(maps::SERVICES, services(&old).chain(services(world)))
    }

    fn fill_trie(
        &mut self,
        name: &str,
        old: &BTreeSet<(u32, Client)>,
        new: &BTreeSet<(u32, Client)>,
    ) -> Result<()> {
        let map = self.ebpf.map_mut(name).context("no list of clients")?;
        let mut trie = LpmTrie::<_, Client, u32>::try_from(map)?;
        for (bits, client) in old {
            trie.remove(&Key::new(*bits, *client))?;
        }
        for (bits, client) in new {
            trie.insert(&Key::new(*bits, *client), 1, 0)?;
        }
        Ok(())
    }

    fn fill_rings<const SIZE: usize>(
        &mut self,
        name: &str,
        old: &World,
        world: &World,
    ) -> Result<()> {
        let map = self.ebpf.map_mut(name).context("no rings")?;
        let mut rings: ArrayOfMaps<_, Array<MapData, Ring<SIZE>>> = ArrayOfMaps::try_from(map)?;
        let held = old.all_rings();
        for (key, slots) in world.all_rings() {
            if slots.len() == SIZE && held.get(&key) != Some(&slots) {
                let ring = Ring::of(slots).context("a ring has a fixed size")?;
                let mut inner = Array::<MapData, Ring<SIZE>>::create(1, 0)?;
                inner.set(0, ring, 0)?;
                rings.set(key, &inner, 0)?;
            }
        }
        let stays = |(service, slots): &(&u16, &Vec<Slot>)| {
            world.rings.get(service).is_some_and(|ring| ring.len() == slots.len())
        };
        let gone = old.rings.iter().find(|ring| !stays(ring)).map(|(service, _)| service);
        gone.map_or(Ok(()), |service| bail!("the ring of service {service} cannot go"))
    }

    fn fill_array<V: aya::Pod + Default>(
        &mut self,
        name: &str,
        old: &BTreeMap<u32, V>,
        new: &BTreeMap<u32, V>,
    ) -> Result<()> {
        let mut map = self.array::<V>(name)?;
        for gone in old.keys().filter(|key| !new.contains_key(key)) {
            map.set(*gone, V::default(), 0)?;
        }
        for (key, value) in new {
            map.set(*key, *value, 0)?;
        }
        Ok(())
    }

    fn fill_hash<K: aya::Pod, V: aya::Pod>(
        &mut self,
        name: &str,
        new: impl Iterator<Item = (K, V)>,
    ) -> Result<()> {
        let mut map = self.hash::<K, V>(name)?;
        let old: Vec<K> = map.keys().collect::<Result<_, _>>()?;
        for key in old {
            map.remove(&key)?;
        }
        for (key, value) in new {
            map.insert(key, value, 0)?;
        }
        Ok(())
    }

    fn clear_counters(&mut self, name: &str, keys: impl Iterator<Item = u32>) -> Result<()> {
        let cpus = nr_cpus().map_err(|(path, error)| anyhow!("{path}: {error}"))?;
        let map = self.ebpf.map_mut(name).with_context(|| format!("no map {name}"))?;
        let mut counters = PerCpuArray::<_, Counter>::try_from(map)?;
        for key in keys {
            counters.set(key, PerCpuValues::try_from(vec![Counter::default(); cpus])?, 0)?;
        }
        Ok(())
    }

    fn array<V: aya::Pod>(&mut self, name: &str) -> Result<Array<&mut MapData, V>> {
        let map = self.ebpf.map_mut(name).with_context(|| format!("no map {name}"))?;
        Ok(Array::try_from(map)?)
    }

    fn hash<K: aya::Pod, V: aya::Pod>(
        &mut self,
        name: &str,
    ) -> Result<HashMap<&mut MapData, K, V>> {
        let map = self.ebpf.map_mut(name).with_context(|| format!("no map {name}"))?;
        Ok(HashMap::try_from(map)?)
    }

    /// The packets that were counted for a reason.
    pub(super) fn packets(&self, reason: Reason) -> Result<u64> {
        Ok(self.counter(maps::COUNTERS, reason.index())?.unwrap_or_default().packets)
    }

    /// Sum of a counter over all CPUs; `None` when it is zero.
    fn counter(&self, map: &str, index: u32) -> Result<Option<Counter>> {
        let map = self.ebpf.map(map).with_context(|| format!("no map {map}"))?;
        let counters = PerCpuArray::<_, Counter>::try_from(map)?;
        let mut sum = Counter::default();
        for counter in counters.get(&index, 0)?.iter() {
            sum.packets += counter.packets;
            sum.bytes += counter.bytes;
        }
        Ok((sum != Counter::default()).then_some(sum))
    }

    fn outcome(&mut self, case: &Case, run: Run) -> Result<Outcome> {
        let mut reasons = BTreeMap::new();
        for reason in Reason::ALL {
            if let Some(counter) = self.counter(maps::COUNTERS, reason.index())? {
                reasons.insert(*reason, counter);
            }
        }
        let mut services = BTreeMap::new();
        for service in self::services(&case.world) {
            if let Some(counter) = self.counter(maps::SERVICES, service)? {
                services.insert(u16::try_from(service)?, counter);
            }
        }
        let flows = flow_maps::read(&mut self.ebpf, self.placement)?;
        let fragments = self.hash::<FragmentKey, u32>(maps::FRAGMENTS)?;
        let fragments = fragments.iter().collect::<Result<BTreeMap<_, _>, _>>()?;
        let snat = self.hash::<SnatKey, SnatEntry>(maps::SNAT)?;
        let mut snat = snat.iter().collect::<Result<BTreeMap<_, _>, _>>()?;
        for entry in self.hash::<SnatKey, SnatEntry>(maps::SNAT_UNANSWERED)?.iter() {
            let (key, flow) = entry?;
            ensure!(flow.answered == 0 || snat.contains_key(&key), "{flow:?} is still apart");
            snat.entry(key).or_insert(flow);
        }
        let Run { verdict, packet, tunnel, verified, decap_refused } = run;
        let slow_paths = self.take_slow_paths(case)?;
        Ok(Outcome {
            verdict,
            packet,
            tunnel,
            verified,
            decap_refused,
            reasons,
            services,
            flows,
            fragments,
            slow_paths,
            snat,
            snat_ports: self.hash(maps::SNAT_PORTS)?.iter().collect::<Result<_, _>>()?,
            marks: self.take_marks(case)?,
            probes: self.take_probes(case)?,
            charged: super::rates::read(&self.ebpf, &case.world)?,
            kept: super::clients::read(&self.ebpf, &case.world)?,
            observed: case
                .world
                .watched
                .map(|it| connections::take(&mut self.ebpf, &mut self.flow_log, &it))
                .transpose()?,
        })
    }

    /// Reads and clears the marks that a case expects: all would take too long, and the run on the
    /// host shows that there are no others.
    fn take_marks(&mut self, case: &Case) -> Result<BTreeSet<(Mark, u16)>> {
        let mut map = self.array::<[u8; 8]>(maps::PORT_MARKS)?;
        let mut marks = case.expected.marks.clone();
        marks.retain(|(mark, port)| {
            let (entry, byte) = mark.place(*port);
            map.get(&entry, 0).is_ok_and(|bytes| bytes[byte] != 0)
        });
        for (mark, port) in &marks {
            map.set(mark.place(*port).0, [0; 8], 0)?;
        }
        Ok(marks)
    }

    /// Reads and clears the rounds of a case's nodes.
    fn take_probes(&mut self, case: &Case) -> Result<BTreeMap<u16, u64>> {
        let mut map = self.array::<u64>(maps::PROBES)?;
        let mut probes = BTreeMap::new();
        for node in case.world.nodes.keys() {
            let round = map.get(&u32::from(*node), 0)?;
            if round != 0 {
                probes.insert(*node, round);
                map.set(u32::from(*node), 0, 0)?;
            }
        }
        Ok(probes)
    }

    /// Reads and clears the slow paths that a case can have touched: all would take too long.
    fn take_slow_paths(&mut self, case: &Case) -> Result<BTreeMap<u32, u32>> {
        let port = case.packet.get(34..36).map(|port| u16::from_be_bytes([port[0], port[1]]));
        let own = port.map(|port| u32::from(port) * 2 % SLOW_PATHS_MAX);
        // That of a reply, and that of all others.
        let own = own.into_iter().flat_map(|index| [index, index + 1]);
        let mut map = self.array::<u32>(maps::SLOW_PATHS)?;
        let mut slow_paths = BTreeMap::new();
        for index in case.world.slow_paths.keys().copied().chain(own) {
            let until = map.get(&index, 0)?;
            if until != 0 {
                slow_paths.insert(index, until);
                map.set(index, 0, 0)?;
            }
        }
        Ok(slow_paths)
    }
}

/// The stages that a hook calls in tests. Only those are loaded: an emulated verifier is slow.
pub const fn stages_of(hook: Hook) -> &'static [Stage] {
    match hook {
        Hook::IngressTc | Hook::HostTc => {
            &[Stage::Answer, Stage::Begin, Stage::Affinity, Stage::Reject, Stage::Encrypt]
        }
        Hook::MeshTc | Hook::OverlayTc => {
            &[Stage::Begin, Stage::Affinity, Stage::Direct, Stage::Reject, Stage::Encrypt]
        }
        Hook::TaskTc => &[Stage::Egress, Stage::Reject, Stage::Encrypt],
        Hook::L3Tc => &[Stage::Uplink, Stage::Begin],
        Hook::IngressXdp | Hook::NamesTc | Hook::DecryptedTc => &[],
    }
}

/// The entries of `PORT_MARKS` that are not zero.
fn marks(world: &World) -> BTreeMap<u32, [u8; 8]> {
    let mut entries = BTreeMap::<u32, [u8; 8]>::new();
    for (entry, byte) in world.marks.iter().map(|(mark, port)| mark.place(*port)) {
        entries.entry(entry).or_default()[byte] = 1;
    }
    entries
}

/// Loads an XDP program.
///
/// # Errors
/// The verifier's, with its log.
pub fn xdp<'e>(ebpf: &'e mut Ebpf, name: &str) -> Result<&'e mut Xdp> {
    let program = ebpf.program_mut(name).with_context(|| format!("no program {name}"))?;
    let Program::Xdp(program) = program else { bail!("{name} is not for XDP") };
    if program.fd().is_err() {
        program.load().with_context(|| format!("cannot load {name}"))?;
    }
    Ok(program)
}

/// Loads a TC program.
///
/// # Errors
/// The verifier's, with its log.
pub fn tc<'e>(ebpf: &'e mut Ebpf, name: &str) -> Result<&'e mut SchedClassifier> {
    let program = ebpf.program_mut(name).with_context(|| format!("no program {name}"))?;
    let Program::SchedClassifier(program) = program else { bail!("{name} is not for TC") };
    if program.fd().is_err() {
        program.load().with_context(|| format!("cannot load {name}"))?;
    }
    Ok(program)
}

/// Bytes of a page.
const PAGE: usize = 4096;

/// Whether the kernel takes the case's packet at all: in TC it wants an IP frame to have a whole IP
/// header (XDP's cases have those cuts) and to fit a page with what the kernel keeps there. In XDP,
/// Linux before 6.8 leaves no more than 32 bytes to metadata.
pub fn takes(case: &Case) -> bool {
    let small = KernelVersion::current().is_ok_and(|here| here < KernelVersion::new(6, 8, 0));
    if case.context.no_headroom && small {
        return false;
    }
    let short = match case.packet.get(12..14) {
        Some(&[0x08, 0x00]) => case.packet.len() < 14 + 20,
        Some(&[0x86, 0xdd]) => case.packet.len() < 14 + 40,
        _ => false,
    };
    case.hook == Hook::IngressXdp || !(short || case.packet.len() > PAGE / 2)
}

/// What this kernel makes of a case: before 6.3, IPv6 comes out of a tunnel by the VXLAN device
/// only.
#[must_use]
pub fn here(mut case: Case) -> Case {
    let is_old = KernelVersion::current().is_ok_and(|here| here < KernelVersion::new(6, 3, 0));
    let is_old = is_old && case.hook != Hook::DecryptedTc;
    let expected = &mut case.expected;
    if is_old && expected.verdict == Verdict::INSIDE && expected.packet[12..14] == [0x86, 0xdd] {
        expected.verdict = Verdict::PASS;
        expected.packet.clone_from(&case.packet);
        expected.tunnel = None;
        expected.decap_refused = true;
        expected.reasons = std::mem::take(&mut expected.reasons)
            .into_values()
            .map(|counter| (Reason::TcForeign, counter))
            .collect();
    }
    case
}

/// Runs a case, with the tables that it says and none of what ran before.
///
/// # Errors
/// What the kernel refuses: a load, a map, the run itself.
pub fn run(loaded: &mut Loaded, case: &Case) -> Result<Outcome> {
    loaded.fill(&case.world)?;
    let run = match case.hook {
        Hook::IngressXdp => run_xdp(loaded.xdp()?, case)?,
        hook => run_tc(loaded.tc(hook)?, case)?,
    };
    loaded.outcome(case, run)
}

/// Numbers of the rings that any frontend or address stands for.
fn services(world: &World) -> impl Iterator<Item = u32> {
    let frontends = world.frontends.values().map(|frontend| frontend.service);
    frontends.chain(world.peers.values().map(|peer| peer.ring)).map(u32::from)
}

/// A table by the numbers that its map takes.
fn wide<V: Copy>(table: &BTreeMap<u16, V>) -> BTreeMap<u32, V> {
    table.iter().map(|(number, value)| (u32::from(*number), *value)).collect()
}

/// What the run itself shows.
struct Run {
    verdict: Verdict,
    packet: Vec<u8>,
    tunnel: Option<(u32, Ipv4Addr)>,
    verified: u16,
    decap_refused: bool,
}

/// Most that a driver's metadata may take of the room before a packet.
const METADATA: usize = 212;

fn run_xdp(program: &Xdp, case: &Case) -> Result<Run> {
    // Metadata lies before the packet and takes the room that the program wants.
    let mut input = match case.context {
        super::Context { no_headroom: true, .. } => vec![0_u8; METADATA],
        super::Context { next_hop: Some(macs), .. } => macs.concat(),
        _ => Vec::new(),
    };
    let metadata = input.len();
    input.extend(&case.packet);
    // `struct xdp_md`: where the packet starts and ends behind the metadata, then nothing.
    let mut context = [0_u8; 24];
    context[0..4].copy_from_slice(&u32::try_from(metadata)?.to_ne_bytes());
    context[4..8].copy_from_slice(&u32::try_from(input.len())?.to_ne_bytes());
    let mut output = vec![0_u8; input.len() + 256];
    let result = program.test_run(TestRunOptions {
        data_in: Some(&input),
        data_out: Some(&mut output),
        ctx_in: (metadata > 0).then_some(&context[..]),
        ..TestRunOptions::default()
    })?;
    let verdict = match result.return_value {
        1 => Verdict::DROP,
        2 => Verdict::PASS,
        3 => Verdict::TRANSMIT,
        other => bail!("XDP answered {other}"),
    };
    output.truncate(usize::try_from(result.data_size_out)?);
    let packet = output.split_off(metadata);
    Ok(Run { verdict, packet, tunnel: None, verified: 0, decap_refused: false })
}

/// `struct __sk_buff`, as far as a test run takes and gives it.
struct Context([u8; 192]);

/// Offset of the control block.
const CONTROL: usize = 48;
/// Offset of the number of segments.
const SEGMENTS: usize = 164;
/// Offset of the size of a segment.
const SEGMENT_SIZE: usize = 176;

impl Context {
    /// The surroundings of a case.
    fn new(context: super::Context) -> Self {
        let mut new = Self([0; 192]);
        if let Some((vni, from)) = context.tunnel {
            new.set(CONTROL, vni);
            new.set(CONTROL + 4, from.to_bits());
        }
        new.set(CONTROL + 12, context.route);
        let tag = context.vlan.map_or(0, |vlan| u32::from(vlan) << 16 | 2);
        new.set(
            CONTROL + 16,
            tag | u32::from(context.verified) << 4
                | u32::from(context.decrypted) << 3
                | u32::from(context.other_host),
        );
        if context.segments > 0 {
            new.set(SEGMENTS, context.segments);
            new.set(SEGMENT_SIZE, SEGMENT);
        }
        new
    }

    fn set(&mut self, at: usize, word: u32) {
        self.0[at..at + 4].copy_from_slice(&word.to_ne_bytes());
    }

    fn control(&self, word: usize) -> u32 {
        let at = CONTROL + 4 * word;
        u32::from_ne_bytes([self.0[at], self.0[at + 1], self.0[at + 2], self.0[at + 3]])
    }
}

/// TC's answer "whoever comes next", minus one.
const TC_UNSPEC: u32 = u32::MAX;

fn run_tc(program: &SchedClassifier, case: &Case) -> Result<Run> {
    let context = Context::new(case.context);
    let mut after = Context([0; 192]);
    let mut output = vec![0_u8; case.packet.len() + 256];
    let result = program.test_run(TestRunOptions {
        data_in: Some(&case.packet),
        data_out: Some(&mut output),
        ctx_in: Some(&context.0),
        ctx_out: Some(&mut after.0),
        ..TestRunOptions::default()
    })?;
    let interface = after.control(3);
    let verdict = match (result.return_value, after.control(2)) {
        (TC_UNSPEC, 0) => Verdict::PASS,
        (2, 0) => Verdict::DROP,
        (7, 1) => Verdict::redirect(interface),
        (7, 2) => Verdict::peer(interface),
        (7, 3) => Verdict::neighbour(interface),
        (7, 4) => Verdict::HOST,
        // There is no program to go on.
        (2, 7) => Verdict::INSIDE,
        (2, 9) => Verdict::CONSUME,
        (answer, kind) => bail!("TC answered {answer} and noted {kind}"),
    };
    let tunnel = matches!(verdict.action, Action::Redirect | Action::Inside)
        .then(|| (after.control(0), Ipv4Addr::from_bits(after.control(1))))
        .filter(|(vni, _)| *vni != 0);
    output.truncate(usize::try_from(result.data_size_out)?);
    let verified = u16::try_from(after.control(4) >> 4 & 0xfff)?;
    let decap_refused = after.control(4) & 4 != 0;
    Ok(Run { verdict, packet: output, tunnel, verified, decap_refused })
}
