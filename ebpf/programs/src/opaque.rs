//! A barrier against optimisations that cost more than they save on BPF.

/// The same value, which the optimiser cannot see through.
#[inline(always)]
pub fn opaque(mut value: u64) -> u64 {
    // Not empty: the kernel refuses two lines of debug information for one instruction.
    // SAFETY: it changes nothing.
    unsafe { core::arch::asm!("{0} = {0}", inout(reg) value, options(nomem, nostack)) };
    value
}

/// Returns the same value, of which neither the optimiser nor the verifier of Linux 6.1 knows
/// anything. Paths that differ only in that value are then verified once.
#[inline(always)]
pub fn untracked(mut value: u64) -> u64 {
    // The verifier forgets a register that changes its byte order, and the JIT emits nothing here.
    // SAFETY: it changes nothing, because the target is little-endian.
    unsafe { core::arch::asm!("{0} = le64 {0}", inout(reg) value, options(nomem, nostack)) };
    value
}

/// 1 if the value is zero, else 0. A branch would make Linux 6.1 verify all that follows twice.
#[inline(always)]
pub fn is_zero(value: u32) -> u32 {
    (opaque(u64::from(value).wrapping_sub(1)) >> 63) as u32
}

/// The same for a reference.
#[inline(always)]
pub fn opaque_ref<T>(value: &T) -> &T {
    let address = opaque(core::ptr::from_ref(value).expose_provenance() as u64);
    // SAFETY: it is the same address.
    unsafe { &*core::ptr::with_exposed_provenance(address as usize) }
}
