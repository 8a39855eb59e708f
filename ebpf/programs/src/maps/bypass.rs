//! The maps of the [tunnel bypass](shoal_datapath::bypass).

use aya_ebpf::{
    btf_maps::{Array, ArrayOfMaps},
    macros::btf_map,
};
use shoal_datapath::{
    abi::{PathField, TAG_ENTRIES, TAG_HINTS_MAX, TAG_WORDS, TagEntry},
    bypass::BypassTables,
    word::Word,
};

use super::{Maps, inner::InnerArray};
use crate::{
    atomic::{Atomic, word_at, zero_after},
    clock,
    opaque::opaque,
};

#[btf_map]
static TAGS: ArrayOfMaps<InnerArray<{ size_of::<TagEntry>() }, { TAG_ENTRIES as usize }>, 1> =
    ArrayOfMaps::new();
#[btf_map]
static TAG_HINTS: Array<[u8; TAG_HINTS_MAX as usize], 1> = Array::new();
#[btf_map]
static BYPASS_PATHS: Array<u32, { PathField::ENTRIES as usize }> = Array::new();

#[inline(always)]
fn hint_at(hash: u32) -> Option<*mut u8> {
    let hints = TAG_HINTS.get_ptr_mut(0)?.cast::<u8>();
    Some(hints.wrapping_add(opaque(hash.into()) as usize % TAG_HINTS_MAX as usize))
}

impl BypassTables for Maps {
    type TagWord = Atomic<u64>;

    #[inline(always)]
    fn tag_entry(&self, index: u32, after: u64) -> Option<&[Atomic<u64>; TAG_WORDS]> {
        // SAFETY: every bit pattern is a word.
        unsafe { TAGS.get(0)?.get(&(index | zero_after(after))) }
    }

    #[inline(always)]
    fn tag_hint(&self, hash: u32) -> u8 {
        // SAFETY: the byte lies in the map's value.
        hint_at(hash).map_or(0, |byte| unsafe { byte.read_volatile() })
    }

    #[inline(always)]
    fn set_tag_hint(&self, hash: u32, hint: u8) {
        // SAFETY: as above.
        hint_at(hash).inspect(|byte| unsafe { byte.write_volatile(hint) });
    }

    #[inline(always)]
    fn path(&self, index: u32) -> u32 {
        word_at(&BYPASS_PATHS, index).map_or(0, Word::get)
    }

    #[inline(always)]
    fn set_path(&self, index: u32, value: u32) {
        word_at(&BYPASS_PATHS, index).inspect(|word| word.set(value));
    }

    #[inline(always)]
    fn uptime_ms(&self) -> u64 {
        clock::coarse_ms()
    }
}
