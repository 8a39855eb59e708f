//! TCP options: reads those of a segment, and writes those of a handshake.

use crate::wire::{ip::Family, layout::eth, packet::Packet};

/// Bytes of a TCP header without options.
const HEADER: u32 = 20;
/// The most bytes of options.
pub const OPTIONS_MAX: u32 = 40;
/// They are followed by zeros, so that the start of any option can be read with its value.
pub const BUFFER: usize = 56;
/// Options that are read, with padding. No stack sends more than nine.
const READ_MAX: usize = 12;

const END: u8 = 0;
const PADDING: u8 = 1;
const MSS: u8 = 2;
const SCALE: u8 = 3;
const SACK_PERMITTED: u8 = 4;
const SACK: u8 = 5;
const TIMESTAMPS: u8 = 8;
/// A word of padding.
const NOTHING: u32 = u32::from_be_bytes([PADDING; 4]);

/// What the SYN of one side offers, besides timestamps.
#[repr(C)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Offer {
    /// The largest segment that it takes.
    pub mss: u16,
    /// Its window scale, or [`Self::NO_SCALE`].
    pub scale: u8,
    /// Whether it takes selective acknowledgements.
    pub has_sack: bool,
}

/// The timestamps of a segment, if it has them.
#[repr(C)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamps {
    /// Its sender's.
    pub value: u32,
    /// The one that it echoes.
    pub echo: u32,
    /// Where the first lies among the options; 0 if the segment has none.
    pub at: u32,
}

/// The options of a segment.
#[repr(C, align(8))]
pub struct Options {
    bytes: [u8; BUFFER],
    /// Its timestamps.
    pub stamps: Stamps,
    /// What it offers, if it is a SYN.
    pub offer: Offer,
    /// Where the edges of its SACK blocks begin among the options.
    pub edges_at: u32,
    /// Their number.
    pub edges: u32,
}

impl Offer {
    /// The scale of a side that has none. The highest that exists is 14.
    pub const NO_SCALE: u8 = 15;
    /// Of a SYN without options (RFC 9293, section 3.7.1).
    const PLAIN: Self = Self { mss: 536, scale: Self::NO_SCALE, has_sack: false };

    /// Whether it scales its windows.
    #[inline(always)]
    #[must_use]
    pub const fn has_scale(self) -> bool {
        self.scale < Self::NO_SCALE
    }

    /// The 20 bytes of a SYN's or SYN-ACK's options, in Linux's order.
    #[inline(always)]
    pub(crate) const fn words(self, stamps: Stamps) -> [u32; 5] {
        let [before, value, echo] = stamps.words();
        let sack =
            if self.has_sack { u32::from_be_bytes([SACK_PERMITTED, 2, 0, 0]) } else { before };
        let scale = u32::from_be_bytes([PADDING, SCALE, 3, self.scale]);
        [
            u32::from_be_bytes([MSS, 4, 0, 0]) | self.mss as u32,
            sack & !0xffff | before & 0xffff,
            value,
            echo,
            if self.has_scale() { scale } else { NOTHING },
        ]
    }
}

impl Stamps {
    /// The 12 bytes of the option, or as many of padding.
    #[inline(always)]
    pub(crate) const fn words(self) -> [u32; 3] {
        if self.at == 0 {
            return [NOTHING; 3];
        }
        [u32::from_be_bytes([PADDING, PADDING, TIMESTAMPS, 10]), self.value, self.echo]
    }
}

impl Options {
    /// Those of a segment without any.
    pub const NONE: Self = Self {
        bytes: [0; BUFFER],
        stamps: Stamps { value: 0, echo: 0, at: 0 },
        offer: Offer::PLAIN,
        edges_at: 0,
        edges: 0,
    };

    /// Where they begin in a frame.
    #[inline(always)]
    pub(crate) const fn start<F: Family>() -> u32 {
        eth::BYTES + F::HEADER + HEADER
    }

    /// Copies a segment's options, and returns whether it has any. [`Self::parse`] must follow.
    #[inline(always)]
    pub(crate) fn load<F: Family, P: Packet>(&mut self, packet: &P) -> bool {
        let bytes = F::tcp_header(packet).wrapping_sub(HEADER);
        packet.copy_options(Self::start::<F>(), bytes, &mut self.bytes)
    }

    /// Fills the fields in. A malformed option ends the list.
    #[inline(always)] // the body of a global function
    pub fn parse(&mut self) {
        let mut at = 0_u32;
        for _ in 0..READ_MAX {
            let option = self.bytes.get(at as usize..).and_then(<[u8]>::first_chunk::<10>);
            let Some(&[kind, length, a, b, c, d, e, f, g, h]) = option else { return };
            match (kind, length) {
                (PADDING, _) => {}
                (END, _) | (_, 0 | 1) => return,
                (MSS, 4) => self.offer.mss = u16::from_be_bytes([a, b]),
                (SCALE, 3) => self.offer.scale = a.min(Offer::NO_SCALE - 1),
                (SACK_PERMITTED, 2) => self.offer.has_sack = true,
                (SACK, _) => (self.edges_at, self.edges) = (at + 2, u32::from(length) / 4),
                (TIMESTAMPS, 10) => {
                    let [value, echo] = [[a, b, c, d], [e, f, g, h]];
                    let (value, echo) = (u32::from_be_bytes(value), u32::from_be_bytes(echo));
                    self.stamps = Stamps { value, echo, at: at + 2 };
                }
                _ => {}
            }
            at += if kind == PADDING { 1 } else { length.into() };
            if at >= OPTIONS_MAX {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(bytes: &[u8]) -> Options {
        let mut options = Options::NONE;
        options.bytes[..bytes.len()].copy_from_slice(bytes);
        options.parse();
        options
    }

    #[test]
    fn a_handshakes_options_are_read_as_they_were_written() {
        for bits in 0..8 {
            let scale = if bits & 1 == 0 { Offer::NO_SCALE } else { 7 };
            let offer = Offer { mss: 1_460, scale, has_sack: bits & 2 != 0 };
            let stamps = Stamps { value: 0x0102_0304, echo: 9, at: 8 };
            let stamps = if bits & 4 == 0 { Options::NONE.stamps } else { stamps };
            // They have more padding than any stack sends, and than the programs read.
            let words = offer.words(stamps).into_iter().filter(|word| *word != NOTHING);
            let mut bytes = [END; 20];
            for (to, word) in bytes.as_chunks_mut().0.iter_mut().zip(words) {
                *to = word.to_be_bytes();
            }
            let read = parsed(&bytes);
            assert_eq!((read.offer, read.stamps), (offer, stamps));
        }
    }

    #[test]
    fn the_options_of_macos_and_sack_blocks_are_found() {
        let macos = parsed(&[2, 4, 5, 180, 1, 3, 3, 6, 1, 1, 8, 10, 0, 0, 0, 5, 0, 0, 0, 0, 4, 2]);
        assert_eq!(macos.offer, Offer { mss: 1_460, scale: 6, has_sack: true });
        assert_eq!(macos.stamps, Stamps { value: 5, echo: 0, at: 12 });
        let sack = parsed(&[1, 1, 5, 18]);
        assert_eq!((sack.edges_at, sack.edges), (4, 4));
    }

    #[test]
    fn nothing_is_read_behind_a_malformed_option() {
        assert_eq!(parsed(&[9, 0, 4, 2]).offer, Offer::PLAIN);
        assert_eq!(parsed(&[9, 255, 4, 2]).offer, Offer::PLAIN);
    }
}
