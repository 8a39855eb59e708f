//! The maps of the [flow table](shoal_datapath::conntrack::table).
//!
//! All of it is in global functions, which the verifier checks once and which return numbers. So a
//! flow that was found is copied to per-CPU memory, where the caller reads it. So are the keys for
//! the overflow maps: Linux before 6.2 looks nothing up by a key in another function's frame.

use core::{arch::asm, cell::UnsafeCell, ptr};

use aya_ebpf::{
    bindings::BPF_F_MMAPABLE,
    btf_maps::{Array, LruHashMap, PerCpuArray},
    helpers::{bpf_ktime_get_coarse_ns, bpf_map_lookup_elem},
    macros::btf_map,
};
use shoal_datapath::{
    Side,
    abi::{Flow, FlowEntry, FlowKey, FlowSet, FlowShape, OVERFLOW_MIN, WAYS},
    conntrack::table::{Access, Header, Location, Place, Set, Tick, Way, is_weak, keep_overflow},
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

/// Per-CPU memory, by [`Scratch`].
#[btf_map]
static FLOW_SCRATCH: PerCpuArray<FlowEntry, 2> = PerCpuArray::new();

/// An entry of `FLOW_SCRATCH`.
#[derive(Clone, Copy)]
pub enum Scratch {
    /// The flow that was found last, or that goes to the overflow maps.
    Flow,
    /// The key of a search for a client's port, for which the stack has no room.
    Search,
}

impl Scratch {
    #[inline(always)]
    fn entry(self) -> Option<&'static mut FlowEntry> {
        // SAFETY: this CPU's value. No program of ours interrupts another.
        unsafe { value::<_, FlowEntry>(&FLOW_SCRATCH, self as usize).as_mut() }
    }

    /// The entry, with a copy of this key.
    #[inline(always)]
    pub fn with(self, key: &FlowKey) -> Option<&'static mut FlowEntry> {
        let entry = self.entry()?;
        copy(key, &mut entry.key);
        Some(entry)
    }
}

/// An array's first or second value, or null. The key is a constant, which takes no stack space.
#[inline(always)]
pub fn value<Map, Value>(map: &'static Map, index: usize) -> *mut Value {
    // The BTF names it, and a mangled name depends on the checkout's path.
    #[unsafe(no_mangle)]
    static ARRAY_KEYS: [u32; 2] = [0, 1];
    let (map, key) = (ptr::from_ref(map).cast_mut(), ptr::from_ref(&ARRAY_KEYS[index]));
    // SAFETY: it is a map, whose keys have four bytes.
    unsafe { bpf_map_lookup_elem(map.cast(), key.cast()) }.cast()
}

/// Volatile, or the copy would go through the stack or be made byte by byte.
#[inline(always)]
pub fn copy<T>(from: *const T, to: *mut T) {
    const { assert!(align_of::<T>() == 8) };
    for at in 0..size_of::<T>() / 8 {
        // SAFETY: all callers pass references, or pointers into maps.
        unsafe { to.cast::<u64>().add(at).write_volatile(from.cast::<u64>().add(at).read()) };
    }
}

/// What [`find_flow`] returns.
const MISSING: u32 = 0;
const FOUND: u32 = 1;
const OVERFLOW: u32 = 2;

/// See [`Tables::flow`](shoal_datapath::Tables::flow).
#[inline(always)]
pub fn get(key: &FlowKey) -> Option<&'static Flow> {
    // SAFETY: it is a reference.
    let is_found = unsafe {
        match find_flow(key) {
            MISSING => false,
            FOUND => true,
            _ => find_overflowed(key),
        }
    };
    if is_found { Some(&Scratch::Flow.entry()?.flow) } else { None }
}

