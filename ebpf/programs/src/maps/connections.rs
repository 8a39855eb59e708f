//! The maps of [connection events](shoal_datapath::conntrack::events).

use aya_ebpf::{
    bindings::{BPF_F_NO_PREALLOC, BPF_RB_NO_WAKEUP},
    btf_maps::{Array, HashMap, PerCpuHashMap, RingBuf},
    macros::btf_map,
};
use shoal_datapath::{
    abi::{
        ConnectionEvent, Connections, ENDPOINTS_MAX, FLOW_LOG_BYTES, Flow, FlowKey, FlowLogState,
        FlowRecord, HANDSHAKES_MAX, TaskKey,
    },
    conntrack::events::ConnectionTables,
    node::Clock as _,
    word::Word as _,
};

use super::Maps;
use crate::{atomic::word_at, clock::precise_ns, opaque::opaque};

const TASKS: usize = ENDPOINTS_MAX as usize;

#[btf_map]
static CONNECTIONS: PerCpuHashMap<TaskKey, Connections, TASKS, { BPF_F_NO_PREALLOC as usize }> =
    PerCpuHashMap::new();
#[btf_map]
static HANDSHAKES: Array<u64, { HANDSHAKES_MAX as usize }> = Array::new();
#[btf_map]
static LOGGED: HashMap<TaskKey, u32, TASKS, { BPF_F_NO_PREALLOC as usize }> = HashMap::new();
#[btf_map]
static FLOW_LOG: RingBuf<FlowRecord, { FLOW_LOG_BYTES as usize }> = RingBuf::new();
#[btf_map]
static FLOW_LOG_STATE: Array<FlowLogState, 1> = Array::new();

#[inline(always)]
fn counters(task: TaskKey) -> Option<&'static mut Connections> {
    // SAFETY: this CPU's value, which stays while the program runs.
    CONNECTIONS.get_ptr_mut(&task).map(|counters| unsafe { &mut *counters })
}

#[inline(always)]
fn log_state() -> Option<&'static mut FlowLogState> {
    // SAFETY: an array's memory stays, and each field is a word that is written whole.
    FLOW_LOG_STATE.get_ptr_mut(0).map(|state| unsafe { &mut *state })
}

/// Adds one to a counter of a list. The index is opaque, or the compiler would drop the check of
/// its bounds, which the verifier needs.
#[inline(always)]
fn increment(counters: &mut [u64], index: u64) {
    if let Some(counter) = counters.get_mut(opaque(index) as usize) {
        *counter = counter.wrapping_add(1);
    }
}

impl ConnectionTables for Maps {
    #[inline(always)]
    fn microseconds(&self) -> u32 {
        (precise_ns() / 1_000) as u32
    }

    #[inline(always)]
    fn handshake(&self, index: u32) -> u64 {
        HANDSHAKES.get(index).copied().unwrap_or(0)
    }

    #[inline(always)]
    fn note_handshake(&self, index: u32, entry: u64) {
        word_at(&HANDSHAKES, index).inspect(|word| word.set(entry));
    }

    #[inline(always)]
    fn count_event(&self, task: TaskKey, event: ConnectionEvent) {
        if let Some(counters) = counters(task) {
            increment(&mut counters.events, event as u64);
        }
    }

    #[inline(always)]
    fn count_handshake(&self, task: TaskKey, bucket: usize, micros: u32) {
        if let Some(counters) = counters(task) {
            counters.handshake_micros = counters.handshake_micros.wrapping_add(micros.into());
            increment(&mut counters.handshakes, bucket as u64);
        }
    }

    #[inline(always)]
    fn logged(&self, task: TaskKey) -> u32 {
        if !log_state().is_some_and(|state| state.until != 0 && state.until > self.now()) {
            return 0;
        }
        // SAFETY: copied out before anything else runs.
        unsafe { LOGGED.get(&task) }.copied().unwrap_or(0)
    }

    #[inline(always)]
    fn log(&self, key: &FlowKey, flow: &Flow, event: ConnectionEvent, handshake_micros: u32) {
        let Some(mut entry) = FLOW_LOG.reserve(0) else {
            if let Some(state) = log_state() {
                state.lost = state.lost.wrapping_add(1);
            }
            return;
        };
        let record = entry.as_mut_ptr();
        // SAFETY: it points to the reserved record, all of which is written.
        unsafe {
            (*record).event = event as u32;
            (*record).handshake_micros = handshake_micros;
            (*record).key = *key;
            (*record).flow = *flow;
            (*record).time_ns = precise_ns();
        }
        // The daemon polls: a wakeup would cost more than all the rest.
        entry.submit(BPF_RB_NO_WAKEUP.into());
    }
}
