//! Splits a fuzzer's input.

/// Splits off a first byte, which chooses what the rest is taken for.
pub(crate) fn choice(input: &[u8]) -> (u8, &[u8]) {
    input.split_first().map_or((0, input), |(first, rest)| (*first, rest))
}
