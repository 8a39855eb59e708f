//! The maps, and the datapath's tables in them.
//!
//! References into arrays stay valid as long as a program runs. An entry of a hash map or of the
//! flow table may be reused for another key while a program looks at it; the packets of that moment
//! are lost with the entry that went, and nothing else. The end of a flow may be noted in such an
//! entry of a hash map: a newcomer then finds a port free that is not, and costs one connection.

mod clients;
mod connections;
mod flows;
mod global_functions;
mod screening;

use core::ptr;

use aya_ebpf::{
    Global,
    bindings::{BPF_F_NO_PREALLOC, bpf_map_type::BPF_MAP_TYPE_ARRAY},
    btf_maps::{Array, ArrayOfMaps, HashMap, LruHashMap, PerCpuArray},
    helpers::{bpf_ktime_get_coarse_ns, bpf_map_lookup_elem},
    macros::btf_map,
};
use shoal_datapath::{
    Candidates, ClientPort, MacWords, Reason, Side, SnatEvent,
    abi::{
        ADDRESSES_MAX, Address, BACKENDS_MAX, BIG_RING_SIZE, Backend, COUNTERS_MAX, Config,
        Counter, ELSEWHERE, ENDPOINTS_MAX, Endpoint, EndpointKey, FRAGMENTS_MAX, FRONTENDS_MAX,
        Flow, FlowKey, FragmentKey, Frontend, Mark, NODES_MAX, Node, PEERS_MAX, PUBLISHED_MAX,
        Peer, PeerKey, RING_SIZE, RINGS_MAX, Rejection, Request, Ring, SERVICES_MAX,
        SLOW_PATHS_MAX, SNAT_MAX, SNAT_PORTS_MAX, SNAT_UNANSWERED_MAX, Slot, SnatEntry, SnatFlow,
        SnatKey, UPLINKS_MAX, Uplink, node_hint,
    },
    conntrack::ConntrackTables,
    conntrack::events::Transition,
    handover::StageTables,
    hash::{big_slot, slot},
    lb::LbTables,
    lb::screening::{Arrival, Miss},
    nat::NatTables,
    node::{Clock, NodeTables, TaskTables},
    respond::RespondTables,
    tunnel::TunnelTables,
};

use crate::{notes, skb::TEST};

#[btf_map]
static FRONTENDS: Array<Frontend, { FRONTENDS_MAX as usize }> = Array::new();
#[btf_map]
static ADDRESSES: HashMap<Address, u32, { ADDRESSES_MAX as usize }> = HashMap::new();
#[btf_map]
static UPLINKS: HashMap<u32, Uplink, { UPLINKS_MAX as usize }> = HashMap::new();
#[btf_map]
static RINGS: ArrayOfMaps<RingMap<{ size_of::<Ring<RING_SIZE>>() }>, { RINGS_MAX as usize }> =
    ArrayOfMaps::new();
#[btf_map]
static BIG_RINGS: ArrayOfMaps<
    RingMap<{ size_of::<Ring<BIG_RING_SIZE>>() }>,
    { RINGS_MAX as usize },
> = ArrayOfMaps::new();
#[btf_map]
static BACKENDS: Array<Backend, { BACKENDS_MAX as usize }> = Array::new();
#[btf_map]
static NODES: Array<Node, { NODES_MAX as usize }> = Array::new();
#[btf_map]
static NODE_NUMBERS: HashMap<Address, u32, { NODES_MAX as usize }> = HashMap::new();
#[btf_map]
static NODE_HINTS: Array<u32, { NODES_MAX as usize }> = Array::new();
#[btf_map(name = "DETOURS")]
static SLOW_PATHS: Array<u32, { SLOW_PATHS_MAX as usize }> = Array::new();
#[btf_map]
static ENDPOINTS: HashMap<EndpointKey, Endpoint, { ENDPOINTS_MAX as usize }> = HashMap::new();
#[btf_map]
static PEERS: HashMap<PeerKey, Peer, { PEERS_MAX as usize }, { BPF_F_NO_PREALLOC as usize }> =
    HashMap::new();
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
static PUBLISHED: HashMap<u64, u16, { PUBLISHED_MAX as usize }, { BPF_F_NO_PREALLOC as usize }> =
    HashMap::new();
