//! SipHash-1-3, for values that a stranger must not be able to compute.
//!
//! Libraries hash a slice of bytes in loops, which no program could run. This takes whole words.
//!
//! Source: Aumasson and Bernstein, "SipHash: a fast short-input PRF", 2012.

struct State([u64; 4]);

impl State {
    #[inline(always)]
    const fn round(&mut self) {
        let [mut a, mut b, mut c, mut d] = self.0;
        (a, c) = (a.wrapping_add(b), c.wrapping_add(d));
        (b, d) = (b.rotate_left(13) ^ a, d.rotate_left(16) ^ c);
        (c, a) = (c.wrapping_add(b), a.rotate_left(32).wrapping_add(d));
        (b, d) = (b.rotate_left(17) ^ c, d.rotate_left(21) ^ a);
        self.0 = [a, b, c.rotate_left(32), d];
    }

    #[inline(always)]
    const fn absorb(&mut self, word: u64) {
        self.0[3] ^= word;
        self.round();
        self.0[0] ^= word;
    }
}

/// The hash of these words and of the lower seven bytes of `tail`, all in little endian.
#[inline(always)]
pub(crate) fn siphash<const N: usize>([low, high]: [u64; 2], words: [u64; N], tail: u64) -> u64 {
    let constants = [*b"somepseu", *b"dorandom", *b"lygenera", *b"tedbytes"];
    let constant = |index: usize| u64::from_be_bytes(constants[index]);
    let mut state =
        State([low ^ constant(0), high ^ constant(1), low ^ constant(2), high ^ constant(3)]);
    for word in words {
        state.absorb(word);
    }
    state.absorb((8 * N as u64 + 7) << 56 | tail & u64::MAX >> 8);
    state.0[2] ^= 0xff;
    state.round();
    state.round();
    state.round();
    let [a, b, c, d] = state.0;
    a ^ b ^ c ^ d
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The 16th of the reference implementation's vectors for these numbers of rounds.
    #[test]
    fn it_is_the_published_function() {
        let [low, high] = [0x0706_0504_0302_0100, 0x0f0e_0d0c_0b0a_0908];
        assert_eq!(siphash([low, high], [low], high), 0xd320_d86d_2a51_9956);
    }
}
