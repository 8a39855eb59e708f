//! A barrier against optimisations that cost more than they save on BPF.

/// The same value, which the optimiser cannot see through.
#[inline(always)]
pub fn opaque(mut value: u64) -> u64 {
    // Not empty: the kernel refuses two lines of debug information for one instruction.
    // SAFETY: it changes nothing.
    unsafe { core::arch::asm!("{0} = {0}", inout(reg) value, options(nomem, nostack)) };
    value
}
