//! A set in user space: in the daemon's mapping of the kernel's table, or in a test's memory.

use core::sync::atomic::{AtomicU32, AtomicU64, Ordering::Acquire, Ordering::Relaxed, fence};

use super::set::{Set, Way};
use super::{Header, Tick, entry};
use crate::{
    abi::{Flow, FlowEntry, FlowKey, FlowSet, WAYS},
    word::Word,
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

impl SharedSet {
    /// The flows that it holds.
    pub fn flows(&self) -> impl Iterator<Item = (FlowKey, Flow)> {
        let used = Way::all().filter(move |way| self.header(*way).tag() != 0);
        used.map(move |way| self.copy(way)).map(|it| (it.key, it.flow))
    }

    /// The number of its flows that are confirmed, and have neither ended nor expired.
    #[must_use]
    pub fn open_flows(&self, now: Tick) -> usize {
        self.headers.iter().filter(|header| Header(header.load(Relaxed)).is_open(now)).count()
    }

    /// Frees the entries that are `unwanted`, and returns their number.
    pub fn remove(&self, unwanted: impl Fn(&FlowEntry) -> bool) -> usize {
        let remove = |way: &Way| {
            loop {
                let header = self.header(*way);
                if header.tag() == 0 || !unwanted(&self.copy(Self::after(*way, 0))) {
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
            let FlowEntry { key, flow } = self.copy(*way);
            let Some(node) = node_of(&key, &flow) else { return false };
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
        let mut set = FlowSet { overflow_until: self.overflow_until.get(), ..FlowSet::default() };
        for way in Way::all() {
            (set.headers[index(way)], set.entries[index(way)]) =
                (self.header(way).0, self.copy(way));
        }
        set
    }

    /// A copy of an entry, which is torn if another CPU writes it.
    #[must_use]
    pub fn copy(&self, way: Way) -> FlowEntry {
        let mut copy = FlowEntry::default();
        entry::read(self, way, &mut copy);
        copy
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
            entry::write(&set, way, &entry.key, &entry.flow);
        }
        set
    }
}

impl Set for SharedSet {
    type Word = AtomicU64;

    fn header_word(&self, way: Way) -> &impl Word<u32> {
        &self.headers[index(way)]
    }

    fn entry(&self, way: Way) -> (&[AtomicU64; 3], &[AtomicU64; 5]) {
        let SharedEntry { flow, key } = &self.entries[index(way)];
        (flow, key)
    }

    fn overflow_until(&self) -> &impl Word<u32> {
        &self.overflow_until
    }

    fn after(way: Way, _loaded: u64) -> Way {
        fence(Acquire);
        way
    }
}

const fn index(way: Way) -> usize {
    way.0 as usize - 1
}
