//! Global BPF functions (Linux 5.6), which the verifier checks once and on their own.
//!
//! Parts of a program, and functions that are not exported, it follows again for each way that
//! leads there: they would be more than half of all verified instructions. A global function takes
//! numbers, and pointers that may be null as far as the verifier knows, and gives a number. Its
//! frame counts on its callers' stack.

use shoal_datapath::{
    abi::{Flow, FlowKey, SnatEntry, SnatKey},
    conntrack::{events, state::Events},
    external,
};

use super::{Maps, flow_storage::Scratch};

/// See [`find_client_port`](shoal_datapath::find_client_port).
///
/// # Safety
/// As above.
#[unsafe(no_mangle)]
#[inline(never)]
pub unsafe extern "C" fn find_client_port(
    key: *const FlowKey,
    flow: *const Flow,
    begins: bool,
) -> u32 {
    // SAFETY: as the caller promises.
    let (Some(key), Some(flow)) = (unsafe { (key.as_ref(), flow.as_ref()) }) else {
        return 0;
    };
    // SAFETY: the search is not nested, and writes no flow.
    let Some(asked) = (unsafe { Scratch::Search.with(key) }) else { return 0 };
    shoal_datapath::find_client_port(&Maps, &mut asked.key, flow, begins).0
}

/// See [`observe`](events::observe). Takes the word of [`Events`].
///
/// # Safety
/// As above.
#[unsafe(no_mangle)]
#[inline(never)]
pub unsafe extern "C" fn observe(key: *const FlowKey, flow: *const Flow, events: u32) -> bool {
    // SAFETY: as the caller promises.
    let (Some(key), Some(flow)) = (unsafe { (key.as_ref(), flow.as_ref()) }) else {
        return false;
    };
    events::observe(&Maps, key, flow, Events(events));
    true
}

/// See [`find_port`](shoal_datapath::find_port).
///
/// # Safety
/// As above.
#[unsafe(no_mangle)]
#[inline(never)]
pub unsafe extern "C" fn find_port(
    key: *const SnatKey,
    entry: *const SnatEntry,
    is_open: bool,
) -> u16 {
    // SAFETY: as the caller promises.
    let (Some(key), Some(entry)) = (unsafe { (key.as_ref(), entry.as_ref()) }) else {
        return 0;
    };
    shoal_datapath::find_port(&Maps, key, entry, is_open)
}

/// See [`allocate_port`](shoal_datapath::allocate_port).
///
/// # Safety
/// As above.
#[unsafe(no_mangle)]
#[inline(never)]
pub unsafe extern "C" fn allocate_port(key: *const SnatKey, entry: *const SnatEntry) -> u16 {
    // SAFETY: as the caller promises.
    let (Some(key), Some(entry)) = (unsafe { (key.as_ref(), entry.as_ref()) }) else {
        return 0;
    };
    shoal_datapath::allocate_port(&Maps, key, entry)
}

/// See [`better_port`](shoal_datapath::better_port).
///
/// # Safety
/// The pointers are references or null.
#[unsafe(no_mangle)]
#[inline(never)]
pub unsafe extern "C" fn better_port(
    key: *const SnatKey,
    entry: *const SnatEntry,
    best: u64,
) -> u64 {
    // SAFETY: as the caller promises.
    let (Some(key), Some(entry)) = (unsafe { (key.as_ref(), entry.as_ref()) }) else {
        return 0;
    };
    shoal_datapath::better_port(&Maps, key, entry, best)
}

/// See [`find_binding_port`](external::find_binding_port).
///
/// # Safety
/// As above.
#[unsafe(no_mangle)]
#[inline(never)]
pub unsafe extern "C" fn find_binding_port(key: *const SnatKey, hashes: u64, is_full: bool) -> u16 {
    // SAFETY: as the caller promises.
    unsafe { key.as_ref() }
        .map_or(0, |key| external::find_binding_port(&Maps, key, hashes, is_full))
}

/// See [`better_binding_port`](external::better_binding_port).
///
/// # Safety
/// As above.
#[unsafe(no_mangle)]
#[inline(never)]
pub unsafe extern "C" fn better_binding_port(
    key: *const SnatKey,
    client: u32,
    is_full: bool,
    best: u64,
) -> u64 {
    // SAFETY: as the caller promises.
    unsafe { key.as_ref() }
        .map_or(0, |key| external::better_binding_port(&Maps, key, client, is_full, best))
}
