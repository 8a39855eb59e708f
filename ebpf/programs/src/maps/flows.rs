//! The maps of the [flow table](shoal_datapath::flow_table).
//!
//! Sets are searched by global functions, which return numbers. The overflow maps are used by the
//! callers: Linux before 6.2 looks nothing up by a key that lies in another function's frame.

use core::{arch::asm, cell::UnsafeCell};

use aya_ebpf::{
    bindings::BPF_F_MMAPABLE,
    btf_maps::{Array, LruHashMap},
    helpers::bpf_ktime_get_coarse_ns,
    macros::btf_map,
};
use shoal_datapath::{
    Side,
    abi::{Flow, FlowEntry, FlowKey, FlowSet, FlowShape, OVERFLOW_MIN, WAYS},
    flow_table::{Access, Header, Location, Place, Set, Tick, Way, is_weak, keep_overflow},
};

use super::NOW;
use crate::{opaque::opaque, skb::TEST};

/// Mappable, for the daemon and because the kernel then aligns it to pages.
#[btf_map]
static FLOW_SETS: Array<FlowSet, 1, { BPF_F_MMAPABLE as usize }> = Array::new();
#[btf_map]
static FLOW_SHAPE: Array<FlowShape, 1> = Array::new();
#[btf_map]
static FLOWS: LruHashMap<FlowKey, Flow, { OVERFLOW_MIN as usize }> = LruHashMap::new();
#[btf_map(name = "BEGINNINGS")]
static FLOWS_UNCONFIRMED: LruHashMap<FlowKey, Flow, { OVERFLOW_MIN as usize }> = LruHashMap::new();

/// What a global function returns: the set's index, above a way and [`OVERFLOW`].
type Found = u32;
const SET_SHIFT: u32 = 5;
/// The overflow maps may have the key.
const OVERFLOW: Found = 16;

/// See [`Tables::flow`](shoal_datapath::Tables::flow).
#[inline(always)]
pub fn get(key: &FlowKey) -> Option<&'static Flow> {
    // SAFETY: it is a reference.
    let found = unsafe { find_flow(key) };
    if found & (WAYS | OVERFLOW) == 0 { None } else { get_found(key, found) }
}

#[inline(never)] // its callers' frames have no room for it
fn get_found(key: &FlowKey, found: Found) -> Option<&'static Flow> {
    let set = KernelSet::at(found >> SET_SHIFT)?;
    if found & OVERFLOW == 0 {
        // SAFETY: an array's memory stays; see the header of `maps` for what it may say.
        return Some(unsafe { &(*set.entry(Way(found))).flow });
    }
    // SAFETY: as above.
    let flow = unsafe { FLOWS.get(key).or_else(|| FLOWS_UNCONFIRMED.get(key)) }?;
    keep_overflow(set, now());
    Some(flow)
}

/// See [`Tables::remember`](shoal_datapath::Tables::remember).
#[inline(always)]
pub fn put(key: &FlowKey, flow: &Flow) -> bool {
    // SAFETY: they are references.
    let found = unsafe { store_flow(key, flow) };
    found & OVERFLOW == 0 || put_overflow(key, flow, found & WAYS != 0)
}

#[inline(never)] // rare
fn put_overflow(key: &FlowKey, flow: &Flow, is_in_set: bool) -> bool {
    if is_in_set {
        // An older copy would come back when this one is evicted.
        let _ = (FLOWS.remove(key), FLOWS_UNCONFIRMED.remove(key));
        true
    } else if is_weak(key, flow) {
        let is_stored = FLOWS_UNCONFIRMED.insert(key, flow, 0).is_ok();
        let _ = FLOWS.remove(key);
        is_stored
    } else {
        FLOWS.insert(key, flow, 0).is_ok()
    }
}

/// See [`Tables::end`](shoal_datapath::Tables::end).
#[inline(never)] // its callers' frames have no room for it
pub fn end(key: &FlowKey, side: Side, how: u8) {
    // SAFETY: it is a reference.
    if unsafe { end_flow(key, side == Side::Client, how) } & OVERFLOW == 0 {
        return;
    }
    if let Some(flow) = FLOWS.get_ptr_mut(key) {
        // SAFETY: the memory stays; see the header of `maps` for what it may say.
        let flow = unsafe { put_end(flow, side, how) };
        // Ended flows must not evict idle ones here either.
        if is_weak(key, flow) && FLOWS_UNCONFIRMED.insert(key, flow, 0).is_ok() {
            let _ = FLOWS.remove(key);
        }
    } else if let Some(flow) = FLOWS_UNCONFIRMED.get_ptr_mut(key) {
        // SAFETY: as above.
        unsafe { put_end(flow, side, how) };
    }
}

/// Each end has a byte of its own, and whoever writes it means what it says.
///
/// # Safety
/// `flow` is a map's value.
#[inline(always)]
unsafe fn put_end(flow: *mut Flow, side: Side, how: u8) -> &'static Flow {
    // SAFETY: as the caller promises.
    unsafe {
        match side {
            Side::Client => (*flow).client_end = how,
            Side::Task => (*flow).task_end = how,
        }
        &*flow
    }
}

/// See [`Access::touch`].
///
/// # Safety
/// `key` is a reference or null.
#[unsafe(no_mangle)]
#[inline(never)]
pub unsafe extern "C" fn find_flow(key: *const FlowKey) -> Found {
    // SAFETY: as the caller promises.
    let Some((access, shape, index)) = (unsafe { key.as_ref() }).and_then(access) else {
        return OVERFLOW;
    };
    index << SET_SHIFT | number(access.touch(shape))
}

