//! The previous owners of a ring's slot, as a packet's inner source MAC carries them.
//!
//! The ingress node takes them from its ring; whoever sends a packet
//! on takes the next one off. See
//! [`abi::PREVIOUS_OWNERS_MAC`](crate::abi::PREVIOUS_OWNERS_MAC) for the bytes.

use crate::{
    abi::{
        DAISY_CHAINED, INGRESS_MARKS, Mac, OPEN_ONLY, PREVIOUS_OWNERS, PREVIOUS_OWNERS_MAC, Slot,
    },
    wire::bytes::{MacWords, mac_words},
};

/// Backends that may know a packet's flow, in the order in which they are asked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PreviousOwners {
    /// Backends' numbers; 0 ends them.
    pub backends: [u32; PREVIOUS_OWNERS],
    /// See [`OPEN_ONLY`].
    pub open_only: bool,
    /// Whether a node has sent the packet on already, where its VNI does not say so.
    pub is_daisy_chained: bool,
    /// The flow's [`INGRESS_MARKS`].
    pub ingress_marks: u8,
}

impl PreviousOwners {
    /// These, without a mark.
    #[inline(always)]
    #[must_use]
    pub const fn of(backends: [u32; PREVIOUS_OWNERS]) -> Self {
        Self { backends, open_only: false, is_daisy_chained: false, ingress_marks: 0 }
    }

    /// What the ingress node says of a packet with this slot.
    #[inline(always)]
    pub(crate) const fn in_slot(slot: Slot) -> Self {
        Self { open_only: slot.has(Slot::SEARCH), ..Self::of(slot.previous_owners()) }
    }

    /// What an inner source MAC says; none if it is no such one.
    #[inline(always)]
    #[must_use]
    pub const fn from_mac(mac: &Mac) -> Self {
        let [first, marks, a, b, c, d] = *mac;
        if first & !INGRESS_MARKS != PREVIOUS_OWNERS_MAC {
            return Self::of([0; PREVIOUS_OWNERS]);
        }
        let upper = marks as u32 >> 2;
        let one = (upper & 7) << 16 | u16::from_be_bytes([a, b]) as u32;
        let two = (upper >> 3) << 16 | u16::from_be_bytes([c, d]) as u32;
        Self {
            backends: [one, two],
            open_only: marks & OPEN_ONLY != 0,
            is_daisy_chained: marks & DAISY_CHAINED != 0,
            ingress_marks: first & INGRESS_MARKS,
        }
    }

    /// The inner source MAC that says this.
    #[inline(always)]
    #[must_use]
    pub const fn to_mac(self) -> Mac {
        let [one, two] = self.backends;
        let upper = ((one >> 16 | two >> 16 << 3) & 0x3f) as u8;
        let open_only = if self.open_only { OPEN_ONLY } else { 0 };
        let daisy_chained = if self.is_daisy_chained { DAISY_CHAINED } else { 0 };
        let ([a, b], [c, d]) =
            (((one & 0xffff) as u16).to_be_bytes(), ((two & 0xffff) as u16).to_be_bytes());
        [
            PREVIOUS_OWNERS_MAC | self.ingress_marks,
            upper << 2 | open_only | daisy_chained,
            a,
            b,
            c,
            d,
        ]
    }

    /// The same in words.
    #[inline(always)]
    pub(crate) const fn words(self) -> MacWords {
        mac_words(&self.to_mac())
    }
}
