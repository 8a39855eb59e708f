//! The maps, and the datapath's tables in them.
//!
//! References into arrays stay valid as long as a program runs. An entry of a hash map may be
//! reused for another key while a program looks at it; the packets of that moment are lost with the
//! entry that went, and nothing else.

mod bypass;
mod clients;
mod connections;
mod cookies;
mod external;
mod flow_storage;
mod flows;
mod global_functions;
mod inner;
mod lb;
mod policy;
mod runs;
mod screening;
mod search;
mod snat;
mod sole;
mod splices;
mod tunnel;

use aya_ebpf::{
    btf_maps::{Array, ArrayOfMaps, HashMap, PerCpuArray},
    macros::btf_map,
};
use shoal_datapath::{
    MacWords, Reason,
    abi::{
        ADDRESSES_MAX, Address, AddressLink, BACKENDS_MAX, BACKENDS_PAGE, BIG_RING_SIZE, Backend,
        CachedEndpoint, Config, Counter, Counters, Delivery, ELSEWHERE, ENDPOINTS_MAX, Endpoint,
        EndpointKey, FRONTENDS_MAX, Frontend, NODES_MAX, Node, Peer, PeerKey, RING_SIZE, RINGS_MAX,
        Rejection, Request, Ring, SERVICES_MAX, SERVICES_PAGE, UPLINKS_MAX, Uplink,
    },
    handover::StageTables,
    node::{Clock, NodeTables, TaskTables},
    wire::bytes::mac_number,
};

use self::{
    inner::{InnerArray, InnerHash, InnerPerCpu},
    sole::sole,
};
use crate::{
    clock, notes,
    opaque::{opaque, untracked},
    routes::words,
};

#[btf_map]
static FRONTENDS: Array<Frontend, { FRONTENDS_MAX as usize }> = Array::new();
#[btf_map]
static ADDRESSES: HashMap<Address, u32, { ADDRESSES_MAX as usize }> = HashMap::new();
#[btf_map]
static UPLINKS: HashMap<u32, Uplink, { UPLINKS_MAX as usize }> = HashMap::new();
#[btf_map]
static RINGS: ArrayOfMaps<InnerArray<{ size_of::<Ring<RING_SIZE>>() }, 1>, { RINGS_MAX as usize }> =
    ArrayOfMaps::new();
#[btf_map]
static BIG_RINGS: ArrayOfMaps<
    InnerArray<{ size_of::<Ring<BIG_RING_SIZE>>() }, 1>,
    { RINGS_MAX as usize },
> = ArrayOfMaps::new();
#[btf_map]
static BACKENDS: ArrayOfMaps<
    InnerArray<{ size_of::<Backend>() }, { BACKENDS_PAGE as usize }>,
    { (BACKENDS_MAX / BACKENDS_PAGE) as usize },
> = ArrayOfMaps::new();
#[btf_map]
static NODES: Array<Node, { NODES_MAX as usize }> = Array::new();
#[btf_map]
static ENDPOINTS: HashMap<EndpointKey, Endpoint, { ENDPOINTS_MAX as usize }> = HashMap::new();
#[btf_map]
static ENDPOINT_CACHE: Array<CachedEndpoint, { ENDPOINTS_MAX as usize }> = Array::new();
#[btf_map]
static PEERS: ArrayOfMaps<InnerHash<{ size_of::<PeerKey>() }, { size_of::<Peer>() }>, 1> =
    ArrayOfMaps::new();
#[btf_map]
static CONFIG: Array<Config, 1> = Array::new();
/// No program of ours interrupts another, and a tail call stays on its CPU.
#[btf_map]
static HANDOVER: PerCpuArray<Request, 1> = PerCpuArray::new();
#[btf_map]
static REJECTION: PerCpuArray<Rejection, 1> = PerCpuArray::new();
#[btf_map]
static COUNTERS: PerCpuArray<Counters, 1> = PerCpuArray::new();
#[btf_map]
static SERVICES: ArrayOfMaps<
    InnerPerCpu<{ size_of::<Counter>() }, { SERVICES_PAGE as usize }>,
    { (SERVICES_MAX / SERVICES_PAGE) as usize },
