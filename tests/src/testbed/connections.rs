//! Connection events in the test bed: what a case sets up, and both ways to read what came of it.
//!
//! Only the task of a case's watched connection has counters, so the other cases say nothing about
//! events.

use std::cell::RefCell;

use anyhow::{Context as _, Result, anyhow};
use aya::Ebpf;
use aya::maps::{Array, HashMap, MapData, PerCpuHashMap, PerCpuValues, RingBuf};
use aya::util::nr_cpus;
use shoal_datapath::abi::{
    ConnectionEvent, Connections, Flow, FlowKey, FlowLogState, FlowRecord, TaskKey, maps,
};
use shoal_datapath::conntrack::events::{ConnectionTables, handshake_entry};

use super::world::NOW;

/// The microsecond at which packets come.
pub const MICROS: u32 = NOW.wrapping_mul(1_000_000);

/// The connection that a case watches.
#[derive(Clone, Copy, Debug)]
pub struct Watched {
    /// As its task sees it.
    pub key: FlowKey,
    /// What its entry of `HANDSHAKES` holds.
    pub timer: u64,
    /// The bits of the events that are logged.
    pub logged: u32,
    /// The second at which logging ends.
    pub until: u32,
}

/// What became of it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Observed {
    /// Its task's.
    pub counters: Connections,
    /// Its entry of `HANDSHAKES`.
    pub timer: u64,
    /// The events in the flow log, each with its connection and its handshake time.
    pub log: Vec<(FlowKey, u32, u32)>,
}

/// The tables in memory.
pub(super) struct Memory {
    watched: Option<Watched>,
    observed: RefCell<Observed>,
}

impl Watched {
    fn index(&self) -> u32 {
        handshake_entry(&self.key, 0).0
    }
}

impl Memory {
    pub(super) fn new(watched: Option<Watched>) -> Self {
        let timer = watched.map_or(0, |watched| watched.timer);
        Self { watched, observed: RefCell::new(Observed { timer, ..Observed::default() }) }
    }

    pub(super) fn observed(self) -> Option<Observed> {
        self.watched.map(|_| self.observed.into_inner())
    }

    fn of(&self, task: TaskKey) -> Option<Watched> {
        self.watched.filter(|watched| TaskKey::of(&watched.key) == task)
    }
}

impl ConnectionTables for Memory {
    fn microseconds(&self) -> u32 {
        MICROS
    }

    fn handshake(&self, _: u32) -> u64 {
        self.observed.borrow().timer
    }

    fn note_handshake(&self, index: u32, entry: u64) {
        assert!(self.watched.is_none_or(|watched| watched.index() == index));
        self.observed.borrow_mut().timer = entry;
    }

    fn count_event(&self, task: TaskKey, event: ConnectionEvent) {
        self.observed.borrow_mut().counters.events[event as usize] +=
            u64::from(self.of(task).is_some());
    }

    fn count_handshake(&self, _: TaskKey, bucket: usize, micros: u32) {
        let counters = &mut self.observed.borrow_mut().counters;
        counters.handshakes[bucket] += 1;
        counters.handshake_micros += u64::from(micros);
    }

    fn logged(&self, task: TaskKey) -> u32 {
        self.of(task).filter(|watched| watched.until > NOW).map_or(0, |watched| watched.logged)
    }

    fn log(&self, key: &FlowKey, _: &Flow, event: ConnectionEvent, handshake_micros: u32) {
        self.observed.borrow_mut().log.push((*key, event as u32, handshake_micros));
    }
}

/// Puts a watched connection into the kernel's maps.
pub(super) fn fill(ebpf: &mut Ebpf, watched: &Watched) -> Result<()> {
    let task = TaskKey::of(&watched.key);
    let cpus = nr_cpus().map_err(|(path, error)| anyhow!("{path}: {error}"))?;
    let zeros = PerCpuValues::try_from(vec![Connections::default(); cpus.get() as usize])?;
    PerCpuHashMap::try_from(map(ebpf, maps::CONNECTIONS)?)?.insert(&task, zeros, 0)?;
    HashMap::try_from(map(ebpf, maps::LOGGED)?)?.insert(&task, &watched.logged, 0)?;
    Array::try_from(map(ebpf, maps::HANDSHAKES)?)?.set(watched.index(), &watched.timer, 0)?;
    let state = FlowLogState { until: watched.until, lost: 0 };
    Ok(Array::try_from(map(ebpf, maps::FLOW_LOG_STATE)?)?.set(0, &state, 0)?)
}

/// Reads what came of it, and takes it out again.
pub(super) fn take(
    ebpf: &mut Ebpf,
    records: &mut RingBuf<MapData>,
    watched: &Watched,
) -> Result<Observed> {
    let (task, mut observed) = (TaskKey::of(&watched.key), Observed::default());
    let mut counters = PerCpuHashMap::<_, _, Connections>::try_from(map(ebpf, maps::CONNECTIONS)?)?;
    // One packet is counted by one CPU.
    let counted = counters.get(&task, 0)?.iter().copied().find(|it| *it != Connections::default());
    observed.counters = counted.unwrap_or_default();
    counters.remove(&task)?;
    HashMap::<_, _, u32>::try_from(map(ebpf, maps::LOGGED)?)?.remove(&task)?;
    observed.timer = Array::try_from(map(ebpf, maps::HANDSHAKES)?)?.get(&watched.index(), 0)?;
    while let Some(item) = records.next() {
        let record = FlowRecord::from_bytes(&item).context("a record of another size")?;
        observed.log.push((record.key, record.event, record.handshake_micros));
    }
    Ok(observed)
}

fn map<'e>(ebpf: &'e mut Ebpf, name: &str) -> Result<&'e mut aya::maps::Map> {
    ebpf.map_mut(name).with_context(|| format!("no map {name}"))
}
