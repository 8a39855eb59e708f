//! The age of backends, which their numbers tell.

use shoal_datapath::abi::BACKENDS_MAX;

/// Whether a backend number was allocated after another. Numbers are allocated in turn and start
/// again at the end, so the later one is less than half of all numbers ahead.
#[must_use]
pub fn is_later(number: u32, than: u32) -> bool {
    (1..row(number, than) / 2).contains(&turns_after(number, than))
}

/// The number that was allocated first.
pub(crate) fn oldest(numbers: impl Iterator<Item = u32>) -> Option<u32> {
    numbers.reduce(|one, other| if is_later(one, other) { other } else { one })
}

/// How many numbers are allocated from one to the other.
fn turns_after(number: u32, than: u32) -> u32 {
    number.wrapping_sub(than) & (row(number, than) - 1)
}

/// How many numbers there are before they start again. Most clusters, and all of older releases,
/// use only the first 65,535.
fn row(one: u32, other: u32) -> u32 {
    if one.max(other) < 1 << 16 { 1 << 16 } else { BACKENDS_MAX }
}
