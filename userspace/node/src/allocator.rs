//! The allocator of the daemon and of everything else that this binary is.
//!
//! A manager makes and drops small objects all the time, and keeps them for long beside others that
//! it does not: the C library's allocator took a quarter of `bench scale`'s time.
#![allow(unsafe_code, reason = "mimalloc is told how to behave before anything allocates")]

use std::ffi::c_long;

use libmimalloc_sys::{
    mi_option_arena_eager_commit, mi_option_arena_purge_immediate_size, mi_option_purge_delay,
    mi_option_set, mi_option_t,
};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The options that differ from mimalloc's defaults.
const OPTIONS: [(mi_option_t, c_long); 3] = [
    // Memory comes piece by piece, where the kernel would give huge pages for a whole arena at
    // once. Of a small daemon, 40 MB were never used.
    (mi_option_arena_eager_commit, 0),
    // In milliseconds. The default is a second, after which a daemon that has started and become
    // quiet does not come by any more to give back what its start took.
    (mi_option_purge_delay, 10),
    // In KiB. Larger blocks return to the kernel at once: otherwise small objects settle in the
    // 50 MB that parsing the BPF object has freed, and keep them resident.
    (mi_option_arena_purge_immediate_size, 768),
];

/// The C library calls what stands here before `main`, where the first arena would be there
/// already.
#[used]
#[unsafe(link_section = ".init_array")]
static BEFORE_MAIN: extern "C" fn() = set_options;

extern "C" fn set_options() {
    for (option, value) in OPTIONS {
        // SAFETY: stores a number in a table; no other thread exists yet.
        unsafe { mi_option_set(option, value) };
    }
}
