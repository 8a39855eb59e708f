//! The maps of the tunnel between nodes, and of next hops.

use aya_ebpf::{
    bindings::BPF_F_NO_PREALLOC,
    btf_maps::{Array, HashMap, PerCpuArray},
    helpers::bpf_get_prandom_u32,
    macros::btf_map,
};
use shoal_datapath::{
    abi::{
        Address, CEDED, IP_IDS_MAX, NEXT_HOPS_MAX, NODES_MAX, NextHop, Node, OTHER_MAC_WAYS,
        ROUTE_CLASSES_ENTRIES, RouteClasses, SLOW_PATHS_MAX, node_hint,
    },
    respond::RespondTables,
    tunnel::{Macs, TunnelTables, ip_id::take_ids},
    word::Word,
};

use super::{ADDRESSES, Aligned, Maps, NODES, wrapping_at};
use crate::{
    atomic::{Atomic, word_at},
    skb::TEST,
};

// Only the daemon writes it, and preallocation would cost each idle node 300 KB.
#[btf_map]
static NODE_NUMBERS: HashMap<Address, u32, { NODES_MAX as usize }, { BPF_F_NO_PREALLOC as usize }> =
    HashMap::new();
#[btf_map]
static NODE_HINTS: Array<u32, { NODES_MAX as usize }> = Array::new();
#[btf_map(name = "DETOURS")]
static SLOW_PATHS: Array<u32, { SLOW_PATHS_MAX as usize }> = Array::new();
#[btf_map]
static PROBES: Array<u64, { NODES_MAX as usize }> = Array::new();
#[btf_map]
static OTHER_MACS: Array<[u64; 2], { (NODES_MAX * OTHER_MAC_WAYS) as usize }> = Array::new();
#[btf_map]
static IP_IDS: PerCpuArray<[u32; IP_IDS_MAX as usize], 1> = PerCpuArray::new();
#[btf_map]
static NEXT_HOPS: PerCpuArray<NextHop, { NEXT_HOPS_MAX as usize }> = PerCpuArray::new();
#[btf_map]
static ROUTE_CLASSES: Array<RouteClasses, { ROUTE_CLASSES_ENTRIES as usize }> = Array::new();

impl TunnelTables for Maps {
    #[inline(always)]
    fn node_at(&self, address: &Address) -> Option<&Node> {
        let key = Aligned::new(address);
        let hinted = NODES.get(*NODE_HINTS.get(node_hint(address))?)?;
        if Aligned::new(&hinted.address) == key && hinted.number != 0 {
            return Some(hinted);
        }
        core::hint::cold_path();
        // SAFETY: copied out before anything else runs.
        NODES.get(*unsafe { NODE_NUMBERS.get(key.bytes()) }?)
    }

    #[inline(always)]
    fn slow_path(&self, index: u32) -> u32 {
        word_at(&SLOW_PATHS, index).map_or(0, Word::get)
    }

    #[inline(always)]
    fn note_slow_path(&self, index: u32, until: u32) {
        word_at(&SLOW_PATHS, index).inspect(|word| word.set(until));
    }

    #[inline(always)]
    fn ip_id(&self, index: u32, segments: u32) -> u16 {
        // The test bed expects the same bytes on every CPU.
        let Some(counters) = IP_IDS.get_ptr_mut(0).filter(|_| TEST.load() != 1) else {
            return 0;
        };
        // SAFETY: this CPU's value, which nobody else uses meanwhile. The helper takes nothing.
        unsafe { take_ids(wrapping_at(&mut *counters, index), segments, || bpf_get_prandom_u32()) }
    }

    #[inline(always)]
    fn other_mac(&self, index: u32) -> Option<&[impl Word<u64>; 2]> {
        // SAFETY: the same layout, and an array's memory stays.
        OTHER_MACS.get_ptr_mut(index).map(|it| unsafe { &*it.cast::<[Atomic<u64>; 2]>() })
    }

    #[inline(always)]
    fn route_class(&self, is_ipv6: bool, prefix: u16) -> u16 {
        let classes = ROUTE_CLASSES.get(u32::from(is_ipv6) << 8 | u32::from(prefix & 0xff));
        classes.map_or(0, |classes| classes[usize::from(prefix >> 8)])
    }

    #[inline(always)]
    fn with_next_hop(
        &self,
        index: u32,
        visit: impl FnOnce(&mut NextHop) -> Option<Macs>,
    ) -> Option<Macs> {
        // The test bed has one entry.
        let entry = NEXT_HOPS.get_ptr_mut(if TEST.load() == 1 { 0 } else { index })?;
        // SAFETY: this CPU's value, which nobody else uses meanwhile.
        visit(unsafe { &mut *entry })
    }
}

impl RespondTables for Maps {
    #[inline(always)]
    fn note_probe(&self, node: u16, round: u64) {
        word_at(&PROBES, node.into()).inspect(|word| word.set(round));
    }

    #[inline(always)]
    fn probe_note(&self, node: u16) -> u64 {
        word_at(&PROBES, node.into()).map_or(0, Word::get)
    }

    #[inline(always)]
    fn cede(&self, address: &Address) {
        if let Some(flags) = ADDRESSES.get_ptr_mut(Aligned::new(address).bytes()) {
            // SAFETY: the memory stays while the program runs, and a word is written whole.
            unsafe { *flags |= CEDED };
        }
    }
}