/// See [`Tables::remember`](shoal_datapath::Tables::remember).
#[inline(always)]
pub fn put(key: &FlowKey, flow: &Flow) -> bool {
    // SAFETY: they are references.
    unsafe {
        let mut stored = store_flow(key, flow);
        if stored == OVERFLOW && make_room(key, flow) {
            stored = store_flow(key, flow);
        }
        stored == FOUND || store_overflowed(key, flow, stored != OVERFLOW)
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
unsafe extern "C" fn find_flow(key: *const FlowKey) -> u32 {
    // SAFETY: as the caller promises.
    let Some((access, shape)) = (unsafe { key.as_ref() }).and_then(access) else {
        return OVERFLOW;
    };
    match access.touch(shape) {
        Location::Way(way) => {
            let entry = access.set.entry(way);
            let Some(found) = Scratch::Flow.entry() else { return MISSING };
            // SAFETY: it points into the set.
            copy(unsafe { &raw const (*entry).flow }, &mut found.flow);
            FOUND
        }
        Location::Overflow => OVERFLOW,
        Location::Missing => MISSING,
    }
}

/// The same in the overflow maps. Apart, because the stack has room for two small frames only if
/// they are not nested.
///
/// # Safety
/// As above.
#[unsafe(no_mangle)]
#[inline(never)]
unsafe extern "C" fn find_overflowed(key: *const FlowKey) -> bool {
    // SAFETY: as the caller promises.
    let Some(found) = (unsafe { key.as_ref() }).and_then(|key| Scratch::Flow.with(key)) else {
        return false;
    };
    let key = &found.key;
    let Some(flow) = FLOWS.get_ptr(key).or_else(|| FLOWS_UNCONFIRMED.get_ptr(key)) else {
        return false;
    };
    copy(flow, &mut found.flow);
    if let Some((Access { set, now, .. }, _)) = access(key) {
        keep_overflow(set, now);
    }
    true
}

/// See [`Access::store`]. Returns [`FOUND`] if the flow is in its set, plus [`OVERFLOW`] if the
/// overflow maps need a look.
///
/// # Safety
/// `key` and `flow` are references or null.
#[unsafe(no_mangle)]
#[inline(never)]
unsafe extern "C" fn store_flow(key: *const FlowKey, flow: *const Flow) -> u32 {
    // SAFETY: as the caller promises.
    let (key, flow) = unsafe { (key.as_ref(), flow.as_ref()) };
    let (Some(flow), Some((access, _))) = (flow, key.and_then(access)) else {
        return OVERFLOW;
    };
    if access.store(flow) == Location::Overflow {
        return OVERFLOW;
    }
    // Looked up again, which takes no stack space.
    let may_have_older = shape().is_some_and(|shape| access.elsewhere(shape) == Location::Overflow);
    if may_have_older { FOUND + OVERFLOW } else { FOUND }
}

/// See [`Access::make_room`].
///
/// # Safety
/// As above.
#[unsafe(no_mangle)]
#[inline(never)]
unsafe extern "C" fn make_room(key: *const FlowKey, flow: *const Flow) -> bool {
    // SAFETY: as the caller promises.
    let (key, flow) = unsafe { (key.as_ref(), flow.as_ref()) };
    let (Some(flow), Some((access, _))) = (flow, key.and_then(access)) else { return false };
    access.make_room(flow, |way| {
        // SAFETY: it points into the set.
        let FlowEntry { key, flow } = unsafe { &*access.set.entry(way) };
        spill(key, flow)
    })
}

/// The overflow maps' part of storing a flow.
///
/// # Safety
/// As above.
#[unsafe(no_mangle)]
#[inline(never)]
unsafe extern "C" fn store_overflowed(
    key: *const FlowKey,
    flow: *const Flow,
    is_in_set: bool,
) -> bool {
    // SAFETY: as the caller promises.
    let (Some(key), Some(flow)) = (unsafe { (key.as_ref(), flow.as_ref()) }) else { return false };
    let Some(FlowEntry { key, flow: own }) = Scratch::Flow.with(key) else { return is_in_set };
    copy(flow, own);
    if is_in_set {
        // An older copy would come back when this one is evicted.
        let _ = (FLOWS.remove(&*key), FLOWS_UNCONFIRMED.remove(&*key));
        true
    } else {
        spill(key, own)
    }
}

/// See [`Tables::end`](shoal_datapath::Tables::end).
///
/// # Safety
/// `key` is a reference or null.
#[unsafe(no_mangle)]
#[inline(never)]
pub unsafe extern "C" fn end_flow(key: *const FlowKey, is_client: bool, how: u8) -> bool {
    // SAFETY: as the caller promises.
    let Some(key) = (unsafe { key.as_ref() }) else { return false };
    let side = if is_client { Side::Client } else { Side::Task };
    match access(key).map(|(access, shape)| access.end(shape, side, how)) {
        Some(Location::Way(_)) => return true,
        Some(Location::Missing) => return false,
        Some(Location::Overflow) | None => {}
    }
    let Some(FlowEntry { key, .. }) = Scratch::Flow.with(key) else { return false };
    let confirmed = FLOWS.get_ptr_mut(&*key);
    let Some(flow) = confirmed.or_else(|| FLOWS_UNCONFIRMED.get_ptr_mut(&*key)) else {
        return false;
    };
    // SAFETY: the memory stays; see the header of `maps` for what it may say.
    let flow = unsafe { put_end(flow, side, how) };
    confirmed.is_none() || !is_weak(key, flow) || demote(key, flow)
}

/// Whether a flow of the key's set may be elsewhere: overflowed, or under an alternate port.
///
/// # Safety
/// `key` is a reference or null.
#[unsafe(no_mangle)]
#[inline(never)]
pub unsafe extern "C" fn may_be_elsewhere(key: *const FlowKey) -> bool {
    // SAFETY: as the caller promises.
    let access = unsafe { key.as_ref() }.and_then(access);
    access.is_none_or(|(access, shape)| access.elsewhere(shape) == Location::Overflow)
}

/// Notes that one is.
///
/// # Safety
/// As above.
#[unsafe(no_mangle)]
#[inline(never)]
pub unsafe extern "C" fn note_elsewhere(key: *const FlowKey) -> bool {
    // SAFETY: as the caller promises.
    let access = unsafe { key.as_ref() }.and_then(access);
    access.map(|(access, _)| keep_overflow(access.set, access.now)).is_some()
}

/// Puts a flow into the overflow map that it belongs in.
#[inline(always)]
fn spill(key: &FlowKey, flow: &Flow) -> bool {
    if is_weak(key, flow) { demote(key, flow) } else { FLOWS.insert(key, flow, 0).is_ok() }
}

/// Puts a flow among the weak ones of the overflow maps, where it evicts no idle connection.
#[inline(always)]
fn demote(key: &FlowKey, flow: &Flow) -> bool {
    let is_stored = FLOWS_UNCONFIRMED.insert(key, flow, 0).is_ok();
    if is_stored {
        let _ = FLOWS.remove(key);
    }
    is_stored
}

#[inline(always)]
fn access(key: &FlowKey) -> Option<(Access<'_, KernelSet>, &'static FlowShape)> {
    let now = now();
    let shape = shape()?;
    let place = Place::of(key, shape);
    Some((Access { set: KernelSet::at(place.set(shape)?)?, key, place, now }, shape))
}

#[inline(always)]
fn shape() -> Option<&'static FlowShape> {
    // SAFETY: an array's memory stays.
    unsafe { value::<_, FlowShape>(&FLOW_SHAPE, 0).as_ref() }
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
        self.0.get().cast::<T>().wrapping_add(way.0 as usize & 15)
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
        copy(key, unsafe { &raw mut (*self.entry(way)).key });
    }

    #[inline(always)]
    fn put_flow(&self, way: Way, flow: &Flow) {
        copy(flow, unsafe { &raw mut (*self.entry(way)).flow });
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