#[btf_map]
static PORT_MARKS: Array<[u8; 8], { Mark::ENTRIES }> = Array::new();
#[btf_map]
static CONFIG: Array<Config, 1> = Array::new();
/// No program of ours interrupts another, and a tail call stays on its CPU.
#[btf_map]
static HANDOVER: PerCpuArray<Request, 1> = PerCpuArray::new();
#[btf_map]
static REJECTION: PerCpuArray<Rejection, 1> = PerCpuArray::new();
#[btf_map]
static PROBES: Array<u64, { NODES_MAX as usize }> = Array::new();
#[btf_map]
static COUNTERS: PerCpuArray<Counter, { COUNTERS_MAX as usize }> = PerCpuArray::new();
#[btf_map]
static SERVICES: PerCpuArray<Counter, { SERVICES_MAX as usize }> = PerCpuArray::new();

/// The map of one ring, an array of one value. It tells the sizes of key and value and not their
/// types: those that the daemon makes have none, and Linux before 6.2 refuses them where this has.
#[repr(C)]
struct RingMap<const BYTES: usize> {
    r#type: *const [i32; BPF_MAP_TYPE_ARRAY as usize],
    key_size: *const [i32; size_of::<u32>()],
    value_size: *const [i32; BYTES],
    max_entries: *const [i32; 1],
}

impl<const BYTES: usize> RingMap<BYTES> {
    #[inline(always)]
    fn ring<const SIZE: usize>(&self) -> Option<&Ring<SIZE>> {
        const { assert!(size_of::<Ring<SIZE>>() == BYTES) };
        let (map, only) = (ptr::from_ref(self).cast_mut(), 0_u32);
        // SAFETY: the kernel gives the only value, which is of this size and zero at first, or
        // null. It stays while the program runs, as the header says of arrays.
        unsafe {
            bpf_map_lookup_elem(map.cast(), (&raw const only).cast()).cast::<Ring<SIZE>>().as_ref()
        }
    }
}

/// The second at which packets come in the test bed, which puts it here. Until then as odd as
/// [`TEST`], for the same reason.
#[unsafe(no_mangle)]
static NOW: Global<u32> = Global::new(0x7469_6d65);

/// An address on the stack, written in words: for bytes the compiler would call a loop.
struct Aligned([u64; 2]);

impl Aligned {
    #[inline(always)]
    fn new(address: &Address) -> Self {
        let [a, b, c, d, e, f, g, h, i, j, k, l, m, n, o, p] = *address;
        let high = u64::from_ne_bytes([a, b, c, d, e, f, g, h]);
        Self([high, u64::from_ne_bytes([i, j, k, l, m, n, o, p])])
    }

    #[inline(always)]
    fn bytes(&self) -> &Address {
        // SAFETY: two words are sixteen bytes, and bytes may lie anywhere.
        unsafe { &*(&raw const self.0).cast() }
    }
}

/// All maps as the datapath's tables.
pub struct Maps;

impl NodeTables for Maps {
    #[inline(always)]
    fn config(&self) -> Option<&Config> {
        CONFIG.get(0)
    }

    #[inline(always)]
    fn own_address(&self, address: &Address) -> Option<u32> {
        if let Some(config) = CONFIG.get(0)
            && config.address == *address
            && let Some(flags) = config.address_flags()
        {
            return Some(flags);
        }
        // SAFETY: looked at before anything else runs.
        unsafe { ADDRESSES.get(Aligned::new(address).bytes()) }.copied()
    }

    /// Without the copy: it is asked of others' addresses, which the copy says nothing of.
    #[inline(always)]
    fn is_own(&self, address: &Address) -> bool {
        // SAFETY: looked at before anything else runs.
        unsafe { ADDRESSES.get(Aligned::new(address).bytes()) }
            .is_some_and(|it| it & ELSEWHERE == 0)
    }

