//! Runs a case in the kernel: the programs as they were built, real maps, `BPF_PROG_TEST_RUN`.

mod bypass;
mod external;
mod fill;
mod inner;
mod outcome;
mod policy;
mod runs;
mod sockets;
mod test_run;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use anyhow::{Context as _, Result, bail, ensure};
use aya::maps::{Array, HashMap, Map, MapData, ProgramArray, RingBuf};
use aya::programs::{Program, ProgramInfo, SchedClassifier, Xdp};
use aya::util::KernelVersion;
use aya::{Ebpf, EbpfLoader};
use shoal_datapath::abi::{Client, FLOWS_PER_SET, Stage, XDP_STAGES, maps, programs, tail_calls};
use shoal_datapath::trace::{self, Event, Filter};
use shoal_datapath::{Reason, Verdict};

use super::flow_maps::Placement;
use super::world::{NOW, World};
use super::{Case, Hook, Outcome};

use sockets::with_sockets;
use test_run::{run_tc, run_xdp};

/// Hash maps that get [`SHRUNK_ENTRIES`] when the flow table has no more than that. Each case
/// iterates over their keys, which makes the kernel scan every empty bucket.
const SHRUNK: [&str; 7] = [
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
    /// The indexes of `STAGES` that have been filled.
    stages: Vec<u32>,
    /// The inner maps but for rings, by the outer map's name and their index.
    inner: BTreeMap<(&'static str, u32), Map>,
    /// What the deny bitmap was made of: an emulated kernel is slow to write its 2 MiB.
    in_bitmap: BTreeSet<(u32, Client)>,
    flow_log: RingBuf<MapData>,
    /// What the programs tell, if they do.
    events: Option<RingBuf<MapData>>,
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
        loaded.array::<Filter>(trace::maps::FILTER)?.set(0, &Filter::ALL, 0)?;
        let events = loaded.ebpf.take_map(trace::maps::EVENTS).context("no events")?;
        loaded.events = Some(RingBuf::try_from(events)?);
        Ok(loaded)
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
            inner: BTreeMap::new(),
            in_bitmap: BTreeSet::new(),
            world: None,
            placement: Placement::Sets,
            stages: Vec::new(),
            events: None,
        })
    }

    /// XDP's hook, loaded with its stages.
    ///
    /// # Errors
    /// The verifier's, with its log.
    pub fn xdp(&mut self) -> Result<&mut Xdp> {
        for (index, name) in (0..).zip(XDP_STAGES) {
            if self.ebpf.program(name).is_some_and(|it| it.fd().is_err()) {
                let stage = xdp(&mut self.ebpf, name)?.fd()?.try_clone()?;
                let map = self.ebpf.map_mut(maps::XDP_STAGE).context("no stages for XDP")?;
                ProgramArray::try_from(map)?.set(index, &stage, 0)?;
            }
        }
        xdp(&mut self.ebpf, programs::INGRESS_XDP)
    }

    /// A TC hook, loaded with all that it may call.
    ///
    /// # Errors
    /// The verifier's, with its log.
    pub fn tc(&mut self, hook: Hook) -> Result<&mut SchedClassifier> {
        ensure!(hook != Hook::IngressXdp, "XDP is no TC program");
        for (index, name) in tail_calls() {
            if !self.stages.contains(&index) {
                let program = tc(&mut self.ebpf, name)?.fd()?.try_clone()?;
                let map = self.ebpf.map_mut(maps::STAGES).context("no stages")?;
                ProgramArray::try_from(map)?.set(index, &program, 0)?;
                self.stages.push(index);
            }
        }
        tc(&mut self.ebpf, hook.program())
    }

    /// Loads one program, and returns what the kernel says of it.
    ///
    /// # Errors
    /// The verifier's, with its log.
    pub fn info(&mut self, name: &str) -> Result<ProgramInfo> {
        Ok(match name {
            _ if name == programs::INGRESS_XDP || XDP_STAGES.contains(&name) => {
                xdp(&mut self.ebpf, name)?.info()?
            }
            _ => tc(&mut self.ebpf, name)?.info()?,
        })
    }

    /// Takes a stage that was loaded away from the hooks, for good.
    ///
    /// # Errors
    /// It was not there.
    pub fn lose(&mut self, stage: Stage) -> Result<()> {
        let map = self.ebpf.map_mut(maps::STAGES).context("no stages")?;
        let mut map = ProgramArray::try_from(map)?;
        Ok(stage.programs().iter().try_for_each(|(index, _)| map.clear_index(index))?)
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
/// Linux before 6.8 leaves no more than 32 bytes to metadata. A test run cannot mark a packet as
/// encapsulated.
pub fn takes(case: &Case) -> bool {
    let small = KernelVersion::current().is_ok_and(|here| here < KernelVersion::new(6, 8, 0));
    if case.context.no_headroom && small || case.context.fixed_size {
        return false;
    }
    let short = match case.packet.get(12..14) {
        Some(&[0x08, 0x00]) => case.packet.len() < 14 + 20,
        Some(&[0x86, 0xdd]) => case.packet.len() < 14 + 40,
        _ => false,
    };
    case.hook == Hook::IngressXdp || !(short || case.packet.len() > PAGE / 2)
}

/// What this kernel makes of a case: before 6.3, only the VXLAN device decapsulates a packet with
/// IPv6 inside or outside.
#[must_use]
pub fn here(mut case: Case) -> Case {
    let is_old = KernelVersion::current().is_ok_and(|here| here < KernelVersion::new(6, 3, 0));
    let expected = &mut case.expected;
    let has_ipv6 = [&case.packet, &expected.packet].iter().any(|it| it.get(12) == Some(&0x86));
    if is_old && expected.reasons.contains_key(&Reason::TcUnwrapped) && has_ipv6 {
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
    let caches = loaded.begin_policy(case)?;
    let run = match case.hook {
        Hook::IngressXdp => {
            loaded.fill_runs(case)?;
            let run = run_xdp(loaded.xdp()?, case)?;
            loaded.check_runs(case)?;
            run
        }
        hook => {
            let program = loaded.tc(hook)?;
            with_sockets(case, || run_tc(program, case))?
        }
    };
    let policy = caches.map(|on_host| loaded.take_policy(case, &on_host)).transpose()?;
    loaded.outcome(case, run, policy)
}

/// Numbers of the rings that any frontend or address stands for.
fn services(world: &World) -> impl Iterator<Item = u32> {
    let frontends = world.frontends.values().map(|frontend| frontend.service);
    frontends.chain(world.peers.values().map(|peer| peer.ring)).map(u32::from)
}
