//! The maps of forwarders and their bindings.

use aya_ebpf::{
    bindings::BPF_F_NO_PREALLOC,
    btf_maps::{ArrayOfMaps, HashMap, PerCpuHashMap},
    macros::btf_map,
};
use shoal_datapath::{
    Side,
    abi::{Binding, Counter, ENDPOINTS_MAX, FlowKey, Forwarder, SnatKey, TaskKey},
    external::ExternalTables,
    nat::NatTables as _,
};

use super::snat::{BINDINGS, forget_snat};
use super::{Maps, global_functions, increase, inner::InnerHash};

/// The daemon removes each entry within a second, and every node pays for the buckets.
const UNREACHABLE_MAX: usize = 256;

#[btf_map]
static FORWARDERS: PerCpuHashMap<
    TaskKey,
    Forwarder,
    { ENDPOINTS_MAX as usize },
    { BPF_F_NO_PREALLOC as usize },
> = PerCpuHashMap::new();
#[btf_map]
static UNREACHABLE: HashMap<TaskKey, u16, UNREACHABLE_MAX, { BPF_F_NO_PREALLOC as usize }> =
    HashMap::new();
#[btf_map]
static BINDING_KEYS: ArrayOfMaps<InnerHash<{ size_of::<FlowKey>() }, { size_of::<SnatKey>() }>, 1> =
    ArrayOfMaps::new();

impl ExternalTables for Maps {
    #[inline(always)]
    fn forwarder(&self, task: TaskKey) -> Option<&Forwarder> {
        // SAFETY: the memory stays; see the header for what it may say.
        unsafe { FORWARDERS.get(&task) }
    }

    #[inline(always)]
    fn count_forwarded(&self, task: TaskKey, side: Side, add: Counter) {
        if let Some(forwarder) = FORWARDERS.get_ptr_mut(&task) {
            // SAFETY: this CPU's value, which nobody else uses meanwhile.
            increase(unsafe { &mut (*forwarder).traffic[side as usize] }, add);
        }
    }

    #[inline(always)]
    fn note_unreachable(&self, task: TaskKey, port: u16) {
        // The next error tries again.
        let _ = UNREACHABLE.insert(&task, &port, 0);
    }

    #[inline(always)]
    fn binding_key(&self, flow: &FlowKey) -> Option<&SnatKey> {
        // SAFETY: the memory stays; see the header for what it may say.
        unsafe { BINDING_KEYS.get(0)?.get(flow) }
    }

    #[inline(always)]
    fn edit_binding(&self, key: &SnatKey, edit: impl FnOnce(&mut Binding)) {
        if let Some(mut binding) = BINDINGS.get(0).and_then(|map| map.find(key)) {
            // SAFETY: the memory stays, and each field is written whole.
            edit(unsafe { binding.as_mut() });
        }
    }

    #[inline(always)]
    fn bind(&self, key: &SnatKey, binding: &Binding) -> bool {
        let Some(bindings) = BINDINGS.get(0).filter(|map| map.add(key, binding)) else {
            return false;
        };
        if !BINDING_KEYS.get(0).is_some_and(|map| map.add(&binding.flow, key)) {
            bindings.remove(key);
            return false;
        }
        forget_snat(key);
        true
    }

    #[inline(always)]
    fn unbind(&self, flow: &FlowKey) {
        if let Some(&key) = self.binding_key(flow)
            && BINDING_KEYS.get(0).is_some_and(|map| map.remove(flow))
            && self.binding(&key).is_some_and(|it| it.flow.is(flow))
            && let Some(bindings) = BINDINGS.get(0)
        {
            bindings.remove(&key);
        }
    }

    #[inline(always)]
    fn find_binding_port(&self, key: &SnatKey, hashes: u64, is_full: bool) -> u16 {
        // SAFETY: it is a reference.
        unsafe { global_functions::find_binding_port(key, hashes, is_full) }
    }

    #[inline(always)]
    fn better_binding_port(&self, key: &SnatKey, client: u32, is_full: bool, best: u64) -> u64 {
        // SAFETY: it is a reference.
        unsafe { global_functions::better_binding_port(key, client, is_full, best) }
    }
}
