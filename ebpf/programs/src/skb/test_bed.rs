//! Whether the programs run in the test bed.

use aya_ebpf::Global;

/// One when the test bed has loaded the programs. Any other value means "no"; this one occurs
/// nowhere else, because the compiler lets equal constants share their memory, and whoever looked
/// up a map's key 0 by reference would then look up what the loader wrote here.
#[unsafe(no_mangle)]
pub static TEST: Global<u32> = Global::new(0x6e6f_7465);
