//! The maps of [searches](shoal_datapath::search), behind
//! [global functions](super::global_functions).

use aya_ebpf::{
    btf_maps::{Array, ArrayOfMaps, PerCpuArray},
    macros::btf_map,
};
use shoal_datapath::{
    abi::{
        BIG_RING_SIZE, BUDGETS_MAX, Flow, FlowKey, Message, PINS_ENTRIES, PINS_MAX, RING_SIZE,
        Ring, Slot, UNANSWERED_MAX,
    },
    hash::{big_slot, slot},
    lb::Steered,
    search::budget::BudgetTables,
    search::pins::{self, Note, PinTables},
    search::unanswered::UnansweredTables,
    search::{SearchTables, Sought, backend},
    word::Word,
};

use super::{BIG_RINGS, Maps, RINGS, inner::InnerArray};
use crate::atomic::{Atomic, word_at};

#[btf_map]
static PINS: ArrayOfMaps<InnerArray<8, { PINS_ENTRIES as usize }>, 1> = ArrayOfMaps::new();
#[btf_map]
static SEARCH_BUDGETS: Array<u64, { BUDGETS_MAX as usize }> = Array::new();
#[btf_map]
static UNANSWERED: Array<u64, { UNANSWERED_MAX as usize }> = Array::new();
#[btf_map]
static MESSAGE: PerCpuArray<Message, 1> = PerCpuArray::new();

#[inline(always)]
fn pins_word(index: u32) -> Option<&'static Atomic<u64>> {
    // SAFETY: every bit pattern is a word.
    unsafe { PINS.get(0)?.get(&index) }
}

/// See [`steer`](pins::steer).
#[unsafe(no_mangle)]
#[inline(never)]
pub extern "C" fn steer_flow(slot: u64, key: u64, service: u16, packet: u32) -> u64 {
    let packet = match packet {
        it if it == Steered::Syn as u32 => Steered::Syn,
        it if it == Steered::Segment as u32 => Steered::Segment,
        it if it == Steered::Datagram as u32 => Steered::Datagram,
        _ => Steered::Fragment,
    };
    pins::steer(&Maps, Slot(slot), (key, service), packet).0
}

/// See [`is_noted`](pins::is_noted).
///
/// # Safety
/// `key` is a reference or null.
#[unsafe(no_mangle)]
#[inline(never)]
unsafe extern "C" fn find_note(key: *const FlowKey, note: u32) -> bool {
    // SAFETY: as the caller promises.
    unsafe { key.as_ref() }.is_some_and(|key| pins::is_noted(&Maps, key, Note(note)))
}

/// See [`note`](pins::note).
///
/// # Safety
/// As above.
#[unsafe(no_mangle)]
#[inline(never)]
unsafe extern "C" fn write_note(key: *const FlowKey, note: u32) -> bool {
    // SAFETY: as the caller promises.
    unsafe { key.as_ref() }.map(|key| pins::note(&Maps, key, Note(note))).is_some()
}

/// # Safety
/// Its pointers are references or null.
#[unsafe(no_mangle)]
#[inline(never)]
unsafe extern "C" fn query_task(
    key: *mut FlowKey,
    flow: *const Flow,
    sought: u32,
    service: u16,
    number: u32,
) -> u32 {
    // SAFETY: as the caller promises.
    let (Some(key), Some(flow)) = (unsafe { (key.as_mut(), flow.as_ref()) }) else { return 0 };
    let sought = match sought {
        it if it == Sought::Flow as u32 => Sought::Flow,
        it if it == Sought::Client as u32 => Sought::Client,
        _ => Sought::Either,
    };
    backend::query_task(key, (flow, sought), (service, number), &Maps)
}

#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn find_pin(key: u64) -> u32 {
    pins::pinned(&Maps, key)
}

#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn write_pin(key: u64, backend: u32) -> bool {
    pins::pin(&Maps, key, backend);
    backend != 0
}

