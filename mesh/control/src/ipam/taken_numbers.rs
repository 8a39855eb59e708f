//! A bitmap of taken numbers: a free one among 65,000 is found by reading a thousand words.

/// The numbers from 1 on, one bit each. A set bit is a taken number.
#[derive(Debug, Default)]
#[doc(alias = "bitmap")]
pub(crate) struct TakenNumbers {
    words: Vec<u64>,
    most: u32,
    count: u32,
}

impl TakenNumbers {
    /// A bitmap of the numbers 1 to `most`, all free.
    pub(crate) fn up_to(most: u32) -> Self {
        Self { words: vec![0; most as usize / 64 + 1], most, count: 0 }
    }

    pub(crate) fn set(&mut self, number: u32, taken: bool) {
        if let Some(word) = self.words.get_mut(number as usize / 64) {
            let bit = 1 << (number % 64);
            let next = if taken { *word | bit } else { *word & !bit };
            if next > *word {
                self.count += 1;
            } else if next < *word {
                self.count -= 1;
            }
            *word = next;
        }
    }

    /// How many numbers are taken.
    pub(crate) fn count(&self) -> u32 {
        self.count
    }

    /// The first free number after `last`; after the highest number the search goes on at 1.
    pub(crate) fn next_free(&self, last: u32) -> Option<u32> {
        self.next_free_up_to(self.most, last)
    }

    /// As [`next_free`](Self::next_free), among the numbers up to `most`.
    pub(crate) fn next_free_up_to(&self, most: u32, last: u32) -> Option<u32> {
        let after = if last < most { last + 1 } else { 1 };
        self.first_free(after, most).or_else(|| self.first_free(1, after.saturating_sub(1)))
    }

    fn first_free(&self, from: u32, to: u32) -> Option<u32> {
        let mut number = from;
        while number <= to {
            let free = !self.words.get(number as usize / 64)? >> (number % 64);
            if free != 0 {
                let found = number + free.trailing_zeros();
                return (found <= to).then_some(found);
            }
            number = (number / 64 + 1) * 64;
        }
        None
    }
}

/// The first free number after `last`; after `most` the search goes on at `least`.
pub(crate) fn next_free(
    last: u32,
    least: u32,
    most: u32,
    free: impl Fn(u32) -> bool,
) -> Option<u32> {
    let after = if last < most { (last + 1).max(least) } else { least };
    (after..=most).chain(least..after).find(|number| free(*number))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn check(last: u32, taken: &[u32], expected: Option<u32>) {
        assert_eq!(next_free(last, 1, 5, |number| !taken.contains(&number)), expected);
    }

    #[test]
    fn numbers_go_on_after_the_last_one_and_around() {
        check(0, &[], Some(1));
        check(2, &[], Some(3));
        check(2, &[3, 4], Some(5));
        check(5, &[], Some(1));
        check(5, &[1, 2, 3, 4], Some(5));
        check(7, &[], Some(1));
        check(4, &[5, 1, 2], Some(3));
        check(3, &[1, 2, 3, 4, 5], None);
    }

    proptest! {
        #[test]
        fn the_next_free_number_is_the_first_after_the_last_one_and_around(
            most in 1_u32..200, last in 0_u32..210, taken in prop::collection::btree_set(1_u32..200, 0..200)
        ) {
            let mut numbers = TakenNumbers::up_to(most);
            taken.iter().for_each(|number| numbers.set(*number, true));
            let after = if last < most { last + 1 } else { 1 };
            let mut all = (after..=most).chain(1..after);
            prop_assert_eq!(numbers.next_free(last), all.find(|number| !taken.contains(number)));
            let held = taken.iter().filter(|number| numbers.words.len() * 64 > **number as usize);
            prop_assert_eq!(numbers.count() as usize, held.count());
        }
    }
}
