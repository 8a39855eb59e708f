//! The maps of forwarders, their bindings and their accounts.

use aya_ebpf::{
    bindings::BPF_F_NO_PREALLOC,
    btf_maps::{ArrayOfMaps, HashMap, PerCpuHashMap},
    macros::btf_map,
};
use shoal_datapath::{
    Side,
    abi::{
        Account, Binding, Counter, ENDPOINTS_MAX, FlowKey, Forwarder, LOGS_ENDS, SnatKey, TaskKey,
    },
    conntrack::events::ConnectionTables as _,
    external::{ExternalTables, account},
    nat::NatTables as _,
};

use super::snat::{BINDINGS, forget_snat};
use super::{Maps, global_functions, increase, inner::InnerHash, splices::SPLICES};
use crate::clock;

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

#[btf_map]
static ACCOUNTS: ArrayOfMaps<InnerHash<{ size_of::<FlowKey>() }, { size_of::<Account>() }>, 1> =
    ArrayOfMaps::new();
#[btf_map]
static ENDED_FLOWS: ArrayOfMaps<InnerHash<{ size_of::<u64>() }, { size_of::<Account>() }>, 1> =
    ArrayOfMaps::new();

/// An account of zeros, which would take too much of the stack.
#[unsafe(no_mangle)]
static NO_ACCOUNT: [u64; size_of::<Account>() / 8] = [0; _];

/// See [`account::add`].
///
/// # Safety
/// `flow` is a reference or null.
#[unsafe(no_mangle)]
#[inline(never)]
unsafe extern "C" fn add_to_account(
    flow: *const FlowKey,
    is_request: bool,
    flags: u8,
    bytes: u32,
) -> bool {
    // A copy: Linux before 6.2 looks nothing up by what a caller's pointer leads to.
    // SAFETY: as the caller promises.
    let Some(&flow) = (unsafe { flow.as_ref() }) else { return false };
    account::add(&Maps, &flow, if is_request { Side::Client } else { Side::Task }, flags, bytes)
}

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
            SPLICES.get(0).inspect(|map| _ = map.remove(flow));
        }
    }

    #[inline(always)]
    fn uptime_ms(&self) -> u64 {
        clock::coarse_ms()
    }

    #[inline(always)]
    fn logs_ends(&self, task: TaskKey) -> bool {
        self.logged(task) & LOGS_ENDS != 0
    }

    #[inline(always)]
    fn open_account(&self, flow: &FlowKey) -> bool {
        ACCOUNTS.get(0).is_some_and(|map| map.add(flow, &NO_ACCOUNT))
    }

    #[inline(always)]
    fn edit_account<R>(&self, flow: &FlowKey, edit: impl FnOnce(&mut Account) -> R) -> Option<R> {
        // SAFETY: the memory stays, and each field is written whole.
        Some(edit(unsafe { ACCOUNTS.get(0)?.find(flow)?.as_mut() }))
    }

    #[inline(always)]
    fn close_account(&self, flow: &FlowKey) -> bool {
        let Some(accounts) = ACCOUNTS.get(0) else { return true };
        // SAFETY: the memory stays; see the header for what it may say.
        let Some(account): Option<&Account> = (unsafe { accounts.get(flow) }) else { return true };
        let number = clock::precise_ns() ^ u64::from(flow.client_port) << 48;
        let is_kept = ENDED_FLOWS.get(0).is_some_and(|map| map.add(&number, account));
        accounts.remove(flow);
        is_kept
    }

    #[inline(always)]
    fn add_to_account(&self, flow: &FlowKey, side: Side, flags: u8, bytes: u32) -> bool {
        // SAFETY: it is a reference.
        unsafe { add_to_account(flow, side == Side::Client, flags, bytes) }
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
