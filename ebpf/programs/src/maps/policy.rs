//! The maps of [network policies](shoal_datapath::policy).

use core::ptr;

use aya_ebpf::{
    bindings::{BPF_F_NO_PREALLOC, BPF_NOEXIST},
    btf_maps::{Array, HashMap, LpmTrie},
    macros::btf_map,
};
use shoal_datapath::{
    abi::{
        Address, CALLS_MAX, CLEARANCES_MAX, CallKey, ENDPOINTS_MAX, EXCHANGE_SETS, EXCHANGE_WAYS,
        Guard, InterfaceKey, OTHER_CALLS_MAX, Port, RULES_MAX, RuleBytes, RuleKey, Seed, TaskKey,
    },
    conntrack::call::{Call, Sighting},
    policy::{PolicyTables, calls, clearance, exchanges::Exchange, rules},
    word::Word as _,
};

use super::Maps;
use crate::{
    atomic::{increment, word_at},
    routes::words,
};

const LAZY: usize = BPF_F_NO_PREALLOC as usize;

/// A task's guard is written before its endpoint, and for both of the MACs that it may use for
/// egress.
#[btf_map]
static GUARDS: HashMap<InterfaceKey, Guard, { 2 * ENDPOINTS_MAX as usize }, LAZY> = HashMap::new();
/// The kernel aligns these values to four bytes only.
#[btf_map]
static RULES: LpmTrie<RuleBytes, [u32; 2], { RULES_MAX as usize }> = LpmTrie::new();
#[btf_map]
static POLICY_SEEDS: Array<u64, 2> = Array::new();
#[btf_map]
static CLEARANCES: Array<u64, { CLEARANCES_MAX as usize }> = Array::new();
#[btf_map]
static EXCHANGES: Array<u64, { (EXCHANGE_SETS * EXCHANGE_WAYS) as usize }> = Array::new();
#[btf_map]
static CALLS: HashMap<CallKey, u64, { CALLS_MAX as usize }, LAZY> = HashMap::new();
#[btf_map]
static OTHER_CALLS: HashMap<CallKey, u64, { OTHER_CALLS_MAX as usize }, LAZY> = HashMap::new();

/// See [`calls::sight`]. It takes the words of a [`Call`], and the number of a [`Sighting`].
#[unsafe(no_mangle)]
#[inline(never)]
pub(super) extern "C" fn sight_call(task: u64, ends: u64, sighting: u32) -> bool {
    calls::sight(&Maps, Call { task: TaskKey(task), ends }, Sighting::of(sighting));
    true
}

/// See [`calls::look_up`].
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn look_call_up(task: u64, ends: u64, sighting: u32) -> u32 {
    calls::look_up(&Maps, Call { task: TaskKey(task), ends }, Sighting::of(sighting)).0
}

/// See [`calls::begin`].
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn begin_call(task: u64, ends: u64, sighting: u32, exchange: u32) -> bool {
    let call = Call { task: TaskKey(task), ends };
    calls::begin(&Maps, call, Sighting::of(sighting), Exchange(exchange))
}

/// See [`calls::count_begun`].
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn count_begun_call(task: u64, ends: u64, sighting: u32) -> bool {
    calls::count_begun(&Maps, Call { task: TaskKey(task), ends }, Sighting::of(sighting));
    true
}

impl calls::Steps for Maps {
    #[inline(always)]
    fn look_up(&self, call: Call, sighting: Sighting) -> Exchange {
        Exchange(look_call_up(call.task.0, call.ends, sighting as u32))
    }

    #[inline(always)]
    fn begin(&self, call: Call, sighting: Sighting, exchange: Exchange) -> bool {
        begin_call(call.task.0, call.ends, sighting as u32, exchange.0)
    }

    #[inline(always)]
    fn count_begun(&self, call: Call, sighting: Sighting) {
        count_begun_call(call.task.0, call.ends, sighting as u32);
    }
}

/// See [`clearance::is_cleared`].
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn call_is_cleared(task: u64, ends: u64) -> bool {
    clearance::is_cleared(&Maps, Call { task: TaskKey(task), ends })
}

/// See [`rules::allows`]. It takes the address in two words.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn list_allows(list: u64, first: u64, second: u64, port: u32) -> bool {
    let address = (u128::from(second) << 64 | u128::from(first)).to_ne_bytes();
    rules::allows(&Maps, list, &address, Port(port))
}

/// Adds one to a count; false if the map has no room for it.
#[inline(always)]
fn count_in<const N: usize>(map: &HashMap<CallKey, u64, N, LAZY>, key: &CallKey) -> bool {
    let count = map.get_ptr_mut(key).or_else(
        #[inline(always)]
        || {
            // Another CPU may add the entry at the same time.
            let _ = map.insert(key, &0, BPF_NOEXIST.into());
            map.get_ptr_mut(key)
        },
    );
    // SAFETY: the value is an aligned word, whose memory stays while the program runs.
    count.map(|count| unsafe { increment(count) }).is_some()
}

impl PolicyTables for Maps {
    #[inline(always)]
    fn guard(&self, interface: InterfaceKey) -> Option<&Guard> {
        // SAFETY: the memory stays; see the header of `maps` for what it may say.
        unsafe { GUARDS.get(&interface) }
    }

    #[inline(always)]
    fn rule(&self, key: &RuleKey) -> u64 {
        // SAFETY: aya's key has the same layout, without the alignment.
        let value = RULES.get(unsafe { &*ptr::from_ref(key).cast() });
        value.map_or(0, |[low, high]| u64::from(*high) << 32 | u64::from(*low))
    }

    #[inline(always)]
    fn list_allows(&self, list: u64, address: &Address, port: Port) -> bool {
        let [first, second] = words(address);
        list_allows(list, first, second, port.0)
    }

    #[inline(always)]
    fn is_cleared(&self, call: Call) -> bool {
        call_is_cleared(call.task.0, call.ends)
    }

    #[inline(always)]
    fn seed(&self, seed: Seed) -> u64 {
        word_at(&POLICY_SEEDS, seed as u32).map_or(0, |word| word.get())
    }

    #[inline(always)]
    fn clearance(&self, index: u32) -> u64 {
        word_at(&CLEARANCES, index).map_or(0, |word| word.get())
    }

    #[inline(always)]
    fn note_clearance(&self, index: u32, entry: u64) {
        word_at(&CLEARANCES, index).inspect(|word| word.set(entry));
    }

    #[inline(always)]
    fn exchange(&self, index: u32) -> u64 {
        word_at(&EXCHANGES, index).map_or(0, |word| word.get())
    }

    #[inline(always)]
    fn note_exchange(&self, index: u32, entry: u64) {
        word_at(&EXCHANGES, index).inspect(|word| word.set(entry));
    }

    #[inline(always)]
    fn count_call(&self, mut key: CallKey) {
        if !count_in(&CALLS, &key) {
            key = key.summary();
            count_in(&OTHER_CALLS, &key);
        }
    }
}
