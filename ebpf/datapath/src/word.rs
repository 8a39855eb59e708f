//! Memory that several CPUs read and write without a lock.

/// An atomic word. Rust's own have no compare-and-swap on BPF.
pub trait Word<T> {
    /// A relaxed load.
    fn get(&self) -> T;

    /// A relaxed store.
    fn set(&self, value: T);

    /// Compare-and-swap, with a full memory barrier; false if it was not `old`.
    fn replace(&self, old: T, new: T) -> bool;
}

#[cfg(not(target_arch = "bpf"))]
mod atomics {
    use core::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed, Ordering::SeqCst, fence};

    macro_rules! word {
        ($atomic:ty, $value:ty) => {
            impl super::Word<$value> for $atomic {
                fn get(&self) -> $value {
                    self.load(Relaxed)
                }

                fn set(&self, value: $value) {
                    self.store(value, Relaxed);
                }

                fn replace(&self, old: $value, new: $value) -> bool {
                    let is_replaced = self.compare_exchange(old, new, SeqCst, SeqCst).is_ok();
                    fence(SeqCst);
                    is_replaced
                }
            }
        };
    }
    word!(AtomicU32, u32);
    word!(AtomicU64, u64);
}
