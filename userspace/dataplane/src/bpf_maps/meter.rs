//! The [`Meter`] of the pinned maps: connection counters, occupancy and the flow log.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, HashMap as StdHashMap, HashSet};
use std::fmt;
use std::net::IpAddr;
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use aya::maps::{
    Array, HashMap, IterableMap as _, MapData, MapError, PerCpuArray, PerCpuHashMap, RingBuf,
};
use parking_lot::Mutex;
use shoal_datapath::abi::{
    Account, Config, Connections, Counter, Counters, ENDPOINTS_MAX, Endpoint, EndpointKey,
    FLOW_LOG_BYTES, FlowKey, FlowLogState, FlowRecord, HAS_ACCESS_LOG, LOGS_ENDS, SNAT_PORT_MIN,
    SnatEntry, SnatKey, TaskKey, maps,
};
use shoal_datapath::external::binding_ports;
use shoal_datapath::{Reason, holds_port};
use shoal_routing::meter::{Fill, Forwarded, Meter, Occupancy, PortUse};
use tracing::{debug, warn};

use crate::bpf::sys;
use crate::bpf_maps::aborts;
use crate::bpf_maps::accounts::Accounts;
use crate::bpf_maps::binding_ports::{Activity, BindingPorts};
use crate::bpf_maps::bindings::{Census, Sweep, bound_flows, connected_forwarders};
use crate::bpf_maps::cookies::CookieTable;
use crate::bpf_maps::flow_sweep::FlowSweep;
use crate::bpf_maps::flow_table::FlowTable;
use crate::bpf_maps::forwarders::Forwarders;
use crate::bpf_maps::inner_maps::ServiceReader;
use crate::bpf_maps::maps::{by_reason, failed, io_failed, open, remove};
use crate::error::{Error, chain};
use crate::host::pseudo_addresses::translated;

/// For how many seconds one call of [`Meter::log_flows`] keeps the log on.
const LEASE: u32 = 5;

/// The maps, open.
pub(crate) struct MapMeter {
    connections: PerCpuHashMap<MapData, TaskKey, Connections>,
    pub(crate) services: Mutex<ServiceReader>,
    reasons: PerCpuArray<MapData, Counters>,
    config: Array<MapData, Config>,
    endpoints: HashMap<MapData, EndpointKey, Endpoint>,
    flows: FlowTable,
    pub(crate) flow_sweep: FlowSweep,
    /// The answered flows, then the others.
    snat: [HashMap<MapData, SnatKey, SnatEntry>; 2],
    log: Mutex<FlowLog>,
    forwarders: Forwarders,
    pub(crate) accounts: Accounts,
    cookies: Mutex<CookieTable>,
    unreachable: Mutex<HashMap<MapData, TaskKey, u16>>,
    /// As of the last sweep of the bindings: [`Forwarded::vanished`], and [`Census::busiest`].
    swept: Mutex<(BTreeMap<TaskKey, u64>, u64)>,
    sweeping: Mutex<()>,
    ports: Mutex<BindingPorts>,
    /// Where the maps are pinned.
    dir: PathBuf,
    /// The last result of [`connected_forwarders`], and when that began.
    connected: Mutex<Option<(Instant, BTreeSet<TaskKey>)>>,
}

struct FlowLog {
    records: RingBuf<MapData>,
    tasks: HashMap<MapData, TaskKey, u32>,
    state: Array<MapData, FlowLogState>,
    /// [`FlowLogState::lost`] when records were last taken.
    lost: u32,
}

impl MapMeter {
    /// The counters of all reasons, over all CPUs.
    pub(crate) fn by_reason(&self) -> Result<Counters, Error> {
        by_reason(&self.reasons)
    }

    /// Opens the maps that are pinned in `dir`.
    pub(crate) fn open(dir: &Path) -> Result<Self, Error> {
        macro_rules! map {
            ($name:ident) => {
                open(&dir.join(maps::$name), maps::$name)?
            };
        }
        let (records, tasks, state) = (map!(FLOW_LOG), map!(LOGGED), map!(FLOW_LOG_STATE));
        Ok(Self {
            connections: map!(CONNECTIONS),
            services: Mutex::new(ServiceReader::open(dir)?),
            reasons: map!(COUNTERS),
            config: map!(CONFIG),
            endpoints: map!(ENDPOINTS),
            flows: FlowTable::open(dir)?,
            flow_sweep: FlowSweep::open(dir)?,
            snat: [map!(SNAT), map!(SNAT_UNANSWERED)],
            log: Mutex::new(FlowLog { records, tasks, state, lost: 0 }),
            forwarders: Forwarders::open(dir)?,
            accounts: Accounts::new(dir),
            cookies: Mutex::new(CookieTable::open(dir)?),
            unreachable: Mutex::new(map!(UNREACHABLE)),
            swept: Mutex::default(),
            sweeping: Mutex::default(),
            ports: Mutex::default(),
            dir: dir.to_owned(),
            connected: Mutex::default(),
        })
    }

