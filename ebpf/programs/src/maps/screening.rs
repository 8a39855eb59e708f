//! The maps that only some frontends ask: allow and deny lists, rate limits, and ports on one
//! address.
//!
//! They are behind a [global function](super::global_functions) that takes no pointer, so that the
//! hooks have no key on their stack, and the verifier follows no more paths through them.

use aya_ebpf::{
    bindings::BPF_F_NO_PREALLOC,
    btf_maps::{Array, ArrayOfMaps, HashMap, LpmTrie, PerCpuArray},
    macros::btf_map,
};
use shoal_datapath::{
    abi::{
        ALLOWED_MAX, Address, BACKEND_BITS, BOUND_MAX, BoundKey, Client, DENIED_MAX, Frontend,
        Limit, RATE_SEED,
    },
    lb::LbTables as _,
    lb::deny_bitmap::{DENY_ROWS, DenyRow},
    lb::rate_limit::{self, Admission, RateTables},
    lb::screening::{self, Arrival, Miss, ScreeningTables},
    wire::protocol::Protocol,
    word::Word as _,
};

use super::{
    Maps,
    inner::{InnerArray, InnerHash},
};
use crate::{atomic::word_at, clock, opaque::opaque, routes::words};

const LAZY: usize = BPF_F_NO_PREALLOC as usize;

#[btf_map]
static ALLOWED: LpmTrie<Client, u32, { ALLOWED_MAX as usize }> = LpmTrie::new();
#[btf_map]
static DENIED: LpmTrie<Client, u32, { DENIED_MAX as usize }> = LpmTrie::new();
#[btf_map]
static DENY_BITMAP: ArrayOfMaps<InnerArray<{ size_of::<DenyRow>() }, { DENY_ROWS as usize }>, 1> =
    ArrayOfMaps::new();
#[btf_map]
static BOUND: HashMap<BoundKey, Frontend, { BOUND_MAX as usize }, LAZY> = HashMap::new();
#[btf_map]
static LIMITS: ArrayOfMaps<InnerHash<{ size_of::<u32>() }, { size_of::<Limit>() }>, 1> =
    ArrayOfMaps::new();
#[btf_map]
static RATE_CELLS: Array<u64, { RATE_SEED as usize + 1 }> = Array::new();
/// It would take too much of the hooks' stack.
#[btf_map]
static ARRIVAL: PerCpuArray<[u64; size_of::<Arrival>() / 8], 1> = PerCpuArray::new();

/// Beside a frontend in one word: there is one.
const FOUND: u64 = 1 << 63;

#[inline(always)]
fn address(first: u64, second: u64) -> Address {
    (u128::from(second) << 64 | u128::from(first)).to_ne_bytes()
}

/// A frontend in one word, without the flags that are about addresses.
#[inline(always)]
fn pack(it: Frontend) -> u64 {
    let backend = u64::from(it.backend) & ((1 << BACKEND_BITS) - 1);
    let numbers = backend << 40 | u64::from(it.target_port) << 16 | u64::from(it.service);
    FOUND | u64::from(it.flags as u8) << 32 | numbers
}

#[inline(always)]
fn unpack(word: u64) -> Option<Frontend> {
    (word & FOUND != 0).then_some(Frontend {
        service: word as u16,
        target_port: (word >> 16) as u16,
        backend: (word >> 40) as u32 & ((1 << BACKEND_BITS) - 1),
        flags: ((word >> 32) as u8).into(),
    })
}

#[inline(always)]
pub fn screen(arrival: &Arrival) -> Result<Frontend, Miss> {
    let slot = ARRIVAL.get_ptr_mut(0).ok_or(Miss::Foreign)?;
    // SAFETY: this CPU's value, of that size and alignment.
    unsafe { slot.cast::<Arrival>().write(*arrival) };
    let word = screen_arrival();
    unpack(word).ok_or(match word {
        it if it == Miss::NotAllowed as u64 => Miss::NotAllowed,
        it if it == Miss::Denied as u64 => Miss::Denied,
        it if it == Miss::OverRate as u64 => Miss::OverRate,
        it if it == Miss::OverClientRate as u64 => Miss::OverClientRate,
        it if it == Miss::Uncharged as u64 => Miss::Uncharged,
        it if it == Miss::Unreachable as u64 => Miss::Unreachable,
        it if it == Miss::Health as u64 => Miss::Health,
        _ => Miss::Foreign,
    })
}

