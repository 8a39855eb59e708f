//! The inner source MAC of a packet on its way to a task. The bytes are described at
//! [`INNER_SOURCE`].

use crate::{
    abi::{
        Delivery, INGRESS_MARKS, INNER_SOURCE, MAY_BE_ELSEWHERE, Mac, PREVIOUS_OWNERS, RELAYED,
        Slot,
    },
    wire::bytes::{MacWords, mac_words},
};

/// What the inner source MAC says.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct InnerSource {
    /// The previous owners of the packet's ring slot, or the two backends of a search's message.
    pub backends: [u32; PREVIOUS_OWNERS],
    /// See [`MAY_BE_ELSEWHERE`].
    pub may_be_elsewhere: bool,
    /// See [`RELAYED`].
    pub is_relayed: bool,
    /// The flow's [`INGRESS_MARKS`].
    pub ingress_marks: u8,
}

impl InnerSource {
    /// Names these backends, and has no mark.
    #[inline(always)]
    #[must_use]
    pub const fn naming(backends: [u32; PREVIOUS_OWNERS]) -> Self {
        Self { backends, may_be_elsewhere: false, is_relayed: false, ingress_marks: 0 }
    }

    /// What the ingress node writes for a packet of this slot.
    #[inline(always)]
    pub(crate) const fn in_slot(slot: Slot) -> Self {
        Self { may_be_elsewhere: slot.has(Slot::SEARCH), ..Self::naming(slot.previous_owners()) }
    }

    /// How the packet has come by its task.
    #[inline(always)]
    #[must_use]
    pub const fn delivery(self) -> Delivery {
        match (self.is_relayed, self.may_be_elsewhere, self.backends) {
            (true, false, _) => Delivery::Searched,
            (true, true, _) => Delivery::SearchedPartly,
            (false, false, _) => Delivery::Selected,
            (false, true, [0, 1..=u32::MAX]) => Delivery::Renewal,
            (false, true, _) => Delivery::MayHaveMoved,
        }
    }

    /// Reads a MAC. One of another kind says nothing.
    #[inline(always)]
    #[must_use]
    pub const fn from_mac(mac: &Mac) -> Self {
        let [first, marks, a, b, c, d] = *mac;
        if first & !INGRESS_MARKS != INNER_SOURCE {
            return Self::naming([0; PREVIOUS_OWNERS]);
        }
        let upper = marks as u32 >> 2;
        let one = (upper & 7) << 16 | u16::from_be_bytes([a, b]) as u32;
        let two = (upper >> 3) << 16 | u16::from_be_bytes([c, d]) as u32;
        Self {
            backends: [one, two],
            may_be_elsewhere: marks & MAY_BE_ELSEWHERE != 0,
            is_relayed: marks & RELAYED != 0,
            ingress_marks: first & INGRESS_MARKS,
        }
    }

    /// Returns the MAC.
    #[inline(always)]
    #[must_use]
    pub const fn to_mac(self) -> Mac {
        let [one, two] = self.backends;
        let upper = ((one >> 16 | two >> 16 << 3) & 0x3f) as u8;
        let elsewhere = if self.may_be_elsewhere { MAY_BE_ELSEWHERE } else { 0 };
        let relayed = if self.is_relayed { RELAYED } else { 0 };
        let ([a, b], [c, d]) =
            (((one & 0xffff) as u16).to_be_bytes(), ((two & 0xffff) as u16).to_be_bytes());
        [INNER_SOURCE | self.ingress_marks, upper << 2 | elsewhere | relayed, a, b, c, d]
    }

    /// Returns the MAC as the words that it is in a frame.
    #[inline(always)]
    pub(crate) const fn words(self) -> MacWords {
        mac_words(&self.to_mac())
    }
}
