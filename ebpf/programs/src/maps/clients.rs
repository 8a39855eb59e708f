//! The map of [session affinity](shoal_datapath::lb::affinity).

use aya_ebpf::{btf_maps::Array, macros::btf_map};
use shoal_datapath::{
    abi::{CLIENTS_MAX, FlowKey},
    lb::affinity::{self, ClientTables},
    node::Clock as _,
    word::Word as _,
};

use super::Maps;
use crate::atomic::word_at;

#[btf_map]
static CLIENTS: Array<u64, { CLIENTS_MAX as usize }> = Array::new();

/// See [`visit`](affinity::visit).
///
/// # Safety
/// `key` is a reference or null.
#[unsafe(no_mangle)]
#[inline(never)]
pub unsafe extern "C" fn visit_client(key: *const FlowKey, minutes: u16, admits: bool) -> bool {
    // SAFETY: as the caller promises.
    let Some(key) = (unsafe { key.as_ref() }) else { return false };
    affinity::visit(&Maps, key, (Maps.now(), minutes), admits)
}

impl ClientTables for Maps {
    #[inline(always)]
    fn client(&self, index: u32) -> u64 {
        CLIENTS.get(index).copied().unwrap_or(0)
    }

    #[inline(always)]
    fn note_client(&self, index: u32, entry: u64) {
        word_at(&CLIENTS, index).inspect(|word| word.set(entry));
    }
}