/// See [`Access::store`].
///
/// # Safety
/// `key` and `flow` are references or null.
#[unsafe(no_mangle)]
#[inline(never)]
pub unsafe extern "C" fn store_flow(key: *const FlowKey, flow: *const Flow) -> Found {
    // SAFETY: as the caller promises.
    let (key, flow) = unsafe { (key.as_ref(), flow.as_ref()) };
    let (Some(flow), Some((access, shape, _))) = (flow, key.and_then(access)) else {
        return OVERFLOW;
    };
    number(access.elsewhere(shape)) | number(access.store(flow))
}

/// See [`Access::end`].
///
/// # Safety
/// `key` is a reference or null.
#[unsafe(no_mangle)]
#[inline(never)]
pub unsafe extern "C" fn end_flow(key: *const FlowKey, is_client: bool, how: u8) -> Found {
    // SAFETY: as the caller promises.
    let Some((access, shape, _)) = (unsafe { key.as_ref() }).and_then(access) else {
        return OVERFLOW;
    };
    number(access.end(shape, if is_client { Side::Client } else { Side::Task }, how))
}

#[inline(always)]
fn access(key: &FlowKey) -> Option<(Access<'_, KernelSet>, &'static FlowShape, u32)> {
    let now = now();
    let shape = FLOW_SHAPE.get(0)?;
    let place = Place::of(key, shape);
    let index = place.set(shape)?;
    Some((Access { set: KernelSet::at(index)?, key, place, now }, shape, index))
}

#[inline(always)]
const fn number(location: Location) -> Found {
    match location {
        Location::Way(way) => way.0,
        Location::Overflow => OVERFLOW,
        Location::Missing => 0,
    }
}

#[inline(always)]
fn now() -> Tick {
    if TEST.load() == 1 {
        return Tick::of(u64::from(NOW.load()) * 1_000_000_000);
    }
    // SAFETY: the helper takes nothing.
    Tick::of(unsafe { bpf_ktime_get_coarse_ns() })
}

/// A value of `FLOW_SETS`.
#[repr(transparent)]
struct KernelSet(UnsafeCell<FlowSet>);

impl KernelSet {
    #[inline(always)]
    fn at(index: u32) -> Option<&'static Self> {
        // SAFETY: the same layout, and an array's memory stays.
        FLOW_SETS.get_ptr_mut(index).map(|set| unsafe { &*set.cast() })
    }

    /// The set as 16 of `T`. The mask shows the verifier that the way is inside.
    #[inline(always)]
    fn nth<T>(&self, way: Way) -> *mut T {
        const { assert!(WAYS == 15 && 16 * size_of::<T>() <= size_of::<FlowSet>()) };
        self.0.get().cast::<T>().wrapping_add(opaque(way.0.into()) as usize & 15)
    }

    #[inline(always)]
    fn entry(&self, way: Way) -> *mut FlowEntry {
        self.nth(way)
    }
}

// SAFETY, of each block: `nth` points into the set. Other CPUs may write meanwhile: headers are
// read and written whole, and entries are written only under the protocol of `flow_table`.
impl Set for KernelSet {
    #[inline(always)]
    fn header(&self, way: Way) -> Header {
        Header(unsafe { self.nth::<u32>(way).read_volatile() })
    }

    /// Rust has no compare-and-swap for this target.
    #[inline(always)]
    fn replace(&self, way: Way, old: Header, new: Header) -> bool {
        let mut seen = u64::from(old.0);
        unsafe {
            asm!(
                "w0 = cmpxchg32_32(r1 + 0, w0, w2)",
                inout("r0") seen,
                in("r1") self.nth::<u32>(way),
                in("r2") u64::from(new.0),
                options(nostack),
            );
        }
        seen as u32 == old.0
    }

    /// Volatile, or the compiler would keep a copy of the key on the stack.
    #[inline(always)]
    fn holds(&self, way: Way, key: &FlowKey) -> bool {
        let held = unsafe { &raw const (*self.entry(way)).key }.cast::<u64>();
        let asked = (&raw const *key).cast::<u64>();
        let differs = |at| unsafe { held.add(at).read_volatile() ^ asked.add(at).read_volatile() };
        (0..size_of::<FlowKey>() / 8).all(|at| differs(at) == 0)
    }

    #[inline(always)]
    fn flow(&self, way: Way) -> Flow {
        unsafe { (*self.entry(way)).flow }
    }

    #[inline(always)]
    fn put_key(&self, way: Way, key: &FlowKey) {
        unsafe { (*self.entry(way)).key = *key };
    }

    #[inline(always)]
    fn put_flow(&self, way: Way, flow: &Flow) {
        unsafe { (*self.entry(way)).flow = *flow };
    }

    #[inline(always)]
    fn put_end(&self, way: Way, side: Side, how: u8) {
        unsafe { put_end(&raw mut (*self.entry(way)).flow, side, how) };
    }

    #[inline(always)]
    fn overflow_until(&self) -> u32 {
        unsafe { (*self.0.get()).overflow_until }
    }

    #[inline(always)]
    fn put_overflow_until(&self, tick: u32) {
        unsafe { (*self.0.get()).overflow_until = tick };
    }

    #[inline(always)]
    fn opaque(value: u64) -> u64 {
        opaque(value)
    }
}
