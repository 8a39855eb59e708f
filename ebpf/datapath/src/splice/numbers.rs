//! What follows from the numbers in a [`Splice`].

use crate::{
    abi::{FINISHED, Splice},
    cookie::{SCALE, offer_in},
    wire::options::Offer,
};

/// Whether a sequence number is not before another one.
#[inline(always)]
pub(super) const fn has_reached(number: u32, other: u32) -> bool {
    number.wrapping_sub(other).cast_signed() >= 0
}

impl Splice {
    /// By how much the server's sequence numbers exceed those that the client sees.
    #[inline(always)]
    pub(super) const fn shift(&self) -> u32 {
        self.server_start.wrapping_sub(self.shown_start)
    }

    /// The number of the first byte that the server gets.
    #[inline(always)]
    pub(super) const fn header_start(&self) -> u32 {
        self.client_start.wrapping_sub(self.header as u32)
    }

    #[inline(always)]
    pub(super) const fn has_ended(&self) -> bool {
        self.ends[0].wrapping_add(self.ends[1]) >= FINISHED + FINISHED
    }

    /// What the client has offered before it got its cookie.
    #[inline(always)]
    pub(super) const fn offer(&self) -> Offer {
        offer_in(self.shown_start)
    }

    /// Whether the client scales its windows because a cookie has told it so.
    #[inline(always)]
    const fn was_promised_scale(&self) -> bool {
        self.is_by_cookie != 0 && self.offer().has_scale()
    }

    /// A window of the client as the server must read it.
    #[inline(always)]
    pub(super) fn window_for_server(&self, window: u16) -> u16 {
        let is_unscaled = self.was_promised_scale() && self.server_scale == Offer::NO_SCALE;
        if is_unscaled { capped(u32::from(window) << self.offer().scale) } else { window }
    }

    /// A window of the server as the client must read it.
    ///
    /// * `scale` - the one that applies to it.
    #[inline(always)]
    pub(super) fn window_for_client(&self, window: u16, scale: u8) -> u16 {
        let bytes = u32::from(window) << if scale < Offer::NO_SCALE { scale } else { 0 };
        if self.was_promised_scale() { capped(bytes >> SCALE) } else { window }
    }
}

#[inline(always)]
fn capped(window: u32) -> u16 {
    u16::try_from(window).unwrap_or(u16::MAX)
}