    /// Removes expired bindings, and keeps the counts of the others.
    pub(crate) fn sweep_bindings(&self, mut sweep: Sweep) {
        let Some(_alone) = self.sweeping.try_lock() else { return };
        let expired = self.log.lock().end_if_expired();
        if let Err(error) = expired.and_then(|()| self.discard_unread_accounts()) {
            warn!(%error, "cannot remove the accounts that nobody logs");
        }
        self.sweep_once(&mut sweep);
        while sweep.is_busy() {
            std::thread::sleep(Duration::from_secs(2));
            self.sweep_once(&mut sweep);
        }
    }

    /// Removes the accounts of the forwarders that have no access log and are not watched.
    fn discard_unread_accounts(&self) -> Result<(), Error> {
        // Held, so that nobody begins to watch a forwarder that was found to be unread.
        let log = self.log.lock();
        let has_log = |task: TaskKey| {
            let key = EndpointKey { mac: self.forwarders.get(task)?.mac, pad: [0; 2] };
            Some(self.endpoints.get(&key, 0).ok()?.flags & HAS_ACCESS_LOG != 0)
        };
        let is_read = |task| log.logs_ends(task) || has_log(task) == Some(true);
        let known = RefCell::new(BTreeMap::new());
        let is_unread = |task| !*known.borrow_mut().entry(task).or_insert_with(|| is_read(task));
        self.accounts.take_all(is_unread).map(drop)
    }

    fn follow(&self, tasks: &BTreeMap<TaskKey, u32>) -> Result<(), Error> {
        let has_accounts = |(task, events): (&TaskKey, &u32)| {
            events & LOGS_ENDS != 0 && self.forwarders.get(*task).is_some()
        };
        if tasks.iter().any(has_accounts) {
            self.accounts.provide()?;
        }
        // An account that has missed packets would be wrong if it were watched again.
        let ends_accounts = self.log.lock().follow(tasks)?;
        if ends_accounts { self.discard_unread_accounts() } else { Ok(()) }
    }

    fn sweep_once(&self, sweep: &mut Sweep) {
        use shoal_datapath::abi::ConnectionEvent::{Accepted, ClientReset, Closed, TaskReset};
        let unended = |task: TaskKey| {
            let events = self.connections(task).unwrap_or_default().events;
            let ended = [Closed, ClientReset, TaskReset].map(|it| events[it as usize]);
            (task, events[Accepted as usize].saturating_sub(ended.iter().sum()))
        };
        let mut vanished: BTreeMap<_, _> = self.forwarders.all().into_keys().map(unended).collect();
        // Nobody takes the last error of a forwarder that has ended.
        let noted = Vec::from_iter(self.unreachable.lock().keys().flatten());
        for ended in noted.into_iter().filter(|task| !vanished.contains_key(task)) {
            self.take_unreachable(ended);
        }
        match sweep.run(&self.forwarders, uptime_seconds()) {
            Ok(Census { open, busiest }) => {
                for (task, open) in open {
                    vanished.entry(task).and_modify(|it| *it = it.saturating_sub(open));
                }
                *self.swept.lock() = (vanished, busiest);
            }
            Err(error) => warn!(%error, "cannot remove expired flows to external backends"),
        }
    }

    fn walk(&self) -> Result<Occupancy, Error> {
        let (now, mut holding) = (uptime_seconds(), HashSet::new());
        let mut answered = 0;
        for (at, map) in self.snat.iter().enumerate() {
            sys::walk_hash::<SnatKey, SnatEntry>(map.map().fd().as_fd(), |keys, entries| {
                // A flow that was answered leaves its first entry behind, out of date.
                let is_current = |entry: &SnatEntry| at == 0 || entry.answered == 0;
                let all = keys.iter().zip(entries).filter(|(_, entry)| is_current(entry));
                holding
                    .extend(all.filter(|(key, it)| holds_port(key, it, now)).map(|(key, _)| *key));
            })
            .map_err(io_failed(maps::SNAT))?;
            if at == 0 {
                answered = holding.len();
            }
        }
        let mut by_destination = StdHashMap::<SnatKey, u64>::new();
        for key in holding {
            *by_destination.entry(SnatKey { port: 0, ..key }).or_default() += 1;
        }
        let config = self.config.get(&0, 0).map_err(failed(maps::CONFIG))?;
        let egress = Fill {
            used: by_destination.into_values().max().unwrap_or(0),
            capacity: u64::from(u16::MAX - SNAT_PORT_MIN) + 1 + u64::from(config.spare_ports[1]),
        };
        let bound = Fill { used: self.swept.lock().1, capacity: binding_ports(&config)[1].into() };
        let snat_max = self.snat[0].map().info().map_err(failed(maps::SNAT))?.max_entries();
        let fill =
            |used: usize, capacity: u32| Fill { used: used as u64, capacity: capacity.into() };
        Ok(Occupancy {
            flows: Fill { used: self.flows.open_flows()?, capacity: self.flows.capacity().into() },
            snat: fill(answered, snat_max),
            endpoints: fill(
                self.endpoints.keys().take(ENDPOINTS_MAX as usize).count(),
                ENDPOINTS_MAX,
            ),
            snat_ports: if bound.used > egress.used { bound } else { egress },
        })
    }
}

