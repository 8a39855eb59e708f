//! The seeded random source of a run. Once the cluster is healed, nothing unlikely happens.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use shoal_api::id::IdSource;

/// A run's only random source beside Raft's own, which comes from the same seed.
#[derive(Debug)]
pub struct Rng {
    source: Mutex<IdSource>,
    healed: AtomicBool,
}

impl Rng {
    pub fn new(seed: u64) -> Self {
        Self { source: Mutex::new(IdSource::seeded(seed)), healed: AtomicBool::new(false) }
    }

    pub fn heal(&self) {
        self.healed.store(true, Ordering::Relaxed);
    }

    pub fn is_healed(&self) -> bool {
        self.healed.load(Ordering::Relaxed)
    }

    pub fn next(&self) -> u64 {
        self.source.lock().next_u64()
    }

    pub fn id(&self) -> String {
        self.source.lock().next_id()
    }

    /// Returns a number from 0 to `n - 1`, or 0 if `n` is.
    pub fn below<T: TryInto<u64> + TryFrom<u64>>(&self, n: T) -> T {
        let drawn = self.next() % n.try_into().unwrap_or(0).max(1);
        T::try_from(drawn).ok().expect("it is below a number of its type")
    }

    /// Whether a rare event happens. None does once the cluster is healed.
    pub fn one_in(&self, n: u64) -> bool {
        self.below(n) == 0 && !self.is_healed()
    }

    /// Chooses between two normal outcomes, also in a healed cluster.
    pub fn coin(&self) -> bool {
        self.below(2) == 0
    }

    pub fn per_mille(&self, chance: u64) -> bool {
        self.below(1_000) < chance
    }

    pub fn up_to(&self, max: Duration) -> Duration {
        Duration::from_nanos_u128(self.below(max.as_nanos() + 1))
    }

    pub fn between_ms(&self, min: u64, max: u64) -> Duration {
        Duration::from_micros(1_000 * min + self.below(1_000 * (max - min) + 1))
    }

    pub fn pick<T: Clone>(&self, items: &[T]) -> Option<T> {
        items.get(self.below(items.len())).cloned()
    }

    /// Picks from items of which there is at least one.
    pub fn of<T: Clone>(&self, items: &[T]) -> T {
        self.pick(items).expect("there are items")
    }

    /// Returns the items in a random order.
    pub fn shuffled<T>(&self, mut items: Vec<T>) -> Vec<T> {
        for last in (1..items.len()).rev() {
            items.swap(last, self.below(last + 1));
        }
        items
    }
}