> = ArrayOfMaps::new();

/// An address on the stack, written in words: for bytes the compiler would call a loop.
#[derive(PartialEq)]
struct Aligned([u64; 2]);

impl Aligned {
    #[inline(always)]
    fn new(address: &Address) -> Self {
        Self(words(address))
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
        if let Some(flags) = CONFIG.get(0).and_then(|config| config.flags_of(address)) {
            return Some(flags);
        }
        // SAFETY: looked at before anything else runs.
        unsafe { ADDRESSES.get(Aligned::new(address).bytes()) }.copied()
    }

    #[inline(always)]
    fn address_link(&self, address: &Address) -> Option<&AddressLink> {
        crate::routes::address_link(address)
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
    fn endpoint(&self, mac: MacWords) -> Option<&Endpoint> {
        // In one word: of parts of a MAC the compiler writes some askew, which no program may.
        let word = mac_number(mac);
        let (index, tag) = CachedEndpoint::place(word);
        let cached = ENDPOINT_CACHE.get(index)?;
        if cached.tag == tag {
            return Some(&cached.endpoint);
        }
        core::hint::cold_path();
        const { assert!(cfg!(target_endian = "little")) };
        // SAFETY: a word is as long as a key; the memory stays, see the header for what it may say.
        unsafe { ENDPOINTS.get(&*(&raw const word).cast()) }
    }

    #[inline(always)]
    fn peer(&self, key: &PeerKey) -> Option<Peer> {
        // SAFETY: copied out before anything else runs.
        unsafe { PEERS.get(0)?.get(key) }.copied()
    }
}

impl Clock for Maps {
    #[inline(always)]
    fn milliseconds(&self) -> u32 {
        clock::coarse_ms() as u32
    }

    #[inline(always)]
    fn now(&self) -> u32 {
        (clock::coarse_ms() / 1_000) as u32
    }
}

impl StageTables for Maps {
    #[inline(always)]
    fn untracked(delivery: Delivery) -> Delivery {
        // SAFETY: the value is unchanged, so it is still a discriminant of `Delivery`.
        unsafe { core::mem::transmute::<u8, Delivery>(untracked(delivery as u64) as u8) }
    }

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
        if let Some(counters) = COUNTERS.get_ptr_mut(0) {
            // SAFETY: this CPU's value, which nobody else uses meanwhile.
            increase(wrapping_at(unsafe { &mut *counters }, reason.index()), add);
        }
    }

    #[inline(always)]
    fn count_constant(&self, reason: Reason, on_top: Option<Reason>, add: Counter) {
        notes::reason(reason);
        on_top.inspect(|reason| notes::reason(*reason));
        let Some(counters) = sole(&COUNTERS) else { return };
        // SAFETY: as above.
        let counters = unsafe { &mut *counters };
        increase(&mut counters[reason.index() as usize], add);
        if let Some(reason) = on_top {
            increase(&mut counters[reason.index() as usize], add);
        }
    }

    #[inline(always)]
    fn count_service(&self, service: u16, add: Counter) {
        let service = u32::from(service);
        if let Some(page) = SERVICES.get(service / SERVICES_PAGE)
            && let Some(mut counter) = page.find(&(service % SERVICES_PAGE))
        {
            // SAFETY: as above.
            increase(unsafe { counter.as_mut() }, add);
        }
    }
}

/// An element, with a bound that the verifier sees and the optimiser cannot remove.
#[inline(always)]
fn wrapping_at<T, const N: usize>(all: &mut [T; N], index: u32) -> &mut T {
    const { assert!(N.is_power_of_two()) };
    &mut all[opaque(index.into()) as usize % N]
}

#[inline(always)]
fn increase(counter: &mut Counter, add: Counter) {
    counter.packets = counter.packets.wrapping_add(add.packets);
    counter.bytes = counter.bytes.wrapping_add(add.bytes);
}
