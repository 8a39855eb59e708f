//! The memory of the [flow table](shoal_datapath::conntrack::table).

use aya_ebpf::{
    bindings::BPF_F_MMAPABLE,
    btf_maps::{Array, HashMap, LruHashMap, PerCpuArray},
    macros::btf_map,
};
use shoal_datapath::{
    abi::{Flow, FlowEntry, FlowKey, FlowSet, FlowShape, OPEN_OVERFLOW_MIN, OVERFLOW_MIN},
    conntrack::table::{OverflowMap, Set, Storage, Tick, Way},
    word::Word,
};

use super::Maps;
use crate::{
    atomic::{Atomic, zero_after},
    clock,
    opaque::{opaque, opaque_ref},
};

/// Mappable, for the daemon and because the kernel then aligns it to pages.
#[btf_map]
static FLOW_SETS: Array<FlowSet, 1, { BPF_F_MMAPABLE as usize }> = Array::new();
#[btf_map]
static FLOW_SHAPE: Array<FlowShape, 1> = Array::new();
#[btf_map(name = "OPEN_FLOWS")]
static FLOWS: HashMap<FlowKey, Flow, { OPEN_OVERFLOW_MIN as usize }> = HashMap::new();
#[btf_map(name = "BEGINNINGS")]
static FLOWS_UNCONFIRMED: LruHashMap<FlowKey, Flow, { OVERFLOW_MIN as usize }> = LruHashMap::new();
/// Per-CPU memory, by [`Scratch`].
#[btf_map]
static FLOW_SCRATCH: PerCpuArray<FlowEntry, 3> = PerCpuArray::new();

/// An entry of `FLOW_SCRATCH`. Global functions return only numbers, and Linux before 6.2 looks
/// nothing up by a key in another function's frame.
#[derive(Clone, Copy)]
pub enum Scratch {
    /// The flow that was found last.
    Found,
    /// What a write reads, or puts into the overflow maps.
    Write,
    /// The key of a search for a client's port.
    Search,
}

impl Scratch {
    /// # Safety
    /// No other reference to the entry is in use. No program of ours interrupts another.
    #[inline(always)]
    pub unsafe fn entry(self) -> Option<&'static mut FlowEntry> {
        // SAFETY: this CPU's value, as the caller promises.
        FLOW_SCRATCH.get_ptr_mut(self as u32).map(|entry| unsafe { &mut *entry })
    }

    /// The entry, with a copy of this key.
    ///
    /// # Safety
    /// As above.
    #[inline(always)]
    pub unsafe fn with(self, key: &FlowKey) -> Option<&'static mut FlowEntry> {
        // SAFETY: as the caller promises.
        let entry = unsafe { self.entry() }?;
        entry.key = *key;
        Some(entry)
    }
}

impl Storage for Maps {
    type Set = KernelSet;

    #[inline(always)]
    fn shape(&self) -> Option<&FlowShape> {
        FLOW_SHAPE.get(0)
    }

    #[inline(always)]
    fn set(&self, index: u32) -> Option<&KernelSet> {
        const { assert!(size_of::<KernelSet>() == size_of::<FlowSet>()) };
        // SAFETY: the same layout, and an array's memory stays.
        FLOW_SETS.get_ptr_mut(index).map(|set| unsafe { &*set.cast() })
    }

    #[inline(always)]
    fn tick(&self) -> Tick {
        Tick::of(clock::coarse_ms() * 1_000_000)
    }

    #[inline(always)]
    fn get(&self, map: OverflowMap, key: &FlowKey) -> Option<&[Atomic<u64>; 3]> {
        let found = match map {
            OverflowMap::Open => FLOWS.get_ptr_mut(key),
            OverflowMap::Weak => FLOWS_UNCONFIRMED.get_ptr_mut(key),
        };
        // SAFETY: the same layout. The memory stays; see `maps` for what it may say.
        found.map(|flow| unsafe { &*flow.cast() })
    }

    #[inline(always)]
    fn insert(&self, map: OverflowMap, FlowEntry { key, flow }: &FlowEntry) -> bool {
        match map {
            OverflowMap::Open => FLOWS.insert(key, flow, 0).is_ok(),
            OverflowMap::Weak => FLOWS_UNCONFIRMED.insert(key, flow, 0).is_ok(),
        }
    }

    #[inline(always)]
    fn remove(&self, map: OverflowMap, key: &FlowKey) {
        let _ = match map {
            OverflowMap::Open => FLOWS.remove(key),
            OverflowMap::Weak => FLOWS_UNCONFIRMED.remove(key),
        };
    }
}

/// A value of `FLOW_SETS`, as 16 cache lines. The first has the headers.
#[repr(transparent)]
pub struct KernelSet([Line; 16]);

#[repr(C)]
struct Line([Atomic<u64>; 3], [Atomic<u64>; 5]);

impl Set for KernelSet {
    type Word = Atomic<u64>;

    #[inline(always)]
    fn header_word(&self, way: Way) -> &impl Word<u32> {
        // SAFETY: the first line is 16 such words.
        let words: &[Atomic<u32>; 16] = unsafe { &*core::ptr::from_ref(self).cast() };
        &words[way.0 as usize & 15]
    }

    #[inline(always)]
    fn entry(&self, way: Way) -> (&[Atomic<u64>; 3], &[Atomic<u64>; 5]) {
        let Line(value, key) = &self.0[way.0 as usize & 15];
        (value, key)
    }

    #[inline(always)]
    fn overflow_until(&self) -> &impl Word<u32> {
        self.header_word(Way(0))
    }

    #[inline(always)]
    fn after(way: Way, loaded: u64) -> Way {
        Way(way.0 | zero_after(loaded))
    }

    #[inline(always)]
    fn reread<T>(value: &T) -> &T {
        opaque_ref(value)
    }

    #[inline(always)]
    fn opaque(value: u64) -> u64 {
        opaque(value)
    }
}