impl Meter for MapMeter {
    fn connections(&self, task: TaskKey) -> Option<Connections> {
        let mut all = Connections::default();
        for of_cpu in self.connections.get(&task, 0).ok()?.iter() {
            let sums = all.events.iter_mut().chain(&mut all.handshakes);
            sums.zip(of_cpu.events.iter().chain(&of_cpu.handshakes))
                .for_each(|(sum, it)| *sum += it);
            all.handshake_micros += of_cpu.handshake_micros;
        }
        Some(all)
    }

    fn forwarded(&self, task: TaskKey) -> Option<Forwarded> {
        let bytes = self.forwarders.get(task)?.traffic.map(|it| it.bytes);
        Some(Forwarded { bytes, vanished: self.swept.lock().0.get(&task).copied().unwrap_or(0) })
    }

    fn has_connections(&self, forwarder: TaskKey, max_age: Duration) -> Option<bool> {
        let mut connected = self.connected.lock();
        if connected.as_ref().is_none_or(|(began, _)| began.elapsed() > max_age) {
            let began = Instant::now();
            let found = connected_forwarders(&self.dir, uptime_seconds())
                .inspect_err(|error| debug!(%error, "cannot read the flows to external backends"));
            *connected = Some((began, found.ok()?));
        }
        Some(connected.as_ref()?.1.contains(&forwarder))
    }

    fn ports(&self, forwarder: TaskKey) -> Option<PortUse> {
        let activity = || {
            let counters = by_reason(&self.reasons)?;
            let packets = |reason: Reason| counters[reason.index() as usize].packets;
            let config = self.config.get(&0, 0).map_err(failed(maps::CONFIG))?;
            Ok(Activity {
                bound: packets(Reason::FlowNew),
                refused: packets(Reason::ExternalNoPort),
                ports: binding_ports(&config)[1].into(),
                now: uptime_seconds(),
            })
        };
        let server = self.forwarders.get(forwarder)?.server;
        let ports = self.ports.lock().towards(&server, &self.dir, activity);
        ports
            .inspect_err(|error| debug!(%error, "cannot count the ports to external backends"))
            .ok()
    }

    fn take_unreachable(&self, forwarder: TaskKey) -> Option<u16> {
        let mut unreachable = self.unreachable.lock();
        let port = unreachable.get(&forwarder, 0).ok()?;
        unreachable.remove(&forwarder).ok().map(|()| u16::from_be(port))
    }

    fn send_keepalives(&self, forwarder: TaskKey) -> bool {
        aborts::send_keepalives(&self.dir, forwarder)
            .inspect_err(|error| debug!(%error, "cannot send keepalives to an external backend"))
            .unwrap_or(false)
    }

    fn abort_connections(&self, forwarder: TaskKey) -> Result<u64, String> {
        aborts::abort(&self.dir, forwarder).map_err(|error| chain(&error))
    }

    fn ingress(&self, ring: u16) -> Option<Counter> {
        let (packets, bytes) = self.services.lock().read(ring).ok()?;
        Some(Counter { packets, bytes })
    }

    fn reason(&self, reason: Reason) -> Option<Counter> {
        Some(by_reason(&self.reasons).ok()?[reason.index() as usize])
    }

    fn occupancy(&self) -> Option<Occupancy> {
        self.walk().inspect_err(|error| debug!(%error, "cannot iterate over the BPF maps")).ok()
    }

    fn translated(&self, client: IpAddr) -> Option<IpAddr> {
        translated(client)
    }

    fn sweep_flows(&self, is_abandoned: &dyn Fn(&FlowKey) -> bool) -> Option<u64> {
        let swept = bound_flows(&self.dir).and_then(|bound| {
            let forwarders = self.forwarders.all();
            self.flow_sweep.run(|flow| match &bound {
                Some(bound) if forwarders.contains_key(&TaskKey::of(flow)) => {
                    matches!(bound.get(flow, 0), Err(MapError::KeyNotFound))
                }
                _ => is_abandoned(flow),
            })
        });
        swept.inspect_err(|error| warn!(%error, "cannot sweep the flow table")).ok()
    }

