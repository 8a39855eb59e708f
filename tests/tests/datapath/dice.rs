//! Random numbers from a seed.

/// The last number that was drawn.
pub struct Dice(pub u64);

impl Dice {
    pub fn below(&mut self, bound: usize) -> usize {
        self.0 = shoal_routing::ring::mix(self.0);
        usize::try_from(self.0 % bound as u64).expect("below the bound")
    }

    pub fn pick<T>(&mut self, all: impl IntoIterator<Item = T>) -> Option<T> {
        let mut all: Vec<T> = all.into_iter().collect();
        (!all.is_empty()).then(|| all.swap_remove(self.below(all.len())))
    }
}
