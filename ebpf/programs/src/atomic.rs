//! Words in maps that all CPUs share.

use core::{arch::asm, cell::UnsafeCell};

use aya_ebpf::btf_maps::Array;
use shoal_datapath::word::Word;

/// A word of a map's value.
#[repr(transparent)]
pub struct Atomic<T>(UnsafeCell<T>);

/// An entry of an array of words.
#[inline(always)]
pub fn word_at<T, const N: usize>(map: &Array<T, N>, index: u32) -> Option<&Atomic<T>> {
    // SAFETY: the same layout, and an array's memory stays.
    map.get_ptr_mut(index).map(|word| unsafe { &*word.cast() })
}

macro_rules! word {
    ($value:ty, $instruction:literal) => {
        impl Word<$value> for Atomic<$value> {
            #[inline(always)]
            fn get(&self) -> $value {
                // SAFETY: the word is aligned, so BPF loads it whole.
                unsafe { self.0.get().read_volatile() }
            }

            #[inline(always)]
            fn set(&self, value: $value) {
                // SAFETY: the same holds for a store.
                unsafe { self.0.get().write_volatile(value) }
            }

            #[inline(always)]
            fn replace(&self, old: $value, new: $value) -> bool {
                let mut seen = u64::from(old);
                // SAFETY: the instruction touches only this word.
                unsafe {
                    asm!(
                        $instruction,
                        inout("r0") seen,
                        in("r1") self.0.get(),
                        in("r2") u64::from(new),
                        options(nostack),
                    );
                }
                seen as $value == old
            }
        }
    };
}
word!(u32, "w0 = cmpxchg32_32(r1 + 0, w0, w2)");
word!(u64, "r0 = cmpxchg_64(r1 + 0, r0, r2)");

/// Zero, once the load that gave this value has completed.
///
/// BPF has no acquire load before Linux 6.15. But arm64 keeps two loads in order if the second's
/// address is computed from the first, and x86 always does.
#[inline(always)]
pub fn zero_after(mut loaded: u64) -> u32 {
    // SAFETY: it changes only its register.
    unsafe { asm!("{0} ^= {0}", inout(reg) loaded, options(nomem, nostack)) };
    loaded as u32
}

/// Adds one to a word that other CPUs may add to at the same time.
///
/// # Safety
/// `word` is an aligned word of a map's value.
#[inline(always)]
pub unsafe fn increment(word: *mut u64) {
    // SAFETY: the instruction touches only this word.
    unsafe {
        asm!("lock *(u64 *)(r1 + 0) += r2", in("r1") word, in("r2") 1_u64, options(nostack));
    }
}