    #[inline(always)]
    fn node(&self, number: u16) -> Option<&Node> {
        NODES.get(u32::from(number))
    }
}

impl TaskTables for Maps {
    #[inline(always)]
    fn uplink(&self, interface: u32) -> Option<&Uplink> {
        // SAFETY: the memory stays; see the header for what it may say.
        unsafe { UPLINKS.get(&interface) }
    }

    #[inline(always)]
    fn endpoint(&self, (start, end): MacWords) -> Option<&Endpoint> {
        // In one word: of parts of a MAC the compiler writes some askew, which no program may.
        let word = u64::from(start) | u64::from(end) << 32;
        const { assert!(cfg!(target_endian = "little")) };
        // SAFETY: a word is as long as a key; the memory stays, see the header for what it may say.
        unsafe { ENDPOINTS.get(&*(&raw const word).cast()) }
    }

    #[inline(always)]
    fn peer(&self, key: &PeerKey) -> Option<Peer> {
        // SAFETY: copied out before anything else runs.
        unsafe { PEERS.get(key) }.copied()
    }
}

impl Clock for Maps {
    #[inline(always)]
    fn milliseconds(&self) -> u32 {
        if TEST.load() == 1 {
            return NOW.load().wrapping_mul(1_000);
        }
        // SAFETY: the helper takes nothing.
        (unsafe { bpf_ktime_get_coarse_ns() } / 1_000_000) as u32
    }

    #[inline(always)]
    fn now(&self) -> u32 {
        if TEST.load() == 1 {
            return NOW.load();
        }
        // SAFETY: the helper takes nothing.
        (unsafe { bpf_ktime_get_coarse_ns() } / 1_000_000_000) as u32
    }
}

impl LbTables for Maps {
    #[inline(always)]
    fn frontend(&self, index: u32) -> Option<&Frontend> {
        FRONTENDS.get(index)
    }

    #[inline(always)]
    fn screen(&self, arrival: &Arrival) -> Result<Frontend, Miss> {
        screening::screen(arrival)
    }

    #[inline(always)]
    fn frontend_on(&self, _: Frontend, index: u32, address: &Address) -> Frontend {
        screening::on_address(index, address)
    }

    #[inline(always)]
    fn slot(&self, key: u32, hash: u32) -> Option<Slot> {
        if let Some(ring) = RINGS.get(key).and_then(RingMap::ring::<RING_SIZE>) {
            return ring.slots.get(slot(hash, RING_SIZE)).copied();
        }
        let ring = BIG_RINGS.get(key)?.ring::<BIG_RING_SIZE>()?;
        ring.slots.get(big_slot(hash)).copied()
    }

    #[inline(always)]
    fn backend(&self, number: u32) -> Option<&Backend> {
        BACKENDS.get(number)
    }
}

impl ConntrackTables for Maps {
    #[inline(always)]
    fn flow(&self, key: &FlowKey) -> Option<&Flow> {
        flows::get(key)
    }

    #[inline(always)]
    fn may_have_alternate(&self, key: &FlowKey) -> bool {
        // SAFETY: it is a reference.
        unsafe { flows::may_be_elsewhere(key) }
    }

    #[inline(always)]
    fn note_alternate(&self, key: &FlowKey) {
        // SAFETY: it is a reference.
        unsafe { flows::note_elsewhere(key) };
    }

    #[inline(always)]
    fn find_client_port(&self, key: &FlowKey, flow: &Flow, begins: bool) -> ClientPort {
        // SAFETY: they are references.
        ClientPort(unsafe { global_functions::find_client_port(key, flow, begins) })
    }

    #[inline(always)]
    fn find_owner(
        &self,
        key: &mut FlowKey,
        flow: &Flow,
        candidates: Candidates,
        open_only: bool,
        is_ipv6: bool,
    ) -> Candidates {
        // SAFETY: they are references.
        Candidates(unsafe {
            global_functions::find_owner(key, flow, candidates.0, open_only, is_ipv6)
        })
    }

    #[inline(always)]
    fn remember(&self, key: &FlowKey, flow: &Flow) -> bool {
        flows::put(key, flow)
    }

