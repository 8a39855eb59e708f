//! The hash by which slots and places are shuffled.

/// Hashes a value: a difference in one bit changes all 64 bits.
///
/// Each of three rounds folds the high half into the low one and multiplies by an odd number. This
/// is a bijection, so different places never have the same hash. The factors are the first 64 bits
/// of the fractions of the golden ratio, of √2 and of √3, made odd.
#[must_use]
pub fn mix(value: u64) -> u64 {
    let mut value = value ^ (value >> 32);
    value = value.wrapping_add(0x9e37_79b9_7f4a_7c15).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    value ^= value >> 29;
    value = value.wrapping_mul(0x6a09_e667_f3bc_c909);
    value ^= value >> 31;
    value = value.wrapping_mul(0xbb67_ae85_84ca_a73b);
    value ^ (value >> 32)
}