    fn log_flows(&self, tasks: &BTreeMap<TaskKey, u32>) -> Result<(), String> {
        self.follow(tasks).map_err(|error| error.to_string())
    }

    fn take_flows(&self) -> (Vec<FlowRecord>, u64) {
        let mut log = self.log.lock();
        let (boot, mut records) = (boot_ns(), Vec::new());
        // No more than the buffer holds: programs may write as fast as this reads.
        for _ in 0..FLOW_LOG_BYTES as usize / size_of::<FlowRecord>() {
            let Some(item) = log.records.next() else { break };
            let record = FlowRecord::from_bytes(&item);
            records.extend(record.map(|it| FlowRecord { time_ns: boot + it.time_ns, ..it }));
        }
        let lost = log.state.get(&0, 0).map_or(log.lost, |state| state.lost);
        // A renewal of the lease may have put back a count that is a moment old.
        let new = lost.wrapping_sub(std::mem::replace(&mut log.lost, lost)).cast_signed();
        (records, new.try_into().unwrap_or(0))
    }

    fn take_ended(&self, max: usize, is_wanted: &dyn Fn(TaskKey) -> bool) -> Vec<Account> {
        dated(Ok(self.accounts.take_ended(max, is_wanted)))
    }

    fn take_abandoned(&self, max: usize, is_wanted: &dyn Fn(TaskKey) -> bool) -> Vec<Account> {
        dated(self.accounts.take_abandoned((max, uptime_seconds()), is_wanted))
    }

    fn take_all_accounts(&self, forwarder: TaskKey) -> Vec<Account> {
        dated(self.accounts.take_all(|task| task == forwarder))
    }

    fn cookies(&self, ring: u16) -> Option<[u64; 2]> {
        self.cookies.lock().counts(ring)
    }
}

/// Accounts in the order of their ends, with times since the Unix epoch.
fn dated(taken: Result<Vec<Account>, Error>) -> Vec<Account> {
    let taken = taken.inspect_err(|error| warn!(%error, "cannot read the accounts of flows"));
    let (mut accounts, boot_ms) = (taken.unwrap_or_default(), boot_ns() / 1_000_000);
    accounts.sort_by_key(|it| it.times_ms[1]);
    accounts.iter_mut().flat_map(|it| &mut it.times_ms).for_each(|time| *time += boot_ms);
    accounts
}

/// When the monotonic clock began, since the Unix epoch.
fn boot_ns() -> u64 {
    let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
    u64::try_from(wall).unwrap_or_default().saturating_sub(sys::uptime_ns())
}

impl FlowLog {
    fn logs_ends(&self, task: TaskKey) -> bool {
        self.tasks.get(&task, 0).is_ok_and(|events| events & LOGS_ENDS != 0)
    }

    /// Ends a log that a daemon has left when it was killed.
    fn end_if_expired(&mut self) -> Result<(), Error> {
        let until = self.state.get(&0, 0).map_err(failed(maps::FLOW_LOG_STATE))?.until;
        if (1..uptime_seconds()).contains(&until) {
            self.follow(&BTreeMap::new())?;
        }
        Ok(())
    }

    /// Returns whether any task has lost [`LOGS_ENDS`].
    fn follow(&mut self, wanted: &BTreeMap<TaskKey, u32>) -> Result<bool, Error> {
        let held: BTreeMap<TaskKey, u32> = self.tasks.iter().filter_map(Result::ok).collect();
        for task in held.keys().filter(|task| !wanted.contains_key(task)) {
            remove(&mut self.tasks, task, maps::LOGGED)?;
        }
        for (task, events) in wanted.iter().filter(|(task, it)| held.get(task) != Some(it)) {
            self.tasks.insert(task, events, 0).map_err(failed(maps::LOGGED))?;
        }
        let state = self.state.get(&0, 0).map_err(failed(maps::FLOW_LOG_STATE))?;
        let until = if wanted.is_empty() { 0 } else { uptime_seconds() + LEASE };
        self.state
            .set(0, &FlowLogState { until, ..state }, 0)
            .map_err(failed(maps::FLOW_LOG_STATE))?;
        Ok(held.iter().any(|(task, it)| it & !wanted.get(task).unwrap_or(&0) & LOGS_ENDS != 0))
    }
}

impl fmt::Debug for MapMeter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("MapMeter")
    }
}

/// The clock of the programs.
fn uptime_seconds() -> u32 {
    u32::try_from(sys::uptime_ns() / 1_000_000_000).unwrap_or(u32::MAX)
}
