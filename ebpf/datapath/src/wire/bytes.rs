//! Words of a packet at constant offsets, written and read without a loop.

use crate::abi::Mac;

/// A MAC as the two words that it is copied in. Copies of bytes stay copies of bytes in a program,
/// six loads and six stores each, and every byte that is kept takes eight of the stack.
pub type MacWords = (u32, u16);

#[inline(always)]
pub(crate) const fn mac_words(mac: &Mac) -> MacWords {
    let [a, b, c, d, e, f] = *mac;
    (u32::from_ne_bytes([a, b, c, d]), u16::from_ne_bytes([e, f]))
}

/// Reads a MAC at a constant offset, word by word.
#[inline(always)]
pub(crate) fn take_mac<const N: usize>(from: &[u8; N], offset: usize) -> MacWords {
    (u32::from_ne_bytes(take(from, offset)), u16::from_ne_bytes(take(from, offset + 4)))
}

/// Writes a MAC at a constant offset.
#[inline(always)]
pub(crate) fn put_mac<const N: usize>(to: &mut [u8; N], offset: usize, mac: MacWords) {
    put(to, offset, mac.0.to_ne_bytes());
    put(to, offset + 4, mac.1.to_ne_bytes());
}

/// Writes a word at a constant offset.
#[inline(always)]
pub(crate) fn put<const N: usize, const M: usize>(to: &mut [u8; N], offset: usize, word: [u8; M]) {
    to[offset..offset + M].copy_from_slice(&word);
}

/// Reads a word at a constant offset.
#[inline(always)]
pub(crate) fn take<const N: usize, const M: usize>(from: &[u8; N], offset: usize) -> [u8; M] {
    let mut word = [0; M];
    word.copy_from_slice(&from[offset..offset + M]);
    word
}

/// A MAC as a little-endian number.
#[inline(always)]
#[must_use]
pub const fn mac_number((start, end): MacWords) -> u64 {
    u32::from_le(start) as u64 | (u16::from_le(end) as u64) << 32
}
