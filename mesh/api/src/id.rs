//! Object ids: 25 characters in base 36, like those of `SwarmKit` (identity/randomid.go).
//!
//! This crate draws no random numbers, so the caller passes them in.

use chacha20::ChaCha20Rng;
use chacha20::rand_core::{Rng as _, SeedableRng as _};

/// Characters of an id.
pub const ID_LENGTH: usize = 25;

/// Writes 128 random bits as an id. Each value has its own id, since 36^25 is more than 2^129.
#[must_use]
pub fn from_bits(mut bits: u128) -> String {
    const DIGITS: &[u8; 36] = b"0123456789abcdefghijklmnopqrstuvwxyz";
    let mut id = [b'0'; ID_LENGTH];
    for digit in id.iter_mut().rev() {
        let index = usize::try_from(bits % 36).expect("a remainder below 36 fits");
        *digit = DIGITS[index];
        bits /= 36;
    }
    id.iter().copied().map(char::from).collect()
}

/// A keyed generator of ids: the `ChaCha20` keystream (RFC 8439). Every node sees ids, and without
/// the key they tell nothing about the others.
#[derive(Debug)]
pub struct IdSource(ChaCha20Rng);

impl IdSource {
    /// A generator with a secret, random key.
    #[must_use]
    pub fn keyed(key: [u8; 32]) -> Self {
        Self(ChaCha20Rng::from_seed(key))
    }

    /// A generator whose key is a seed, for simulations that must repeat. Its ids can be guessed.
    #[must_use]
    pub fn seeded(seed: u64) -> Self {
        let mut key = [0; 32];
        key[..8].copy_from_slice(&seed.to_le_bytes());
        Self::keyed(key)
    }

    /// The next id.
    pub fn next_id(&mut self) -> String {
        from_bits(u128::from(self.next_u64()) << 64 | u128::from(self.next_u64()))
    }

    /// The next 64 bits.
    pub fn next_u64(&mut self) -> u64 {
        self.0.next_u64()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_value_still_fits_in_25_characters() {
        assert_eq!(from_bits(0), "0".repeat(25));
        let largest = from_bits(u128::MAX);
        assert_eq!(largest.len(), ID_LENGTH);
        assert_eq!(u128::from_str_radix(&largest, 36), Ok(u128::MAX));
    }

    #[test]
    fn a_seed_gives_the_same_ids_again_and_no_id_twice() {
        let ids = |seed| {
            let mut source = IdSource::seeded(seed);
            (0..1_000).map(|_| source.next_id()).collect::<std::collections::BTreeSet<_>>()
        };
        assert_eq!(ids(7), ids(7));
        assert_eq!(ids(7).len(), 1_000);
        assert_ne!(ids(7), ids(8));
    }

    /// RFC 8439, appendix A.1, test vector 1.
    #[test]
    fn ids_are_the_keystream_of_chacha20() {
        let first = IdSource::keyed([0; 32]).next_u64().to_le_bytes();
        assert_eq!(first, [0x76, 0xb8, 0xe0, 0xad, 0xa0, 0xf1, 0x3d, 0x90]);
    }

    #[test]
    fn every_byte_of_the_key_counts() {
        let first = |key| IdSource::keyed(key).next_id();
        for byte in 0..32 {
            let mut key = [0; 32];
            key[byte] = 1;
            assert_ne!(first(key), first([0; 32]), "byte {byte}");
        }
    }
}
