//! The maps of egress flows and of fragments.

use aya_ebpf::{
    btf_maps::{Array, ArrayOfMaps, LruHashMap},
    macros::btf_map,
};
use shoal_datapath::{
    SnatEvent,
    abi::{
        Binding, FRAGMENTS_MAX, FragmentKey, Mark, Published, SNAT_MAX, SNAT_PORTS_MAX,
        SNAT_UNANSWERED_MAX, SnatEntry, SnatFlow, SnatKey,
    },
    nat::NatTables,
};

use super::{Maps, global_functions, inner::InnerHash};

#[btf_map]
static FRAGMENTS: LruHashMap<FragmentKey, u32, { FRAGMENTS_MAX as usize }> = LruHashMap::new();
#[btf_map(name = "OUTSIDE_FLOWS")]
static SNAT: LruHashMap<SnatKey, SnatEntry, { SNAT_MAX as usize }> = LruHashMap::new();
#[btf_map(name = "OUTSIDE_BEGINNINGS")]
static SNAT_UNANSWERED: LruHashMap<SnatKey, SnatEntry, { SNAT_UNANSWERED_MAX as usize }> =
    LruHashMap::new();
#[btf_map]
static SNAT_PORTS: LruHashMap<SnatFlow, u16, { SNAT_PORTS_MAX as usize }> = LruHashMap::new();
#[btf_map]
static PUBLISHED: ArrayOfMaps<InnerHash<{ size_of::<u64>() }, { size_of::<Published>() }>, 1> =
    ArrayOfMaps::new();
#[btf_map]
static PORT_MARKS: Array<[u8; 8], { Mark::ENTRIES }> = Array::new();

#[btf_map]
pub static BINDINGS: ArrayOfMaps<InnerHash<{ size_of::<SnatKey>() }, { size_of::<Binding>() }>, 1> =
    ArrayOfMaps::new();

/// Removes the egress flow that has a port.
#[inline(always)]
pub fn forget_snat(key: &SnatKey) {
    // A lookup takes no lock, and there is rarely one.
    if Maps.snat_entry(key).is_some() {
        let _ = (SNAT.remove(key), SNAT_UNANSWERED.remove(key));
    }
}

impl NatTables for Maps {
    #[inline(always)]
    fn binding(&self, key: &SnatKey) -> Option<&Binding> {
        // SAFETY: the memory stays; see the header for what it may say.
        unsafe { BINDINGS.get(0)?.get(key) }
    }

    #[inline(always)]
    fn ports(&self, key: &FragmentKey) -> Option<u32> {
        // SAFETY: copied out before anything else runs.
        unsafe { FRAGMENTS.get(key) }.copied()
    }

    #[inline(always)]
    fn remember_ports(&self, key: &FragmentKey, ports: u32) -> bool {
        FRAGMENTS.insert(key, &ports, 0).is_ok()
    }

    #[inline(always)]
    fn snat_entry(&self, key: &SnatKey) -> Option<&SnatEntry> {
        // SAFETY: the memory stays; see the header for what it may say.
        unsafe { SNAT.get(key).or_else(|| SNAT_UNANSWERED.get(key)) }
    }

    #[inline(always)]
    fn find_port(&self, key: &SnatKey, flow: &SnatEntry, is_open: bool) -> u16 {
        // SAFETY: they are references.
        unsafe { global_functions::find_port(key, flow, is_open) }
    }

    #[inline(always)]
    fn allocate_port(&self, key: &SnatKey, flow: &SnatEntry) -> u16 {
        // SAFETY: they are references.
        unsafe { global_functions::allocate_port(key, flow) }
    }

    #[inline(always)]
    fn better_port(&self, key: &SnatKey, flow: &SnatEntry, best: u64) -> u64 {
        // SAFETY: they are references.
        unsafe { global_functions::better_port(key, flow, best) }
    }

    #[inline(always)]
    fn snat_port(&self, flow: &SnatFlow) -> Option<u16> {
        // SAFETY: copied out before anything else runs.
        unsafe { SNAT_PORTS.get(flow) }.copied()
    }

    #[inline(always)]
    fn remember_snat_port(&self, flow: &SnatFlow, port: u16) -> bool {
        SNAT_PORTS.insert(flow, &port, 0).is_ok()
    }

    #[inline(always)]
    fn published(&self, owner: u64) -> Option<&Published> {
        // SAFETY: the memory stays; see the header for what it may say.
        unsafe { PUBLISHED.get(0)?.get(&owner) }
    }

    #[inline(always)]
    fn is_marked(&self, mark: Mark, port: u16) -> bool {
        let (entry, byte) = mark.place(port);
        PORT_MARKS.get(entry).is_some_and(|marks| marks[byte] != 0)
    }

    #[inline(always)]
    fn mark(&self, mark: Mark, port: u16) {
        let (entry, byte) = mark.place(port);
        if let Some(marks) = PORT_MARKS.get_ptr_mut(entry) {
            // SAFETY: an array's memory stays, and each mark has a byte of its own.
            unsafe { (*marks)[byte] = 1 };
        }
    }

    #[inline(always)]
    fn remember_snat(&self, key: &SnatKey, flow: &SnatEntry) -> bool {
        // Not apart where another one has the place: that would be found first.
        if flow.answered == 0 && SNAT.get_ptr(key).is_none() {
            SNAT_UNANSWERED.insert(key, flow, 0).is_ok()
        } else {
            SNAT.insert(key, flow, 0).is_ok()
        }
    }

    #[inline(always)]
    fn note_snat(&self, key: &SnatKey, event: SnatEvent) {
        let known = SNAT.get_ptr_mut(key);
        let is_known = known.is_some();
        if let Some(flow) = known.or_else(|| SNAT_UNANSWERED.get_ptr_mut(key)) {
            // SAFETY: the memory stays; see the header for what it may say. Each event has a field
            // of its own, and whoever writes it means what it says.
            unsafe {
                match event {
                    SnatEvent::Seen(now, by_default_uplink) => {
                        (*flow).by_default_uplink = by_default_uplink;
                        (*flow).seen = now;
                    }
                    SnatEvent::Answered => {
                        (*flow).answered = 1;
                        if !is_known {
                            // It stays apart where there is no room, which costs nothing.
                            let _ = SNAT.insert(key, &*flow, 0);
                        }
                    }
                    SnatEvent::TaskEnd(how) => (*flow).task_end = how,
                    SnatEvent::RemoteEnd(how) => (*flow).remote_end = how,
                }
            }
        }
    }
}