    #[inline(always)]
    fn end(&self, key: &FlowKey, side: Side, how: u8) {
        // SAFETY: it is a reference.
        unsafe { flows::end_flow(key, side == Side::Client, how) };
    }

    #[inline(always)]
    fn observe(&self, key: &FlowKey, flow: &Flow, transition: Transition) -> bool {
        // SAFETY: they are references.
        unsafe { global_functions::observe(key, flow, transition.0) }
    }

    #[inline(always)]
    fn visit(&self, key: &FlowKey, minutes: u16, admits: bool) -> bool {
        // SAFETY: it is a reference.
        unsafe { clients::visit_client(key, minutes, admits) }
    }
}

impl NatTables for Maps {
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
    fn rank_port(&self, key: &SnatKey, now: u32) -> u32 {
        // SAFETY: it is a reference.
        unsafe { global_functions::rank_port(key, now) }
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
    fn published_port(&self, owner: u64) -> Option<u16> {
        // SAFETY: copied out before anything else runs.
        unsafe { PUBLISHED.get(&owner) }.copied()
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

impl TunnelTables for Maps {
    #[inline(always)]
    fn node_number(&self, address: &Address) -> Option<u32> {
        if let Some(&hint) = NODE_HINTS.get(node_hint(address))
            && NODES.get(hint).is_some_and(|node| node.address == *address)
        {
            return Some(hint);
        }
        // SAFETY: copied out before anything else runs.
        unsafe { NODE_NUMBERS.get(Aligned::new(address).bytes()) }.copied()
    }

    #[inline(always)]
    fn slow_path(&self, index: u32) -> u32 {
        SLOW_PATHS.get(index).copied().unwrap_or(0)
    }

    #[inline(always)]
    fn note_slow_path(&self, index: u32, until: u32) {
        if let Some(entry) = SLOW_PATHS.get_ptr_mut(index) {
            // SAFETY: an array's memory stays, and a word is written whole.
            unsafe { *entry = until };
        }
    }
}

impl RespondTables for Maps {
    #[inline(always)]
    fn note_probe(&self, node: u16, round: u64) {
        if let Some(entry) = PROBES.get_ptr_mut(u32::from(node)) {
            // SAFETY: an array's memory stays, and a word is written whole.
            unsafe { *entry = round };
        }
    }
}

impl StageTables for Maps {
    #[inline(always)]
    fn hand_over(&self, request: &Request) {
        if let Some(entry) = HANDOVER.get_ptr_mut(0) {
            // SAFETY: this CPU's value, which nobody else uses meanwhile.
            unsafe { *entry = *request };
        }
    }

    #[inline(always)]
    fn handover(&self) -> Option<&Request> {
        HANDOVER.get(0)
    }

    #[inline(always)]
    fn note_rejection(&self, rejection: Rejection) {
        if let Some(entry) = REJECTION.get_ptr_mut(0) {
            // SAFETY: this CPU's value, which nobody else uses meanwhile.
            unsafe { *entry = rejection };
        }
    }

    #[inline(always)]
    fn rejection(&self) -> Option<Rejection> {
        REJECTION.get(0).copied()
    }

    #[inline(always)]
    fn count(&self, reason: Reason, add: Counter) {
        notes::reason(reason);
        if let Some(counter) = COUNTERS.get_ptr_mut(reason.index()) {
            increase(counter, add);
        }
    }

    #[inline(always)]
    fn count_service(&self, service: u16, add: Counter) {
        if let Some(counter) = SERVICES.get_ptr_mut(u32::from(service)) {
            increase(counter, add);
        }
    }
}

/// Adds to a counter of this CPU.
#[inline(always)]
fn increase(counter: *mut Counter, add: Counter) {
    // SAFETY: the pointer is to this CPU's value of a preallocated map. A program that interrupts
    // this one here may cost a count, never memory.
    unsafe {
        (*counter).packets = (*counter).packets.wrapping_add(add.packets);
        (*counter).bytes = (*counter).bytes.wrapping_add(add.bytes);
    }
}
