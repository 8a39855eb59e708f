//! A set in user space: in the daemon's mapping of the kernel's table, or in a test's memory.

use core::array;
use core::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed, Ordering::SeqCst};

use super::{Header, Set, Tick, Way, words};
use crate::{
    abi::{Address, Flow, FlowEntry, FlowKey, FlowSet, WAYS},
    wire::ip::Side,
};

/// A [`FlowSet`] that others may write at any time. It has the same layout.
#[repr(C)]
#[derive(Debug, Default)]
pub struct SharedSet {
    overflow_until: AtomicU32,
    headers: [AtomicU32; WAYS as usize],
    entries: [SharedEntry; WAYS as usize],
}

#[repr(C)]
#[derive(Debug, Default)]
struct SharedEntry {
    flow: [AtomicU64; 3],
    key: [AtomicU64; 5],
}

const _: () = assert!(size_of::<SharedSet>() == size_of::<FlowSet>());
const _: () = assert!(cfg!(target_endian = "little"));

impl SharedSet {
    /// The flows that it holds.
    pub fn flows(&self) -> impl Iterator<Item = (FlowKey, Flow)> {
        let used = Way::all().filter(move |way| self.header(*way).tag() != 0);
        used.map(move |way| (self.key(way), self.flow(way)))
    }

    /// The number of its flows that are confirmed, and have neither ended nor expired.
    #[must_use]
    pub fn open_flows(&self, now: Tick) -> usize {
        self.headers.iter().filter(|header| Header(header.load(Relaxed)).is_open(now)).count()
    }

    /// Frees the entries whose key is `unwanted`, and returns their number.
    pub fn remove(&self, unwanted: impl Fn(&FlowKey) -> bool) -> usize {
        let remove = |way: &Way| {
            loop {
                let header = self.header(*way);
                if header.tag() == 0 || !unwanted(&self.key(*way)) {
                    return false;
                }
                if self.replace(*way, header, Header::FREE) {
                    return true;
                }
            }
        };
        Way::all().filter(remove).count()
    }

    /// Gives flows the ingress node that `node_of` names, and returns their number.
    pub fn move_flows(&self, node_of: impl Fn(&FlowKey, &Flow) -> Option<u16>) -> usize {
        const NODE: u64 = 0xffff << 16;
        const ENDS: u64 = 0xffff << 48;
        let is_moved = |way: &Way| {
            let word = &self.entries[index(*way)].flow[2];
            let seen = word.load(Relaxed);
            let Some(node) = node_of(&self.key(*way), &self.flow(*way)) else { return false };
            // Unless a packet has named a node meanwhile, or the entry has become another flow's.
            let moved =
                |now: u64| ((now ^ seen) & !ENDS == 0).then(|| now & !NODE | u64::from(node) << 16);
            word.try_update(Relaxed, Relaxed, moved).is_ok()
        };
        Way::all().filter(|way| self.header(*way).tag() != 0).filter(is_moved).count()
    }

    /// A copy, as the kernel's map takes it.
    #[must_use]
    pub fn plain(&self) -> FlowSet {
        let entry = |way| FlowEntry { flow: self.flow(way), key: self.key(way) };
        let mut set = FlowSet { overflow_until: self.overflow_until(), ..FlowSet::default() };
        for way in Way::all() {
            (set.headers[index(way)], set.entries[index(way)]) = (self.header(way).0, entry(way));
        }
        set
    }

    fn key(&self, way: Way) -> FlowKey {
        let [client, client_rest, task, task_rest, rest] = load(&self.entries[index(way)].key);
        let [a, b, c, d, ..] = rest.to_le_bytes();
        FlowKey {
            client: address(client, client_rest),
            task: address(task, task_rest),
            client_port: u16::from_le_bytes([a, b]),
            task_port: u16::from_le_bytes([c, d]),
            protocol: (rest >> 32) as u32,
        }
    }
}

impl From<&FlowSet> for SharedSet {
    fn from(plain: &FlowSet) -> Self {
        let set = Self {
            overflow_until: plain.overflow_until.into(),
            headers: plain.headers.map(AtomicU32::new),
            ..Self::default()
        };
        for (way, entry) in Way::all().zip(&plain.entries) {
            set.put_key(way, &entry.key);
            set.put_flow(way, &entry.flow);
        }
        set
    }
}

impl Set for SharedSet {
    fn header(&self, way: Way) -> Header {
        Header(self.headers[index(way)].load(SeqCst))
    }

    fn replace(&self, way: Way, old: Header, new: Header) -> bool {
        self.headers[index(way)].compare_exchange(old.0, new.0, SeqCst, SeqCst).is_ok()
    }

    fn holds(&self, way: Way, key: &FlowKey) -> bool {
        self.key(way) == *key
    }

    fn flow(&self, way: Way) -> Flow {
        let [high, low, rest] = load(&self.entries[index(way)].flow);
        let [a, b, c, d, e, f, client_end, task_end] = rest.to_le_bytes();
        Flow {
            frontend: address(high, low),
            frontend_port: u16::from_le_bytes([a, b]),
            node: u16::from_le_bytes([c, d]),
            client_port: u16::from_le_bytes([e, f]),
            client_end,
            task_end,
        }
    }

    fn put_key(&self, way: Way, key: &FlowKey) {
        store(&self.entries[index(way)].key, words(key));
    }

    fn put_flow(&self, way: Way, flow: &Flow) {
        let [high, low] = crate::hash::halves(&flow.frontend);
        let ends = u16::from_le_bytes([flow.client_end, flow.task_end]);
        let rest = [ends, flow.client_port, flow.node, flow.frontend_port];
        let rest = rest.into_iter().fold(0, |word, part| word << 16 | u64::from(part));
        store(&self.entries[index(way)].flow, [high, low, rest]);
    }

    fn put_end(&self, way: Way, side: Side, how: u8) {
        let shift = if side == Side::Client { 48 } else { 56 };
        let put = |word| word & !(0xff << shift) | u64::from(how) << shift;
        self.entries[index(way)].flow[2].update(Relaxed, Relaxed, put);
    }

    fn overflow_until(&self) -> u32 {
        self.overflow_until.load(Relaxed)
    }

    fn put_overflow_until(&self, tick: u32) {
        self.overflow_until.store(tick, Relaxed);
    }
}

const fn index(way: Way) -> usize {
    way.0 as usize - 1
}

fn load<const N: usize>(words: &[AtomicU64; N]) -> [u64; N] {
    array::from_fn(|at| words[at].load(Relaxed))
}

fn store<const N: usize>(words: &[AtomicU64; N], values: [u64; N]) {
    words.iter().zip(values).for_each(|(word, value)| word.store(value, Relaxed));
}

fn address(first: u64, second: u64) -> Address {
    (u128::from(second) << 64 | u128::from(first)).to_le_bytes()
}
