//! Random choices with a seed. Once all is healed, nothing unlikely happens any more.

use std::time::Duration;

use shoal_api::id::IdSource;

/// Random choices with a seed.
#[derive(Debug)]
pub struct Dice {
    source: IdSource,
    pub healed: bool,
}

impl Dice {
    pub fn new(seed: u64) -> Self {
        Self { source: IdSource::seeded(seed), healed: false }
    }

    pub fn one_in(&mut self, n: u64) -> bool {
        self.source.next_u64().is_multiple_of(n) && !self.healed
    }

    pub fn below(&mut self, n: usize) -> usize {
        usize::try_from(self.source.next_u64() % n as u64).expect("it is below a usize")
    }

    /// One of several.
    pub fn of<T: Clone>(&mut self, all: &[T]) -> T {
        all[self.below(all.len())].clone()
    }

    pub fn up_to_number(&mut self, most: u64) -> u64 {
        self.source.next_u64() % (most + 1)
    }

    pub fn up_to(&mut self, most: Duration) -> Duration {
        let nanos = u64::try_from(most.as_nanos()).expect("short durations fit");
        Duration::from_nanos(self.up_to_number(nanos))
    }
}