/// Screens the [`Arrival`] in its map, and gives a frontend's word or a [`Miss`].
#[unsafe(no_mangle)]
#[inline(never)]
pub extern "C" fn screen_arrival() -> u64 {
    let Some(slot) = ARRIVAL.get_ptr_mut(0) else { return Miss::Foreign as u64 };
    // SAFETY: the caller has written it, and nobody else uses it meanwhile.
    let arrival = unsafe { &mut *slot.cast::<Arrival>() };
    let Some(port) = Maps.frontend(arrival.index) else { return Miss::Foreign as u64 };
    let word = |it: Result<_, Miss>| opaque(it.map_or_else(|miss| miss as u64, pack));
    screening::screen(&Maps, *port, arrival, word).unwrap_or_else(|miss| miss as u64)
}

#[inline(always)]
pub fn on_address(index: u32, address: &Address) -> Frontend {
    let [first, second] = words(address);
    unpack(frontend_on(index, first, second) | FOUND).unwrap_or_default()
}

/// Gives the word of a port's frontend on an address.
#[unsafe(no_mangle)]
#[inline(never)]
pub extern "C" fn frontend_on(index: u32, first: u64, second: u64) -> u64 {
    let Some(port) = Maps.frontend(index) else { return 0 };
    pack(Maps.on_address(*port, index, &address(first, second)))
}

/// Whether a trie has a client of this service. Its key begins with the number of bits.
#[inline(always)]
fn has<const N: usize>(trie: &LpmTrie<Client, u32, N>, service: u16, client: &Client) -> bool {
    let whose = u64::from(service) | u64::from(client.family) << 16;
    let [first, second] = words(&client.address);
    let key = [u64::from(Client::BITS) | whose << 32, first, second];
    // SAFETY: three words are as long as a key, which is packed and may lie anywhere.
    trie.get(unsafe { &*(&raw const key).cast() }).is_some()
}

impl ScreeningTables for Maps {
    #[inline(always)]
    fn bound_frontend(&self, index: u32, address: &Address) -> Option<Frontend> {
        let [first, second] = words(address);
        let key = [u64::from(index), first, second];
        // SAFETY: three words are a key; the value is copied out before anything else runs.
        unsafe { BOUND.get(&*(&raw const key).cast()) }.copied()
    }

    #[inline(always)]
    fn allows(&self, client: &Client) -> bool {
        has(&ALLOWED, client.service, client)
    }

    #[inline(always)]
    fn denies(&self, client: &Client) -> bool {
        has(&DENIED, 0, client) || has(&DENIED, client.service, client)
    }

    #[inline(always)]
    fn deny_row(&self, index: u32) -> Option<&DenyRow> {
        // SAFETY: it has only numbers.
        unsafe { DENY_BITMAP.get(0)?.get(&index) }
    }

    #[inline(always)]
    fn meter(&self, client: &Client, protocol: Protocol, charges: bool) -> Admission {
        rate_limit::meter(self, client, protocol, charges)
    }
}

impl RateTables for Maps {
    #[inline(always)]
    fn nanoseconds(&self) -> u64 {
        clock::coarse_ms() * 1_000_000
    }

    #[inline(always)]
    fn limit(&self, service: u16) -> Option<Limit> {
        // SAFETY: copied out before anything else runs.
        unsafe { LIMITS.get(0)?.get(&u32::from(service)) }.copied()
    }

    #[inline(always)]
    fn charge_service(&self, service: u16, protocol: Protocol, until: u64) {
        if let Some(limit) = LIMITS.get(0).and_then(|it| it.find::<_, Limit>(&u32::from(service))) {
            // SAFETY: the memory stays while the program runs, and a word is written whole.
            unsafe { (*limit.as_ptr()).paid_until[protocol.index() as usize] = until };
        }
    }

    #[inline(always)]
    fn cell(&self, index: u32) -> u64 {
        RATE_CELLS.get(index).copied().unwrap_or(0)
    }

    #[inline(always)]
    fn charge_cell(&self, index: u32, until: u64) {
        word_at(&RATE_CELLS, index).inspect(|word| word.set(until));
    }
}