#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn mark_slot(key: u32, hash: u32) -> bool {
    if let Some(map) = RINGS.get(key) {
        return mark::<RING_SIZE>(map.find(&0_u32), slot(hash, RING_SIZE));
    }
    BIG_RINGS.get(key).is_some_and(|map| mark::<BIG_RING_SIZE>(map.find(&0_u32), big_slot(hash)))
}

/// The daemon never writes a ring that is in use, and all CPUs set the same bit.
#[inline(always)]
fn mark<const SIZE: usize>(ring: Option<core::ptr::NonNull<Ring<SIZE>>>, index: usize) -> bool {
    // SAFETY: a ring begins with its slots, each of one word, and stays while the program runs.
    let slots = ring.map(|ring| unsafe { ring.cast::<[Atomic<u64>; SIZE]>().as_ref() });
    slots.and_then(|it| it.get(index)).map(|slot| slot.set(slot.get() | Slot::PINNED)).is_some()
}

impl SearchTables for Maps {
    #[inline(always)]
    fn leave_message(&self, message: &Message) {
        if let Some(entry) = MESSAGE.get_ptr_mut(0) {
            // SAFETY: this CPU's value, which nobody else uses meanwhile.
            unsafe { *entry = *message };
        }
    }

    #[inline(always)]
    fn message(&self) -> Option<&Message> {
        MESSAGE.get(0)
    }

    #[inline(always)]
    fn pinned(&self, key: u64) -> u32 {
        find_pin(key)
    }

    #[inline(always)]
    fn pin(&self, key: u64, backend: u32) {
        write_pin(key, backend);
    }

    #[inline(always)]
    fn is_noted(&self, key: &FlowKey, note: Note) -> bool {
        // SAFETY: it is a reference.
        unsafe { find_note(key, note.0) }
    }

    #[inline(always)]
    fn note(&self, key: &FlowKey, note: Note) {
        // SAFETY: it is a reference.
        unsafe { write_note(key, note.0) };
    }

    #[inline(always)]
    fn query_task(&self, key: &mut FlowKey, flow: (&Flow, Sought), task: (u16, u32)) -> u32 {
        // SAFETY: they are references.
        unsafe { query_task(key, flow.0, flow.1 as u32, task.0, task.1) }
    }

    #[inline(always)]
    fn mark_pinned(&self, ring: u32, hash: u32) {
        mark_slot(ring, hash);
    }
}

impl PinTables for Maps {
    #[inline(always)]
    fn pin_entry(&self, index: u32) -> u64 {
        pins_word(index).map_or(0, Word::get)
    }

    #[inline(always)]
    fn set_pin_entry(&self, index: u32, entry: u64) {
        pins_word(index).inspect(|word| word.set(entry));
    }
}

impl BudgetTables for Maps {
    #[inline(always)]
    fn budget(&self, index: u32) -> u64 {
        word_at(&SEARCH_BUDGETS, index).map_or(0, Word::get)
    }

    #[inline(always)]
    fn set_budget(&self, index: u32, until: u64) {
        word_at(&SEARCH_BUDGETS, index).inspect(|word| word.set(until));
    }

    #[inline(always)]
    fn deferred(&self, index: u32) -> u64 {
        pins_word(PINS_MAX + index).map_or(0, Word::get)
    }

    #[inline(always)]
    fn set_deferred(&self, index: u32, entry: u64) {
        pins_word(PINS_MAX + index).inspect(|word| word.set(entry));
    }
}

impl UnansweredTables for Maps {
    #[inline(always)]
    fn unanswered(&self, index: u32) -> u64 {
        word_at(&UNANSWERED, index).map_or(0, Word::get)
    }

    #[inline(always)]
    fn set_unanswered(&self, index: u32, entry: u64) {
        word_at(&UNANSWERED, index).inspect(|word| word.set(entry));
    }
}
